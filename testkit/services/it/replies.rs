//! Replies that the thread of a commit sends, and those that an entity's actor sends.

use std::{future::IntoFuture, time::Duration};

use duractor::{
    planted::{Planted, plant},
    prelude::*,
};
use duractor_testkit::sim::{Sim, World};
use futures_util::{StreamExt, future::join, stream::FuturesUnordered};

#[derive(Event)]
struct Counted;

/// Replies with twice the count, plus one for a read, so that replies never decrease.
#[derive(Command)]
#[command(reply = u64)]
struct Count {
    writes: bool,
}

struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Event = Counted;
    type Commands = (Count,);

    fn apply(count: &mut u64, _: &Counted) {
        *count += 1;
    }
}

impl Handle<Count> for Counter {
    fn handle(&self, count: &u64, Count { writes }: Count, _: &Context) -> Effect<Self, u64> {
        match writes {
            true => Self::persist(Counted).reply(|count| 2 * count),
            false => Effect::reply(2 * count + 1),
        }
    }
}

fn counter(world: &World, node: u32) -> EntityRef<Counter> {
    world.node(node).unwrap().entity::<Counter>("1").unwrap()
}

async fn script(world: World) {
    let mut rng = world.rng();
    world.advance(Duration::from_secs(3)).await;
    for node in (1..=3).cycle().take(12) {
        let ask = |_| counter(&world, node).ask(Count { writes: rng.below(3) > 0 }).into_future();
        let replies = (0..8).map(ask).collect::<FuturesUnordered<_>>().collect::<Vec<_>>().await;
        let replies: Vec<_> = replies.into_iter().flatten().collect();
        if !replies.is_sorted() {
            return world.fail(format!("order: {replies:?}"));
        }
    }

    // The owner is cut off with a write in flight, which the next owner discards.
    let owner = counter(&world, 1).owner().map_or(1, |it| it.0);
    let others = [owner % 3 + 1, (owner + 1) % 3 + 1];
    world.partition(&[owner], &others);
    let write = counter(&world, owner).ask(Count { writes: true }).into_future();
    let (written, ()) = join(write, world.advance(Duration::from_secs(10))).await;
    world.heal();
    let read = counter(&world, others[0]).ask(Count { writes: false }).await.unwrap();
    if written.is_ok_and(|written| written > read) {
        world.fail("lost: a write that was never committed has a reply");
    }
}

fn sim() -> Sim {
    Sim::new(|node, _: &World| node.register(Counter)).nodes(3).shards(1)
}

#[test]
fn replies_follow_their_commits_in_order() {
    sim().seeds(4).test("replies::replies_follow_their_commits_in_order", script);
}

#[test]
fn planted_bugs_are_found() {
    for (bug, symptom) in
        [(Planted::ReplyOvertakes, "order:"), (Planted::ReplyAfterRejection, "lost:")]
    {
        let planted = async |world| {
            plant(Some(bug));
            script(world).await;
        };
        let finds =
            |seed| sim().run(seed, planted).violation.is_some_and(|it| it.contains(symptom));
        assert!((0..10).any(finds), "{bug:?} was not found");
    }
}
