//! Splitting shards. The `everything` scenario and its presets also split under faults.

use std::io::Cursor;

use duractor::{
    EntityId,
    erasure::ErasureStage,
    export::{Import, Selection},
};
use futures_util::{StreamExt, future::join};

use crate::{
    common::*,
    growing::{Count, Counter, TIMEOUT, count, sim},
};

const KEYS: u64 = 60;

async fn split(world: &World, node: u32, shard: u16) -> ShardId {
    world.cluster(node).unwrap().split(ShardId(shard), "a test").await.unwrap()
}

#[test]
fn listing_locks_and_erasures_carry_over() {
    passes(sim(4).shards(1), 1, async |world: World| {
        let node = world.node(4).unwrap();
        let counter = |key: u64| node.entity::<Counter>(&key.to_string()).unwrap();
        let mut guards = Vec::new();
        for key in 0..KEYS {
            counter(key).ask(Count).await.unwrap();
        }
        for key in 0..8 {
            node.erase(counter(key).id()).await.unwrap();
            guards.push(node.lock(&key.to_string()).unwrap().acquire().await.unwrap());
        }
        let mut keys = node.keys::<Counter>(None, 10).await.unwrap();

        for shard in [0, 1, 0] {
            split(&world, 2, shard).await;
        }
        // Longer than a lease.
        world.advance(secs(30)).await;

        keys.extend(node.keys::<Counter>(keys.last().map(String::as_str), 100).await.unwrap());
        let mut keys: Vec<u64> = keys.iter().map(|key| key.parse().unwrap()).collect();
        keys.sort_unstable();
        assert_eq!(keys, (8..KEYS).collect::<Vec<_>>());
        for (key, guard) in (0..).zip(guards) {
            let erased = counter(key).ask(Count).await;
            assert!(matches!(erased, Err(AskError::Erased { .. })), "{erased:?}");
            let holder = node.lock(&key.to_string()).unwrap().holder().await.unwrap();
            assert_eq!(holder.unwrap().token, guard.token());
            guard.release().await.unwrap();
        }
    });
}

#[test]
fn erased_tenant_stays_closed_in_a_new_shard() {
    passes(sim(3).shards(1), 1, async |world: World| {
        // The cluster records its level.
        world.advance(secs(2)).await;
        let acme = world.node(1).unwrap().tenant(duractor::tenant::Tenant::new("acme").unwrap());
        acme.erase_all().await.unwrap();
        split(&world, 2, 0).await;
        for key in 0..KEYS {
            let created = acme.entity::<Counter>(&key.to_string()).unwrap().ask(Count).await;
            assert!(matches!(created, Err(AskError::Erased { .. })), "{created:?}");
        }
    });
}

/// Repeats an operation while node 2 splits shards.
async fn during_splits(world: &World, shards: [u16; 2], mut operation: impl AsyncFnMut()) {
    let is_done = std::cell::Cell::new(false);
    let splits = async {
        for shard in shards {
            split(world, 2, shard).await;
        }
        is_done.set(true);
    };
    let repeat = async {
        while !is_done.get() {
            operation().await;
        }
    };
    join(splits, repeat).await;
}

// A request to a shard that was split waited for its timeout of 30 s, and the pause after that was
// three times as long.
#[test]
fn erasures_do_not_wait_for_requests_that_a_split_interrupted() {
    for seed in 0..3 {
        passes(sim(1).shards(2), seed, async move |world: World| {
            let node = world.node(1).unwrap();
            // The cluster records its level.
            world.advance(secs(2)).await;
            let counters = (0..).map(|key| node.entity::<Counter>(&key.to_string()).unwrap());
            let counters = counters.filter(|it| it.id().shard(2) == ShardId(0));
            for (step, counter) in (0..8).zip(counters) {
                counter.ask(Count).await.unwrap();
                let erase = async {
                    world.advance(millis(25 * step + 8 * seed)).await;
                    counter.erase().await.unwrap();
                };
                join(split(&world, 1, step as u16 + 1), erase).await;
                world.advance(secs(5)).await;
                let status = node.erasure_status(counter.id()).await.unwrap().unwrap();
                assert_ne!(status.stage, ErasureStage::Preparing, "{status:?}");
            }
        });
    }
}

#[test]
fn node_that_missed_splits_catches_up_and_serves_them() {
    passes(sim(3).shards(2), 1, async |world: World| {
        count(&world, KEYS, 1).await;
        world.crash(3);
        for (round, shard) in (2..).zip([0, 2, 1]) {
            split(&world, 1, shard).await;
            count(&world, KEYS, round).await;
        }
        world.restart(3);
        let is_ready = async || world.node(3).is_some_and(|it| it.readiness().is_ok());
        world.until("node 3 is ready", TIMEOUT, is_ready).await;
        world.crash(1);
        count(&world, KEYS, 5).await;

        let unknown = world.cluster(3).unwrap().split(ShardId(5), "a test").await;
        assert!(matches!(unknown, Err(ClusterError::Refused(RejectReason::UnknownShard { .. }))));

        world.crash(2);
        let stuck = world.cluster(3).unwrap().split(ShardId(0), "a test").await.unwrap_err();
        assert!(stuck.to_string().contains("the split may continue"), "{stuck}");
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn no_command_fails_while_shards_are_split() {
        for nodes in [3, 5] {
            passes(sim(nodes).shards(2), 1, async move |world: World| {
                // These callers neither retry nor send request ids.
                world.clients(12, move |world, n| async move {
                    let node = world.node(1 + n as u32 % nodes).unwrap();
                    let key = world.rng().below(KEYS).to_string();
                    node.entity::<Counter>(&key).unwrap().ask(Count).await.unwrap();
                });
                for (expected, (node, shard)) in (2..).zip([(1, 1), (2, 0), (3, 2), (nodes, 1)]) {
                    world.advance(millis(700)).await;
                    assert_eq!(split(&world, node, shard).await, ShardId(expected));
                }
                world.advance(secs(5)).await;
                let map = world.cluster(1).unwrap().shard_map();
                let id = |key: u64| EntityId::new("counter", &key.to_string()).unwrap();
                assert_eq!((0..KEYS).map(|key| map.of(&id(key))).collect::<BTreeSet<_>>().len(), 6);
            });
        }
    }

    // A query that a split interrupted failed the whole import or export. It is now divided between
    // the two shards, or repeated.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn imports_and_exports_continue_through_splits() {
        for seed in 0..3 {
            passes(sim(4).shards(1), seed, async |world: World| {
                let node = world.node(4).unwrap();
                let mut keys = 0;
                during_splits(&world, [0, 1], async || {
                    let line =
                        |key| format!(r#"{{"kind":"counter","key":{key},"name":"Counted"}}"#);
                    let text = (keys..keys + 8).map(line).collect::<Vec<_>>().join("\n");
                    let import = Import::read(text.as_bytes(), || Ok(Cursor::new(Vec::new())));
                    let report = node.import(import.unwrap()).await.unwrap();
                    assert_eq!(report.events + report.skipped, 8);
                    keys += 8;
                })
                .await;
                during_splits(&world, [0, 2], async || {
                    let chunks = node.export(Selection::default()).await.unwrap();
                    let text = chunks.map(Result::unwrap).collect::<Vec<_>>().await.concat();
                    let text = String::from_utf8(text).unwrap();
                    let lines: Vec<_> = text.lines().filter(|it| it.contains("Counted")).collect();
                    assert_eq!((lines.len(), BTreeSet::from_iter(&lines).len()), (keys, keys));
                })
                .await;
            });
        }
    }
}
