//! Workflow runs and calls to activities that a release left unfinished.
//!
//! The application here wrote the fixture. Its stored names, its fields and the steps of its
//! workflow must not change.

use std::{
    cell::Cell,
    collections::BTreeSet,
    fs,
    future::pending,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use duractor::{
    DurableState, EntityId, Replace, Seq,
    activity::{ActivityError, ActivityFailure, ActivitySettings, Attempt, Finished},
    config::Config,
    inspect::{Cursor, EventRange},
    prelude::*,
    testing::records,
    workflow::{
        Cancel, Flow, Progress, Run, RunFilter, RunStatus, Signal, Start, Status, StepError,
        Workflow, WorkflowChange, WorkflowStatus,
    },
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    app::{App, Counter, DELIVERED_INCREMENT, Increment, Mode, OPENED_AT, SEGMENT_BYTES, TIMEOUT},
    archive, until,
};

/// A sleep that has ended by the time that the fixture is opened.
const SHORT: Duration = Duration::from_secs(3_600);
/// A sleep that has not.
const LONG: Duration = Duration::from_secs(1_000 * 3_600);

/// Each run's key, which says where it was stopped, and its output.
const RUNS: [(&str, &str); 19] = [
    ("finished", "quick"),
    ("in-call", "quick held held"),
    ("between-attempts", "failing"),
    ("after-rejection", "Some(Activity(Rejected(\"no\"))) held"),
    ("in-cancelled-call", "Err(Activity(Cancelled))"),
    ("in-ask", "1 501"),
    ("in-ended-sleep", "began before, ended after"),
    ("in-long-sleep", "Err(Cancelled)"),
    ("awaiting-signal", "before after"),
    ("with-unread-signal", "held before"),
    ("within-ended-timeout", "Err(TimedOut)"),
    ("within-long-timeout", "after"),
    ("in-join", "quick held after"),
    ("after-select", "before held"),
    ("awaiting-cancellation", "quick"),
    ("in-rollback", "rolled back"),
    ("before-patch", "false held"),
    ("after-patch", "true held"),
    ("restarted", "quick held"),
];
/// The same for the runs that need cluster level 8. The children are started by their parents.
const LEVEL_8_RUNS: Runs = &[
    ("in-child", "held"),
    ("child-1", "held"),
    ("in-cancelled-child", "held"),
    ("child-2", "held"),
    ("continued", "held before"),
    ("stalled", "held before"),
];
type Runs = &'static [(&'static str, &'static str)];

/// Each fixture, and the runs that it has besides [`RUNS`].
const RELEASES: [(&[u8], Runs); 3] = [
    (include_bytes!("8e684baf-work.bin"), &[]),
    (include_bytes!("98f1b5a0-work.bin"), LEVEL_8_RUNS),
    (include_bytes!("32276f8a-work.bin"), LEVEL_8_RUNS),
];

/// A run whose history does not match the code, one that an operator ended, and one that has only
/// received a signal.
const QUARANTINED: &str = "quarantined";
const TERMINATED: &str = "terminated";
const NOT_STARTED: &str = "not-started";

/// The input of each order's call, which is also the order's key, and the call's result.
const ORDERS: [(&str, Result<&str, ActivityFailure>); 3] = [
    ("held", Ok("held")),
    ("failing", Ok("failing")),
    ("cancelled", Err(ActivityFailure::Cancelled)),
];

thread_local! {
    /// Whether the workflow has the code of an earlier deployment. A test's node runs on its thread.
    static HAS_OLD_CODE: Cell<bool> = const { Cell::new(false) };
    /// Whether the entities recover from snapshots alone, instead of from events alone.
    static IS_COMPACT: Cell<bool> = const { Cell::new(false) };
}

fn settings() -> EntitySettings {
    let settings = EntitySettings::default().ask_timeout(TIMEOUT);
    match IS_COMPACT.get() {
        true => settings.snapshot_every(1).keep_snapshots(1).delete_events(true),
        false => settings.snapshot_every(1_000),
    }
}

/// An activity that replies with its input. While the fixture is written, only `quick` succeeds.
#[derive(Command)]
#[command(reply = String)]
struct Echo(String);

#[derive(Command)]
#[command(reply = ())]
struct Note(String);

/// A workflow whose input selects its steps.
#[derive(Command)]
#[command(reply = Result<String, StepError>)]
struct Script(String);

impl Workflow for Script {
    const KIND: &'static str = "script";
    type Activities = (Echo,);
    type Signals = (Note,);

    async fn run(self, flow: Flow) -> Result<String, StepError> {
        let call = |input: &str| flow.call(Echo(input.into()));
        let note = async || Ok::<_, StepError>(flow.signal::<Note>().await?.0);
        let note_within = async |limit| flow.signal_within::<Note>(limit).await.map(|it| it.0);
        let era = || if flow.now() < OPENED_AT { "before" } else { "after" };
        Ok(match self.0.as_str() {
            "finished" => call("quick").await?,
            "in-call" | TERMINATED => {
                [call("quick").await?, call("held").await?, call("held").await?].join(" ")
            }
            "between-attempts" => call("failing").await?,
            "after-rejection" => {
                format!("{:?} {}", call("rejected").await.err(), call("held").await?)
            }
            "in-cancelled-call" => {
                let held = call("held");
                note().await?;
                format!("{:?}", held.cancel().await)
            }
            "in-ask" => {
                let add = |by| flow.ask::<Counter, _>("asked", Increment(by));
                format!("{} {}", add(1).await?, add(DELIVERED_INCREMENT).await?)
            }
            "in-ended-sleep" => {
                let began = era();
                flow.sleep(SHORT).await?;
                format!("began {began}, ended {}", era())
            }
            "in-long-sleep" => format!("{:?}", flow.sleep(LONG).await),
            "awaiting-signal" | NOT_STARTED => [note().await?, note().await?].join(" "),
            "with-unread-signal" => [call("held").await?, note().await?].join(" "),
            "within-ended-timeout" => format!("{:?}", note_within(SHORT).await),
            "within-long-timeout" => note_within(LONG).await?,
            "in-join" => {
                let (quick, held, (), note) =
                    tokio::try_join!(call("quick"), call("held"), flow.sleep(SHORT), note())?;
                [quick, held, note].join(" ")
            }
            "after-select" => {
                // The sleep is due when the fixture is opened, but the signal came first.
                let first = tokio::select! {
                    biased;
                    slept = flow.sleep(SHORT) => format!("{slept:?}"),
                    note = note() => note?,
                };
                [first, call("held").await?].join(" ")
            }
            "awaiting-cancellation" => {
                flow.cancelled().await;
                call("quick").await?
            }
            "in-rollback" => {
                for undo in ["oldest", "held", "quick"] {
                    flow.on_rollback(move |flow| flow.call(Echo(undo.into())));
                }
                flow.cancelled().await;
                flow.rollback().await?;
                "rolled back".into()
            }
            "before-patch" | "after-patch" => {
                let is_patched = !HAS_OLD_CODE.get() && flow.patched("patch");
                format!("{is_patched} {}", call("held").await?)
            }
            "restarted" | QUARANTINED => {
                let quick = call("quick").await?;
                if HAS_OLD_CODE.get() {
                    flow.sleep(LONG).await?;
                }
                [quick, call("held").await?].join(" ")
            }
            "in-child" => flow.child("child-1", Script("child".into())).await??,
            "in-cancelled-child" => {
                let child = flow.child("child-2", Script("child".into()));
                note().await?;
                child.cancel().await??
            }
            "child" => call("held").await?,
            "continued" => {
                flow.set_progress::<Self>(&note().await?);
                flow.continue_as_new(Script("with-unread-signal".into())).await?
            }
            "stalled" => {
                if HAS_OLD_CODE.get() {
                    // This is a fault, because `Echo` is not a signal.
                    let _ = flow.try_signal::<Echo>();
                }
                [call("held").await?, note().await?].join(" ")
            }
            other => panic!("no script is named {other}"),
        })
    }

    fn settings() -> EntitySettings {
        settings()
    }
}

impl Progress for Script {
    type Value = String;
}

/// An entity that stores the results of its calls.
struct Order;

type Results = Vec<Result<String, ActivityFailure>>;

/// Calls the activity with this input.
#[derive(Command)]
#[command(reply = ())]
struct Place(String);

#[derive(Command)]
#[command(reply = ())]
struct Withdraw;

#[derive(Command)]
#[command(reply = Results)]
struct GetResults;

impl DurableState for Order {
    const KIND: &'static str = "order";
    type State = Results;
    type Commands = (Place, Withdraw, GetResults, Finished<Echo>);

    fn settings(&self) -> EntitySettings {
        settings()
    }
}

impl Handle<Place> for Order {
    fn handle(&self, _: &Results, Place(input): Place, _: &Context) -> Effect<Self, ()> {
        Self::replace(Vec::new()).call(Echo(input)).no_reply()
    }
}

impl Handle<Withdraw> for Order {
    fn handle(&self, _: &Results, _: Withdraw, _: &Context) -> Effect<Self, ()> {
        Self::replace(Vec::new()).cancel_calls(|_: &Echo| true).no_reply()
    }
}

impl Handle<GetResults> for Order {
    fn handle(&self, results: &Results, _: GetResults, _: &Context) -> Effect<Self, Results> {
        Effect::reply(results.clone())
    }
}

impl Handle<Finished<Echo>> for Order {
    fn handle(&self, results: &Results, call: Finished<Echo>, _: &Context) -> Effect<Self, ()> {
        Self::replace([results.clone(), vec![call.result]].concat()).no_reply()
    }
}

/// An attempt, as the outside system sees it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Seen {
    entity: String,
    input: String,
    idempotency_key: String,
    number: u32,
}

