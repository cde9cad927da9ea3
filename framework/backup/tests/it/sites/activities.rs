//! A standby and a restored copy, which have a pending call and do not make it yet.

use duractor::activity::{ActivityError, ActivitySettings, Attempt, Finished};

use super::{caught_up, setup, stop};
use crate::{prelude::*, support::Site as Disks};

#[derive(Command)]
#[command(reply = ())]
struct Charge;

/// Makes a call if the flag is set.
#[derive(Command)]
#[command(reply = ())]
struct Pay(bool);

/// Sets a reminder for a call, whose result makes another.
#[derive(Command)]
#[command(reply = ())]
struct PayLater;

#[derive(Command)]
#[command(reply = ())]
struct Reserve;

#[derive(Event)]
struct Paid;

struct Order;

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = ();
    type Event = Paid;
    type Commands = (Pay, PayLater, Reserve, Finished<Reserve>, Finished<Charge>);

    fn apply((): &mut (), _: &Paid) {}
}

impl Handle<Pay> for Order {
    fn handle(&self, (): &(), Pay(calls): Pay, _: &Context) -> Effect<Self, ()> {
        if calls { Effect::reply(()).call(Charge) } else { Effect::reply(()) }
    }
}

impl Handle<PayLater> for Order {
    fn handle(&self, (): &(), _: PayLater, _: &Context) -> Effect<Self, ()> {
        Effect::reply(()).remind_after("bill", Duration::from_secs(30), Reserve)
    }
}

impl Handle<Reserve> for Order {
    fn handle(&self, (): &(), _: Reserve, _: &Context) -> Effect<Self, ()> {
        Effect::reply(()).call(Reserve)
    }
}

impl Handle<Finished<Reserve>> for Order {
    fn handle(&self, (): &(), _: Finished<Reserve>, _: &Context) -> Effect<Self, ()> {
        Effect::reply(()).call(Charge)
    }
}

impl Handle<Finished<Charge>> for Order {
    fn handle(&self, (): &(), _: Finished<Charge>, _: &Context) -> Effect<Self, ()> {
        Self::persist(Paid).no_reply()
    }
}

/// A service that is down. It records the caller and the key of each attempt.
#[derive(Clone, Default)]
struct Service(Arc<Mutex<Vec<(&'static str, String)>>>);

impl Service {
    fn builder(&self, disks: &Disks, name: &'static str) -> NodeBuilder {
        let service = self.clone();
        let delay = Duration::from_millis(20);
        let settings = ActivitySettings::default().backoff(delay, delay);
        let reserve = |Reserve, _: Attempt| async { Ok::<_, ActivityError>(()) };
        let builder = disks.builder(name).register(Order);
        builder.activity(ActivitySettings::default(), reserve).activity(
            settings,
            move |Charge, attempt: Attempt| {
                service.0.lock().unwrap().push((name, attempt.idempotency_key().to_owned()));
                async { Err(ActivityError::retry("it is down")) }
            },
        )
    }

    fn keys(&self, caller: &str) -> Vec<String> {
        let attempts = self.0.lock().unwrap();
        attempts.iter().filter(|it| it.0 == caller).map(|it| it.1.clone()).collect()
    }

    /// Checks that `copy` calls nothing while `a` makes ten attempts, and then calls with the same
    /// key after `activate`.
    async fn assert_idle_until(&self, copy: &str, activate: impl Future) {
        let before = self.keys("a").len();
        eventually(async || self.keys("a").len() >= before + 10).await;
        assert_eq!(self.keys(copy), [""; 0]);
        activate.await;
        eventually(async || !self.keys(copy).is_empty()).await;
        assert_eq!(self.keys(copy)[0], self.keys("a")[0]);
    }
}

fn order(node: &Node) -> EntityRef<Order> {
    node.entity("1").unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_standby_calls_nothing_until_it_is_promoted() {
    let (net, disks) = setup();
    let service = Service::default();
    let (a, _) = net.start(service.builder(&disks, "a"), "a", "").await;
    order(&a).ask(Pay(true)).await.unwrap();
    let (b, site) = net.start(service.builder(&disks, "b"), "b", "a").await;
    caught_up(&site).await;
    order(&b).ask(Pay(false)).stale().await.unwrap();
    assert!(matches!(order(&b).ask(Pay(true)).await, Err(AskError::Standby { .. })));
    service.assert_idle_until("b", async { site.switchover().await.unwrap() }).await;
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_copy_calls_nothing_until_its_work_is_resumed() {
    let disks = Disks::paused();
    let service = Service::default();
    let a = service.builder(&disks, "a").start().await.unwrap();
    order(&a).ask(Pay(true)).await.unwrap();
    disks.back_up(&a).flush().await.unwrap();
    let location = disks.location();
    let restore = location.restore(Target::Latest).segment_bytes(SEGMENT_BYTES);
    restore.run(disks.path("copy")).await.unwrap();
    let copy = service.builder(&disks, "copy").start().await.unwrap();
    assert_eq!(order(&copy).pending_work().await.unwrap().calls.len(), 1);
    service.assert_idle_until("copy", async { copy.resume_work().await.unwrap() }).await;
    stop([a, copy]).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_follow_from_a_restored_reminder_keep_their_keys() {
    let disks = Disks::paused();
    let service = Service::default();
    let a = service.builder(&disks, "a").start().await.unwrap();
    order(&a).ask(PayLater).await.unwrap();
    let time = disks.back_up(&a).flush().await.unwrap();
    eventually(async || !service.keys("a").is_empty()).await;
    disks.restore(Target::Time(time), "copy").await.unwrap();
    let copy = service.builder(&disks, "copy").start().await.unwrap();
    assert!(order(&copy).pending_work().await.unwrap().calls.is_empty());
    service.assert_idle_until("copy", async { copy.resume_work().await.unwrap() }).await;
    stop([a, copy]).await;
}
