use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use duractor_journal::{
    AppendBatch, EntityId, Env, Journal, Limits, MemoryJournal, NewEvent, Seq, Timestamp,
    Transport, transport::memory::MemoryNetwork,
};
use duractor_snapshot::{
    Criteria, MemorySnapshots, Retention, Saved, Snapshot, SnapshotError, SnapshotStore,
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::*;
use crate::{
    sharding::snapshot_replication::{Fetched, MAX_CONCURRENCY},
    support::task::AbortOnDrop,
};

const SHARD: ShardId = ShardId(0);

/// Much longer than an attempt waits.
const LONG: Duration = Duration::from_secs(15);

struct Nodes {
    network: MemoryNetwork,
    voters: Arc<Mutex<BTreeSet<Member>>>,
    changing: Arc<AtomicBool>,
    journal: Arc<MemoryJournal>,
    snapshots: Vec<Arc<Store>>,
    replicas: Vec<Arc<SnapshotReplicator>>,
    tasks: Vec<AbortOnDrop>,
}

/// A store that counts its loads and delays each by `takes`.
struct Store {
    memory: MemorySnapshots,
    takes: Duration,
    loads: AtomicUsize,
}

impl SnapshotStore for Store {
    fn save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        self.memory.save(snapshots, retention)
    }

    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<Option<Snapshot>, SnapshotError>> {
        self.loads.fetch_add(1, Relaxed);
        let (found, takes) = (self.memory.load(entity, criteria), self.takes);
        Box::pin(async move {
            if !takes.is_zero() {
                sleep(takes).await;
            }
            found.await
        })
    }

    fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<u64, SnapshotError>> {
        self.memory.delete(entity, criteria)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.memory.shutdown()
    }
}

fn members(numbers: &[u32]) -> BTreeSet<Member> {
    numbers.iter().map(|n| Member::new(*n, 1)).collect()
}

fn entity() -> EntityId {
    in_shard(SHARD, 1)
}

fn in_shard(shard: ShardId, shards: u16) -> EntityId {
    let mut all = (0..).map(|n: u32| EntityId::new("account", &n.to_string()).unwrap());
    all.find(|entity| entity.shard(shards) == shard).unwrap()
}

fn snapshot(seq: u64) -> Snapshot {
    Snapshot {
        entity: entity(),
        seq: Seq(seq),
        timestamp: Timestamp(1),
        schema_version: 1,
        state: Bytes::from_static(b"state"),
    }
}

/// Creates two replicas of one journal. The first is the voter, and has the only snapshot of an
/// entity whose first five events are deleted.
async fn nodes() -> Nodes {
    nodes_of(1, Duration::ZERO).await
}

/// Like [`nodes`], but with one such entity in each of `shards` shards. On the second node, each
/// snapshot load takes `takes`.
async fn nodes_of(shards: u16, takes: Duration) -> Nodes {
    let journal = MemoryJournal::new(shards, Limits::default());
    let mut entities = Vec::new();
    for shard in (0..shards).map(ShardId) {
        let entity = in_shard(shard, shards);
        let epoch = journal.claim(shard).await.unwrap();
        let batch = AppendBatch {
            entity: entity.clone(),
            epoch,
            expected_seq: Seq::ZERO,
            timestamp: Timestamp(1),
            request: None,
            events: vec![NewEvent::new("added", 1, ""); 8],
        };
        journal.append(batch).await.unwrap();
        journal.delete_to(&entity, Seq(5), epoch).await.unwrap();
        entities.push(entity);
    }
    let store = |takes| {
        Arc::new(Store { memory: MemorySnapshots::new(), takes, loads: AtomicUsize::new(0) })
    };
    let mut nodes = Nodes {
        network: MemoryNetwork::new(),
        voters: Arc::new(Mutex::new(members(&[1]))),
        changing: Arc::default(),
        journal,
        snapshots: vec![store(Duration::ZERO), store(takes)],
        replicas: Vec::new(),
        tasks: Vec::new(),
    };
    for n in 1..=2 {
        let (replicas, task) = nodes.start(n);
        nodes.replicas.push(replicas);
        nodes.tasks.push(task);
    }
    // Let the session come up.
    sleep(Duration::from_millis(1)).await;
    for entity in entities {
        let snapshot = Snapshot { entity, ..snapshot(5) };
        nodes.snapshots[0].save(vec![snapshot], Retention::newest(1)).await.unwrap();
    }
    nodes
}