/// The attempts of the release, which the fixture has in the file `attempts.json`.
#[derive(Serialize, Deserialize)]
struct Recorded {
    /// Those that it made before it stopped.
    before: BTreeSet<Seen>,
    /// Those with which it finished a copy of the directory. A restore can repeat any of them.
    after: BTreeSet<Seen>,
}

struct Service {
    node: Node,
    attempts: Arc<Mutex<BTreeSet<Seen>>>,
}

impl Service {
    async fn start(dir: &Path, mode: Mode) -> Self {
        let attempts = Arc::<Mutex<BTreeSet<Seen>>>::default();
        let seen = attempts.clone();
        let echo = move |Echo(input), attempt: Attempt| {
            seen.lock().unwrap().insert(Seen {
                entity: format!("{}/{}", attempt.entity().kind(), attempt.entity().key()),
                input: input.clone(),
                idempotency_key: attempt.idempotency_key().into(),
                number: attempt.number(),
            });
            async move {
                match (mode, input.as_str()) {
                    (Mode::Read, _) | (_, "quick") => Ok(input),
                    (_, "rejected") => Err(ActivityError::reject("no")),
                    (_, "failing") => Err(ActivityError::retry("later")),
                    _ => pending().await,
                }
            }
        };
        let settings = ActivitySettings::default().timeout(SHORT).backoff(SHORT, SHORT);
        let mut config = Config::default();
        config.log.segment_bytes = SEGMENT_BYTES;
        let builder = App::new(mode).0.node(dir).storage(&config);
        let builder = builder.register(Order).workflow::<Script>();
        Self { node: builder.activity(settings, echo).start().await.unwrap(), attempts }
    }

