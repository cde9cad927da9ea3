//! Growing a deployment: from a standalone node to a cluster, and changing the replication factor.

use duractor::{NodeError, cluster::event::STATE_KIND, config::Loader};
use duractor_journal::LogJournal;
use duractor_testkit::{SimEnv, run_sim};

use crate::common::*;

pub(crate) const TIMEOUT: Duration = secs(60);

#[derive(Event)]
pub(crate) struct Counted;

#[derive(Command)]
#[command(reply = u64)]
pub(crate) struct Count;

/// An entity that deletes its events, so that a replica is complete only with its snapshots.
pub(crate) struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Event = Counted;
    type Commands = (Count,);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(5).keep_snapshots(1).delete_events(true)
    }

    fn apply(count: &mut u64, _: &Counted) {
        *count += 1;
    }
}

handler!(Counter, Count, |_, _, _| Self::persist(Counted).reply(|count| *count));

pub(crate) fn sim(nodes: u32) -> Sim {
    Sim::new(|node, _: &World| node.register(Counter)).nodes(nodes).shards(5)
}

/// Increments this many counters, which must all reach `expected`.
pub(crate) async fn count(world: &World, counters: u64, expected: u64) {
    for key in 0..counters {
        assert_eq!(world.ask::<Counter, _>(key.to_string(), Count).await.unwrap(), expected);
    }
}

async fn set_replication(world: &World, factor: u8) {
    let cluster = world.cluster(1).unwrap();
    cluster.set_replication(factor, "a test").await.unwrap();
    let is_moved = async || {
        let plan = cluster.plan().await.unwrap();
        plan.moves.is_empty() && plan.unknown.is_empty()
    };
    world.until("the replicas have moved", TIMEOUT, is_moved).await;
}

pub(crate) async fn survives(world: &World, failures: u32) {
    let agree = async || {
        let mut clusters = (1..=world.nodes()).filter_map(|node| world.cluster(node));
        clusters.all(|cluster| cluster.status().failures_survived == failures)
    };
    world.until(&format!("{failures} failures are survived"), TIMEOUT, agree).await;
}

#[test]
fn replication_factor_goes_down_and_up_without_losing_data() {
    passes(sim(5), 1, async |world: World| {
        survives(&world, 1).await;
        for round in 1..=6 {
            count(&world, 10, round).await;
        }
        set_replication(&world, 1).await;
        survives(&world, 0).await;
        count(&world, 10, 7).await;
        set_replication(&world, 5).await;
        survives(&world, 2).await;
        world.crash(4);
        survives(&world, 1).await;
        world.crash(5);
        survives(&world, 0).await;
        count(&world, 10, 8).await;

        let cluster = world.cluster(2).unwrap();
        let rejected = async |factor| match cluster.set_replication(factor, "a test").await {
            Err(ClusterError::Refused(reason)) => reason,
            other => panic!("factor {factor}: {other:?}"),
        };
        assert!(matches!(rejected(3).await, RejectReason::WouldBreakQuorum { .. }));
        for factor in [0, 10] {
            assert_eq!(rejected(factor).await, RejectReason::InvalidReplication { factor });
        }
        let schemas = world.node(2).unwrap().stored_schemas().await.unwrap();
        schemas.event_shape(STATE_KIND, "replication-changed", 1).unwrap();
        let history = cluster.history(1, 1_000).await.unwrap();
        assert_eq!(history.last().unwrap().what, "the replication factor was set to 5");
    });
}

async fn start(sim: &SimEnv, bootstrap: Option<bool>) -> Result<Node, NodeError> {
    let loader = Loader::new().set("node.data_dir", "/data").set("log.segment_bytes", "16384");
    let config = loader.load().unwrap();
    let builder = match bootstrap {
        Some(bootstrap) => Node::clustered(config).bootstrap(bootstrap),
        None => {
            let mut log = config.log_config();
            log.shards = 2;
            Node::builder("/data").journal(LogJournal::open(log, sim.env()).await?)
        }
    };
    builder.env(sim.env()).register(Counter).start().await
}

/// Increments a counter and takes a lock. Returns the count and the fencing token.
async fn use_node(node: &Node) -> (u64, u64) {
    let count = node.entity::<Counter>("one").unwrap().ask(Count).await.unwrap();
    let guard = node.lock("fence").unwrap().acquire().await.unwrap();
    let token = guard.token();
    guard.release().await.unwrap();
    (count, token)
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn conversion_of_a_standalone_directory_survives_a_crash_at_every_step() {
        let convert = async |sim: SimEnv, step: u64| {
            let node = start(&sim, None).await.unwrap();
            let mut token = 0;
            for _ in 0..7 {
                token = use_node(&node).await.1;
            }
            node.shutdown().await;

            sim.disk().crash_at(step);
            if let Ok(node) = start(&sim, Some(true)).await {
                node.kill().await;
                node.cluster().unwrap().shutdown().await;
            }
            let has_crashed = sim.disk().is_down();
            sim.disk().heal();
            sim.crash();
            let node = match start(&sim, Some(true)).await {
                Err(NodeError::Cluster(ClusterError::AlreadyFormed { .. })) => {
                    start(&sim, Some(false)).await
                }
                started => started,
            };
            let node = node.unwrap();
            assert_eq!(node.cluster().unwrap().state().shards, 2);
            let (count, next_token) = use_node(&node).await;
            assert!(count == 8 && next_token > token, "step {step}: {count}, {next_token}");
            node.shutdown().await;

            // Until a replica has moved, the directory can still be used without the cluster.
            for (bootstrap, expected) in
                [(None, 9), (Some(false), 10)].into_iter().filter(|_| !has_crashed)
            {
                let node = start(&sim, bootstrap).await.unwrap();
                assert_eq!(use_node(&node).await.0, expected, "step {step}");
                node.shutdown().await;
            }
            has_crashed
        };
        let crashes =
            (1..1_000).take_while(|step| run_sim(*step, async |sim| convert(sim, *step).await));
        assert!((10..999).contains(&crashes.count()));
    }
}

#[test]
fn node_can_lead_as_soon_as_it_is_resumed() {
    use duractor::cluster::{DrainMode, RejectReason};
    passes(sim(3), 2, async |world: World| {
        survives(&world, 1).await;
        let (cluster, node) = (world.cluster(1).unwrap(), duractor_journal::NodeId(2));
        cluster.drain(node, DrainMode::Leaderships, "a test").await.unwrap();
        cluster.rebalance_pause("a test").await.unwrap();
        world.advance(secs(1)).await;
        let refused = cluster.hand_over(ShardId(1), node).await;
        assert!(matches!(refused, Err(ClusterError::Refused(RejectReason::Drained { .. }))));
        cluster.resume(node, "a test").await.unwrap();
        cluster.hand_over(ShardId(1), node).await.unwrap();
    });
}