impl Nodes {
    fn start(&self, n: u32) -> (Arc<SnapshotReplicator>, AbortOnDrop) {
        let transport = self.network.start(Member::new(n, 1), &n.to_string());
        transport.reach("1");
        let (voters, changing) = (self.voters.clone(), self.changing.clone());
        SnapshotReplicator::start(
            transport,
            Arc::new(move |_| (voters.lock().clone(), changing.load(Relaxed))),
            self.journal.clone(),
            self.snapshots[n as usize - 1].clone(),
            &Env::production(),
        )
    }

    async fn has(&self, node: usize) -> Option<u64> {
        let memory = &self.snapshots[node - 1].memory;
        let found = memory.load(&entity(), Criteria::ALL).await.unwrap();
        found.map(|snapshot| snapshot.seq.0)
    }

    async fn prepare(&self) -> Result<ProposalGuard, String> {
        self.replicas[0].prepare(SHARD, Term(1), &members(&[1, 2]), &members(&[2])).await
    }

    /// Retries the preparation, as the cluster does.
    async fn prepare_with_retries(&self) {
        for _ in 0..5 {
            let Err(error) = self.prepare().await.map(drop) else { return };
            assert!(error.contains("has not confirmed"), "{error}");
            sleep(Duration::from_secs(1)).await;
        }
        panic!("no attempt succeeded");
    }

    /// Replicates a snapshot from the first node, and returns the sequence number up to which
    /// events may be deleted.
    async fn share(&self, seq: u64) -> Option<Seq> {
        let saved = Saved { oldest: Seq(seq) };
        self.replicas[0].share(SHARD, snapshot(seq), 1, saved).await.map(|(to, _)| to)
    }
}

/// A member cannot vote until it has the snapshots that cover deleted events.
#[tokio::test(start_paused = true)]
async fn new_voter_fetches_missing_snapshots() {
    let nodes = nodes().await;
    assert_eq!(nodes.has(2).await, None);
    nodes.prepare().await.map(drop).unwrap();
    assert_eq!(nodes.has(2).await, Some(5));
}

#[tokio::test(start_paused = true)]
async fn late_snapshot_is_saved_for_next_attempt() {
    let nodes = nodes().await;
    nodes.network.hold("2");
    let fetched = nodes.replicas[1].fetch(SHARD, &entity(), Seq(5), 1).await;
    assert_eq!((fetched, nodes.has(2).await), (Fetched::Unknown, None));
    nodes.network.release("2");
    sleep(Duration::from_millis(1)).await;
    assert_eq!(nodes.has(2).await, Some(5));
    let unasked = Frame::Fetched { id: 7, snapshot: Some(snapshot(9)) };
    assert!(nodes.replicas[0].send(Member::new(2, 1), Priority::Bulk, &unasked));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(nodes.has(2).await, Some(5), "the unrequested snapshot is ignored");
}

#[tokio::test(start_paused = true)]
async fn member_without_snapshots_cannot_become_voter() {
    let nodes = nodes().await;
    nodes.network.hold("2");
    let error = nodes.prepare().await.map(drop).unwrap_err();
    assert!(error.contains("has not confirmed"), "{error}");
    nodes.network.release("2");
    nodes.prepare().await.map(drop).unwrap();
}

