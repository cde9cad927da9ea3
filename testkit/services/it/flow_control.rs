//! The limits, fairness and priorities of activities.

use std::future::IntoFuture;

use duractor::activity::{
    ActivityError, ActivitySettings, Attempt, CallOptions, Finished, Limit, with_state,
};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::common::*;

const CALL: Duration = millis(100);

#[derive(Event)]
struct Failed;

commands! {
    /// The first attempt for the customer "busy" fails with `retry_after`.
    struct Work(String) -> ();
}

struct Caller;

#[entity(kind = "caller")]
impl Caller {
    fn apply((): &mut (), _: &Failed) {}

    #[command]
    fn order(customer: String, calls: u32, priority: i8) -> Effect<Self, ()> {
        let options = CallOptions::default().key(&customer).priority(priority);
        let call =
            |effect: Effect<Self, ()>, _| effect.call(Work(customer.clone())).with_options(options);
        (0..calls).fold(Effect::reply(()), call)
    }

    #[handle]
    fn worked(work: Finished<Work>) {
        work.result.unwrap();
    }
}

/// The customer and the start of each attempt.
type Starts = Arc<Mutex<Vec<(String, Instant)>>>;

async fn work(starts: Starts, Work(customer): Work, attempt: Attempt) -> Result<(), ActivityError> {
    starts.lock().unwrap().push((customer.clone(), Instant::now()));
    if customer == "busy" && attempt.number() == 1 {
        return Err(ActivityError::retry_after("too many requests", secs(90)));
    }
    sleep(CALL).await;
    Ok(())
}

fn sim(settings: ActivitySettings) -> Sim {
    Sim::new(move |node, world: &World| {
        let work = with_state(world.shared("starts", Starts::default), work);
        node.register(Caller).activity(settings, work)
    })
}

/// Lets no call survive a failed attempt or a long one.
fn strict() -> ActivitySettings {
    ActivitySettings::default().max_attempts(1).timeout(2 * CALL)
}

/// Makes calls from 12 entities, which are spread over the nodes.
async fn order(world: &World, customer: &str, calls: u32, priority: i8) {
    let callers = Vec::from_iter((0..12).map(|n| world.entity::<Caller>(format!("{customer}{n}"))));
    let orders = callers.iter().map(|it| it.order(customer.into(), calls, priority).into_future());
    join_all(orders).await.into_iter().for_each(Result::unwrap);
}

/// Waits until customers with this prefix have had this many attempts, and returns their starts.
async fn starts(world: &World, prefix: &str, count: usize) -> Vec<Instant> {
    let read = || {
        let all = world.shared("starts", Starts::default).lock().unwrap().clone();
        Vec::from_iter(all.into_iter().filter(|it| it.0.starts_with(prefix)).map(|it| it.1))
    };
    world.until("the attempts have begun", secs(120), async || read().len() >= count).await;
    read()
}

/// Returns the largest number of starts in any period.
fn peak(starts: &[Instant], period: Duration) -> usize {
    let within =
        |from: &Instant| starts.iter().filter(|at| (*from..*from + period).contains(at)).count();
    starts.iter().map(within).max().unwrap()
}

#[test]
fn concurrency_holds_across_nodes_and_waiting_is_no_attempt() {
    passes(sim(strict().limit(Limit::default().concurrency(5))), 1, async |world: World| {
        order(&world, "a", 10, 0).await;
        let starts = starts(&world, "", 120).await;
        assert_eq!((starts.len(), peak(&starts, CALL)), (120, 5));
        assert!(starts[119] - starts[0] < 30 * CALL, "{:?}", starts[119] - starts[0]);
    });
}

#[test]
fn rate_is_reached_and_not_exceeded() {
    passes(sim(strict().limit(Limit::default().rate(50, secs(1)))), 1, async |world: World| {
        order(&world, "a", 42, 0).await;
        let starts = starts(&world, "", 504).await;
        assert_eq!(peak(&starts, secs(1)), 50);
        assert!(starts[500] - starts[0] < millis(10_500), "{:?}", starts[500] - starts[0]);
    });
}

