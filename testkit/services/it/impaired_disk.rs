//! A node whose disk is slow or full, with real journal groups: how soon it gives up its shards,
//! and which reads it still serves. All times are virtual.

use duractor::{
    cluster::{DrainMode, NotReady},
    planted::{Planted, plant},
    restore::{RestorePlan, RestoreTarget},
};
use duractor_journal::{AppendBatch, EntityId, NewEvent, Timestamp};
use duractor_testkit::SimEnv;

use crate::{common::*, growing::survives};

const SHARDS: u16 = 12;
const SLOW_SYNC: Duration = millis(1_500);

fn run(shards: u16, script: impl AsyncFn(World) + Sync) {
    Sim::new(diaries).shards(shards).run(1, script).passed();
}

/// Returns a key in each shard.
fn keys(shards: u16) -> Vec<String> {
    (0..shards).map(|shard| diary_in(shard, shards)).collect()
}

/// Returns how many shards a node leads, as another node sees it.
fn led(world: &World, node: u32) -> usize {
    let groups = world.cluster(node % 3 + 1).unwrap().groups();
    let leaders = (0..groups.shards()).map(|shard| groups.group(ShardId(shard)).leader);
    leaders.filter(|leader| leader.is_none_or(|leader| leader.node == NodeId(node))).count()
}

/// Waits until each node leads a third of the shards, and returns the cluster leader.
async fn balanced(world: &World, shards: u16) -> u32 {
    let is_balanced = async || (1..=3).all(|node| led(world, node) == usize::from(shards / 3));
    world.until("the leaderships are balanced", secs(30), is_balanced).await;
    world.advance(secs(1)).await;
    world.cluster(1).unwrap().groups().group(ShardId(0)).leader.unwrap().node.0
}

/// Keeps writing to every shard through a node.
fn write_through(world: &World, node: u32) {
    for key in keys(SHARDS) {
        let (diary, client) = (world.entity::<Diary>(key).at(node), world.clone());
        world.spawn(async move {
            while !client.is_ending() {
                // Commands may time out on the slow node. The final checks cover their outcomes.
                let _ = diary.ask(Note { bytes: 1 }).await;
                client.advance(millis(300)).await;
            }
        });
    }
}

/// Fills a node's disk, and writes until its log has used up the space that it had allocated.
async fn fill(world: &World, node: u32, shards: u16) {
    world.fill_disk(node);
    for key in keys(shards).iter().cycle().take(48) {
        let diary = world.entity::<Diary>(key).at(node % 3 + 1).retry_timeout(secs(1));
        // Writes to the full node's own shards fail until it has given them up.
        let _ = diary.ask(Note { bytes: 8_000 }).await;
    }
}

#[test]
fn slow_node_gives_up_its_shards_together() {
    run(SHARDS, async |world: World| {
        // The cluster leader has to detect its own condition, and transfers shard 0 too.
        let slow = balanced(&world, SHARDS).await;
        write_through(&world, slow % 3 + 1);
        world.slow_disk(slow, SLOW_SYNC);
        world.until("the slow node leads nothing", secs(8), async || led(&world, slow) == 0).await;
        world.heal();
    });
}

#[test]
fn slow_node_is_drained_of_its_shards_together() {
    run(SHARDS, async |world: World| {
        let leader = balanced(&world, SHARDS).await;
        let slow = leader % 3 + 1;
        write_through(&world, leader);
        world.slow_disk(slow, millis(800));
        world.advance(secs(2)).await;
        let (cluster, began) = (world.cluster(leader).unwrap(), world.elapsed());
        cluster.drain(NodeId(slow), DrainMode::Leaderships, "a slow disk").await.unwrap();
        let took = world.elapsed() - began;
        assert!(led(&world, slow) == 0 && took < secs(2), "{took:?}");
        cluster.resume(NodeId(slow), "a new disk").await.unwrap();
        world.heal();
    });
}

#[test]
fn slow_node_steps_down_from_its_shards_together() {
    run(SHARDS, async |world: World| {
        let slow = balanced(&world, SHARDS).await;
        write_through(&world, slow % 3 + 1);
        world.slow_disk(slow, SLOW_SYNC);
        let began = world.elapsed();
        world.cluster(slow).unwrap().step_down(secs(20)).await;
        let took = world.elapsed() - began;
        assert!(led(&world, slow) == 0 && took < secs(6), "{took:?}");
        world.heal();
        world.shut_down(slow).await;
    });
}

/// `history` asks the owner, because the local replica cannot catch up on a full disk.
#[test]
fn node_with_full_disk_gives_up_its_shards_and_still_serves_reads() {
    run(6, async |world: World| {
        let full = balanced(&world, 6).await;
        fill(&world, full, 6).await;
        world.until("the full node leads nothing", secs(8), async || led(&world, full) == 0).await;
        world.advance(secs(2)).await;
        let node = world.node(full).unwrap();
        for key in keys(6) {
            let writer = world.entity::<Diary>(&key).at(full % 3 + 1);
            let notes = writer.ask(Note { bytes: 8_000 }).await.unwrap() as usize;
            let (diary, began) = (node.entity::<Diary>(&key).unwrap(), world.elapsed());
            assert!(diary.local_history(Seq(1), 100).await.unwrap().len() < notes);
            assert_eq!(diary.history(Seq(1), 100).await.unwrap().len(), notes);
            assert!(diary.pending_work().await.unwrap().reminders.is_empty());
            assert!(world.elapsed() - began < secs(1));
        }
        assert_eq!(node.keys::<Diary>(None, 100).await.unwrap().len(), 6);
        world.heal();
    });
}

