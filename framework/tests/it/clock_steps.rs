//! Tests of what a step of the wall clock does to reminders, deliveries, schedules and locks.

use tokio::time::sleep_until;
use tracing::Dispatch;

use crate::common::*;

const HOUR: i64 = 3_600;

/// An entity that stores when it rang, in seconds of real time since the test began.
struct Bell(Instant);

#[derive(Event)]
struct Rang {
    second: u64,
}

commands! {
    struct Do(Order) -> ();
    struct Rings -> Vec<u64>;
}

#[derive(Serialize, Deserialize)]
enum Order {
    Every { seconds: u64 },
    Once { seconds: u64 },
    RingOther { key: String },
    Ring,
    Cancel,
}

impl EventSourced for Bell {
    const KIND: &'static str = "bell";
    type State = Vec<u64>;
    type Event = Rang;
    type Commands = (Do, Rings);

    fn apply(rings: &mut Vec<u64>, rang: &Rang) {
        rings.push(rang.second);
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().idle_timeout(secs(20))
    }
}

impl Handle<Do> for Bell {
    fn handle(&self, _: &Vec<u64>, Do(order): Do, _: &Context) -> Effect<Self, ()> {
        let effect = Effect::nothing();
        let effect = match order {
            Order::Every { seconds } => {
                effect.remind_every("every", secs(seconds), Do(Order::Ring))
            }
            Order::Once { seconds } => effect.remind_after("once", secs(seconds), Do(Order::Ring)),
            Order::RingOther { key } => effect.deliver::<Bell, _>(key, Do(Order::Ring)),
            Order::Ring => Self::persist(Rang { second: self.0.elapsed().as_secs() }),
            Order::Cancel => effect.cancel_reminder("every"),
        };
        effect.no_reply()
    }
}

handler!(Bell, Rings, |rings, _, _| Effect::reply(rings.clone()));

struct Test {
    world: World,
    clock: Arc<WallClock>,
    warnings: Arc<Warnings>,
    _capture: (DefaultGuard, Dispatch),
}

impl Test {
    fn new() -> Self {
        // The clock starts on a full hour.
        let clock = WallClock::starting_at(1_800_000_000_000);
        let (warnings, _capture) = Warnings::capture();
        Self { world: World::new(), clock, warnings, _capture }
    }

    async fn started() -> (Self, Node) {
        let test = Self::new();
        let node = test.start().await;
        (test, node)
    }

    fn builder(&self) -> NodeBuilder {
        let env = env_with(self.clock.clone());
        self.world.builder().env(env).register(Bell(self.clock.start))
    }

    async fn start(&self) -> Node {
        self.builder().start().await.unwrap()
    }

    /// Waits until half a second after this second of real time.
    async fn until(&self, second: u64) {
        sleep_until(self.clock.start + millis(second * 1_000 + 500)).await;
    }

    fn step(&self, seconds: i64) {
        self.clock.ahead_ms.fetch_add(seconds * 1_000, SeqCst);
    }

    fn logged(&self, text: &str) -> usize {
        self.warnings.lines.lock().unwrap().iter().filter(|line| line.contains(text)).count()
    }
}

async fn order(node: &Node, key: &str, order: Order) {
    node.entity::<Bell>(key).unwrap().ask(Do(order)).await.unwrap();
}