#[test]
fn each_key_of_each_tenant_has_its_own_limit() {
    passes(
        sim(strict().limit_per_key(Limit::default().concurrency(3))),
        1,
        async |world: World| {
            let acme = world.tenant("acme");
            tokio::join!(
                order(&world, "a", 3, 0),
                order(&world, "b", 3, 0),
                order(&acme, "b", 3, 0)
            );
            assert_eq!(peak(&starts(&world, "a", 36).await, CALL), 3);
            assert_eq!(peak(&starts(&world, "b", 72).await, CALL), 6);
        },
    );
}

#[test]
fn backlog_of_one_tenant_does_not_delay_another() {
    for settings in [strict().concurrency(2), strict().limit(Limit::default().concurrency(2))] {
        passes(sim(settings), 1, async |world: World| {
            order(&world.tenant("loud"), "a", 50, i8::MAX).await;
            starts(&world, "a", 10).await;
            world.tenant("quiet").entity::<Caller>("b").order("b".into(), 1, 0).await.unwrap();
            let ordered = Instant::now();
            let wait = starts(&world, "b", 1).await[0] - ordered;
            assert!(wait <= 2 * CALL, "{wait:?}");
        });
    }
}

#[test]
fn call_with_a_higher_priority_begins_first() {
    passes(sim(strict().limit(Limit::default().concurrency(1))), 1, async |world: World| {
        order(&world, "low", 3, -1).await;
        order(&world, "high", 1, 1).await;
        let (high, low) = (starts(&world, "high", 12).await, starts(&world, "low", 36).await);
        assert!(low[2] > high[11]);
    });
}

#[test]
fn retry_after_survives_a_restart() {
    passes(sim(ActivitySettings::default()).nodes(1), 1, async |world: World| {
        world.entity::<Caller>("a").order("busy".into(), 1, 0).await.unwrap();
        world.advance(secs(5)).await;
        world.crash(1);
        world.restart(1);
        let starts = starts(&world, "busy", 2).await;
        assert_eq!((starts[1] - starts[0]).as_secs_f64().round(), 90.0);
    });
}

#[test]
fn rate_holds_across_a_failover() {
    for (node, period) in (1..=3).flat_map(|node| [(node, secs(1)), (node, secs(10))]) {
        let settings = ActivitySettings::default().limit_per_key(Limit::default().rate(20, period));
        passes(sim(settings), 1, async |world: World| {
            order(&world, "a", 10, 0).await;
            starts(&world, "", 40).await;
            world.kill(node);
            assert_eq!(peak(&starts(&world, "", 120).await, period), 20);
        });
    }
}

#[test]
fn rate_holds_across_restarts_of_all_nodes() {
    let twice = Limit::default().rate(2, secs(40));
    let settings = ActivitySettings::default();
    for (settings, nodes) in [(settings.limit(twice), 1), (settings.limit_per_key(twice), 3)] {
        passes(sim(settings).nodes(nodes), 1, async |world: World| {
            order(&world, "a", 1, 0).await;
            for _ in 0..12 {
                world.advance(secs(7)).await;
                (1..=nodes).for_each(|node| world.crash(node));
                (1..=nodes).for_each(|node| world.restart(node));
            }
            let starts = starts(&world, "", 6).await;
            assert_eq!(peak(&starts, secs(40)), 2);
            assert!(starts[4] - starts[0] < secs(90), "{:?}", starts[4] - starts[0]);
        });
    }
}

#[test]
fn turn_that_is_stored_slowly_is_not_lost() {
    let settings = strict().limit_per_key(Limit::default().rate(1, secs(3_600)));
    passes(sim(settings), 1, async |world: World| {
        world.entity::<Caller>("a").order("a".into(), 1, 0).await.unwrap();
        (1..=3).for_each(|node| world.slow_disk(node, millis(600)));
        assert_eq!(starts(&world, "a", 1).await.len(), 1);
    });
}

#[test]
fn limit_of_zero_is_refused() {
    let (none, never) = (Limit::default().concurrency(0), Limit::default().rate(0, secs(1)));
    for settings in [strict().limit(none), strict().limit_per_key(never)] {
        let kit =
            EntityTestKit::builder(Caller).activity(settings, with_state(Starts::default(), work));
        assert_mentions(&failure_message(|| kit.start()), &["\"Work\" has a limit of 0"]);
    }
}
