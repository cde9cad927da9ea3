//! Activities: retries, cancellation, limits, backlogs and failures of nodes.

use duractor::{
    EntityId,
    activity::{
        ActivityError, ActivityFailure, ActivitySettings, Attempt, CallOptions, Finished,
        Interruption,
    },
    cluster::DrainMode,
    inspect::{CallChange, CallInfo, Cursor},
};

use crate::common::*;

/// What the mock system does with a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Plan {
    SucceedAt(u32),
    TakeMs(u64),
    Reject,
    Panic,
    /// Sends a heartbeat in each of this many seconds, and then takes 3 s more.
    Beat(u32),
    /// Runs until it is interrupted.
    Cooperate,
    /// Counts this many seconds from its checkpoint, and replies with where it has begun.
    Count(u32),
}

type Outcome = Result<u32, ActivityFailure>;

commands! {
    struct Charge(Plan) -> u32;
    struct Pay(Plan) -> ();
    struct PayWith(Plan, CallOptions) -> ();
    struct Email -> ();
    struct Notify -> ();
    struct Cancel(Plan) -> ();
    struct Close(Plan) -> ();
    struct Outcomes -> Vec<Outcome>;
}

#[derive(Event)]
struct Ended(Outcome);

/// An entity whose result handler panics while the counter is above zero.
#[derive(Default)]
struct Order(Arc<AtomicU64>);

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = Vec<Outcome>;
    type Event = Ended;
    type Commands =
        (Pay, PayWith, Notify, Cancel, Close, Outcomes, Finished<Charge>, Finished<Email>);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(3).idle_timeout(secs(2)).active_limit(1_700)
    }

    fn apply(outcomes: &mut Vec<Outcome>, Ended(outcome): &Ended) {
        outcomes.push(outcome.clone());
    }
}

handler!(Order, Pay, |_, Pay(plan), _| Effect::reply(()).call(Charge(plan)));
handler!(Order, PayWith, |_, it, _| Effect::reply(()).call(Charge(it.0)).with_options(it.1));
handler!(Order, Notify, |_, _, _| Effect::reply(()).call(Email));
handler!(Order, Close, |_, Close(plan), _| Effect::reply(()).call(Charge(plan)).delete());
handler!(Order, Outcomes, |outcomes, _, _| Effect::reply(outcomes.clone()));
handler!(Order, Finished<Email>, |_, _, _| Self::persist(Ended(Ok(0))).no_reply());
handler!(Order, Cancel, |_, Cancel(plan), _| {
    Effect::reply(()).cancel_calls(move |charge: &Charge| charge.0 == plan)
});

impl Handle<Finished<Charge>> for Order {
    fn handle(&self, _: &Vec<Outcome>, done: Finished<Charge>, _: &Context) -> Effect<Self, ()> {
        let left = self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |it| it.checked_sub(1));
        assert!(left.is_err(), "a bug in the handler");
        Self::persist(Ended(done.result)).no_reply()
    }
}

/// Every attempt.
#[derive(Clone, Default)]
struct Attempts(Arc<Mutex<Vec<Attempt>>>);

impl Attempts {
    async fn charge(self, Charge(plan): Charge, attempt: Attempt) -> Result<u32, ActivityError> {
        self.0.lock().unwrap().push(attempt.clone());
        match plan {
            Plan::SucceedAt(number) if attempt.number() < number => Err("it is down")?,
            Plan::SucceedAt(_) => {}
            Plan::TakeMs(ms) => tokio::time::sleep(millis(ms)).await,
            Plan::Reject => return Err(ActivityError::reject("declined")),
            Plan::Panic => panic!("a bug"),
            Plan::Beat(seconds) => {
                for _ in 0..seconds {
                    tokio::time::sleep(secs(1)).await;
                    attempt.heartbeat();
                }
                tokio::time::sleep(secs(3)).await;
            }
            Plan::Cooperate => Err(attempt.interrupted().await)?,
            Plan::Count(seconds) => {
                let first = attempt.checkpoint().unwrap_or(0);
                for second in first..seconds {
                    if let Ok(reason) = tokio::time::timeout(secs(1), attempt.interrupted()).await {
                        return Err(reason.into());
                    }
                    attempt.heartbeat_with(&(second + 1))?;
                }
                assert!(attempt.heartbeat_with(&"x".repeat(70_000)).is_err());
                return Ok(first);
            }
        }
        Ok(attempt.number())
    }

