//! Tests that accepted work which fails, waits or piles up harms only itself.

use std::{cell::Cell, panic::resume_unwind};

use duractor::activity::{ActivitySettings, Attempt, Finished};
use duractor::inspect::{Ending, WorkName};
use duractor::testing::take_visits;

use self::Step::*;
use crate::common::{group::SHARDS, *};

/// An entity that follows scripts. Its state is a list of notes, and it is *closed* while the last
/// of them is `closed`.
struct Worker(EntitySettings);

#[derive(Event)]
struct Noted(String);

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Step {
    /// Adds a note, and unstashes.
    Note(String),
    PanicInHandler,
    PanicInApply,
    PanicIfClosed,
    /// Panics during a [`BadRelease`].
    PanicIfBad,
    StashIfClosed,
    Deliver(String, Vec<Step>),
    /// Delivers a script, and follows the one in its reply.
    Request(String, Vec<Step>),
    Reply(Vec<Step>),
    Padding(Vec<u8>),
    Remind(String, u64, Vec<Step>),
    Timer(String, u64, Vec<Step>),
    /// Calls an activity that returns this script, or that never returns if it is empty.
    Call(Vec<Step>),
    SlowSideEffect,
    Passivate,
}

commands! {
    struct Do(Vec<Step>) -> Vec<Step>;
    struct Job(Vec<Step>) -> Vec<Step>;
    struct Notes -> Vec<String>;
}

outcomes! {
    struct Done(Outcome<Do>) -> Vec<Step>;
}

impl EventSourced for Worker {
    const KIND: &'static str = "worker";
    type State = Vec<String>;
    type Event = Noted;
    type Commands = (Do, Done, Finished<Job>, Notes);

