//! Tests with an external system that the application calls and the test inspects.

use duractor::{BoxError, Singleton, entities::SideEffectContext};
use duractor_testkit::{
    run_sim,
    sim::{CallFailed, Endpoint, Fault, Unreliable},
};
use tokio::time::{Instant, timeout};

use crate::common::*;

/// Number of orders placed.
const ORDERS: u64 = 30;

#[derive(Event)]
enum Noted {
    Placed { order: u64 },
    Mailed { order: u64 },
}

commands! {
    struct Place { order: u64 } -> ();
    /// Returns the oldest order that is not recorded as mailed.
    struct Oldest -> Option<u64>;
    struct Sent { order: u64 } -> ();
}

struct Shop;

impl EventSourced for Shop {
    const KIND: &'static str = "shop";
    type State = BTreeSet<u64>;
    type Event = Noted;
    type Commands = (Place, Oldest, Sent);

    fn apply(waiting: &mut BTreeSet<u64>, event: &Noted) {
        match event {
            Noted::Placed { order } => waiting.extend([*order]),
            Noted::Mailed { order } => waiting.retain(|other| other != order),
        }
    }
}

handler!(Shop, Place, |_, Place { order }, _| Self::persist(Noted::Placed { order }).no_reply());

handler!(Shop, Oldest, |waiting, _, _| Effect::reply(waiting.first().copied()));

handler!(Shop, Sent, |_, Sent { order }, _| Self::persist(Noted::Mailed { order }).no_reply());

/// Returns the run's mailer, shared by the application and the test.
fn mailer(world: &World) -> Endpoint<u64, ()> {
    let faults = Unreliable { refused: 0.2, lost: 0.2, ..Unreliable::default() };
    world.shared("mailer", || Endpoint::new(world, faults, |_| ()))
}

fn app(node: NodeBuilder, world: &World) -> NodeBuilder {
    let mailer = mailer(world);
    node.register(Shop).singleton("mail", move |singleton| mail(singleton, mailer.clone()))
}

/// Mails each pending order and then records it as mailed.
async fn mail(singleton: Singleton, mailer: Endpoint<u64, ()>) -> Result<(), BoxError> {
    let shop = singleton.entity::<Shop>("shop")?;
    loop {
        if let Some(order) = shop.ask(Oldest).await? {
            while mailer.call(order).await.is_err() {}
            shop.ask(Sent { order }).await?;
            continue;
        }
        tokio::select! {
            biased;
            () = singleton.ending() => return Ok(()),
            () = tokio::time::sleep(millis(20)) => {}
        }
    }
}

/// An application that retries rejected calls immediately must not stop virtual time.
#[sim_test(app, seeds = 1)]
async fn time_advances_while_endpoint_is_down(world: World) -> Result<(), AskError> {
    let mailer = mailer(&world);
    mailer.set_down(true);
    world.ask::<Shop, _>("shop", Place { order: 1 }).await?;
    world.advance(secs(1)).await;
    assert!(mailer.received().is_empty());
    mailer.set_down(false);
    let mailed = async || !mailer.received().is_empty();
    world.until("the order is mailed", secs(20), mailed).await;
    Ok(())
}

/// An endpoint also works without a simulated cluster, and a timeout takes virtual time.
#[test]
fn endpoint_works_without_world() {
    run_sim(7, async |_| {
        let lost = Unreliable { lost: 1.0, ..Unreliable::default() };
        let mailer = Endpoint::seeded(7, lost, |order: &u64| *order);
        let began = Instant::now();
        assert_eq!(mailer.call(5).await, Err(CallFailed::TimedOut));
        assert!(began.elapsed() >= millis(100));
        assert_eq!(mailer.received(), [5]);
    });
}

/// A shop that sends mail from a side effect instead of an outbox.
struct Hasty {
    mailer: Endpoint<u64, ()>,
}

impl EventSourced for Hasty {
    const KIND: &'static str = "hasty";
    type State = u64;
    type Event = Noted;
    type Commands = (Place,);

    fn apply(orders: &mut u64, _: &Noted) {
        *orders += 1;
    }
}

impl Handle<Place> for Hasty {
    fn handle(&self, _: &u64, Place { order }: Place, _: &Context) -> Effect<Self, ()> {
        let mailer = self.mailer.clone();
        Self::persist(Noted::Placed { order })
            .then(async move |_: SideEffectContext| {
                tokio::time::sleep(secs(1)).await;
                Ok(mailer.call(order).await?)
            })
            .no_reply()
    }
}

/// Returns a mailer that never fails.
fn good_mailer(world: &World) -> Endpoint<u64, ()> {
    world.shared("good mailer", || Endpoint::new(world, Unreliable::default(), |_| ()))
}

fn hasty(node: NodeBuilder, world: &World) -> NodeBuilder {
    node.register(Hasty { mailer: good_mailer(world) })
}

#[sim_test(hasty, seeds = 3)]
async fn node_crash_cancels_side_effects(world: World) -> Result<(), AskError> {
    world.ask::<Hasty, _>("shop", Place { order: 1 }).await?;
    (1..=3).for_each(|node| world.crash(node));
    world.advance(secs(3)).await;
    assert!(good_mailer(&world).received().is_empty());
    Ok(())
}

/// Returns a slow endpoint that only one singleton instance may use.
fn printer(world: &World) -> Endpoint<u64, ()> {
    let slow = Unreliable { slow: secs(5), ..Unreliable::default() };
    world.shared("printer", || Endpoint::new(world, slow, |_| ()))
}

/// Sends its fencing token repeatedly with a short timeout.
async fn print(singleton: Singleton, printer: Endpoint<u64, ()>) -> Result<(), BoxError> {
    loop {
        tokio::select! {
            biased;
            () = singleton.ending() => return Ok(()),
            _ = timeout(millis(100), printer.call(singleton.token())) => {}
        }
    }
}

/// A request that was sent arrives even if its caller is cancelled.
#[test]
fn call_may_arrive_after_those_of_next_owner() {
    let sim = Sim::new(|node, world: &World| {
        let printer = printer(world);
        node.singleton("print", move |singleton| print(singleton, printer.clone()))
    });
    let is_late = |seed| {
        let outcome = sim.run(seed, async |world: World| {
            for node in 1..=3 {
                world.advance(secs(1)).await;
                world.crash(node);
                world.advance(secs(2)).await;
                world.restart(node);
            }
            world.advance(secs(5)).await;
            let tokens = printer(&world).received();
            sometimes!(tokens.windows(2).any(|two| two[0] > two[1]), "a lower token came later");
        });
        outcome.passed();
        outcome.marks["a lower token came later"] > 0
    };
    assert!((0..10).any(is_late));
}

mod slow {
    use super::*;

    #[sim_test(app, seeds = 10)]
    #[ignore = "slow; .ci/full runs it"]
    async fn each_order_is_mailed_despite_crashes(world: World) -> Result<(), AskError> {
        world.nemesis(Nemesis::of([Fault::Crash, Fault::Kill]));
        for order in 0..ORDERS {
            world.ask::<Shop, _>("shop", Place { order }).await?;
            world.advance(millis(50)).await;
        }
        let mailer = mailer(&world);
        let all = async || {
            let mailed: BTreeSet<u64> = mailer.received().into_iter().collect();
            mailed.len() as u64 == ORDERS
        };
        world.until("each order is mailed", secs(60), all).await;
        Ok(())
    }
}