    /// Returns the number of attempts and of distinct keys.
    fn counts(&self) -> (usize, usize) {
        let all = self.0.lock().unwrap();
        (all.len(), BTreeSet::from_iter(all.iter().map(Attempt::idempotency_key)).len())
    }

    fn interruptions(&self) -> Vec<Option<Interruption>> {
        self.0.lock().unwrap().iter().map(Attempt::interruption).collect()
    }
}

fn kit(order: Order, settings: ActivitySettings) -> (EntityTestKit<Order>, Attempts) {
    let attempts = Attempts::default();
    let seen = attempts.clone();
    let kit = EntityTestKit::builder(order)
        .activity(settings, move |charge, attempt| seen.clone().charge(charge, attempt))
        .activity(ActivitySettings::default(), |_: Email, _| async { Ok(()) });
    (kit.without_checks().start(), attempts)
}

fn calls(kit: &EntityTestKit<Order>) -> Vec<CallInfo> {
    kit.block_on(kit.node().inspect().calls(Cursor::default(), 100)).items
}

fn metric(kit: &EntityTestKit<Order>, name: &str) -> f64 {
    let is_charge = |it: &duractor::monitoring::Series| it.labels[0].1 == "Charge";
    let found = kit
        .block_on(async { kit.node().metrics() })
        .into_iter()
        .find(|it| it.name == name && is_charge(it));
    match found.unwrap().value {
        duractor::monitoring::Value::Gauge(value) => value,
        other => panic!("{other:?}"),
    }
}

#[test]
fn call_keeps_its_key_and_its_count_across_crashes() {
    let (mut kit, attempts) = kit(Order::default(), ActivitySettings::default());
    assert_eq!(kit.run(Pay(Plan::SucceedAt(9))).calls::<Charge>().len(), 1);
    kit.advance(secs(10));
    let [call] = &calls(&kit)[..] else { panic!("one call is pending") };
    assert_eq!((call.last_error.as_deref(), &*call.activity), (Some("it is down"), "Charge"));
    let order = kit.node().entity::<Order>(call.from.key()).unwrap();
    let [own] = &kit.block_on(order.pending_work()).unwrap().calls[..] else { panic!("one call") };
    assert_eq!((own.number, own.failures, &*own.activity), (call.number, call.failures, "Charge"));
    drop(order);
    assert!(metric(&kit, "duractor_activity_oldest_failing_seconds") >= 10.0);
    for _ in 0..6 {
        kit.crash();
        kit.advance(secs(50));
    }
    assert_eq!((kit.state(), attempts.counts(), calls(&kit)), (vec![Ok(9)], (9, 1), vec![]));
    assert_eq!(metric(&kit, "duractor_activity_oldest_failing_seconds"), 0.0);

    kit.run(Pay(Plan::TakeMs(1_000)));
    kit.crash();
    kit.advance(secs(5));
    assert_eq!((kit.state(), attempts.counts()), (vec![Ok(9), Ok(1)], (11, 2)));
}

#[test]
fn final_errors_timeouts_and_panics_end_a_limited_call() {
    let settings = ActivitySettings::default().max_attempts(2).timeout(secs(1));
    let (mut kit, attempts) = kit(Order::default(), settings);
    for plan in [Plan::Reject, Plan::TakeMs(1_001), Plan::Panic] {
        kit.run(Pay(plan));
        kit.advance(secs(10));
    }
    let exhausted = |error: &str| Err(ActivityFailure::Exhausted(error.into()));
    let expected = [
        Err(ActivityFailure::Rejected("declined".into())),
        exhausted("the attempt timed out after 1s"),
        exhausted("the activity panicked: a bug"),
    ];
    assert_eq!((kit.state(), attempts.counts()), (expected.to_vec(), (5, 3)));
}

