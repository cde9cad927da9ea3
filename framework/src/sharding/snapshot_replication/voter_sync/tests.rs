use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use duractor_journal::{
    AppendBatch, EntityId, Env, Journal, Limits, MemoryJournal, NewEvent, Seq, Timestamp,
    Transport, transport::memory::MemoryNetwork,
};
use duractor_snapshot::{
    Criteria, MemorySnapshots, Retention, Saved, Snapshot, SnapshotError, SnapshotStore,
};
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::*;
use crate::{
    sharding::snapshot_replication::{AT_ONCE, Fetched},
    support::task::AbortOnDrop,
};

const SHARD: ShardId = ShardId(0);

/// Longer than an attempt waits, by far.
const LONG: Duration = Duration::from_secs(15);

struct Nodes {
    network: MemoryNetwork,
    voters: Arc<Mutex<BTreeSet<Member>>>,
    changing: Arc<AtomicBool>,
    journal: Arc<MemoryJournal>,
    snapshots: Vec<Arc<Store>>,
    replicas: Vec<Arc<Replicas>>,
    tasks: Vec<AbortOnDrop>,
}

/// A store that counts its loads, each of which takes so long.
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

/// Two replicas of one journal, of which the first votes and has the only snapshot of an entity
/// whose first five events are deleted.
async fn nodes() -> Nodes {
    nodes_of(1, Duration::ZERO).await
}

/// As [`nodes`], with one such entity in each of so many shards. On the second node each load of a
/// snapshot takes so long.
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
    // The session comes up.
    sleep(Duration::from_millis(1)).await;
    for entity in entities {
        let snapshot = Snapshot { entity, ..snapshot(5) };
        nodes.snapshots[0].save(vec![snapshot], Retention::newest(1)).await.unwrap();
    }
    nodes
}

