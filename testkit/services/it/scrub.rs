//! Tests of the background scrub on simulated disks, in virtual time.

use std::path::PathBuf;

use duractor_journal::{
    AppendBatch, EntityId, Journal, LogConfig, LogJournal, Member, NewEvent, ReplayRange,
    Replication, Role, ScrubStatus, Timestamp, Timing, transport::NoPeers,
};
use duractor_testkit::{
    SimEnv,
    network::{NetConfig, SimNetwork},
    run_sim,
};
use futures_util::TryStreamExt;
use tokio::time::{sleep, timeout};

use crate::common::*;

const SHARD: ShardId = ShardId(0);
const SECOND: Duration = secs(1);
const MINUTE: Duration = secs(60);

/// Returns a configuration with the default scrub, in which files are never merged.
fn config() -> LogConfig {
    let mut config = LogConfig::new("/data/log");
    (config.shards, config.segment_bytes, config.merged_bytes) = (1, 16 << 10, 0);
    config
}

fn id(key: usize) -> EntityId {
    EntityId::new("order", &key.to_string()).unwrap()
}

fn payload(key: usize) -> Vec<u8> {
    format!("<payload of {key}>").into_bytes()
}

/// Writes one event for each entity.
async fn write(journal: &LogJournal, keys: std::ops::Range<usize>) {
    let epoch = journal.claim(SHARD).await.unwrap();
    let appends = keys.map(|key| {
        let events = vec![NewEvent::new("placed", 1, payload(key))];
        let (expected_seq, timestamp, request) = (Seq::ZERO, Timestamp(0), None);
        let entity = id(key);
        journal.append(AppendBatch { entity, epoch, expected_seq, timestamp, request, events })
    });
    futures_util::future::try_join_all(appends).await.unwrap();
}

async fn is_intact(journal: &LogJournal, key: usize) -> bool {
    let records = journal.replay(&id(key), ReplayRange::ALL).try_concat().await;
    records.is_ok_and(|records| records[0].event.payload == payload(key))
}

/// Returns the file and offset of an entity's payload.
fn locate(sim: &SimEnv, key: usize) -> (PathBuf, u64) {
    let wanted = payload(key);
    let find = |(path, _): (PathBuf, u64)| {
        let at = sim.disk().peek(&path)?.windows(wanted.len()).position(|it| it == wanted)?;
        Some((path, at as u64))
    };
    sim.disk().files().into_iter().find_map(find).unwrap()
}

/// Changes an entity's payload by the polynomial of CRC-32C, which leaves the checksum valid.
fn alter(sim: &SimEnv, key: usize) {
    let (path, at) = locate(sim, key);
    for bit in (0..33).filter(|bit| (0x1_05ec_76f1_u64 >> bit) & 1 == 1) {
        sim.disk().flip_bit(&path, at + bit / 8, (bit % 8) as u32);
    }
}

fn status(journal: &LogJournal) -> ScrubStatus {
    journal.scrub_status().unwrap()
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(SECOND / 4).await;
        }
    };
    timeout(5 * MINUTE, wait).await.expect("the condition never held");
}

/// Restarts a single node for reading only. Its slow timers make virtual time cheap.
async fn restart(journal: &LogJournal, sim: &SimEnv, config: &LogConfig) -> Arc<LogJournal> {
    journal.shutdown().await;
    let mut replication = Replication::new(Arc::new(NoPeers(Member::new(1, 1))));
    replication.timing =
        Timing { heartbeat_ms: 10_000, election_min_ms: 30_000, election_max_ms: 60_000 };
    LogJournal::open_replicated(config.clone(), sim.env(), replication).await.unwrap()
}

/// Opens a single node with entities 0 to 19 in a sealed file, and 20 to 24 in a segment.
async fn single(sim: &SimEnv, config: LogConfig) -> Arc<LogJournal> {
    let journal = LogJournal::open(config.clone(), sim.env()).await.unwrap();
    write(&journal, 0..20).await;
    journal.maintain().await.unwrap();
    write(&journal, 20..25).await;
    restart(&journal, sim, &config).await
}

#[test]
fn single_node_reports_damaged_events_also_after_a_restart() {
    run_sim(1, async |sim| {
        let mut journal = single(&sim, config()).await;
        let (path, at) = locate(&sim, 7);
        sim.disk().flip_bit(&path, at, 0);
        for _ in 0..2 {
            until(|| status(&journal).passes == 1).await;
            let ScrubStatus { found, unrepaired, .. } = status(&journal);
            assert_eq!((found, unrepaired.len()), (1, 1));
            assert!(unrepaired[0].contains(path.to_str().unwrap()), "{unrepaired:?}");
            assert!(!is_intact(&journal, 7).await && is_intact(&journal, 8).await);
            journal = restart(&journal, &sim, &config()).await;
        }
    });
}

/// Each of these flips would keep the node from starting.
#[test]
fn single_node_repairs_everything_but_events() {
    run_sim(1, async |sim| {
        let journal = single(&sim, config()).await;
        let (sealed, segment) = (locate(&sim, 0).0, locate(&sim, 20).0);
        let trailer = sim.disk().peek(&sealed).unwrap().len() as u64 - 1;
        for (path, at) in [(&*sealed, trailer), (&segment, 64), (Path::new("/data/log/META"), 20)] {
            sim.disk().flip_bit(path, at, 0);
        }
        until(|| status(&journal).passes == 1 && status(&journal).unrepaired.is_empty()).await;
        assert_eq!(status(&journal).found, 3);
        journal.shutdown().await;
        let journal = LogJournal::open(config(), sim.env()).await.unwrap();
        for key in 0..25 {
            assert!(is_intact(&journal, key).await, "{key}");
        }
    });
}