#[test]
fn history_does_not_wait_for_a_stalled_replica() {
    run(3, async |world: World| {
        balanced(&world, 3).await;
        let owner = world.node(1).unwrap().entity::<Diary>("a").unwrap().owner().unwrap().0;
        let stalled = owner % 3 + 1;
        world.stall_disk(stalled, secs(60));
        world.entity::<Diary>("a").at(owner).ask(Note { bytes: 1 }).await.unwrap();
        let (node, began) = (world.node(stalled).unwrap(), world.elapsed());
        let history = node.entity::<Diary>("a").unwrap().history(Seq(1), 100).await.unwrap();
        assert_eq!(history.len(), 1);
        assert!(world.elapsed() - began < secs(1));
        world.heal();
    });
}

/// Returns the number of failures that each node claims to survive.
fn claims(world: &World) -> [u32; 3] {
    [1, 2, 3].map(|node| world.cluster(node).unwrap().status().failures_survived)
}

/// Only voters that can acknowledge writes count toward fault tolerance and the safety of a drain.
#[test]
fn full_disk_is_no_working_replica() {
    run(3, async |world: World| {
        let leader = balanced(&world, 3).await;
        let full = leader % 3 + 1;
        let readiness = |node| world.node(node).unwrap().readiness();
        survives(&world, 1).await;
        // The log runs out of space before the replica falls behind.
        world.fill_disk(full);
        let journal = world.node(full).unwrap().journal();
        while journal.shortage(ShardId(0)).is_none() {
            let _ = world.entity::<Diary>("a").at(leader).ask(Note { bytes: 1_000 }).await;
        }
        world.advance(secs(1)).await;
        assert_eq!(claims(&world), [0; 3]);
        let cluster = world.cluster(leader).unwrap();
        let drained = cluster.drain(NodeId(full % 3 + 1), DrainMode::Leaderships, "a test").await;
        let refusal = drained.unwrap_err();
        assert!(matches!(refusal, ClusterError::Refused(RejectReason::WouldBreakQuorum { .. })));

        fill(&world, full, 3).await;
        world.advance(secs(10)).await;
        assert_eq!(claims(&world), [0; 3]);
        assert_eq!(readiness(full), Err(NotReady::DiskFull));

        plant(Some(Planted::FullDiskCounts));
        world.advance(secs(1)).await;
        let planted = claims(&world);
        plant(None);
        assert_eq!(planted, [1; 3]);

        // If all disks are full, most nodes stay ready for reads.
        for node in 1..=3 {
            world.fill_disk(node);
        }
        let is_full = |node| world.node(node).unwrap().journal().shortage(ShardId(0)).is_some();
        while !(1..=3).all(is_full) {
            let diary = world.entity::<Diary>("a").at(leader).retry_timeout(secs(1));
            let _ = diary.ask(Note { bytes: 1_000 }).await;
        }
        world.advance(secs(10)).await;
        assert_eq!((1..=3).filter(|node| readiness(*node).is_ok()).count(), 2);

        world.heal();
        survives(&world, 1).await;
        assert_eq!(readiness(full), Ok(()));
    });
}

#[test]
fn replica_that_is_far_behind_is_reported_and_does_not_count() {
    run(3, async |world: World| {
        let leader = balanced(&world, 3).await;
        let stalled = leader % 3 + 1;
        survives(&world, 1).await;
        world.stall_disk(stalled, secs(60));
        world.entity::<Diary>(&keys(3)[0]).at(leader).ask(Note { bytes: 1 }).await.unwrap();
        world.advance(secs(7)).await;
        assert_eq!(claims(&world), [0; 3]);
        let problems = world.cluster(leader).unwrap().status().problems.join("; ");
        assert_mentions(&problems, &[&format!("node {stalled}.1: more than 5 s behind")]);
        world.heal();
        survives(&world, 1).await;
    });
}

/// If the third node failed, the other two could not elect a leader.
#[test]
fn voters_that_do_not_reach_each_other_survive_no_failure() {
    run(3, async |world: World| {
        let leader = balanced(&world, 3).await;
        survives(&world, 1).await;
        world.partition(&[leader % 3 + 1], &[(leader + 1) % 3 + 1]);
        world.advance(secs(5)).await;
        assert_eq!(claims(&world), [0; 3]);
        world.heal();
        survives(&world, 1).await;
    });
}

// The restore's writes waited for disk space indefinitely.
#[tokio::test(start_paused = true)]
async fn restore_onto_a_full_disk_fails() {
    let sim = SimEnv::new(1);
    let mut plan = RestorePlan::new("test", 1, Timestamp(0));
    plan.segment_bytes = 64 << 10;
    let target = RestoreTarget::open(Path::new("/data"), sim.env(), plan).await.unwrap();
    sim.disk().set_capacity(Some(sim.disk().used_bytes()));
    let batch = AppendBatch {
        entity: EntityId::new("diary", "1").unwrap(),
        epoch: target.epoch(ShardId(0)),
        expected_seq: Seq::ZERO,
        timestamp: Timestamp(0),
        request: None,
        events: vec![NewEvent::new("Noted", 1, vec![0; 256 << 10])],
    };
    let written = tokio::time::timeout(secs(60), target.journal().append(batch)).await.unwrap();
    let error = written.unwrap_err().to_string();
    assert!(error.contains("space"), "{error}");
}
