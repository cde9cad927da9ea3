//! Operating two nodes with a witness. The `everything` scenario injects the faults.

use bytes::Bytes;
use duractor::{
    Env,
    cluster::{Cluster, ClusterComponents, connect::NoNetwork},
    config::{Loader, witness::WitnessStore},
};
use duractor_backup::{
    store::{MemoryStore, Store, StoreError, StoreFuture},
    witness::Witness,
};
use duractor_testkit::SimEnv;
use futures_util::stream::BoxStream;

use crate::{
    common::*,
    growing::{Count, Counter, TIMEOUT, count, sim, survives},
};

fn with_witness(nodes: u32) -> Sim {
    sim(nodes).shards(2).config("witness.url", "file:///witness")
}

fn problems(world: &World, node: u32) -> String {
    world.cluster(node).map(|cluster| cluster.status().problems.join("\n")).unwrap_or_default()
}

async fn until_reported(world: &World, node: u32, text: &str) {
    world.until(text, TIMEOUT, async || problems(world, node).contains(text)).await;
}

async fn until_protected(world: &World) {
    let is_protected = |node| {
        let status = world.cluster(node).map(|cluster| cluster.status());
        status.is_some_and(|it| it.problems.is_empty() && it.witness.unwrap().protected)
    };
    world.until("both are protected", TIMEOUT, async || is_protected(1) && is_protected(2)).await;
    survives(world, 1).await;
}

#[test]
fn planned_restarts_need_no_takeover_delay_and_return_while_rebalancing_is_paused() {
    let sim = with_witness(2).config("witness.max_gap_ms", "1h");
    passes(sim.config("witness.takeover_ms", "1h"), 1, async |world: World| {
        until_protected(&world).await;
        world.cluster(1).unwrap().rebalance_pause("a test").await.unwrap();
        let mut rounds = 1..;
        for (stopped, other) in [(1, 2), (2, 1)] {
            world.shut_down(stopped).await;
            until_reported(&world, other, "writes to shard 0, shard 1 have only one copy").await;
            // The events are deleted, so the next node to be alone needs the snapshots.
            for round in rounds.by_ref().take(6) {
                count(&world, 10, round).await;
            }
            let groups = world.cluster(other).unwrap().status().groups;
            assert!(groups.iter().all(|group| group.learners.len() == 1), "{groups:?}");
            world.restart(stopped);
            until_protected(&world).await;
        }
    });
}

#[test]
fn slow_shutdown_with_backups_does_not_stop_the_writes_of_the_other_node() {
    passes(with_witness(2), 1, async |world: World| {
        world.back_up().await;
        for (round, stopped, other) in [(1, 1, 2), (2, 2, 1)] {
            until_protected(&world).await;
            world.advance(secs(10)).await;
            // The node has resigned some time before it decides whether it must archive.
            world.slow_link(stopped, other, millis(100));
            world.slow_link(other, stopped, millis(100));
            world.shut_down(stopped).await;
            let began = world.elapsed();
            count(&world, 10, round).await;
            assert!(world.elapsed() - began < secs(2), "{:?}", world.elapsed() - began);
            world.heal();
            world.restart(stopped);
        }
    });
}

#[test]
fn node_that_is_ready_can_take_over() {
    passes(with_witness(2), 3, async |world: World| {
        let mut rounds = 1..;
        for (stopped, other) in [(1, 2), (2, 1), (1, 2), (2, 1)] {
            let is_ready = |node| world.node(node).is_some_and(|it| it.readiness().is_ok());
            world.until("both are ready", TIMEOUT, async || is_ready(1) && is_ready(2)).await;
            world.shut_down(stopped).await;
            until_reported(&world, other, "writes to shard 0, shard 1 have only one copy").await;
            count(&world, 10, rounds.next().unwrap()).await;
            world.restart(stopped);
        }
    });
}

#[test]
fn replaced_node_that_is_ready_can_take_over() {
    passes(with_witness(2).shards(8), 2, async |world: World| {
        until_protected(&world).await;
        world.kill(2);
        until_reported(&world, 1, "have only one copy").await;
        count(&world, 10, 1).await;
        world.replace_disk(2);
        world.restart(2);
        let is_ready = async || {
            assert!(!problems(&world, 2).contains("more than two nodes"));
            world.node(2).is_some_and(|it| it.readiness().is_ok())
        };
        world.until("node 2 is ready", TIMEOUT, is_ready).await;
        world.kill(1);
        until_reported(&world, 2, "have only one copy").await;
        world.restart(1);
    });
}

#[test]
fn takeover_outwaits_the_seat_of_a_process_that_has_not_resigned() {
    passes(with_witness(2), 1, async |world: World| {
        until_protected(&world).await;
        world.shut_down(1).await;
        world.restart(1);
        until_protected(&world).await;
        world.kill(1);
        until_reported(&world, 2, "taking over from node 1.1, which takes 11 s").await;
        world.advance(secs(10)).await;
        let status = world.cluster(2).unwrap().status().witness.unwrap();
        assert!(status.taking_over && !status.single_copy);
        world.advance(secs(3)).await;
        assert!(problems(&world, 2).contains("have only one copy"));
        world.restart(1);
    });
}

#[test]
fn takeover_is_abandoned_if_the_link_returns() {
    passes(with_witness(2).config("witness.max_gap_ms", "1h"), 3, async |world: World| {
        until_protected(&world).await;
        world.partition(&[1], &[2]);
        let has_claim = async || (1..=2).any(|it| problems(&world, it).contains("is taking over"));
        world.until("a node claims", TIMEOUT, has_claim).await;
        world.heal();
        until_protected(&world).await;
        count(&world, 10, 1).await;
    });
}

