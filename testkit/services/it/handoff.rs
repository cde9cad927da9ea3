//! Shard handoff between complete nodes with real journal groups: how the next owner prepares, and
//! which nodes are ineligible.

use std::cell::Cell;

use duractor::cluster::Cluster;

use crate::{
    common::*,
    growing::{Count, Counted},
};

thread_local! {
    /// Number of events applied on all nodes. A run uses a single thread.
    static APPLIED: Cell<u64> = const { Cell::new(0) };
}

struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Event = Counted;
    type Commands = (Count,);

    fn apply(count: &mut u64, _: &Counted) {
        APPLIED.set(APPLIED.get() + 1);
        *count += 1;
    }
}

handler!(Counter, Count, |_, _, _| Self::persist(Counted).reply(|count| *count));

fn sim() -> Sim {
    Sim::new(|node, _: &World| node.register(Counter))
}

async fn count(world: &World, times: u64) {
    for _ in 0..times {
        world.ask::<Counter, _>("one", Count).await.unwrap();
    }
}

/// Pauses rebalancing, and returns the counter's owner, its shard and another node.
async fn owner(world: &World) -> (Cluster, ShardId, NodeId) {
    world.cluster(1).unwrap().rebalance_pause("a test").await.unwrap();
    world.advance(secs(1)).await;
    let groups = world.cluster(1).unwrap().status().groups;
    let counter = world.node(1).unwrap().entity::<Counter>("one").unwrap();
    let shard = counter.id().shard(groups.len() as u16);
    let leader = counter.owner().map_or(1, |owner| owner.0);
    (world.cluster(leader).unwrap(), shard, NodeId(leader % 3 + 1))
}

#[test]
fn next_owner_preloads_active_entities() {
    passes(sim(), 1, async |world: World| {
        count(&world, 20).await;
        let ((owner, shard, next), before) = (owner(&world).await, APPLIED.get());
        owner.hand_over(shard, next).await.unwrap();
        assert_eq!(APPLIED.get() - before, 20, "the next owner preloaded the entity");
        count(&world, 1).await;
        assert_eq!(APPLIED.get() - before, 21, "the next owner does not replay again");
    });
}

#[test]
fn lagging_replica_gets_no_shard_until_caught_up() {
    passes(sim(), 1, async |world: World| {
        count(&world, 1).await;
        let (owner, shard, next) = owner(&world).await;
        world.stall_disk(next.0, secs(60));
        count(&world, 150).await;
        let rejected = owner.hand_over(shard, next).await;
        let lags = matches!(
            rejected,
            Err(ClusterError::Refused(RejectReason::Lags { entries: 150.., .. }))
        );
        assert!(lags, "{rejected:?}");
        world.heal();
        let taken = async || owner.hand_over(shard, next).await.is_ok();
        world.until("the replica takes the shard", secs(30), taken).await;
    });
}