#[test]
fn cancellation_never_hides_a_success() {
    let (mut kit, attempts) = kit(Order::default(), ActivitySettings::default().concurrency(1));
    let [failing, running, waiting] = [Plan::SucceedAt(9), Plan::TakeMs(400), Plan::TakeMs(1)];
    for plan in [failing, running, waiting] {
        kit.run(Pay(plan));
    }
    for plan in [failing, running, waiting] {
        kit.run(Cancel(plan));
    }
    let cancelled = Err(ActivityFailure::Cancelled);
    assert_eq!(kit.state(), [cancelled.clone(), cancelled]);
    kit.advance(secs(600));
    assert_eq!((&kit.state()[2..], attempts.counts()), (&[Ok(1)][..], (2, 2)));
}

#[test]
fn operator_retries_and_fails_a_call() {
    let settings = ActivitySettings::default().backoff(secs(900), secs(900));
    let (mut kit, attempts) = kit(Order::default(), settings);
    kit.run(Pay(Plan::SucceedAt(9)));
    let CallInfo { from, number, .. } = calls(&kit).remove(0);
    let mut change = |entity: &EntityId, change| {
        let changed = kit.block_on(kit.node().inspect().change_call(entity, number, change));
        kit.advance(secs(5));
        changed.unwrap()
    };
    assert!(change(&from, CallChange::Retry));
    assert!(change(&from, CallChange::Fail { reason: "too old".into() }));
    assert!(!change(&from, CallChange::Retry));
    assert!(!change(&EntityId::new("order", "none").unwrap(), CallChange::Retry));
    let failed = Err(ActivityFailure::ByOperator("too old".into()));
    assert_eq!((kit.state(), attempts.counts()), (vec![failed], (2, 1)));
}

#[test]
fn result_is_kept_until_its_handler_works() {
    for settings in [ActivitySettings::default(), ActivitySettings::default().max_attempts(1)] {
        let (mut kit, attempts) = kit(Order(Arc::new(30.into())), settings);
        kit.run(Pay(Plan::TakeMs(10)));
        kit.advance(secs(20));
        assert_mentions(calls(&kit)[0].last_error.as_ref().unwrap(), &["result"]);
        assert!(metric(&kit, "duractor_activity_oldest_failing_seconds") >= 19.0);
        kit.advance(secs(10_000));
        assert_eq!((kit.state(), attempts.counts()), (vec![Ok(1)], (1, 1)));
    }
}

#[test]
fn result_that_is_lost_in_restarts_is_not_fetched_beyond_the_limit() {
    let panics = Arc::new(AtomicU64::new(u64::MAX));
    let (mut kit, attempts) =
        kit(Order(panics.clone()), ActivitySettings::default().max_attempts(3));
    kit.run(Pay(Plan::TakeMs(10)));
    for _ in 0..6 {
        kit.advance(secs(60));
        kit.crash();
    }
    panics.store(0, Ordering::SeqCst);
    kit.advance(secs(600));
    let [Err(ActivityFailure::Exhausted(error))] = &kit.state()[..] else { panic!("no failure") };
    assert_mentions(error, &["cannot handle the result", "a bug in the handler"]);
    assert_eq!(attempts.counts(), (3, 1));
}

fn change_call(kit: &mut EntityTestKit<Order>, change: CallChange) {
    let CallInfo { from, number, .. } = calls(kit).remove(0);
    assert!(kit.block_on(kit.node().inspect().change_call(&from, number, change)).unwrap());
    kit.advance(secs(1));
}

#[test]
fn operator_retries_or_ends_a_call_whose_handler_panics() {
    let settings = ActivitySettings::default().backoff(secs(900), secs(900));
    let panics = Arc::new(AtomicU64::new(1));
    let (mut kit, attempts) = kit(Order(panics.clone()), settings);
    kit.run(Pay(Plan::TakeMs(1)));
    kit.advance(secs(5));
    change_call(&mut kit, CallChange::Retry);
    assert_eq!(kit.state(), [Ok(1)]);

    panics.store(u64::MAX, Ordering::SeqCst);
    kit.run(Pay(Plan::TakeMs(1)));
    kit.advance(secs(5));
    kit.run(Cancel(Plan::TakeMs(1)));
    kit.advance(secs(5));
    change_call(&mut kit, CallChange::Fail { reason: "stuck".into() });
    assert_eq!((kit.state(), attempts.counts(), calls(&kit)), (vec![Ok(1)], (2, 2), vec![]));
}