#[test]
fn node_that_has_stepped_down_does_not_take_over() {
    passes(with_witness(2), 1, async |world: World| {
        until_protected(&world).await;
        world.cluster(1).unwrap().step_down(secs(5)).await;
        world.kill(2);
        world.advance(secs(20)).await;
        assert!(problems(&world, 1).contains("has stepped down"), "{}", problems(&world, 1));
        world.kill(1);
        world.restart(1);
        world.restart(2);
        until_protected(&world).await;
    });
}

#[test]
fn node_that_starts_by_itself_says_why_it_waits() {
    passes(with_witness(2), 1, async |world: World| {
        until_protected(&world).await;
        world.kill(1);
        world.kill(2);
        world.restart(1);
        until_reported(&world, 1, "node 2.1 has not recorded it as in sync since it started").await;
        world.restart(2);
        until_protected(&world).await;
        world.kill(1);
        until_reported(&world, 2, "have only one copy").await;
        world.kill(2);
        world.restart(1);
        until_reported(&world, 1, "not in sync, because node 2.1 has continued alone").await;
        world.restart(2);
        until_protected(&world).await;
    });
}

#[test]
fn witness_is_used_only_while_the_cluster_has_two_nodes() {
    passes(with_witness(3), 1, async |world: World| {
        until_reported(&world, 1, "more than two nodes").await;
        survives(&world, 1).await;
        world.cluster(3).unwrap().leave().await.unwrap();
        world.kill(3);
        until_protected(&world).await;
        count(&world, 10, 1).await;
        world.replace_disk(3);
        world.restart(3);
        until_reported(&world, 1, "more than two nodes").await;
        survives(&world, 1).await;
        // Nodes 1 and 2 still have their seats, but the others continue without node 1.
        world.partition(&[1], &[2, 3]);
        world.advance(secs(5)).await;
        let groups = world.cluster(1).unwrap().status().groups;
        assert!(groups.iter().all(|group| group.voters.len() == 3), "{groups:?}");
        world.heal();
    });
}

#[tokio::test]
async fn unusable_settings_are_rejected() {
    let loader = || Loader::new().set("witness.url", "file:///witness");
    for (key, value) in [
        ("journal.url", "postgres://db/orders"),
        ("cluster.replication", "1"),
        ("cluster.bootstrap_expect", "3"),
    ] {
        let error = loader().set(key, value).load().unwrap_err().to_string();
        assert!(error.contains("witness.url") && error.contains(key), "{error}");
    }
    let error = loader().set("witness.max_gap_ms", "10").load().unwrap_err().to_string();
    assert!(error.contains("witness.max_gap_ms") && error.contains("at least 2000"), "{error}");
    let error = Witness::open("file:///a, file:///b", &Env::production()).err().unwrap();
    assert!(error.to_string().contains("a single location"), "{error}");

    let (config, env) = (loader().load().unwrap(), SimEnv::new(1).env());
    let standalone = Node::builder("/data").env(env.clone()).storage(&config).start().await;
    assert!(standalone.err().unwrap().to_string().contains("needs a cluster of two nodes"));
    let parts = ClusterComponents::new(config, env, Arc::new(NoNetwork));
    assert!(matches!(Cluster::bootstrap_with(parts).await, Err(ClusterError::NoWitnessStore)));
}

#[tokio::test]
async fn each_version_is_created_once_and_is_checked_when_read() {
    let store = MemoryStore::default();
    let witness = Witness::new(Arc::new(store.clone()));
    for version in 1..=3 {
        assert!(witness.create(7, version, b"{}".to_vec()).await.unwrap());
        assert!(!witness.create(7, version, b"late".to_vec()).await.unwrap());
        assert_eq!(witness.newest(7).await.unwrap(), Some((version, b"{}".to_vec())));
    }
    let third = "witness-0000000000000007/000000000003";
    let first = store.objects()["witness-0000000000000007/000000000001"].clone();
    store.objects().insert(third.into(), first);
    assert!(witness.newest(7).await.unwrap_err().to_string().contains("damaged"));

    store.objects().clear();
    assert!(witness.create(7, 1, b"new".to_vec()).await.unwrap());
    assert_eq!(witness.newest(7).await.unwrap(), Some((1, b"new".to_vec())));
    assert_eq!(witness.newest(8).await.unwrap(), None);
}

/// A server that treats a conditional write like any other.
struct Unconditional(MemoryStore);

impl Store for Unconditional {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.0.get(name)
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        self.0.size(name)
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        self.0.put(name, contents)
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        Box::pin(async { self.0.put(name, contents).await.map(|()| true) })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.0.delete(names)
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        self.0.list(dir, after)
    }
}

#[tokio::test]
async fn store_without_conditional_writes_grants_nothing() {
    let witness = Witness::new(Arc::new(Unconditional(MemoryStore::default())));
    let error = witness.create(7, 1, Vec::new()).await.unwrap_err();
    assert!(error.to_string().contains("conditional writes"), "{error}");
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn node_with_a_full_disk_steps_aside_and_returns() {
        passes(with_witness(2).config("log.segment_bytes", "16384"), 1, async |world: World| {
            for (full, other) in [(1, 2), (2, 1)] {
                until_protected(&world).await;
                world.fill_disk(full);
                let counter = || world.entity::<Counter>("filler").at(other).retry_timeout(secs(1));
                while world.node(full).unwrap().journal().shortage(ShardId(0)).is_none() {
                    let _ = counter().ask(Count).await;
                }
                until_reported(&world, other, "writes to shard 0, shard 1 have only one copy")
                    .await;
                world.advance(secs(3)).await;
                for _ in 0..30 {
                    counter().ask(Count).await.unwrap();
                    world.advance(secs(1)).await;
                }
                assert!(world.node(full).unwrap().readiness().is_err());
                world.heal();
            }
            until_protected(&world).await;
        });
    }
}
