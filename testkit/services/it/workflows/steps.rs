//! Steps, changes to the code, operators' changes and failures of nodes.

use std::cell::Cell;

use duractor::{
    EntityId,
    activity::ActivityFailure,
    inspect::{Cursor, redact},
};

use super::*;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Plan {
    Saga,
    FanOut,
    Race,
    GiveUp(u64),
    /// Behaves as [`RELEASE`] says.
    Changing,
    Foreign,
    Unlisted,
    Endless,
    Spin,
    BadKey,
}

commands! { pub(super) struct Script(Plan) -> Output; }

thread_local! {
    /// The release of the application, which a test changes.
    static RELEASE: Cell<u8> = const { Cell::new(1) };
}

fn deploy(kit: &mut Kit, release: u8) {
    RELEASE.set(release);
    kit.restart();
}

async fn changing(flow: Flow) -> Output {
    let release = RELEASE.get();
    let mut done = vec![flow.call(Work(1)).await?];
    match release {
        2 => flow.sleep(secs(1)).await?,
        3 => done.push(flow.call(Work(3)).await?),
        4 if flow.patched("three") => done.push(flow.call(Work(3)).await?),
        5 => return Ok(done),
        7 => panic!("a bug"),
        _ => {}
    }
    done.push(flow.call(Work(2)).await?);
    let Note(note) = flow.signal().await?;
    assert!(note != 13 || release != 1, "unlucky");
    Ok([done, vec![flow.call(Work(note)).await?]].concat())
}

impl Workflow for Script {
    const KIND: &'static str = "script";
    type Activities = (Work, Tally);
    type Signals = (Note,);

    async fn run(self, flow: Flow) -> Output {
        match self.0 {
            Plan::Saga => {
                let total = flow.ask::<Till, _>("till", Deposit { cents: 5 }).await?;
                flow.on_rollback(|flow| flow.call(Work(11)));
                flow.on_rollback(|flow| flow.call(Work(12)));
                let note = flow.signal_within::<Note>(30 * DAY).await;
                if note.is_err() {
                    flow.rollback().await?;
                }
                Ok(vec![total, note?.0])
            }
            Plan::FanOut => {
                flow.call(Tally((0..20).map(|n| (n, (0..n).collect())).collect())).await?;
                // Equal inputs must not be confused, and 40 futures are polled through wakers.
                try_join_all((0..40).map(|n| flow.call(Work(100 - n / 2)))).await
            }
            Plan::Race => {
                let (mut slow, mut fast) = (flow.call(Work(20)), flow.call(Work(10)));
                flow.sleep(secs(1)).await?;
                // Both have ended, and `select!` polls in random order.
                let first = tokio::select! { it = &mut slow => it?, it = &mut fast => it? };
                let lazy = async |ms| flow.call(Work(ms)).await;
                let second = tokio::select! { it = lazy(40) => it?, it = lazy(30) => it? };
                for _ in 0..10 {
                    flow.call(Work(first + second)).await?;
                }
                Ok(vec![first, second])
            }
            Plan::GiveUp(ms) => {
                let call = flow.call(Work(ms));
                flow.sleep(secs(5)).await?;
                Ok(vec![call.cancel().await?])
            }
            Plan::Changing => changing(flow).await,
            Plan::Foreign => std::future::pending().await,
            Plan::Unlisted => Ok(vec![flow.call(Deposit { cents: 1 }).await?]),
            Plan::Endless => loop {
                drop(flow.sleep(secs(1)));
            },
            Plan::Spin => loop {
                _ = flow.ask::<Till, _>("", Deposit { cents: 1 }).await;
            },
            Plan::BadKey => Ok(vec![flow.ask::<Till, _>("", Deposit { cents: 1 }).await?]),
        }
    }
}

pub(super) type Kit = EntityTestKit<Run<Script>>;

pub(super) fn builder(calls: &Calls) -> EntityTestKitBuilder<Run<Script>> {
    let seen = calls.clone();
    EntityTestKit::builder(Run::default())
        .key("17")
        .with(Till)
        .activity(ActivitySettings::default(), move |it, attempt| seen.clone().work(it, attempt))
        .activity(ActivitySettings::default(), |_: Tally, _| async { Ok(()) })
}

fn start(plan: Plan) -> (Kit, Calls) {
    RELEASE.set(1);
    let calls = Calls::default();
    let mut kit = builder(&calls).without_checks().start();
    assert!(ask(&kit, Start(Script(plan))).unwrap());
    kit.advance(millis(500));
    (kit, calls)
}

fn run(kit: &Kit) -> EntityRef<Run<Script>> {
    kit.node().entity("17").unwrap()
}

pub(super) fn ask<C: Command>(kit: &Kit, command: C) -> Result<C::Reply, AskError>
where
    Run<Script>: Handle<C>,
{
    kit.block_on(async { run(kit).ask(command).await })
}