    fn run(&self, key: &str) -> EntityRef<Run<Script>> {
        self.node.entity(key).unwrap()
    }

    async fn begin(&self, key: &str) {
        assert!(self.run(key).ask(Start(Script(key.into()))).await.unwrap(), "{key}");
    }

    async fn signal(&self, key: &str, note: &str) {
        assert!(self.run(key).ask(Signal(Note(note.into()))).await.unwrap(), "{key}");
    }

    async fn change(&self, key: &str, change: WorkflowChange) {
        let id = EntityId::new(Script::KIND, key).unwrap();
        assert!(self.node.inspect().change_workflow(&id, change, "a test").await.unwrap(), "{key}");
    }

    async fn stop(self) -> BTreeSet<Seen> {
        self.node.shutdown().await;
        self.attempts.lock().unwrap().clone()
    }
}

/// Lets all work in a directory finish, checks the results, and returns the attempts.
async fn finish(dir: &Path, more: Runs) -> BTreeSet<Seen> {
    let service = Service::start(dir, Mode::Read).await;
    // This comes first, because calls must resume without a command to wake their entities.
    let has_called = |entity| service.attempts.lock().unwrap().iter().any(|it| it.entity == entity);
    until("calls resume", async || has_called("script/in-call") && has_called("order/held")).await;

    for key in ["awaiting-signal", "within-long-timeout", "in-join"] {
        service.signal(key, "after").await;
    }
    for key in ["in-long-sleep", "awaiting-cancellation"] {
        assert!(service.run(key).ask(Cancel).await.unwrap(), "{key}");
    }
    service.change(QUARANTINED, WorkflowChange::Restart).await;
    service.begin(NOT_STARTED).await;
    service.signal(NOT_STARTED, "after").await;
    let others = [(QUARANTINED, "quick held"), (NOT_STARTED, "before after")];
    for (key, expected) in RUNS.into_iter().chain(others).chain(more.iter().copied()) {
        let output = timeout(TIMEOUT, service.run(key).result()).await.expect(key);
        assert_eq!(output.expect(key).as_deref(), Ok(expected), "{key}");
    }
    let status = service.run(TERMINATED).ask(Status::default()).await.unwrap();
    assert_eq!(status, WorkflowStatus::Terminated("a test".into()));

    for (key, expected) in ORDERS {
        let order = service.node.entity::<Order>(key).unwrap();
        until(key, async || order.pending_work().await.unwrap().calls.is_empty()).await;
        assert_eq!(order.ask(GetResults).await.unwrap(), [expected.map(String::from)], "{key}");
    }
    service.stop().await
}