#[test]
fn attempt_fails_when_its_heartbeats_stop() {
    for (limit, expected) in [
        (4, Ok(1)),
        (2, Err(ActivityFailure::Exhausted("the attempt sent no heartbeat for 2s".into()))),
    ] {
        let settings = ActivitySettings::default().timeout(Duration::MAX).max_attempts(1);
        let (mut kit, attempts) = kit(Order::default(), settings.heartbeat_timeout(secs(limit)));
        kit.run(Pay(Plan::Beat(100)));
        kit.advance(secs(101));
        assert_eq!((kit.state(), attempts.interruptions()), (vec![], vec![None]));
        kit.advance(secs(3));
        let ended = vec![Some(Interruption::Ended)];
        assert_eq!((kit.state(), attempts.interruptions()), (vec![expected], ended));
    }
}

#[test]
fn attempt_sees_that_its_call_was_stopped() {
    let (mut kit, attempts) = kit(Order::default(), ActivitySettings::default().max_attempts(1));
    kit.run(Pay(Plan::Cooperate));
    kit.run(Cancel(Plan::Cooperate));
    kit.run(Pay(Plan::Cooperate));
    change_call(&mut kit, CallChange::Retry);
    assert_eq!(kit.state(), [Err(ActivityFailure::Cancelled)]);
    change_call(&mut kit, CallChange::Fail { reason: "too old".into() });
    assert_eq!(kit.state()[1..], [Err(ActivityFailure::ByOperator("too old".into()))]);
    assert_eq!(attempts.interruptions(), [Some(Interruption::Cancelled); 2]);
}

/// Shuts the node down, and returns how many whole seconds that took.
fn shut_down(kit: &EntityTestKit<Order>) -> u64 {
    let began = kit.now();
    kit.block_on(kit.node().shutdown());
    kit.now().since(began).as_secs()
}

#[test]
fn shutdown_records_running_attempts_and_starts_no_others() {
    let (mut kit, attempts) = kit(Order::default(), ActivitySettings::default().concurrency(1));
    kit.run(Pay(Plan::TakeMs(2_500)));
    kit.run(Pay(Plan::TakeMs(1)));
    assert_eq!((shut_down(&kit), attempts.counts()), (2, (1, 1)));
    kit.restart();
    kit.advance(secs(10));
    assert_eq!((kit.state(), attempts.counts()), (vec![Ok(1), Ok(1)], (2, 2)));
}

#[test]
fn shutdown_waits_a_bounded_time_and_uses_up_no_attempt() {
    let once = ActivitySettings::default().max_attempts(1).timeout(secs(100));
    for (settings, plan, seconds) in [
        (once, Plan::Cooperate, 0),
        (once, Plan::TakeMs(60_000), 5),
        (once.shutdown_grace(Duration::ZERO), Plan::TakeMs(60_000), 0),
        (once.shutdown_grace(Duration::MAX), Plan::TakeMs(60_000), 15),
    ] {
        let (mut kit, attempts) = kit(Order::default(), settings);
        kit.run(Pay(plan));
        assert_eq!(shut_down(&kit), seconds, "{plan:?}");
        kit.restart();
        kit.advance(secs(5));
        assert_eq!(attempts.interruptions(), [Some(Interruption::ShuttingDown), None]);
        assert_eq!((calls(&kit)[0].failures, attempts.counts()), (0, (2, 1)));
    }
}

#[test]
fn attempt_continues_from_its_checkpoint_after_a_timeout_a_shutdown_and_a_crash() {
    let (mut kit, _) = kit(Order::default(), ActivitySettings::default().timeout(millis(8_500)));
    kit.run(Pay(Plan::Count(10)));
    kit.advance(secs(20));
    for is_crash in [false, true] {
        kit.run(Pay(Plan::Count(9)));
        kit.advance(millis(7_500));
        if is_crash {
            kit.crash();
        } else {
            shut_down(&kit);
            kit.restart();
        }
        kit.advance(secs(20));
    }
    assert!(matches!(kit.state()[..], [Ok(8), Ok(7), Ok(4 | 5)]), "{:?}", kit.state());
}