async fn rings(node: &Node, key: &str) -> Vec<u64> {
    node.entity::<Bell>(key).unwrap().ask(Rings).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn repeating_reminders_keep_their_interval_when_the_clock_steps_back() {
    let (test, node) = Test::started().await;
    order(&node, "active", Order::Every { seconds: 10 }).await;
    order(&node, "passive", Order::Every { seconds: 60 }).await;
    test.until(33).await;
    assert_eq!(active::<Bell>(&node), 1);
    test.step(-HOUR);
    test.until(84).await;
    test.step(-24 * HOUR);
    // The new times are durable.
    test.until(104).await;
    node.kill().await;
    let node = test.start().await;
    test.until(125).await;
    assert_eq!(rings(&node, "active").await, (1..=12).map(|n| n * 10).collect::<Vec<_>>());
    assert_eq!(rings(&node, "passive").await, [60, 120]);
    assert_eq!(test.logged("the wall clock stepped back;"), 2);
    assert_eq!(test.logged("the wall clock stepped forward"), 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn step_within_the_period_repeats_no_occurrence() {
    let (test, node) = Test::started().await;
    order(&node, "just rang", Order::Every { seconds: 100 }).await;
    order(&node, "halfway", Order::Every { seconds: 200 }).await;
    order(&node, "as long as the step", Order::Every { seconds: 30 }).await;
    test.until(105).await;
    test.step(-30);
    test.until(235).await;
    let just_rang = rings(&node, "just rang").await;
    assert!(just_rang == [100, 200] || just_rang == [100, 230], "{just_rang:?}");
    assert_eq!(rings(&node, "halfway").await, [230]);
    assert_eq!(rings(&node, "as long as the step").await, [30, 60, 90, 120, 150, 180, 210]);
    finish(node).await;
}

/// The node cannot see this step, as when a shard moves to a node whose clock is behind.
#[tokio::test(start_paused = true)]
async fn repeating_reminder_continues_after_restart_with_earlier_clock() {
    let (test, node) = Test::started().await;
    order(&node, "a", Order::Every { seconds: 60 }).await;
    test.until(100).await;
    node.kill().await;
    test.step(-HOUR);
    let node = test.start().await;
    test.until(230).await;
    assert_eq!(rings(&node, "a").await, [60, 160, 220], "a whole period from the restart");
    assert_eq!(test.logged("the wall clock stepped back"), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn reminders_fire_once_for_a_forward_step_that_is_undone() {
    let (test, node) = Test::started().await;
    order(&node, "every", Order::Every { seconds: 10 }).await;
    order(&node, "once", Order::Once { seconds: 50 }).await;
    test.until(12).await;
    test.step(HOUR);
    test.until(33).await;
    test.step(-HOUR);
    test.until(65).await;
    assert_eq!(rings(&node, "every").await, [10, 15, 20, 30, 40, 50, 60]);
    assert_eq!(rings(&node, "once").await, [15]);
    assert_eq!(test.logged("the wall clock stepped forward"), 1);
    assert_eq!(test.logged("the wall clock stepped back"), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn one_time_reminder_keeps_its_time_beside_a_repeating_one() {
    let (test, node) = Test::started().await;
    order(&node, "a", Order::Every { seconds: 20 }).await;
    order(&node, "a", Order::Once { seconds: 30 }).await;
    test.until(3).await;
    test.step(-60);
    test.until(45).await;
    order(&node, "a", Order::Cancel).await;
    test.until(200).await;
    assert_eq!(rings(&node, "a").await, [20, 40, 90]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn reminder_is_moved_although_writes_fail_at_first() {
    let (test, node) = Test::started().await;
    order(&node, "a", Order::Every { seconds: 15 }).await;
    test.until(2).await;
    test.world.journal.fail_appends(3, JournalError::Busy { queued_bytes: 1 });
    test.step(-HOUR);
    test.until(50).await;
    assert_eq!(rings(&node, "a").await, [15, 30, 45]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn delivery_is_retried_and_takes_effect_once_across_steps() {
    for step in [-HOUR, HOUR] {
        let (test, node) = Test::started().await;
        let ring = || Order::RingOther { key: "receiver".into() };
        order(&node, "sender", ring()).await;
        test.until(1).await;
        // The sender's batch is written, and the receiver's first attempts fail.
        test.world.journal.hold();
        let sender = node.entity::<Bell>("sender").unwrap();
        sender.tell(Do(ring())).unwrap();
        sleep(millis(1)).await;
        test.world.journal.set_full(true);
        test.world.journal.release();
        test.until(3).await;
        assert_eq!(sender.pending_work().await.unwrap().deliveries.len(), 1);
        test.step(step);
        test.world.journal.set_full(false);
        test.until(10).await;
        assert_eq!(rings(&node, "receiver").await.len(), 2, "a step of {step} s");
        order(&node, "sender", ring()).await;
        test.until(20).await;
        assert_eq!(rings(&node, "receiver").await.len(), 3, "a step of {step} s");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_runs_each_time_at_most_once_and_reports_its_pause() {
    let (test, minutes) = (Test::new(), Arc::new(Mutex::new(Vec::new())));
    let (ran, start) = (minutes.clone(), test.clock.now());
    let run = move |occurrence: Occurrence| {
        ran.lock().unwrap().push(occurrence.at().since(start).as_secs() / 60);
        async { Ok(()) }
    };
    let node = test.builder().scheduled("each-minute", "* * * * *", run).start().await.unwrap();
    test.until(130).await;
    test.step(-120);
    test.until(290).await;
    assert_eq!(*minutes.lock().unwrap(), [1, 2]);
    assert_eq!(test.logged("the schedule is blocked"), 1);
    test.until(310).await;
    test.step(HOUR);
    test.until(370).await;
    assert_eq!(*minutes.lock().unwrap(), [1, 2, 3, 63, 64]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn lock_is_kept_across_steps() {
    let (test, node) = Test::started().await;
    let session = || node.open_session(SessionOptions::default().ttl(secs(3)));
    let (holder, other) = (session(), session());
    let (wait, wanted) = (secs(10), other.lock("a").unwrap());
    let guard = holder.lock("a").unwrap().try_acquire(wait).await.unwrap();
    for step in [HOUR, -2 * HOUR] {
        test.step(step);
        assert!(matches!(wanted.try_acquire(wait).await, Err(CoordinationError::Timeout { .. })));
        assert!(guard.is_held());
    }
    let token = guard.token();
    guard.release().await.unwrap();
    assert!(wanted.try_acquire(wait).await.unwrap().token() > token);
    node.shutdown().await;
}