#[track_caller]
pub(super) fn output(kit: &mut Kit) -> Output {
    kit.advance(secs(60));
    match ask(kit, Status::default()).unwrap() {
        WorkflowStatus::Finished(output) => output,
        other => panic!("{other:?}"),
    }
}

/// Returns the reason for the quarantine, as an operator without access to payloads sees it.
#[track_caller]
fn quarantine(kit: &Kit) -> String {
    match ask(kit, Status::default()) {
        Err(AskError::Quarantined { reason, .. }) => redact(&reason),
        other => panic!("{other:?}"),
    }
}

fn change(kit: &Kit, change: WorkflowChange) -> Result<bool, AskError> {
    kit.block_on(kit.node().inspect().change_workflow(run(kit).id(), change, "a test"))
}

#[test]
fn run_starts_once_leaves_memory_and_continues_with_a_signal() {
    let (mut kit, calls) = start(Plan::Saga);
    assert!(!ask(&kit, Start(Script(Plan::Race))).unwrap());
    kit.crash();
    assert_eq!(ask(&kit, Status::default()).unwrap(), WorkflowStatus::Running);
    kit.advance(secs(30));
    assert!(!kit.is_active());
    assert!(ask(&kit, Signal(Note(7))).unwrap());
    assert_eq!(kit.block_on(run(&kit).result()).unwrap(), Ok(vec![5, 7]));
    assert_eq!(kit.block_on(run(&kit).pending_work()).unwrap().reminders, []);
    let late =
        [ask(&kit, Signal(Note(8))), ask(&kit, Cancel), ask(&kit, Start(Script(Plan::Saga)))];
    assert_eq!(late.map(Result::unwrap), [false; 3]);
    assert_eq!((kit.state_of::<Till>("till"), calls.inputs()), (5, vec![]));
}

#[test]
fn signal_may_arrive_before_the_start() {
    let (kit, _) = start(Plan::BadKey);
    let early = kit.node().tenant(Tenant::new("acme").unwrap()).entity::<Run<Script>>("1").unwrap();
    let output = kit.block_on(async {
        assert!(early.ask(Signal(Note(7))).await? && !early.ask(Cancel).await?);
        assert_eq!(early.ask(Status::default()).await?, WorkflowStatus::NotStarted);
        early.ask(Start(Script(Plan::Saga))).await?;
        Ok::<_, duractor::BoxError>(early.result().await?)
    });
    assert_eq!(output.unwrap(), Ok(vec![5, 7]));
    assert_eq!(kit.state_of::<Till>("till"), 0, "the command stays in its tenant");
    let refused = kit.block_on(run(&kit).result()).unwrap();
    assert!(matches!(refused, Err(StepError::Undelivered(_))), "{refused:?}");
}

#[test]
fn timeout_and_cancellation_roll_back_in_reverse() {
    let (mut kit, calls) = start(Plan::Saga);
    kit.advance(29 * DAY);
    kit.crash();
    assert!(calls.inputs().is_empty());
    kit.advance(DAY);
    assert_eq!((output(&mut kit), calls.inputs()), (Err(StepError::TimedOut), vec![12, 11]));

    let (mut kit, calls) = start(Plan::Saga);
    assert!(ask(&kit, Cancel).unwrap());
    kit.crash();
    assert_eq!((output(&mut kit), calls.inputs()), (Err(StepError::Cancelled), vec![12, 11]));
}

#[test]
fn join_and_select_replay_in_the_same_way() {
    let (mut kit, calls) = start(Plan::FanOut);
    assert_eq!(output(&mut kit), Ok((0..40).map(|n| 100 - n / 2).collect()));
    assert_eq!(calls.inputs().len(), 40);
    let (mut kit, calls) = start(Plan::Race);
    assert_eq!((output(&mut kit), calls.inputs().len()), (Ok(vec![10, 30]), 14));
}

#[test]
fn cancelled_call_still_returns_its_success() {
    let cancelled = Err(StepError::Activity(ActivityFailure::Cancelled));
    assert_eq!(output(&mut start(Plan::GiveUp(0)).0), cancelled);
    assert_eq!(output(&mut start(Plan::GiveUp(9_000)).0), Ok(vec![9_000]));
}

#[test]
fn changed_code_is_quarantined_until_it_matches_again() {
    let (mut kit, calls) = start(Plan::Changing);
    for (release, now) in
        [(2, "has a sleep"), (3, "has a call to Work with another input"), (5, "returns")]
    {
        deploy(&mut kit, release);
        let expected = format!("workflow step 2 was a call to Work, but the code now {now}");
        assert_eq!(quarantine(&kit), expected);
    }
    deploy(&mut kit, 4);
    ask(&kit, Signal(Note(9))).unwrap();
    assert_eq!((output(&mut kit), calls.inputs()), (Ok(vec![1, 2, 9]), vec![1, 2, 9]));

    // A new run takes the patch.
    kit.delete();
    for _ in 0..2 {
        ask(&kit, Start(Script(Plan::Changing))).unwrap();
        kit.advance(secs(1));
        kit.crash();
    }
    ask(&kit, Signal(Note(9))).unwrap();
    assert_eq!(output(&mut kit), Ok(vec![1, 3, 2, 9]));
}

