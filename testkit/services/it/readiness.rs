//! Readiness of complete nodes with real journal groups.

use duractor::{cluster::NotReady, config::Loader};
use duractor_testkit::run_sim;

use crate::{
    common::*,
    growing::{Count, Counter, TIMEOUT, sim},
};

const SHARDS: [ShardId; 5] = [ShardId(0), ShardId(1), ShardId(2), ShardId(3), ShardId(4)];

fn readiness(world: &World, node: u32) -> Result<(), NotReady> {
    world.node(node).map_or(Err(NotReady::Starting), |node| node.readiness())
}

async fn ready(world: &World, nodes: &[u32]) {
    let all = async || nodes.iter().all(|node| readiness(world, *node).is_ok());
    world.until(&format!("nodes {nodes:?} are ready"), TIMEOUT, all).await;
}

async fn stay_ready(world: &World, nodes: &[u32], time: Duration) {
    let until = world.elapsed() + time;
    while world.elapsed() < until {
        nodes.iter().for_each(|node| assert_eq!(readiness(world, *node), Ok(()), "node {node}"));
        world.advance(millis(10)).await;
    }
}

fn applied(world: &World, node: u32) -> [Option<u64>; 5] {
    SHARDS.map(|shard| world.cluster(node).unwrap().groups().group(shard).applied_index)
}

#[test]
fn restarted_node_is_ready_once_it_has_caught_up_under_load() {
    passes(sim(3), 1, async |world: World| {
        ready(&world, &[1, 2, 3]).await;
        world.clients(2, async |world: World, _| {
            let key = world.rng().below(10).to_string();
            drop(world.ask::<Counter, _>(key, Count).await);
        });
        for (node, others) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
            world.kill(node);
            stay_ready(&world, &others, secs(2)).await;
            let missed = applied(&world, others[0]);
            // The node finds its leaders long before it can store what it has missed.
            world.slow_disk(node, millis(100));
            world.restart(node);
            ready(&world, &[node]).await;
            let has = applied(&world, node);
            assert!(has.iter().zip(&missed).all(|(has, missed)| has >= missed), "{has:?}");
            world.heal();
        }
        stay_ready(&world, &[1, 2, 3], secs(1)).await;
    });
}

#[test]
fn node_that_missed_splits_is_ready_once_the_new_shards_have_caught_up() {
    passes(sim(3), 2, async |world: World| {
        ready(&world, &[1, 2, 3]).await;
        world.kill(3);
        stay_ready(&world, &[1, 2], secs(2)).await;
        // Node 3 learns of each new shard only from the log of the one before it.
        let mut shard = ShardId(1);
        for _ in 0..3 {
            shard = world.cluster(1).unwrap().split(shard, "a test").await.unwrap();
        }
        for key in 0..100 {
            world.ask::<Counter, _>(key.to_string(), Count).await.unwrap();
        }
        let applied = |node| world.cluster(node).unwrap().groups().group(shard).applied_index;
        let missed = applied(1).unwrap();
        world.slow_disk(3, millis(100));
        world.restart(3);
        ready(&world, &[3]).await;
        assert!(applied(3) >= Some(missed), "{:?} of {missed}", applied(3));
        world.heal();
    });
}

#[test]
fn node_that_cannot_store_what_it_missed_is_not_ready() {
    passes(sim(3), 1, async |world: World| {
        ready(&world, &[1, 2, 3]).await;
        world.partition(&[3], &[1, 2]);
        stay_ready(&world, &[1, 2], secs(3)).await;
        assert_eq!(readiness(&world, 3), Err(NotReady::CutOff));
        world.ask::<Counter, _>("one", Count).await.unwrap();
        world.heal();
        world.stall_disk(3, TIMEOUT);
        let transport = world.cluster(3).unwrap().transport();
        while transport.peers().is_empty() {
            world.advance(millis(1)).await;
        }
        // The reason changes with its cause, and not only once the first barriers have returned.
        for wait in [0, 12] {
            stay_ready(&world, &[1, 2], secs(wait)).await;
            let reason = readiness(&world, 3);
            assert!(matches!(reason, Err(NotReady::CatchingUp { .. })), "{reason:?}");
        }
        world.heal();
        ready(&world, &[3]).await;

        let node = world.node(3).unwrap();
        world.shut_down(3).await;
        assert_eq!(node.readiness(), Err(NotReady::Stopping));
    });
}