impl Nodes {
    fn start(&self, n: u32) -> (Arc<Replicas>, AbortOnDrop) {
        let transport = self.network.start(Member::new(n, 1), &n.to_string());
        transport.reach("1");
        let (voters, changing) = (self.voters.clone(), self.changing.clone());
        Replicas::start(
            transport,
            Arc::new(move |_| (voters.lock().unwrap().clone(), changing.load(Relaxed))),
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

    async fn prepare(&self) -> Result<Coming, String> {
        self.replicas[0].prepare(SHARD, Term(1), &members(&[1, 2]), &members(&[2])).await
    }

    /// One attempt after the other, as the cluster makes them.
    async fn prepare_in_the_end(&self) {
        for _ in 0..5 {
            let Err(refused) = self.prepare().await.map(drop) else { return };
            assert!(refused.contains("does not say"), "{refused}");
            sleep(Duration::from_secs(1)).await;
        }
        panic!("no attempt succeeds");
    }

    /// The first node saves a snapshot; up to where events may be deleted then.
    async fn share(&self, seq: u64) -> Option<Seq> {
        let saved = Saved { oldest: Seq(seq) };
        self.replicas[0].share(SHARD, snapshot(seq), 1, saved).await.map(|(to, _)| to)
    }
}

/// Cause: a group's new voters got its log, and not the snapshots that make up for events deleted
/// from it. Consequence: when the old voters had left, the state of an entity was gone. Fix: nobody
/// votes before it has them.
#[tokio::test(start_paused = true)]
async fn a_new_voter_gets_the_snapshots_that_it_lacks() {
    let nodes = nodes().await;
    assert_eq!(nodes.has(2).await, None);
    nodes.prepare().await.map(drop).unwrap();
    assert_eq!(nodes.has(2).await, Some(5));
}

/// Cause: a snapshot that came later than a recovery waits for it was thrown away. Consequence: a large
/// one never got to a node that lacked it. Fix: it is saved, and the next try finds it.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_comes_late_is_there_for_the_next_try() {
    let nodes = nodes().await;
    nodes.network.hold("2");
    let fetched = nodes.replicas[1].fetch(SHARD, &entity(), Seq(5), 1).await;
    assert_eq!((fetched, nodes.has(2).await), (Fetched::Unknown, None));
    nodes.network.release("2");
    sleep(Duration::from_millis(1)).await;
    assert_eq!(nodes.has(2).await, Some(5));
    let unasked = Frame::Fetched { id: 7, snapshot: Some(snapshot(9)) };
    assert!(nodes.replicas[0].send(Member::new(2, 1), Class::Bulk, &unasked));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(nodes.has(2).await, Some(5), "nobody asked for the other one");
}

#[tokio::test(start_paused = true)]
async fn without_them_it_does_not_vote() {
    let nodes = nodes().await;
    nodes.network.hold("2");
    let refused = nodes.prepare().await.map(drop).unwrap_err();
    assert!(refused.contains("does not say"), "{refused}");
    nodes.network.release("2");
    nodes.prepare().await.map(drop).unwrap();
}

/// Cause: a look for what a new voter lacks went on when that one had been taken out of the group, where there is
/// nobody to ask. Consequence: it counted as complete, got the vote when the change was tried again, and lacked
/// snapshots. Fix: who cannot ask does not know.
#[tokio::test(start_paused = true)]
async fn one_that_was_taken_out_meanwhile_looks_again() {
    let nodes = nodes_of(1, LONG).await;
    nodes.prepare().await.map(drop).unwrap_err();
    nodes.voters.lock().unwrap().clear();
    sleep(LONG).await;
    *nodes.voters.lock().unwrap() = members(&[1]);
    for _ in 0..10 {
        if nodes.prepare().await.is_ok() {
            assert_eq!(nodes.has(2).await, Some(5));
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
    panic!("no attempt succeeds");
}

/// Otherwise the next deletion would take from it what it was just brought.
#[tokio::test(start_paused = true)]
async fn until_it_votes_events_stay_that_it_has_no_snapshot_of() {
    let nodes = nodes().await;
    assert_eq!(nodes.share(6).await, Some(Seq(6)), "the only voter has it");
    let coming = nodes.prepare().await.unwrap();
    assert_eq!(nodes.share(7).await, Some(Seq(7)), "both have it");
    nodes.network.hold("2");
    assert_eq!(nodes.share(8).await, None);
    drop(coming);
    assert_eq!(nodes.share(8).await, Some(Seq(8)), "it does not come after all");
    *nodes.voters.lock().unwrap() = members(&[1, 2]);
    assert_eq!(nodes.share(8).await, None, "it votes, and two of two are needed");
}

/// Cause: while a group's voters were changed, most of the old and the new ones together were enough.
/// Consequence: few of the new ones might have a snapshot whose events were deleted. Fix: all are to have
/// it.
#[tokio::test(start_paused = true)]
async fn while_voters_change_all_of_them_need_a_snapshot() {
    let nodes = nodes().await;
    *nodes.voters.lock().unwrap() = members(&[1, 2, 3]);
    assert_eq!(nodes.share(6).await, Some(Seq(6)), "two of three have it");
    nodes.changing.store(true, Relaxed);
    assert_eq!(nodes.share(7).await, None, "the third is not there");
}

/// Cause: whoever was asked worked on the question where it works on frames, of which it takes a few at
/// once, and the answers that it waited for are frames. Consequence: with as many shards at once
/// none was ever answered. Fix: the questions wait elsewhere.
#[tokio::test(start_paused = true)]
async fn many_shards_at_once_are_brought_what_they_lack() {
    let nodes = nodes_of(4 * AT_ONCE as u16, Duration::ZERO).await;
    let (voters, joining) = (members(&[1, 2]), members(&[2]));
    let all = (0..4 * AT_ONCE as u16)
        .map(|shard| nodes.replicas[0].prepare(ShardId(shard), Term(1), &voters, &joining));
    for prepared in futures_util::future::join_all(all).await {
        prepared.map(drop).unwrap();
    }
}

/// Cause: each attempt to change a group asked a new question, for which everybody looked at all
/// deletions of the shard from the front, and took no answer after six seconds. Consequence: a shard
/// with very many entities whose events are deleted never got a new voter. Fix: an attempt asks what
/// the last one did, and the answer counts whenever it comes.
#[tokio::test(start_paused = true)]
async fn a_new_voter_may_need_longer_than_an_attempt() {
    let nodes = nodes_of(1, LONG).await;
    nodes.prepare_in_the_end().await;
    assert_eq!(nodes.has(2).await, Some(5));
    assert_eq!(nodes.snapshots[1].loads.load(Relaxed), 1, "it looks once for all attempts");
}

#[tokio::test(start_paused = true)]
async fn a_new_voter_that_restarts_meanwhile_looks_again() {
    let mut nodes = nodes_of(1, LONG).await;
    nodes.prepare().await.map(drop).unwrap_err();
    (nodes.replicas[1], nodes.tasks[1]) = nodes.start(2);
    sleep(Duration::from_millis(1)).await;
    nodes.prepare_in_the_end().await;
    assert_eq!(nodes.has(2).await, Some(5));
}

/// Otherwise the new voter would lack what it was not asked about.
#[tokio::test(start_paused = true)]
async fn between_two_attempts_events_stay_as_well() {
    let nodes = nodes().await;
    nodes.network.hold("2");
    nodes.prepare().await.map(drop).unwrap_err();
    assert_eq!(nodes.share(6).await, None);
    sleep(BETWEEN).await;
    assert_eq!(nodes.share(7).await, Some(Seq(7)), "no other attempt came");
}

/// Another leader does not know who is to vote, and deletes events without asking them.
#[tokio::test(start_paused = true)]
async fn an_answer_is_good_for_one_leadership() {
    let nodes = nodes().await;
    let (voters, joining) = (members(&[1, 2, 3]), members(&[2, 3]));
    let attempt = async |term| {
        let prepared = nodes.replicas[0].prepare(SHARD, Term(term), &voters, &joining).await;
        prepared.map(drop).expect_err("the third node is not there");
    };
    attempt(1).await;
    assert_eq!(nodes.has(2).await, Some(5));
    nodes.snapshots[0].save(vec![snapshot(7)], Retention::newest(1)).await.unwrap();
    let epoch = nodes.journal.claim(SHARD).await.unwrap();
    nodes.journal.delete_to(&entity(), Seq(7), epoch).await.unwrap();
    attempt(2).await;
    assert_eq!(nodes.has(2).await, Some(7));
}

/// What is shared just then may delete events that the new voter was not asked about.
#[tokio::test(start_paused = true)]
async fn what_is_being_shared_is_waited_for() {
    let nodes = nodes().await;
    let (to, sharing) =
        nodes.replicas[0].share(SHARD, snapshot(6), 1, Saved { oldest: Seq(6) }).await.unwrap();
    assert_eq!(to, Seq(6));
    let mut prepared = std::pin::pin!(nodes.prepare());
    let early = timeout(Duration::from_secs(1), &mut prepared).await;
    assert!(early.is_err(), "it does not wait for the deletion");
    drop(sharing);
    prepared.await.map(drop).unwrap();
}