#[test]
fn pass_is_throttled_and_continues_across_restarts() {
    run_sim(1, async |sim| {
        let mut config = config();
        config.scrub_bytes_per_s = 1_000;
        let mut journal = LogJournal::open(config.clone(), sim.env()).await.unwrap();
        for file in 0..8 {
            write(&journal, 20 * file..20 * (file + 1)).await;
            journal.maintain().await.unwrap();
        }
        // Each file takes a few seconds, and each process scrubs for 10 s.
        let mut lives = 0;
        while status(&journal).passes == 0 {
            journal = restart(&journal, &sim, &config).await;
            sleep(MINUTE + 10 * SECOND).await;
            lives += 1;
            assert!(lives <= 8, "the pass starts over");
        }
        assert!(lives >= 3, "the pass is not throttled");

        // The next pass is due a day after this one, however often the node restarts.
        let completed = status(&journal).last_pass;
        for (hours, passes) in [(23, 0), (1, 1)] {
            sim.advance_wall_clock(hours * 60 * MINUTE);
            journal = restart(&journal, &sim, &config).await;
            sleep(3 * MINUTE).await;
            assert_eq!(status(&journal).passes, passes);
            assert_eq!(status(&journal).last_pass == completed, passes == 0);
        }
    });
}

#[test]
fn interval_of_zero_disables_the_scrub() {
    run_sim(1, async |sim| {
        let mut config = config();
        config.scrub_interval_ms = 0;
        let journal = single(&sim, config).await;
        sleep(2 * MINUTE).await;
        assert_eq!(journal.scrub_status(), None);
        assert_eq!(sim.disk().peek(Path::new("/data/log/SCRUB")), None);
    });
}

struct Cluster {
    sims: Vec<SimEnv>,
    nodes: Vec<Arc<LogJournal>>,
    _net: Arc<SimNetwork>,
}

impl Cluster {
    /// Starts nodes that each have `entities` entities in sealed files.
    async fn new(voters: u32, entities: usize) -> Self {
        let net = SimNetwork::new(1, NetConfig::default());
        let (mut sims, mut nodes) = (Vec::new(), Vec::new());
        for n in 1..=voters {
            let (sim, transport) = (SimEnv::new(n.into()), net.start(Member::new(n, 1)));
            (1..n).for_each(|other| transport.reach(&SimNetwork::address(NodeId(other))));
            let (mut config, mut replication) = (config(), Replication::new(transport));
            (config.scrub_interval_ms, config.segment_bytes) = (5_000, 256 << 10);
            replication.timing =
                Timing { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 600 };
            nodes.push(LogJournal::open_replicated(config, sim.env(), replication).await.unwrap());
            sims.push(sim);
        }
        let members = (1..=voters).map(|n| Member::new(n, 1)).collect();
        nodes[0].initialize(SHARD, members).await.unwrap();
        let leader = || nodes.iter().find(|node| node.group(SHARD).role == Role::Leader);
        until(|| leader().is_some()).await;
        sleep(SECOND / 2).await;
        write(leader().unwrap(), 0..entities).await;
        for node in &nodes {
            node.barrier(SHARD).await.unwrap();
            node.maintain().await.unwrap();
        }
        Self { sims, nodes, _net: net }
    }

    /// Waits for each node's first pass, and returns what it found and did not repair.
    async fn first_pass(&self) -> Vec<(u64, usize)> {
        until(|| self.nodes.iter().all(|node| status(node).passes > 0)).await;
        let statuses = self.nodes.iter().map(|node| status(node));
        statuses.map(|status| (status.found, status.unrepaired.len())).collect()
    }
}

#[test]
fn damaged_file_is_repaired_without_a_reader() {
    run_sim(1, async |_| {
        let cluster = Cluster::new(3, 20).await;
        let (path, at) = locate(&cluster.sims[0], 7);
        cluster.sims[0].disk().flip_bit(&path, at, 0);
        until(|| cluster.sims[0].disk().peek(&path).is_none()).await;
        let found: Vec<_> = cluster.nodes.iter().map(|node| status(node).found).collect();
        assert_eq!(found, [1, 0, 0]);
        assert!(is_intact(&cluster.nodes[0], 7).await);
    });
}

#[test]
fn replica_that_differs_in_its_last_range_is_replaced() {
    run_sim(1, async |_| {
        // A range has about 1,000 entities.
        let cluster = Cluster::new(3, 1_200).await;
        let last = (0..1_200).max_by_key(|key| id(*key).hash64()).unwrap();
        alter(&cluster.sims[1], last);
        cluster.nodes[1].verify().await.expect("the checksums are valid");
        assert!(!is_intact(&cluster.nodes[1], last).await);
        assert_eq!(cluster.first_pass().await, [(0, 0), (1, 0), (0, 0)]);
        assert!(is_intact(&cluster.nodes[1], last).await);
    });
}

#[test]
fn replicas_are_not_repaired_without_a_unanimous_majority() {
    for (voters, altered) in [(2, &[0][..]), (3, &[0, 1])] {
        run_sim(1, async |_| {
            let cluster = Cluster::new(voters, 20).await;
            altered.iter().for_each(|n| alter(&cluster.sims[*n], *n));
            assert_eq!(cluster.first_pass().await, vec![(1, 1); voters as usize]);
            for (n, node) in cluster.nodes.iter().enumerate() {
                for key in altered {
                    assert_eq!(is_intact(node, *key).await, n != *key, "node {n} has changed");
                }
            }
        });
    }
}