#[test]
fn node_with_an_empty_disk_is_ready_once_it_has_its_replicas() {
    passes(sim(3), 1, async |world: World| {
        world.replace_disk(3);
        ready(&world, &[3]).await;
        let cluster = world.cluster(3).unwrap();
        assert_eq!(cluster.me().incarnation, 2);
        for shard in SHARDS {
            assert!(cluster.groups().group(shard).voters.contains(&cluster.me()), "{shard}");
        }
    });
}

#[test]
fn unavailable_shard_makes_no_node_unready() {
    for shard in [ShardId(0), ShardId(1)] {
        passes(sim(5), 1, async move |world: World| {
            ready(&world, &[1, 2, 3, 4, 5]).await;
            let votes = |node: &u32| {
                let cluster = world.cluster(*node).unwrap();
                cluster.groups().group(shard).voters.contains(&cluster.me())
            };
            let lost: Vec<u32> = (1..=5).filter(votes).take(2).collect();
            let rest: Vec<u32> = (1..=5).filter(|node| !lost.contains(node)).collect();
            lost.iter().for_each(|node| world.kill(*node));
            stay_ready(&world, &rest, secs(3)).await;
            for node in &rest {
                assert_eq!(world.cluster(*node).unwrap().status().failures_survived, 0);
            }

            rest.iter().for_each(|node| world.kill(*node));
            rest.iter().for_each(|node| world.restart(*node));
            ready(&world, &rest).await;
        });
    }
}

/// The placement may change while a node is away, and a pause keeps it from changing back.
#[test]
fn node_that_was_replaced_or_wiped_becomes_ready_while_rebalancing_is_paused() {
    for is_wiped in [false, true] {
        let sim =
            sim(4).config("cluster.replace_after_ms", 1_000).config("cluster.state_replicas", 3);
        passes(sim, 1, async move |world: World| {
            ready(&world, &[1, 2, 3, 4]).await;
            let away = world.cluster(3).unwrap().me();
            world.partition(&[3], &[1, 2, 4]);
            let cluster = world.cluster(1).unwrap();
            let is_replaced = async || {
                let replicas = |shard| cluster.groups().group(shard).voters;
                SHARDS.map(replicas).iter().all(|it| it.len() == 3 && !it.contains(&away))
            };
            world.until("node 3 has no replicas", TIMEOUT, is_replaced).await;
            assert_eq!(readiness(&world, 3), Err(NotReady::CutOff));
            cluster.rebalance_pause("a test").await.unwrap();
            world.heal();
            if is_wiped {
                world.replace_disk(3);
            }
            ready(&world, &[1, 2, 3, 4]).await;
            cluster.rebalance_resume("a test").await.unwrap();
        });
    }
}

/// Only the admin API starts backups and site replication, so a node that has `backup.url` or
/// `site.*` but no admin API is not ready.
#[test]
fn node_without_a_configured_component_is_not_ready() {
    for (key, value) in [("backup.url", "file:///backups"), ("site.name", "east")] {
        let config = Loader::new().set(key, value).load().unwrap();
        run_sim(1, async |env| {
            let node =
                Node::builder("/data").env(env.env()).storage(&config).start().await.unwrap();
            // A program may wait for readiness, however late, before it starts the component.
            tokio::time::sleep(secs(60)).await;
            assert_eq!(node.readiness(), Ok(()));
            tokio::time::sleep(secs(10)).await;
            let reason = node.readiness().unwrap_err();
            assert!(matches!(reason, NotReady::MissingComponent { setting, .. } if setting == key));
            assert_mentions(&reason.to_string(), &[key, "start_with_admin"]);
            node.shutdown().await;
        });
    }
}