    fn apply(notes: &mut Vec<String>, Noted(note): &Noted) {
        notes.push(note.clone());
        panic_if(note == "poison");
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

thread_local! {
    /// The number of panics that the current bad release has caused, if there is one.
    static BAD_RELEASE: Cell<Option<u32>> = const { Cell::new(None) };
}

/// A release with a bug, which is fixed when this is dropped.
struct BadRelease;

impl BadRelease {
    fn deploy() -> Self {
        BAD_RELEASE.set(Some(0));
        Self
    }

    fn take_panics(&self) -> u32 {
        BAD_RELEASE.replace(Some(0)).unwrap()
    }
}

impl Drop for BadRelease {
    fn drop(&mut self) {
        BAD_RELEASE.set(None);
    }
}

/// Panics without printing anything.
fn panic_if(condition: bool) {
    if condition {
        resume_unwind(Box::new("poison"));
    }
}

fn is_closed(notes: &[String]) -> bool {
    notes.last().is_some_and(|note| note == "closed")
}

fn follow<R>(notes: &[String], steps: Vec<Step>, reply: fn(Vec<Step>) -> R) -> Effect<Worker, R>
where
    R: Send + 'static,
{
    let (mut events, mut replied) = (Vec::new(), Vec::new());
    for step in &steps {
        match step {
            Note(note) => events.push(Noted(note.clone())),
            PanicInApply => events.push(Noted("poison".into())),
            PanicInHandler => panic_if(true),
            PanicIfClosed => panic_if(is_closed(notes)),
            PanicIfBad => panic_if(BAD_RELEASE.replace(BAD_RELEASE.get().map(|n| n + 1)).is_some()),
            Reply(steps) => replied.clone_from(steps),
            _ => {}
        }
    }
    let effect = Worker::persist_all(events).reply_with(reply(replied));
    steps.into_iter().fold(effect, |effect, step| match step {
        Note(_) => effect.unstash(),
        Deliver(to, steps) => effect.deliver::<Worker, _>(to, Do(steps)),
        Request(to, steps) => effect.deliver_then::<Worker, _, Done>(to, Do(steps)),
        Remind(name, after, steps) => effect.remind_after(name, secs(after), Do(steps)),
        Timer(name, after, steps) => effect.timer(name, secs(after), Do(steps)),
        Call(steps) => effect.call(Job(steps)),
        SlowSideEffect => effect.then(async |_| {
            sleep(secs(10)).await;
            Ok(())
        }),
        Passivate => effect.passivate(),
        _ => effect,
    })
}

handler!(Worker, Do, |notes, it, _| match it.0.first() {
    Some(StashIfClosed) if is_closed(notes) => Effect::stash(it),
    _ => follow(notes, it.0, |reply| reply),
});
handler!(Worker, Done, |notes, done, _| match is_closed(notes) {
    true => Effect::stash(done),
    false => follow(notes, done.0.reply().unwrap_or_else(|_| note("no reply")), |reply| reply),
});
handler!(Worker, Finished<Job>, |notes, job, _| follow(notes, job.result.unwrap(), drop));
handler!(Worker, Notes, |notes, _, _| Effect::reply(notes.clone()));

fn note(text: &str) -> Vec<Step> {
    vec![Note(text.into())]
}

fn defaults() -> EntitySettings {
    EntitySettings::default().reminders(5_000).timers(1_000).outbox(5_000).snapshot_every(20)
}

fn app(builder: NodeBuilder, clock: &Arc<WallClock>, settings: EntitySettings) -> NodeBuilder {
    let job = async |Job(steps), _: Attempt| {
        sleep(secs(if steps.is_empty() { 3_600 } else { 1 })).await;
        Ok(steps)
    };
    let builder = builder.env(env_with(clock.clone())).register(Worker(settings));
    builder.activity(ActivitySettings::default(), job)
}

fn clock() -> Arc<WallClock> {
    WallClock::starting_at(1_000_000_000_000)
}

async fn start(builder: NodeBuilder, settings: EntitySettings) -> Node {
    app(builder, &clock(), settings).start().await.unwrap()
}

fn worker(node: &Node, key: &str) -> EntityRef<Worker> {
    node.entity(key).unwrap()
}

async fn run(node: &Node, key: &str, steps: impl IntoIterator<Item = Step>) {
    worker(node, key).ask(Do(steps.into_iter().collect())).await.unwrap();
}

async fn notes(node: &Node, key: &str) -> Vec<String> {
    worker(node, key).ask(Notes).await.unwrap()
}

/// Returns the numbers of pending deliveries and reminders, and of abandoned deliveries.
async fn work(node: &Node, key: &str) -> (usize, u64) {
    let work = worker(node, key).pending_work().await.unwrap();
    (work.deliveries.len() + work.reminders.len(), work.dead)
}

/// Checks for this many seconds that the entity `a` answers promptly, and that no note is left over
/// from a failed command.
async fn serves(node: &Node, seconds: u64) {
    for _ in 0..seconds {
        sleep(millis(1_003)).await;
        let notes = worker(node, "a").ask(Notes).timeout(millis(200)).await.unwrap();
        assert!(!notes.contains(&"poison".into()));
    }
}

/// Makes `count` senders on `node` deliver a failing command to `a`, and checks that all wait and
/// are listed after that many seconds.
async fn deliveries_wait(node: &Node, failure: &Step, count: usize, seconds: u64) {
    let senders = Vec::from_iter((0..count).map(|n| n.to_string()));
    for sender in &senders {
        run(node, sender, [Deliver("a".into(), vec![failure.clone()])]).await;
    }
    serves(node, seconds).await;
    for sender in &senders {
        assert_eq!(work(node, sender).await, (1, 0), "{failure:?} from {sender} of {count}");
    }
    assert_eq!(node.inspect().failing_work(1).await.total, count);
}

#[tokio::test(start_paused = true)]
async fn panicking_deliveries_wait_while_the_receiver_serves() {
    for (failure, count) in [(PanicInHandler, 3), (PanicInApply, 3), (PanicInHandler, 100)] {
        let node = start(World::new().builder(), defaults()).await;
        deliveries_wait(&node, &failure, count, 130).await;
        finish(node).await;
    }
}

/// One round of attempts takes longer than the timeout of an attempt.
#[tokio::test(start_paused = true)]
async fn receiver_serves_although_each_failing_delivery_costs_a_slow_recovery() {
    for (failure, seconds) in [(PanicInHandler, 130), (PanicInApply, 200)] {
        let world = World::new();
        let load_time = |id: &EntityId| (id.key() == "a").then_some(millis(150));
        let slow = SlowSnapshots { store: world.snapshots.clone(), load_time, read: None };
        let node = start(world.builder().snapshots(Arc::new(slow)), defaults()).await;
        deliveries_wait(&node, &failure, 100, seconds).await;
        finish(node).await;
    }
}

/// Gives the entities `s`, `r` and `o` a delivery, a reminder and an outcome that fail during a bad
/// release.
async fn begin_work(node: &Node) {
    let script = |text: &str| vec![PanicIfBad, Note(text.into())];
    run(node, "s", [Deliver("a".into(), script("first")), Deliver("a".into(), note("second"))])
        .await;
    run(node, "r", [Remind("soon".into(), 1, script("reminder"))]).await;
    run(node, "o", [Request("b".into(), vec![Reply(script("outcome"))])]).await;
}

/// Work waits for the fix with few attempts and no warnings, and is listed while its entity is
/// passivated.
#[tokio::test(start_paused = true)]
async fn work_takes_effect_once_a_bad_release_is_fixed() {
    let node = start(World::new().builder(), defaults().idle_timeout(secs(5))).await;
    let release = BadRelease::deploy();
    begin_work(&node).await;
    sleep(secs(600)).await;
    release.take_panics();
    let (warnings, _capture) = Warnings::capture();
    sleep(secs(3_000)).await;
    assert_eq!(*warnings.lines.lock().unwrap(), [""; 0]);
    let panics = release.take_panics();
    assert!((30..=75).contains(&panics), "{panics} attempts in 50 minutes");
    let mut least = usize::MAX;
    for _ in 0..6 {
        sleep(secs(10)).await;
        least = least.min(active::<Worker>(&node));
        assert_eq!(node.inspect().local_failing_work(0).total, 3);
    }
    assert_eq!(least, 1, "only the entity that holds a reply stays in memory");
    drop(release);
    sleep(secs(301)).await;
    assert_eq!(node.inspect().local_failing_work(0).total, 0);
    assert_eq!(notes(&node, "a").await, ["first", "second"]);
    assert_eq!(notes(&node, "r").await, ["reminder"]);
    assert_eq!(notes(&node, "o").await, ["outcome"]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn operator_ends_work_that_keeps_failing() {
    for idle_timeout in [secs(5), secs(3_600)] {
        let node = start(World::new().builder(), defaults().idle_timeout(idle_timeout)).await;
        let _release = BadRelease::deploy();
        begin_work(&node).await;
        run(&node, "q", [Request("a".into(), vec![PanicIfBad])]).await;
        sleep(secs(400)).await;
        let inspector = node.inspect();
        let failing = inspector.failing_work(10).await.items;
        assert_eq!(failing.len(), 4);
        for it in failing {
            for expected in [Ending::Ended, Ending::NotFound] {
                let ending = inspector.end_work(&it.entity, it.work.clone(), "hopeless").await;
                assert_eq!(ending.unwrap(), expected, "{it:?}");
            }
        }
        sleep(SECOND).await;
        assert_eq!(inspector.failing_work(10).await.total, 0);
        for (key, dead) in [("s", 1), ("r", 0), ("o", 1), ("q", 1)] {
            assert_eq!(work(&node, key).await, (0, dead), "{key}");
        }
        assert_eq!(notes(&node, "a").await, ["second"]);
        assert_eq!(notes(&node, "q").await, ["no reply"]);
        let letters = worker(&node, "s").pending_work().await.unwrap().dead_letters;
        assert_mentions(&letters[0].1, &["hopeless", "poison"]);
        finish(node).await;
    }
}

/// The list has the entity's key, and an error that can quote its data.
#[tokio::test(start_paused = true)]
async fn erased_entity_leaves_the_list_of_failing_work() {
    let node = start(World::new().builder(), defaults().idle_timeout(secs(5))).await;
    run(&node, "r", [Remind("r".into(), 1, vec![PanicInHandler])]).await;
    sleep(secs(3_000)).await;
    assert_eq!(node.inspect().failing_work(1).await.total, 1);
    worker(&node, "r").erase().await.unwrap();
    node.wait_erased(worker(&node, "r").id()).await.unwrap();
    assert_eq!(node.inspect().failing_work(1).await.total, 0);
    finish(node).await;
}

/// Dead letters reject callers instead of being dropped, until they are retried or discarded.
#[tokio::test(start_paused = true)]
async fn no_dead_letter_is_dropped() {
    let settings = defaults().delivery_attempts(1).snapshot_every(1_000);
    let node = start(World::new().builder(), settings).await;
    let payment = || Deliver("a".into(), vec![PanicIfBad, Note("paid".into())]);
    let release = BadRelease::deploy();
    for sender in ["retried", "discarded"] {
        run(&node, sender, vec![payment(); 1_200]).await;
        sleep(secs(10)).await;
        let refused = worker(&node, sender).ask(Do(vec![payment()])).await;
        assert_err!(refused, AskError::LimitReached { limit: 1_000, .. });
        run(&node, sender, note("other commands are handled")).await;
    }
    drop(release);
    let (inspector, id) = (node.inspect(), |key: &str| worker(&node, key).id().clone());
    inspector.retry_deliveries(&id("retried"), None, false).await.unwrap();
    assert_eq!(inspector.discard_deliveries(&id("discarded"), None).await.unwrap(), 1_200);
    for sender in ["retried", "discarded"] {
        run(&node, sender, [payment()]).await;
    }
    sleep(secs(10)).await;
    assert_eq!(notes(&node, "a").await.len(), 1_202);
    finish(node).await;
}

/// A stashed delivery may still be executed, so its sender must not be told that it was abandoned.
#[tokio::test(start_paused = true)]
async fn operator_cannot_end_a_delivery_that_is_not_rejected() {
    let node = start(World::new().builder(), defaults()).await;
    run(&node, "a", note("closed")).await;
    let script = vec![StashIfClosed, Reply(note("reply"))];
    run(&node, "s", [Request("a".into(), script)]).await;
    sleep(secs(20)).await;
    let sender = worker(&node, "s");
    let delivery = WorkName::Delivery(sender.pending_work().await.unwrap().deliveries[0].number);
    let ending = node.inspect().end_work(sender.id(), delivery, "impatient").await;
    assert_eq!(ending.unwrap(), Ending::StillPending);
    assert_eq!(node.inspect().failing_work(1).await.total, 0);
    run(&node, "a", note("open")).await;
    sleep(secs(20)).await;
    assert_eq!(notes(&node, "s").await, ["reply"]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn replaced_reminder_is_no_longer_listed_as_failing() {
    let node = start(World::new().builder(), defaults().idle_timeout(secs(5))).await;
    run(&node, "a", [Remind("r".into(), 1, vec![PanicInHandler])]).await;
    sleep(secs(400)).await;
    assert_eq!(node.inspect().local_failing_work(0).total, 1);
    run(&node, "a", [Remind("r".into(), 3_600, Vec::new())]).await;
    sleep(secs(31)).await;
    assert_eq!(node.inspect().local_failing_work(0).total, 0);
    finish(node).await;
}

/// Starts two nodes, of which the second runs only the shard of `a`.
async fn two_nodes(settings: EntitySettings) -> MockCluster {
    let clock = clock();
    let pair = MockCluster::start(2, SECOND, |node, _| app(node, &clock, settings.clone()));
    let pair = pair.await.led().await;
    pair.move_shard(worker(&pair.nodes[0], "a").id().shard(SHARDS), 1);
    sleep(SECOND).await;
    pair
}

#[tokio::test(start_paused = true)]
async fn panicking_deliveries_from_another_node_wait() {
    let pair = two_nodes(defaults()).await;
    deliveries_wait(&pair.nodes[0], &PanicInApply, 10, 130).await;
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn own_failing_work_waits_while_other_work_continues() {
    type Work = fn(String, Vec<Step>) -> Step;
    let kinds: [(Work, usize); 5] = [
        (|name, steps| Remind(name, 1, steps), 70),
        (|name, steps| Timer(name, 1, steps), 0),
        (|name, steps| Request(name, vec![Reply(steps)]), 70),
        // These wait for each other.
        (|_, steps| Request("b".into(), vec![Reply(steps)]), 70),
        (|_, steps| Deliver("a".into(), steps), 70),
    ];
    for (n, (kind, pending)) in kinds.into_iter().enumerate() {
        let node = start(World::new().builder(), defaults()).await;
        let failure = |n: usize| if n.is_multiple_of(10) { PanicInApply } else { PanicInHandler };
        run(&node, "a", (0..70).map(|n| kind(n.to_string(), vec![failure(n)]))).await;
        let (timer, reminder) = (note("timer"), note("reminder"));
        let healthy = [Timer("t".into(), 2, timer), Remind("r".into(), 3, reminder)];
        run(&node, "a", [Call(note("call"))].into_iter().chain(healthy)).await;
        serves(&node, 4).await;
        assert_eq!(notes(&node, "a").await, ["call", "timer", "reminder"], "kind {n}");
        serves(&node, 135).await;
        assert_eq!(work(&node, "a").await, (pending, 0), "kind {n}");
        finish(node).await;
    }
}

/// The results are offered again and again, but their activities have run once.
#[tokio::test(start_paused = true)]
async fn failing_results_of_calls_back_off() {
    let node = start(World::new().builder(), defaults()).await;
    run(&node, "a", vec![Call(vec![PanicInApply]); 70]).await;
    serves(&node, 20).await;
    let calls = worker(&node, "a").pending_work().await.unwrap().calls;
    assert!(calls.len() == 70 && calls.iter().all(|call| call.failures == 1));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn reminder_whose_batch_the_journal_rejects_waits() {
    let world = World::new();
    let node = start(world.builder(), defaults()).await;
    run(&node, "a", [Remind("r".into(), 1, note("r")), Timer("t".into(), 250, note("t"))]).await;
    let entity = worker(&node, "a").id().clone();
    world.journal.fail_appends(25, JournalError::InvalidBatch { entity, reason: "no".into() });
    serves(&node, 255).await;
    assert_eq!(notes(&node, "a").await, ["r", "t"]);
    finish(node).await;
}

/// The count of a delivery's rejections outlives its sender's incarnation.
#[tokio::test(start_paused = true)]
async fn limit_of_attempts_holds_although_its_sender_keeps_passivating() {
    let node = start(World::new().builder(), defaults().delivery_attempts(20)).await;
    run(&node, "s", [Deliver("a".into(), vec![PanicInHandler])]).await;
    // One incarnation has time for 9 attempts at most.
    for _ in 0..40 {
        serves(&node, 10).await;
        run(&node, "s", [Passivate]).await;
    }
    assert_eq!(work(&node, "s").await, (0, 1));
    finish(node).await;
}

/// The outcome of an abandoned delivery ends with the sender's incarnation, because the next one
/// sends the delivery again.
#[tokio::test(start_paused = true)]
async fn executed_delivery_is_not_reported_as_abandoned() {
    let node = start(World::new().builder(), defaults().delivery_attempts(1)).await;
    run(&node, "a", note("closed")).await;
    let script = vec![PanicIfClosed, Note("executed".into()), Reply(note("reply"))];
    run(&node, "s", [Note("closed".into()), Request("a".into(), script)]).await;
    for (key, steps) in [("a", note("open")), ("s", vec![Passivate]), ("s", note("open"))] {
        sleep(SECOND).await;
        run(&node, key, steps).await;
    }
    sleep(secs(20)).await;
    assert_eq!(notes(&node, "a").await, ["closed", "open", "executed"]);
    assert_eq!(notes(&node, "s").await, ["closed", "open", "reply"]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn panics_keep_the_order_of_stashed_commands() {
    let node = start(World::new().builder(), defaults()).await;
    run(&node, "a", note("closed")).await;
    for (sender, step) in [("s", PanicInApply), ("t", Note("delivery".into()))] {
        run(&node, sender, [Deliver("a".into(), vec![StashIfClosed, step])]).await;
        sleep(SECOND).await;
    }
    worker(&node, "a").tell(Do(vec![StashIfClosed, Note("tell".into())])).unwrap();
    run(&node, "a", note("open")).await;
    assert_eq!(notes(&node, "a").await, ["closed", "open", "delivery", "tell"]);
    finish(node).await;
}

/// Running side effects have their own limit, which rejects only commands that add to them.
#[tokio::test(start_paused = true)]
async fn running_side_effects_keep_out_only_further_side_effects() {
    let node = start(World::new().builder(), defaults().mailbox(4)).await;
    for _ in 0..16 {
        run(&node, "a", [SlowSideEffect]).await;
        run(&node, "a", note("write")).await;
    }
    assert_err!(worker(&node, "a").ask(Do(vec![SlowSideEffect])).await, AskError::Busy { .. });
    serves(&node, 11).await;
    run(&node, "a", [SlowSideEffect]).await;
    finish(node).await;
}

/// A slow delivery attempt returns its permit, so stashed deliveries cannot use up their sender's
/// permits.
#[tokio::test(start_paused = true)]
async fn receivers_that_stash_do_not_delay_a_healthy_one() {
    let node = start(World::new().builder(), defaults()).await;
    let keys = Vec::from_iter((0..2_000).map(|n| n.to_string()));
    for key in &keys {
        run(&node, key, note("closed")).await;
    }
    for keys in keys.chunks(500) {
        run(&node, "s", keys.iter().map(|key| Deliver(key.clone(), vec![StashIfClosed]))).await;
    }
    run(&node, "s", [Deliver("a".into(), note("arrived"))]).await;
    sleep(millis(500)).await;
    assert_eq!(notes(&node, "a").await, ["arrived"]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn full_outbox_error_names_the_outbox_and_the_receiver() {
    let pair = two_nodes(defaults().outbox(4)).await;
    let nodes = &pair.nodes;
    let shard_of = |key: &str| worker(&nodes[0], key).id().shard(SHARDS);
    let first = ["c", "d", "e", "f"].into_iter().find(|key| shard_of(key) != shard_of("a"));
    run(&nodes[0], "stuck", note("closed")).await;
    let publish = [("healthy", Vec::new()), ("stuck", vec![StashIfClosed])];
    let publish = Vec::from(publish.map(|(to, steps)| Deliver(to.into(), steps)));
    for (key, steps) in
        [("a", publish.clone()), (first.unwrap(), vec![Deliver("a".into(), publish)])]
    {
        while worker(&nodes[0], key).ask(Do(steps.clone())).await.is_ok() {
            sleep(millis(10)).await;
        }
        for node in nodes {
            let result = worker(node, key).ask(Do(steps.clone())).await;
            let error = assert_err!(result, AskError::Busy { .. }).to_string();
            assert_mentions(&error, &["the outbox of worker/a", "worker/stuck"]);
        }
    }
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn delivery_to_quarantined_receiver_is_never_abandoned() {
    let world = World::new();
    world.write("worker", "bad", NewEvent::new("from-the-future", 1, vec![2u8])).await;
    let node = start(world.builder(), defaults()).await;
    run(&node, "s", [Deliver("bad".into(), Vec::new())]).await;
    sleep(secs(600)).await;
    assert_eq!(work(&node, "s").await, (1, 0));
    finish(node).await;
}

/// Each overdue reminder starts once the previous one has been handled.
#[tokio::test(start_paused = true)]
async fn overdue_reminders_fire_in_the_order_in_which_they_were_due() {
    for delay in ["stop", "clock step", "full disk"] {
        let (world, clock) = (World::new(), clock());
        let start = async || app(world.builder(), &clock, defaults()).start().await.unwrap();
        let mut node = start().await;
        let set = [("close", 30), ("warn", 10), ("warn again", 20), ("suspend", 20)];
        run(&node, "a", set.map(|(name, after)| Remind(name.into(), after, note(name)))).await;
        if delay == "full disk" {
            world.journal.set_full(true);
            sleep(secs(31)).await;
            world.journal.set_full(false);
        } else {
            run(&node, "a", [Remind("fails".into(), 15, vec![PanicInApply])]).await;
            clock.ahead_ms.fetch_add(60_000, SeqCst);
        }
        if delay == "stop" {
            node.kill().await;
            node = start().await;
        }
        sleep(secs(11)).await;
        assert_eq!(notes(&node, "a").await, ["warn", "warn again", "suspend", "close"], "{delay}");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cost_of_an_operation_does_not_grow_with_pending_work() {
    let mut costs = Vec::new();
    for size in [30, 300] {
        let node = start(World::new().builder(), defaults()).await;
        let work = |name: &str, after, script: Vec<Step>| {
            let later = Remind(format!("later {name}"), 3_600, Vec::new());
            let soon = Remind(name.into(), after, script.clone());
            [later, soon, Call(Vec::new()), Deliver(format!("b{after}"), script)]
        };
        run(&node, "a", note("closed")).await;
        run(&node, "b0", note("closed")).await;
        for n in 0..size {
            run(&node, "a", work(&n.to_string(), 0, vec![StashIfClosed])).await;
        }
        sleep(SECOND).await;
        take_visits();
        run(&node, "a", work("measured", 1, Vec::new())).await;
        sleep(2 * SECOND).await;
        costs.push(take_visits());
        let pending = worker(&node, "a").pending_work().await.unwrap();
        assert_eq!((pending.reminders.len(), pending.deliveries.len()), (2 * size + 1, size));
        assert!(take_visits() > 4 * size as u64, "a scan is counted");
        node.kill().await;
    }
    assert!(costs[1] <= 2 * costs[0], "{costs:?}");
}

/// A receiver's stored replies expire, and a later duplicate gets its reply from the journal.
#[tokio::test(start_paused = true)]
async fn old_replies_leave_the_snapshots_but_still_reach_a_late_sender() {
    let (world, clock) = (World::new(), clock());
    let settings = defaults().snapshot_every(1);
    let start = async || app(world.builder(), &clock, settings.clone()).start().await.unwrap();
    let node = start().await;
    run(&node, "0", note("closed")).await;
    let reply = Reply(vec![Padding(vec![1; 8_000]), Note("reply".into())]);
    for sender in (0..10).map(|n| n.to_string()) {
        run(&node, &sender, [Request("a".into(), vec![Note(sender.clone()), reply.clone()])]).await;
    }
    let snapshot_bytes = async |node: &Node| {
        sleep(SECOND).await;
        run(node, "a", note("snapshot")).await;
        sleep(SECOND).await;
        let snapshot = world.snapshots.load(worker(node, "a").id(), Criteria::ALL).await;
        snapshot.unwrap().unwrap().state.len()
    };
    assert!(snapshot_bytes(&node).await > 80_000);
    node.kill().await;
    clock.ahead_ms.fetch_add(30 * 24 * 3_600_000, SeqCst);
    let node = start().await;
    assert!(snapshot_bytes(&node).await < 1_000);
    run(&node, "0", note("open")).await;
    assert_eq!(notes(&node, "0").await, ["closed", "open", "reply"]);
    assert_eq!(notes(&node, "a").await.len(), 12, "no delivery is executed twice");
    finish(node).await;
}
