//! Skipping weeks of reminder time.

use duractor::{
    activity::{ActivitySettings, Attempt, Finished},
    tenant::Tenant,
};

use crate::common::*;

const DAY: Duration = secs(24 * 60 * 60);

commands! {
    struct Wait(u32) -> ();
    struct Bill(u32) -> ();
    struct Mail(u32) -> ();
    struct Billed -> Vec<u64>;
    struct Nap -> ();
    /// Sets a timer and a reminder, which both send a bill after this many days.
    struct Sleep(u32) -> ();
}

/// The time of a bill.
#[derive(Event)]
struct Noted(u64);

/// Sends a bill every ten days. The next wait begins when the call has ended.
struct Subscription;

impl EventSourced for Subscription {
    const KIND: &'static str = "subscription";
    type State = Vec<u64>;
    type Event = Noted;
    type Commands = (Wait, Bill, Billed, Nap, Sleep, Finished<Mail>);

    fn apply(times: &mut Vec<u64>, Noted(time): &Noted) {
        times.push(*time);
    }
}

fn wait(left: u32) -> Effect<Subscription, ()> {
    match left {
        0 => Effect::reply(()),
        left => Effect::reply(()).remind_after("bill", 10 * DAY, Bill(left - 1)),
    }
}

handler!(Subscription, Wait, |_, Wait(left), _| wait(left));
handler!(Subscription, Nap, |_, _, _| Effect::reply(()).timer("nap", DAY / 12, Bill(0)));
handler!(Subscription, Sleep, |_, Sleep(days), _| {
    Effect::reply(()).timer("nap", days * DAY, Bill(0)).remind_after("bill", days * DAY, Bill(0))
});
handler!(Subscription, Finished<Mail>, |_, sent, _| wait(sent.input.0));
handler!(Subscription, Billed, |times, _, _| Effect::reply(times.clone()));
handler!(Subscription, Bill, |_, Bill(left), cx| {
    Self::persist(Noted(cx.now().0)).call(Mail(left)).no_reply()
});

async fn mail(_: Mail, _: Attempt) -> Result<(), duractor::activity::ActivityError> {
    tokio::time::sleep(secs(2)).await;
    Ok(())
}

/// Returns the whole units from `began` to each time.
fn since(began: duractor::Timestamp, times: &[u64], unit: Duration) -> Vec<u64> {
    times.iter().map(|time| (time - began.0) / unit.as_millis() as u64).collect()
}

#[test]
fn kit_skips_a_year_and_fires_reminders_and_timers_on_time() {
    let kit = EntityTestKit::builder(Subscription).activity(ActivitySettings::default(), mail);
    let mut kit = kit.start();
    let began = kit.now();
    kit.run(Wait(40));
    kit.run(Nap);
    let times = kit.advance(365 * DAY).state().clone();
    let bills = (1..=36).map(|n| n * 10 * DAY.as_secs() + (n - 1) * 2);
    let expected = Vec::from_iter([DAY.as_secs() / 12].into_iter().chain(bills));
    assert_eq!(since(began, &times, secs(1)), expected);
    assert_eq!(kit.now().since(began).as_secs(), 365 * DAY.as_secs());
}

/// The node's polling must not slow down a jump of days while a timer keeps an entity in memory.
#[test]
fn kit_jumps_to_a_timer() {
    let wakeups = |days: u32| {
        let kit = EntityTestKit::builder(Subscription).activity(ActivitySettings::default(), mail);
        let mut kit = kit.start();
        let began = kit.now();
        kit.run(Sleep(days));
        let step = kit.advance(days * DAY + DAY / 24);
        assert_eq!(since(began, step.state(), secs(1)), [(days * DAY).as_secs(); 2]);
        assert!(!step.is_active());
        kit.block_on(async { tokio::runtime::Handle::current().metrics().worker_park_count(0) })
    };
    let (few, many) = (wakeups(3), wakeups(30));
    assert!(many <= 2 * few && few < 10_000, "{few}, {many}");
}

/// The only member serves a tenant even before it has recorded its own description.
#[test]
fn single_node_serves_a_tenant_at_once() {
    passes(sim().nodes(1), 1, async |world: World| {
        let tenant = world.node(1).unwrap().tenant(Tenant::new("acme").unwrap());
        tenant.entity::<Subscription>("ann").unwrap().ask(Wait(1)).await.unwrap();
    });
}

fn sim() -> Sim {
    Sim::new(|node, world: &World| {
        node.register(Subscription).activity(ActivitySettings::default(), world.mock(mail))
    })
}

#[test]
fn cluster_skips_to_each_reminder_of_a_chain() {
    passes(sim(), 1, async |world: World| {
        let began = world.now();
        let tenant = world.node(1).unwrap().tenant(Tenant::new("acme").unwrap());
        let entity = tenant.entity::<Subscription>("ann").unwrap();
        entity.ask(Wait(4)).await.unwrap();
        world.skip(35 * DAY).await;
        assert_eq!(since(began, &entity.ask(Billed).await.unwrap(), DAY / 24), [240, 480, 720]);
        assert_eq!(since(began, &[world.now().0], DAY / 24), [35 * 24]);
        assert!(world.elapsed() < secs(60), "{:?}", world.elapsed());
    });
}

#[test]
fn skip_stops_only_as_often_as_the_time_limit_allows() {
    passes(sim().nodes(1).ends_within(secs(60)), 1, async |world: World| {
        world.ask::<Subscription, _>("ann", Wait(1_000)).await.unwrap();
        world.skip(3_650 * DAY).await;
        let bills = world.ask::<Subscription, _>("ann", Billed).await.unwrap().len();
        assert!((3..10).contains(&bills), "{bills}");
    });
}

mod slow {
    use super::*;

    #[sim_test(sim = sim(), seeds = 10)]
    #[ignore = "slow; .ci/full runs it"]
    async fn chain_of_reminders_is_skipped_under_faults(world: World) {
        let began = world.now();
        world.ask::<Subscription, _>("ann", Wait(4)).await.unwrap();
        world.nemesis(Nemesis::default().every(secs(2)));
        world.skip(35 * DAY).await;
        world.heal();
        let times = world.ask::<Subscription, _>("ann", Billed).await.unwrap();
        assert_eq!(since(began, &times, 9 * DAY), [1, 2, 3]);
    }
}