#[test]
fn options_of_a_call_override_the_settings_also_after_a_snapshot() {
    let (mut kit, attempts) = kit(Order::default(), ActivitySettings::default().max_attempts(1));
    let options = CallOptions::default().timeout(secs(1)).backoff(secs(20), secs(20));
    kit.run(PayWith(Plan::TakeMs(2_000), options.max_attempts(3)));
    kit.run(PayWith(Plan::Beat(0), CallOptions::default().heartbeat_timeout(secs(2))));
    kit.run(Pay(Plan::TakeMs(2_500)));
    kit.advance(secs(9));
    kit.crash();
    assert_eq!(attempts.counts(), (3, 3));
    kit.advance(secs(60));
    let failed = |text: &str| Err(ActivityFailure::Exhausted(format!("the attempt {text}")));
    let expected = [failed("sent no heartbeat for 2s"), Ok(1), failed("timed out after 1s")];
    assert_eq!((kit.state(), attempts.counts()), (expected.into(), (5, 3)));
}

#[test]
fn drain_interrupts_attempts_and_waits_for_them() {
    let attempts = Attempts::default();
    let once = ActivitySettings::default().max_attempts(1);
    passes(cluster(&attempts, once).shards(1), 1, async |world: World| {
        for plan in [Plan::Count(10), Plan::TakeMs(7_000)] {
            world.ask::<Order, _>("1", Pay(plan)).await.unwrap();
        }
        world.advance(millis(2_500)).await;
        let leads = |node: &u32| world.node(*node).unwrap().leader().is_leader();
        let leader = (1..=3).find(leads).unwrap();
        world
            .cluster(leader)
            .unwrap()
            .drain(NodeId(leader), DrainMode::Leaderships, "a test")
            .await
            .unwrap();
        world.advance(secs(15)).await;
        assert_eq!(world.ask::<Order, _>("1", Outcomes).await.unwrap(), [Ok(1), Ok(2)]);
    });
    let moving = Some(Interruption::Moving);
    assert_eq!(attempts.interruptions(), [moving, moving, Some(Interruption::Ended)]);
}

#[test]
fn deleted_entity_completes_its_call_without_the_result() {
    let (mut kit, attempts) = kit(Order::default(), ActivitySettings::default());
    kit.run(Pay(Plan::TakeMs(500)));
    assert!(kit.run(Close(Plan::SucceedAt(3))).deleted());
    kit.advance(secs(1));
    kit.crash();
    kit.advance(secs(60));
    assert_eq!((kit.state(), attempts.counts(), calls(&kit)), (vec![], (4, 2), vec![]));
    assert_eq!(kit.block_on(kit.node().keys::<Order>(None, 10)).unwrap(), [""; 0]);
}

#[test]
fn entity_that_keeps_calling_writes_to_the_wakeup_index_once() {
    let (mut kit, _) = kit(Order::default(), ActivitySettings::default());
    let index_events = |kit: &EntityTestKit<Order>| {
        let index = EntityId::new("duractor.agenda", "0-0").unwrap();
        kit.block_on(kit.node().journal().head(&index)).unwrap().last_seq
    };
    for _ in 0..100 {
        kit.run(Pay(Plan::SucceedAt(1)));
        kit.advance(millis(700));
    }
    assert_eq!(index_events(&kit), Seq(1));
    for _ in 0..70 {
        kit.run(Outcomes);
        kit.advance(secs(1));
    }
    assert_eq!(index_events(&kit), Seq(2), "an entity that has stopped calling leaves the index");
}

#[test]
fn node_does_not_start_without_an_activity_that_its_entities_call() {
    let start = std::panic::catch_unwind(|| drop(EntityTestKit::new(Order::default())));
    let error = start.unwrap_err().downcast::<String>().unwrap();
    assert_mentions(&error, &["\"order\"", "\"Charge\"", "NodeBuilder::activity"]);
}

