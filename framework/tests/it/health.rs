//! Failures that a node's counters and its health must not hide.

use duractor::{
    NodeEventKind,
    activity::{ActivityError, ActivitySettings, Attempt, Finished},
    monitoring::{
        ClusterHealth::{self, Degraded, Healthy},
        NodeEvents,
    },
};

use crate::common::*;

struct Checkout;

commands! {
    struct Pay -> ();
    struct Charge -> ();
}

impl EventSourced for Checkout {
    const KIND: &'static str = "checkout";
    type State = ();
    type Event = Moved;
    type Commands = (Pay, Finished<Charge>);

    fn apply((): &mut (), _: &Moved) {}
}

handler!(Checkout, Pay, |_, _, _| Effect::reply(()).call(Charge));
handler!(Checkout, Finished<Charge>, |_, _, _| Effect::reply(()));

/// Returns the healths that a subscriber receives within some seconds.
async fn healths(events: &mut NodeEvents, seconds: u64) -> Vec<ClusterHealth> {
    sleep(secs(seconds)).await;
    let received = std::iter::from_fn(|| events.recv().now_or_never().flatten());
    let health = |kind| match kind {
        NodeEventKind::HealthChanged { health, .. } => Some(health),
        _ => None,
    };
    received.filter_map(|event| health(event.kind)).collect()
}

#[tokio::test(start_paused = true)]
async fn call_that_keeps_failing_degrades_the_node_until_it_succeeds() {
    let is_down = Arc::new(AtomicBool::new(true));
    let service = is_down.clone();
    let charge = move |Charge, _: Attempt| {
        let is_down = service.load(SeqCst);
        async move { if is_down { Err(ActivityError::retry("down")) } else { Ok(()) } }
    };
    let builder = World::new().builder().env(env_with(WallClock::starting_at(1 << 40)));
    let settings = ActivitySettings::default().backoff(secs(1), secs(10));
    let node = builder.register(Checkout).activity(settings, charge).start().await.unwrap();
    let mut events = node.events();
    node.entity::<Checkout>("a").unwrap().ask(Pay).await.unwrap();
    assert_eq!(healths(&mut events, 55).await, [], "a short outage needs no operator");
    assert_eq!(healths(&mut events, 245).await, [Degraded]);
    is_down.store(false, SeqCst);
    assert_eq!(healths(&mut events, 20).await, [Healthy]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn command_counts_as_a_timeout_if_its_caller_gives_up() {
    let (_world, node, one) = one_account().await;
    let failures = || Vec::from_iter(node.traffic().rejections.into_iter().filter(|it| it.1 > 0));
    one.ask(WhenPositive {}).timeout(secs(1)).await.unwrap_err();
    assert_eq!(failures(), [("timeout", 1)]);
    timeout(secs(1), one.ask(WhenPositive {})).await.unwrap_err();
    assert_eq!(failures(), [("timeout", 2)]);
    one.ask(Add { by: 1 }).await.unwrap();
    sleep(secs(60)).await;
    assert_eq!(failures(), [("timeout", 2)]);
    finish(node).await;
}