async fn check(name: &str, (fixture, more): (&[u8], Runs)) {
    let root = tempfile::tempdir().unwrap();
    archive::unpack(fixture, root.path());
    let dir = root.path().join(name);
    let recorded = fs::read(dir.join("attempts.json")).unwrap();
    let Recorded { before, after } = serde_json::from_slice(&recorded).unwrap();
    let attempts = finish(&dir, more).await;
    assert_eq!(attempts, after);

    let is_cancelled =
        |it: &Seen| it.entity.contains("cancelled") || it.entity.ends_with(TERMINATED);
    for old in &before {
        let is_pending = ["held", "failing"].contains(&old.input.as_str()) && !is_cancelled(old);
        let is_repeated = attempts.iter().any(|new| new.idempotency_key == old.idempotency_key);
        assert_eq!(is_repeated, is_pending, "{old:?}");
    }
}

#[tokio::test]
async fn released_work_finishes_from_events_with_the_same_keys() {
    for release in RELEASES {
        check("events", release).await;
    }
}

#[tokio::test]
async fn released_work_finishes_from_snapshots_with_the_same_keys() {
    IS_COMPACT.set(true);
    for release in RELEASES {
        check("snapshots", release).await;
    }
}

#[tokio::test]
async fn released_runs_are_listed_and_shown() {
    for release in RELEASES {
        check_listing(release).await;
    }
}

async fn check_listing((fixture, more): (&[u8], Runs)) {
    let root = tempfile::tempdir().unwrap();
    archive::unpack(fixture, root.path());
    for name in ["events", "snapshots"] {
        IS_COMPACT.set(name == "snapshots");
        let service = Service::start(&root.path().join(name), Mode::Read).await;
        let (inspector, filter) = (service.node.inspect(), RunFilter::default());
        let (mut runs, mut next) = (Vec::new(), Some(Cursor::default()));
        while let Some(from) = next {
            let page = inspector.workflows(&filter, from, 100).await.unwrap();
            assert_eq!(page.gaps, []);
            runs.extend(page.items);
            next = page.next;
        }
        assert_eq!(runs.len(), RUNS.len() + 3 + more.len(), "{name}");
        let run = |key| runs.iter().find(|run| run.entity.key() == key).unwrap();
        let statuses = ["awaiting-signal", TERMINATED, NOT_STARTED].map(|key| run(key).status);
        assert_eq!(statuses, [RunStatus::Running, RunStatus::Terminated, RunStatus::NotStarted]);
        let range = EventRange::From(Seq(1));
        let timeline = inspector.workflow_timeline(&run(TERMINATED).entity, range, 100, true).await;
        let entries = timeline.unwrap().unwrap().entries;
        let call = entries.iter().find(|entry| entry.name.is_some());
        assert_eq!(call.is_some_and(|call| call.input.is_some()), name == "events", "{entries:?}");
        if !more.is_empty() {
            check_level_8(&service).await;
        }
        service.stop().await;
    }
}