fn cluster(attempts: &Attempts, settings: ActivitySettings) -> Sim {
    let seen = attempts.clone();
    let app = move |node: NodeBuilder, _: &World| {
        let seen = seen.clone();
        node.register(Order::default())
            .activity(settings, move |it, at| seen.clone().charge(it, at))
            .activity(settings, |_: Email, _| async { Ok(()) })
    };
    Sim::new(app).nodes(3).shards(3)
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn shutdown_of_a_member_repeats_no_attempt() {
        let attempts = Attempts::default();
        passes(cluster(&attempts, ActivitySettings::default()), 1, async |world: World| {
            for node in 1..=3 {
                let keys = Vec::from_iter((0..6).map(|key| format!("{node}-{key}")));
                for key in &keys {
                    world.ask::<Order, _>(key.clone(), Pay(Plan::TakeMs(3_000))).await.unwrap();
                }
                world.shut_down(node).await;
                world.restart(node);
                world.advance(secs(5)).await;
                for key in keys {
                    assert_eq!(world.ask::<Order, _>(key, Outcomes).await.unwrap(), [Ok(1)]);
                }
            }
        });
        assert_eq!(attempts.counts(), (18, 18));
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn backlog_leaves_memory_and_delays_no_other_activity() {
        const CALLS: usize = 2_000;
        let (mut kit, attempts) =
            kit(Order::default(), ActivitySettings::default().concurrency(50));
        let order = |node: &Node, key: usize| node.entity::<Order>(&key.to_string()).unwrap();
        let pay = |key| order(kit.node(), key).ask(Pay(Plan::TakeMs(10_000))).into_future();
        kit.block_on(futures_util::future::try_join_all((0..CALLS).map(pay))).unwrap();
        kit.run(Notify);
        kit.advance(secs(8));
        assert_eq!((kit.state(), attempts.counts().0), (vec![Ok(0)], 50));
        assert_eq!(metric(&kit, "duractor_activity_waiting") as usize, CALLS - 50);
        let active = kit.node().inspect().local_kinds()[0].active;
        assert!(active <= 1_024 + 50 + 1, "{active}");
        kit.advance(secs(410));
        assert_eq!((attempts.counts(), calls(&kit)), ((CALLS, CALLS), vec![]));
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn calls_survive_failovers_and_a_split() {
        let attempts = Attempts::default();
        passes(cluster(&attempts, ActivitySettings::default()), 1, async |world: World| {
            for key in 0..20 {
                // A split waits for the attempts that take less than 5 s.
                let plan = [Plan::SucceedAt(4), Plan::TakeMs(7_000)][key % 2];
                world.ask::<Order, _>(key.to_string(), Pay(plan)).await.unwrap();
            }
            world.cluster(1).unwrap().split(ShardId(1), "a test").await.unwrap();
            for node in 1..=3 {
                world.crash(node);
                world.advance(secs(1)).await;
                world.restart(node);
                world.advance(secs(1)).await;
            }
            world.advance(secs(20)).await;
            for key in 0..20 {
                let outcomes = world.ask::<Order, _>(key.to_string(), Outcomes).await.unwrap();
                assert_eq!(outcomes, [Ok([4, 1][key % 2])]);
            }
        });
        let (all, keys) = attempts.counts();
        assert!(keys == 20 && all > 50, "{all} attempts with {keys} keys");
    }

    /// Passivation does not postpone a wakeup that is due.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn parked_call_runs_although_its_entity_is_evicted_during_the_wakeup() {
        const CALLS: usize = 2_000;
        let (mut kit, attempts) =
            kit(Order::default(), ActivitySettings::default().concurrency(500));
        let order = |node: &Node, key: usize| node.entity::<Order>(&key.to_string()).unwrap();
        let pay = |key| order(kit.node(), key).ask(Pay(Plan::TakeMs(1_500))).into_future();
        kit.block_on(futures_util::future::try_join_all((0..CALLS).map(pay))).unwrap();
        // The parked entities become the next to be evicted, so waking some of them evicts the
        // others.
        kit.advance(millis(100));
        let read = |key| order(kit.node(), key).ask(Outcomes).into_future();
        kit.block_on(futures_util::future::try_join_all((0..1_024 + 500).map(read))).unwrap();
        kit.advance(secs(10));
        assert_eq!(attempts.counts(), (CALLS, CALLS));
    }
}