/// A fetch with no voters to ask has an unknown result, so it must not complete a backfill.
#[tokio::test(start_paused = true)]
async fn removed_member_repeats_backfill() {
    let nodes = nodes_of(1, LONG).await;
    nodes.prepare().await.map(drop).unwrap_err();
    nodes.voters.lock().clear();
    sleep(LONG).await;
    *nodes.voters.lock() = members(&[1]);
    for _ in 0..10 {
        if nodes.prepare().await.is_ok() {
            assert_eq!(nodes.has(2).await, Some(5));
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
    panic!("no attempt succeeded");
}

/// Otherwise the next deletion would outdate the snapshots that it has just fetched.
#[tokio::test(start_paused = true)]
async fn deletion_waits_for_proposed_voter() {
    let nodes = nodes().await;
    assert_eq!(nodes.share(6).await, Some(Seq(6)), "the only voter has the snapshot");
    let coming = nodes.prepare().await.unwrap();
    assert_eq!(nodes.share(7).await, Some(Seq(7)), "both nodes have the snapshot");
    nodes.network.hold("2");
    assert_eq!(nodes.share(8).await, None);
    drop(coming);
    assert_eq!(nodes.share(8).await, Some(Seq(8)), "the proposal was dropped");
    *nodes.voters.lock() = members(&[1, 2]);
    assert_eq!(nodes.share(8).await, None, "the second node votes, so both are needed");
}

/// During a membership change, a majority of the old and new voters combined is not enough to
/// delete events.
#[tokio::test(start_paused = true)]
async fn all_voters_need_snapshot_during_membership_change() {
    let nodes = nodes().await;
    *nodes.voters.lock() = members(&[1, 2, 3]);
    assert_eq!(nodes.share(6).await, Some(Seq(6)), "two of three voters have the snapshot");
    nodes.changing.store(true, Relaxed);
    assert_eq!(nodes.share(7).await, None, "the third voter is unreachable");
}

/// Backfills must not occupy the frame processor, which handles only a few frames at once,
/// including their responses.
#[tokio::test(start_paused = true)]
async fn many_shards_backfill_concurrently() {
    let nodes = nodes_of(4 * MAX_CONCURRENCY as u16, Duration::ZERO).await;
    let (voters, joining) = (members(&[1, 2]), members(&[2]));
    let all = (0..4 * MAX_CONCURRENCY as u16)
        .map(|shard| nodes.replicas[0].prepare(ShardId(shard), Term(1), &voters, &joining));
    for prepared in futures_util::future::join_all(all).await {
        prepared.map(drop).unwrap();
    }
}

/// Each attempt to change a group repeats the previous request, and the response counts whenever it
/// arrives.
#[tokio::test(start_paused = true)]
async fn backfill_may_outlast_one_attempt() {
    let nodes = nodes_of(1, LONG).await;
    nodes.prepare_with_retries().await;
    assert_eq!(nodes.has(2).await, Some(5));
    assert_eq!(nodes.snapshots[1].loads.load(Relaxed), 1, "one backfill serves all attempts");
}

#[tokio::test(start_paused = true)]
async fn restarted_voter_repeats_backfill() {
    let mut nodes = nodes_of(1, LONG).await;
    nodes.prepare().await.map(drop).unwrap_err();
    (nodes.replicas[1], nodes.tasks[1]) = nodes.start(2);
    sleep(Duration::from_millis(1)).await;
    nodes.prepare_with_retries().await;
    assert_eq!(nodes.has(2).await, Some(5));
}

/// Otherwise the new voter would miss snapshots that its backfill did not cover.
#[tokio::test(start_paused = true)]
async fn deletion_stays_restricted_between_attempts() {
    let nodes = nodes().await;
    nodes.network.hold("2");
    nodes.prepare().await.map(drop).unwrap_err();
    assert_eq!(nodes.share(6).await, None);
    sleep(REGISTRATION_TTL).await;
    assert_eq!(
        nodes.share(7).await,
        Some(Seq(7)),
        "the registration expired without another attempt"
    );
}

/// Another leader does not know the proposed voters, and deletes events without consulting them.
#[tokio::test(start_paused = true)]
async fn backfill_is_valid_for_one_term() {
    let nodes = nodes().await;
    let (voters, joining) = (members(&[1, 2, 3]), members(&[2, 3]));
    let attempt = async |term| {
        let prepared = nodes.replicas[0].prepare(SHARD, Term(term), &voters, &joining).await;
        prepared.map(drop).expect_err("the third node is unreachable");
    };
    attempt(1).await;
    assert_eq!(nodes.has(2).await, Some(5));
    nodes.snapshots[0].save(vec![snapshot(7)], Retention::newest(1)).await.unwrap();
    let epoch = nodes.journal.claim(SHARD).await.unwrap();
    nodes.journal.delete_to(&entity(), Seq(7), epoch).await.unwrap();
    attempt(2).await;
    assert_eq!(nodes.has(2).await, Some(7));
}

/// A replication in progress may delete events without consulting the new voter.
#[tokio::test(start_paused = true)]
async fn preparation_waits_for_replication_in_progress() {
    let nodes = nodes().await;
    let (to, sharing) =
        nodes.replicas[0].share(SHARD, snapshot(6), 1, Saved { oldest: Seq(6) }).await.unwrap();
    assert_eq!(to, Seq(6));
    let mut prepared = std::pin::pin!(nodes.prepare());
    let early = timeout(Duration::from_secs(1), &mut prepared).await;
    assert!(early.is_err(), "the preparation must wait for the deletion");
    drop(sharing);
    prepared.await.map(drop).unwrap();
}