#[test]
fn event_that_causes_a_panic_is_kept_for_the_next_release() {
    let (mut kit, calls) = start(Plan::Changing);
    assert!(ask(&kit, Signal(Note(13))).unwrap());
    kit.advance(secs(5));
    assert_eq!(kit.node().inspect().local_quarantined(1).total, 1);
    assert_eq!(quarantine(&kit), "the workflow panicked");
    // A restart discards no step that a panic has kept the code from reaching.
    deploy(&mut kit, 7);
    let restarted = change(&kit, WorkflowChange::Restart);
    assert!(matches!(restarted, Err(AskError::Quarantined { .. })), "{restarted:?}");
    deploy(&mut kit, 6);
    assert_eq!((output(&mut kit), calls.inputs()), (Ok(vec![1, 2, 13]), vec![1, 2, 13]));
}

#[test]
fn restart_repeats_only_the_steps_from_the_mismatch() {
    let (mut kit, calls) = start(Plan::Changing);
    assert!(!change(&kit, WorkflowChange::Restart).unwrap());
    ask(&kit, Signal(Note(20_000))).unwrap();
    deploy(&mut kit, 3);
    assert!(change(&kit, WorkflowChange::Restart).unwrap());
    kit.advance(secs(1));
    kit.crash();
    assert_eq!(output(&mut kit), Ok(vec![1, 3, 2, 20_000]));
    assert_eq!(calls.inputs(), [1, 2, 20_000, 3, 2, 20_000]);
}

#[test]
fn termination_stops_the_calls_of_a_running_or_quarantined_run() {
    for release in [1, 2] {
        let (mut kit, _) = start(Plan::Changing);
        ask(&kit, Signal(Note(0))).unwrap();
        deploy(&mut kit, release);
        assert!(change(&kit, WorkflowChange::Terminate).unwrap());
        assert!(!change(&kit, WorkflowChange::Terminate).unwrap());
        kit.advance(secs(5));
        assert_eq!(kit.block_on(kit.node().inspect().calls(Cursor::default(), 9)).items, []);
        let error = kit.block_on(run(&kit).result()).unwrap_err();
        assert_eq!(error.to_string(), "the workflow was terminated: a test");
        let (inspector, till) = (kit.node().inspect(), EntityId::new("till", "till").unwrap());
        let refused = kit.block_on(inspector.change_workflow(&till, WorkflowChange::Terminate, ""));
        assert!(matches!(refused, Err(AskError::UnknownCommand { .. })), "{refused:?}");
    }
}

#[test]
fn code_that_could_never_continue_is_quarantined() {
    for (plan, reason) in [
        (Plan::Foreign, "awaits a future that is not a step"),
        (Plan::Unlisted, "`Activities` do not list Deposit"),
        (Plan::Endless, "exceeds the limit of 20000 steps in a workflow"),
        (Plan::Spin, "a loop that waits for nothing"),
    ] {
        assert_mentions(&quarantine(&start(plan).0), &[reason]);
    }
}

#[test]
fn runs_survive_failovers_and_a_split() {
    let calls = Calls::default();
    let seen = calls.clone();
    let app = move |node: NodeBuilder, world: &World| {
        let seen = seen.clone();
        let work = world.mock(move |it, attempt| seen.clone().work(it, attempt));
        node.workflow::<Script>()
            .register(Till)
            .activity(ActivitySettings::default(), work)
            .activity(ActivitySettings::default(), |_: Tally, _| async { Ok(()) })
    };
    passes(Sim::new(app).nodes(3).shards(3), 1, async |world: World| {
        let runs = [0, 1, 2, 3, 4, 5].map(|key| world.entity::<Run<Script>>(key.to_string()));
        for run in &runs {
            run.ask(Start(Script(Plan::Saga))).await.unwrap();
        }
        world.cluster(1).unwrap().split(ShardId(1), "a test").await.unwrap();
        for (node, run) in (1..).zip(&runs[..3]) {
            run.ask(Cancel).await.unwrap();
            world.crash(node);
            world.advance(secs(1)).await;
            world.restart(node);
        }
        for run in &runs[3..] {
            run.ask(Signal(Note(7))).await.unwrap();
        }
        world.until("the restart", secs(10), async || world.node(2).is_some()).await;
        for key in 0..6 {
            let run = world.node(2).unwrap().entity::<Run<Script>>(&key.to_string()).unwrap();
            let note = run.result().await.unwrap().map(|output| output[1]);
            assert_eq!(note, if key < 3 { Err(StepError::Cancelled) } else { Ok(7) });
        }
        assert_eq!(world.ask::<Till, _>("till", Deposit { cents: 0 }).await.unwrap(), 30);
    });
    assert_eq!(calls.inputs().len(), 6);
}