/// Checks the stored progress, and that the events include each record that level 8 added.
async fn check_level_8(service: &Service) {
    assert_eq!(service.run("continued").progress().await.unwrap().as_deref(), Some("first"));
    let expected = [
        ("in-child", "revised"),
        ("in-child", "step-taken"),
        ("child-1", "adopted"),
        ("in-cancelled-child", "child-cancelled"),
        ("continued", "progressed"),
        ("continued", "continued"),
        ("stalled", "stalled"),
    ];
    for (key, name) in expected.into_iter().filter(|_| !IS_COMPACT.get()) {
        let stored = records(&service.run(key)).await.unwrap();
        assert!(stored.iter().any(|it| &*it.event.name == name), "{key} has no {name}");
    }
}

/// Writes the fixture's two directories.
pub(super) async fn write(root: &Path) {
    for (name, is_compact) in [("events", false), ("snapshots", true)] {
        IS_COMPACT.set(is_compact);
        let (dir, copy) = (root.join(name), tempfile::tempdir().unwrap());
        let before = interrupt(&dir).await;
        archive::unpack(&archive::pack(&dir), copy.path());
        let recorded = Recorded { before, after: finish(copy.path(), LEVEL_8_RUNS).await };
        fs::write(dir.join("attempts.json"), serde_json::to_vec(&recorded).unwrap()).unwrap();
    }
}

/// Takes all work as far as it can go, and returns the attempts.
async fn interrupt(dir: &Path) -> BTreeSet<Seen> {
    // Calls, snapshots and deletions happen in the background.
    let settle = || sleep(Duration::from_secs(3));
    let old_runs = ["before-patch", "restarted", "stalled", QUARANTINED];
    HAS_OLD_CODE.set(true);
    let service = Service::start(dir, Mode::Write).await;
    for key in old_runs {
        service.begin(key).await;
    }
    settle().await;
    let mut attempts = service.stop().await;

    HAS_OLD_CODE.set(false);
    let service = Service::start(dir, Mode::Write).await;
    let keys = RUNS.iter().chain(LEVEL_8_RUNS).map(|(key, _)| *key).chain([TERMINATED]);
    for key in keys.clone().filter(|key| !old_runs.contains(key) && !key.starts_with("child-")) {
        service.begin(key).await;
    }
    let order = |key| service.node.entity::<Order>(key).unwrap();
    for (key, _) in ORDERS {
        order(key).ask(Place(key.into())).await.unwrap();
    }
    settle().await;
    service.signal("continued", "first").await;
    let signalled = ["in-cancelled-call", "awaiting-signal", "with-unread-signal", "after-select"];
    for key in
        signalled.into_iter().chain(["in-cancelled-child", "continued", "stalled", NOT_STARTED])
    {
        service.signal(key, "before").await;
    }
    service.run("in-rollback").ask(Cancel).await.unwrap();
    service.change("restarted", WorkflowChange::Restart).await;
    service.change(TERMINATED, WorkflowChange::Terminate).await;
    order("cancelled").ask(Withdraw).await.unwrap();
    settle().await;
    for key in keys {
        let history = service.run(key).history(Seq(1), 1).await.unwrap();
        assert_eq!(history.first().is_none_or(|it| it.seq > Seq(1)), IS_COMPACT.get(), "{key}");
    }
    attempts.extend(service.stop().await);
    attempts
}
