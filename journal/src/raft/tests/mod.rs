//! Tests of groups over an ideal network: elections, replication, leadership transfer and
//! membership.

mod cases;
mod divergence;
mod erasure;
mod exclude;
mod golden;
mod reclaim;
mod recovery;
mod storage_suite;
mod suspend;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt;
use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::{AppendEntriesRequest, VoteRequest},
    storage::RaftLogStorage,
};
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    GroupStatus, Replication, Role, Timing,
    checkpoint::{self, CheckpointData, Snapshot},
    checkpoint_receive,
    journal::LogJournal,
    lease::Lease,
    log_store::{DamageReporter, Store},
    network::{Link, Network},
    peers::{Peers, StreamEvent},
    promise::Promise,
    propose::Proposals,
    replica::Replica,
    state_machine::{Builder, Machine},
    types::{
        Group, RaftEntry, RaftLogId, RaftMembership, RaftVote, SnapshotMeta, StoredMembership,
        callback, encode_vote, from_entry, from_log_id, to_log_id,
    },
    wire::{self, Call, GroupCut, Handled, Kind, Response},
};
use crate::{
    Ack, AppendBatch, EntityId, Env, Journal, JournalError, LogConfig, NewEvent, Ownership,
    Ownerships, ReplayRange, Seq, ShardId, Term, Timestamp,
    disk::crash::{CrashDisk, Keep},
    log::{
        format::{
            entry::{Body, Entry, LogId},
            frame,
        },
        group_log::GroupLog,
        node_log::NodeLog,
        tests::env,
    },
    transport::{Channel, Event, Member, Priority, Receiver, SendError, Transport},
};

/// A network that delivers everything immediately, unless the link is cut.
#[derive(Default)]
struct Net {
    receivers: Mutex<BTreeMap<(Member, u8), Arc<dyn Receiver>>>,
    cut: Mutex<BTreeSet<Member>>,
    /// All frames in the order in which they were sent.
    sent: Mutex<Vec<(Priority, Bytes)>>,
    /// Whether the data lane is full.
    full: Mutex<bool>,
    /// Whether append responses are dropped.
    drop_append_responses: Mutex<bool>,
}

impl Net {
    fn transport(self: &Arc<Self>, me: Member) -> Arc<TestTransport> {
        Arc::new(TestTransport { me, net: self.clone() })
    }

    /// Removes and returns the frames that were sent so far.
    fn take_sent(&self) -> impl Iterator<Item = (Priority, wire::Header, Bytes)> + use<> {
        let sent = std::mem::take(&mut *self.sent.lock());
        sent.into_iter().map(|(class, frame)| {
            let (header, body) = wire::parse(frame).expect("well-formed");
            (class, header, body)
        })
    }
}

struct TestTransport {
    me: Member,
    net: Arc<Net>,
}

impl Transport for TestTransport {
    fn me(&self) -> Member {
        self.me
    }

    fn max_frame_bytes(&self) -> usize {
        64 << 20
    }

    fn send(
        &self,
        to: Member,
        channel: Channel,
        class: Priority,
        frame: Bytes,
    ) -> Result<(), SendError> {
        if class == Priority::Data && *self.net.full.lock() {
            return Err(SendError::Full);
        }
        let cut = self.net.cut.lock();
        if cut.contains(&to) || cut.contains(&self.me) {
            return Err(SendError::NotConnected);
        }
        drop(cut);
        self.net.sent.lock().push((class, frame.clone()));
        let (header, _) = wire::parse(frame.clone()).expect("well-formed");
        if header.kind == Kind::Appended && *self.net.drop_append_responses.lock() {
            return Ok(());
        }
        let listener = self.net.receivers.lock().get(&(to, channel as u8)).cloned();
        let listener = listener.ok_or(SendError::NotConnected)?;
        let event = Event::Frame { from: self.me, session: 1, frame };
        tokio::spawn(async move { listener.event(event) });
        Ok(())
    }

    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        self.net.receivers.lock().insert((self.me, channel as u8), receiver);
    }

    fn reach(&self, _: &str) {}

    fn forget(&self, _: &str) {}

    fn peers(&self) -> Vec<Member> {
        Vec::new()
    }
}

#[derive(Default)]
struct Cluster {
    net: Arc<Net>,
    nodes: Vec<Arc<LogJournal>>,
    disks: Vec<CrashDisk>,
}

const SHARD: ShardId = ShardId(0);

fn member(n: u32) -> Member {
    Member::new(n, 1)
}

/// Returns the settings of a log on a simulated disk.
fn log_config() -> LogConfig {
    LogConfig { shards: 1, segment_bytes: 1 << 20, ..LogConfig::new("/log") }
}

impl Cluster {
    /// Starts nodes on simulated disks, without a group.
    async fn new(nodes: u32) -> Self {
        let mut cluster = Self::default();
        for n in 1..=nodes {
            let disk = CrashDisk::default();
            cluster.nodes.push(cluster.open(n, &disk, u64::from(n)).await);
            cluster.disks.push(disk);
        }
        cluster
    }

    async fn of_three() -> Self {
        let cluster = Self::new(3).await;
        cluster.initialize(3).await;
        cluster
    }

    async fn open(&self, n: u32, disk: &CrashDisk, seed: u64) -> Arc<LogJournal> {
        open(&self.net, n, log_config(), env(disk, seed)).await
    }

    /// Waits until the shard has an owner and returns it.
    async fn owner(&self) -> Arc<LogJournal> {
        let waits = self.nodes.iter().map(|node| {
            Box::pin(async move {
                until_owner(node.ownerships()).await;
                node.clone()
            })
        });
        futures_util::future::select_all(waits).await.0
    }

    /// Creates the group with the first `count` nodes as voters, and returns those.
    async fn initialize(&self, count: u32) -> BTreeSet<Member> {
        let voters: BTreeSet<_> = (1..=count).map(member).collect();
        self.nodes[0].initialize(SHARD, voters.clone()).await.expect("a new group");
        voters
    }

    /// Waits until the shard has an owner, and claims the shard there.
    async fn claim(&self) -> (Arc<LogJournal>, Term) {
        let owner = self.owner().await;
        let epoch = owner.claim(SHARD).await.expect("claims");
        (owner, epoch)
    }

    fn index_of(&self, node: &Arc<LogJournal>) -> usize {
        self.nodes.iter().position(|it| Arc::ptr_eq(it, node)).expect("one of the nodes")
    }

    async fn end(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}

/// Opens a node with its own log.
async fn open(net: &Arc<Net>, n: u32, config: LogConfig, env: Env) -> Arc<LogJournal> {
    let replication = Replication::new(net.transport(member(n)));
    LogJournal::open_replicated(config, env, replication).await.expect("opens")
}

/// Claims a shard as soon as the node leads it.
async fn claimed(node: &LogJournal, shard: ShardId) -> Term {
    loop {
        match node.claim(shard).await {
            Ok(epoch) => return epoch,
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    }
}

fn batch(epoch: Term, expected: u64, payload: &'static str) -> AppendBatch {
    AppendBatch {
        entity: EntityId::new("order", "1").expect("valid"),
        epoch,
        expected_seq: Seq(expected),
        timestamp: Timestamp(0),
        request: None,
        events: vec![NewEvent::new("placed", 1, payload.as_bytes())],
    }
}

/// Returns a batch with one event of `bytes` bytes.
fn large_batch(epoch: Term, expected: u64, bytes: usize) -> AppendBatch {
    let events = vec![NewEvent::new("placed", 1, vec![7; bytes])];
    AppendBatch { events, ..batch(epoch, expected, "") }
}

/// Appends the entity's first `count` events, one at a time.
async fn append_events(node: &LogJournal, epoch: Term, count: u64) {
    for expected in 0..count {
        node.append(batch(epoch, expected, "x")).await.expect("appended");
    }
}

async fn transfer(node: &LogJournal, to: Member) {
    node.transfer_leadership(SHARD, to).await.expect("leadership is transferred");
}

type Members = BTreeSet<Member>;

async fn change(node: &LogJournal, shard: ShardId, voters: Members, learners: Members) {
    node.change_members(shard, voters, learners).await.expect("the membership is changed");
}

/// Checks a condition every `ms` milliseconds until it holds.
async fn poll_every(ms: u64, condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(ms)).await;
    }
}

async fn until(node: &LogJournal, condition: impl Fn(&GroupStatus) -> bool) {
    poll_every(5, || condition(&node.group(SHARD))).await;
}

async fn until_owner(mut changes: Ownerships) {
    while let Some((_, ownership)) = changes.next().await {
        if matches!(ownership, Ownership::Mine { .. }) {
            return;
        }
    }
    std::future::pending().await
}

/// Waits until a barrier succeeds.
async fn until_readable(node: &LogJournal) {
    while node.barrier(SHARD).await.is_err() {
        sleep(Duration::from_millis(5)).await;
    }
}

/// Returns the index up to which a replica's engine has purged its log.
fn purged(replica: &Replica) -> Option<u64> {
    replica.metrics().purged.map(|id| id.index)
}

/// Runs all tasks that can make progress without time advancing.
async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

async fn payloads(node: &LogJournal) -> Vec<Bytes> {
    let entity = EntityId::new("order", "1").expect("valid");
    let chunks: Vec<_> = node.replay(&entity, ReplayRange::ALL).collect().await;
    let records = chunks.into_iter().flat_map(|chunk| chunk.expect("readable"));
    records.map(|record| record.event.payload).collect()
}

#[tokio::test(start_paused = true)]
async fn appends_are_readable_on_all_replicas_after_barrier() {
    let cluster = Cluster::of_three().await;
    let (owner, epoch) = cluster.claim().await;
    // A leader-only acknowledgement does not imply a commit, but the later appends commit it.
    for (expected, ack) in (0..).zip([Ack::Leader, Ack::Quorum, Ack::All]) {
        let (done, appended) = callback();
        owner.submit_with(batch(epoch, expected, "x"), ack, done);
        assert_eq!(appended.await.expect("appended").last_seq, Seq(expected + 1));
        owner.barrier(SHARD).await.expect("leads");
    }
    for node in &cluster.nodes {
        node.barrier(SHARD).await.expect("reaches the leader");
        assert_eq!(payloads(node).await, ["x", "x", "x"]);
    }
    let other = cluster.nodes.iter().find(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let rejected = other.append(batch(epoch, 3, "no")).await;
    assert!(
        matches!(rejected, Err(JournalError::NotLeader { leader: Some(_), .. })),
        "{rejected:?}"
    );
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn early_notice_and_wait_for_all_voters_are_separate_from_the_commit() {
    let cluster = Cluster::of_three().await;
    let (owner, epoch) = cluster.claim().await;
    let leader = owner.group(SHARD).leader.expect("known");
    let follower = (1..=3).map(member).find(|it| *it != leader).expect("one");
    cluster.net.cut.lock().insert(follower);
    owner.append(batch(epoch, 0, "a")).await.expect("has a quorum");
    let mut on_all = owner.on_all_voters(SHARD);
    owner.append(batch(epoch, 1, "b")).await.expect("has a quorum");
    assert!(futures_util::poll!(&mut on_all).is_pending());
    cluster.net.cut.lock().clear();
    on_all.await.expect("the follower catches up");

    cluster.net.cut.lock().insert(leader);
    let ((on_disk, early), (done, outcome)) =
        (tokio::sync::oneshot::channel(), tokio::sync::oneshot::channel());
    let on_disk = Box::new(move || on_disk.send(()).expect("awaited"));
    owner.submit_early(batch(epoch, 2, "lost"), on_disk, Box::new(|it| drop(done.send(it))));
    early.await.expect("needs no quorum");
    assert!(outcome.await.expect("reported").is_err(), "the batch did not commit");
    cluster.net.cut.lock().clear();
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_is_replaced_and_fenced() {
    let cluster = Cluster::of_three().await;
    let (owner, epoch) = cluster.claim().await;
    owner.append(batch(epoch, 0, "a")).await.expect("appended");
    let old = owner.group(SHARD).leader.expect("known");
    cluster.net.cut.lock().insert(old);
    let lost = owner.append(batch(epoch, 1, "lost")).await;
    assert!(lost.is_err(), "no quorum");
    let next = loop {
        let next = cluster.nodes.iter().find(|node| {
            let status = node.group(SHARD);
            status.role == super::Role::Leader && status.leader.is_some_and(|next| next != old)
        });
        if let Some(next) = next {
            break next.clone();
        }
        sleep(Duration::from_millis(5)).await;
    };
    until_owner(next.ownerships()).await;
    let newer = next.claim(SHARD).await.expect("claims");
    assert!(newer > epoch);
    next.append(batch(newer, 1, "b")).await.expect("appended");
    assert!(owner.barrier(SHARD).await.is_err(), "a leader without a quorum must not serve reads");
    cluster.net.cut.lock().clear();
    for node in &cluster.nodes {
        until_readable(node).await;
        assert_eq!(payloads(node).await, ["a", "b"]);
    }
    let stale = next.append(batch(epoch, 2, "stale")).await;
    assert!(matches!(stale, Err(JournalError::StaleEpoch { .. })), "{stale:?}");
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_and_membership_change() {
    let cluster = Cluster::new(4).await;
    cluster.initialize(1).await;
    let twice = cluster.nodes[0].initialize(SHARD, [member(1)].into()).await;
    assert!(matches!(twice, Err(JournalError::Membership { .. })), "{twice:?}");
    let (first, epoch) = cluster.claim().await;
    first.append(batch(epoch, 0, "a")).await.expect("appended");
    let voters: BTreeSet<_> = (1..=3).map(member).collect();
    change(&first, SHARD, voters.clone(), [member(4)].into()).await;
    assert_eq!(first.group(SHARD).voters, voters);
    assert_eq!(first.group(SHARD).learners, [member(4)].into());
    transfer(&first, member(2)).await;
    let second = cluster.nodes[1].clone();
    until_owner(second.ownerships()).await;
    let epoch = second.claim(SHARD).await.expect("claims");
    second.append(batch(epoch, 1, "b")).await.expect("appended");
    let voters: BTreeSet<_> = (2..=4).map(member).collect();
    change(&second, SHARD, voters.clone(), BTreeSet::new()).await;
    assert_eq!(second.group(SHARD).voters, voters);
    cluster.nodes[3].barrier(SHARD).await.expect("a voter");
    assert_eq!(payloads(&cluster.nodes[3]).await, ["a", "b"]);
    cluster.end().await;
}

/// A replica that may have acknowledged a leader neither grants nor requests votes for one lease
/// period after it starts.
#[tokio::test(start_paused = true)]
async fn restarted_replica_honors_leader_lease() {
    let mut cluster = Cluster::of_three().await;
    let (owner, _) = cluster.claim().await;
    let index = cluster.nodes.iter().position(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let me = member(index as u32 + 1);
    cluster.nodes[index].shutdown().await;

    let mut replication = Replication::new(cluster.net.transport(me));
    replication.timing = Timing { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 2_000 };
    let env = env(&cluster.disks[index], 9);
    let again = LogJournal::open_replicated(log_config(), env, replication).await;
    cluster.nodes[index] = again.expect("opens");

    let (requester, _wanted) = Peers::new(cluster.net.transport(member(9)), 0);
    let vote = RaftVote::new(99, 9);
    let ask = Call::PreVote(openraft::raft::VoteRequest::new(vote, None));
    let mut rejected = 0;
    loop {
        let timeout = Duration::from_secs(1);
        match requester.call(me, SHARD, &ask, timeout).await {
            Ok(Response::Rejected(_)) => rejected += 1,
            Ok(Response::Vote(_)) => break,
            other => tracing::debug!(?other, "the replica is not up yet"),
        }
        sleep(Duration::from_millis(5)).await;
    }
    assert!(rejected > 0, "the replica voted immediately");
    cluster.end().await;
}

/// A late response to a leader's previous process must not match a request of its new one.
#[tokio::test(start_paused = true)]
async fn restarted_nodes_do_not_repeat_request_ids() {
    let mut cluster = Cluster::of_three().await;
    let ids = |net: &Net| {
        let headers = net.take_sent().map(|(_, header, _)| header);
        let requests =
            headers.filter(|it| matches!(it.kind, wire::Kind::Append | wire::Kind::Call));
        BTreeSet::from_iter(requests.map(|it| it.id))
    };
    cluster.claim().await;
    for node in &cluster.nodes {
        node.shutdown().await;
    }
    let before = ids(&cluster.net);
    for (index, number) in (0..3).zip(1..) {
        cluster.nodes[index] =
            cluster.open(number, &cluster.disks[index], (100 * number).into()).await;
    }
    cluster.claim().await;
    let after = ids(&cluster.net);
    assert!(!before.is_empty() && !after.is_empty() && before.is_disjoint(&after));
    cluster.end().await;
}

/// A follower that hits damage while applying an entry fetches the files from another replica and
/// continues.
#[tokio::test(start_paused = true)]
async fn follower_that_cannot_apply_entry_is_repaired() {
    let mut cluster = Cluster::of_three().await;
    let (owner, epoch) = cluster.claim().await;
    owner.append(batch(epoch, 0, "a")).await.expect("appended");
    let index = cluster.nodes.iter().position(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let follower = cluster.nodes[index].clone();
    follower.barrier(SHARD).await.expect("reaches the leader");
    follower.maintain().await.expect("sealed");
    follower.shutdown().await;

    let disk = &cluster.disks[index];
    let sealed = disk.names().into_iter().find(|name| name.ends_with(".sealed"));
    disk.change(&log_config().dir.join(sealed.expect("a sealed file")), |bytes| {
        // The last occurrence of the entity's name is in the file's index of its events.
        let named = bytes.windows(5).rposition(|word| word == b"order");
        bytes[named.expect("the file contains the entity's name")] ^= 1;
    });

    cluster.nodes[index] = cluster.open(index as u32 + 1, disk, 9).await;
    owner.append(batch(epoch, 1, "b")).await.expect("appended");
    until_readable(&cluster.nodes[index]).await;
    assert_eq!(payloads(&cluster.nodes[index]).await, ["a", "b"]);
    cluster.nodes[index].verify().await.expect("no damage remains");
    cluster.end().await;
}

/// A follower's files are replaced if a read error, such as from a bad sector, recurs.
#[tokio::test(start_paused = true)]
async fn follower_with_read_errors_is_repaired() {
    let mut cluster = Cluster::of_three().await;
    let disks = cluster.disks.clone();
    let (owner, epoch) = cluster.claim().await;
    owner.append(batch(epoch, 0, "a")).await.expect("appended");
    let index = cluster.nodes.iter().position(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let follower = cluster.nodes[index].clone();
    follower.barrier(SHARD).await.expect("reaches the leader");
    follower.maintain().await.expect("sealed");
    // After a restart, the follower must read the entity's last event from disk.
    follower.shutdown().await;
    cluster.nodes[index] = cluster.open(index as u32 + 1, &disks[index], 9).await;
    disks[index].make_unreadable(".sealed");

    owner.append(batch(epoch, 1, "b")).await.expect("appended");
    until(&cluster.nodes[index], |group| group.problem.is_some()).await;
    until_readable(&cluster.nodes[index]).await;
    assert_eq!(cluster.nodes[index].group(SHARD).problem, None);
    assert_eq!(payloads(&cluster.nodes[index]).await, ["a", "b"]);
    cluster.nodes[index].verify().await.expect("no damage remains");
    cluster.end().await;
}

/// A shutdown completes even if an engine waits for a vote that is queued behind entries that need
/// disk space.
#[tokio::test(start_paused = true)]
async fn node_with_full_disk_shuts_down() {
    let cluster = Cluster::of_three().await;
    let disks = cluster.disks.clone();
    let (owner, epoch) = cluster.claim().await;
    let at = cluster.index_of(&owner);
    let (full, other) = ((at + 1) % 3, (at + 2) % 3);
    disks[full].set_free_space(Some(0));
    for n in 0..8 {
        owner.append(large_batch(epoch, n, 500_000)).await.expect("the other nodes form a quorum");
    }
    transfer(&owner, member(other as u32 + 1)).await;
    until(&cluster.nodes[other], |group| group.role == Role::Leader).await;
    let down = cluster.nodes[full].shutdown();
    timeout(Duration::from_secs(60), down).await.expect("shutdown completes");
    cluster.end().await;
}

/// If disk space is low, checkpoints arrive one at a time and the data that they replace is
/// removed.
#[tokio::test(start_paused = true)]
async fn node_with_space_for_one_extra_shard_catches_up() {
    const SHARDS: u16 = 8;
    let (net, disks) = (Arc::<Net>::default(), [(); 2].map(|()| CrashDisk::default()));
    let start = async |n: u32, seed: u64| {
        let mut config = log_config();
        (config.shards, config.segment_bytes, config.merged_bytes) = (SHARDS, 64 << 10, 64 << 10);
        open(&net, n, config, env(&disks[n as usize - 1], seed)).await
    };
    let (leader, away) = (start(1, 1).await, start(2, 2).await);
    let alone = BTreeSet::from([member(1)]);
    let mut entities = Vec::new();
    for shard in (0..SHARDS).map(ShardId) {
        leader.initialize(shard, alone.clone()).await.expect("a new group");
        let epoch = claimed(&leader, shard).await;
        change(&leader, shard, alone.clone(), [member(2)].into()).await;
        let mut ids = (0..1000).map(|n| EntityId::new("order", &n.to_string()).expect("valid"));
        entities.push((ids.find(|id| id.shard(SHARDS) == shard).expect("one"), epoch));
    }
    let write = async |expected: u64| {
        for (entity, epoch) in &entities {
            let batch =
                AppendBatch { entity: entity.clone(), ..large_batch(*epoch, expected, 5_000) };
            leader.append(batch).await.expect("appended");
        }
    };
    let has_all = async |node: &Arc<LogJournal>| {
        for shard in (0..SHARDS).map(ShardId) {
            poll_every(5, || node.group(shard).applied_index >= leader.group(shard).last_index)
                .await;
        }
    };
    for expected in 0..100 {
        write(expected).await;
        has_all(&away).await;
    }
    away.maintain().await.expect("sealed");
    away.shutdown().await;

    for shard in (0..SHARDS).map(ShardId) {
        change(&leader, shard, alone.clone(), BTreeSet::new()).await;
    }
    write(100).await;
    for shard in (0..SHARDS).map(ShardId) {
        let replica = leader.replica(shard).expect("runs");
        let last = leader.group(shard).applied_index.expect("entries");
        replica.purge(last, last).await;
        poll_every(1, || purged(&replica) >= Some(last)).await;
    }
    // One shard takes half of this space.
    disks[1].set_free_space(Some(1_000_000));
    let back = start(2, 9).await;
    for shard in (0..SHARDS).map(ShardId) {
        change(&leader, shard, alone.clone(), [member(2)].into()).await;
    }
    let caught_up = timeout(Duration::from_secs(300), has_all(&back));
    caught_up.await.expect("all shards catch up");
    back.shutdown().await;
    leader.shutdown().await;
}

/// The applied entries of a stopped replica are released, so its node can still seal segments.
#[tokio::test(start_paused = true)]
async fn stopped_replica_does_not_pin_segments() {
    let (net, disks) = (Arc::<Net>::default(), [(); 2].map(|()| CrashDisk::default()));
    let start = async |n: u32| {
        let mut config = log_config();
        (config.shards, config.segment_bytes, config.unsealed_segments) = (2, 64 << 10, 1);
        // Each chunk takes a second.
        config.copy_bytes_per_s = 1;
        open(&net, n, config, env(&disks[n as usize - 1], u64::from(n))).await
    };
    let (leader, other) = (start(1).await, start(2).await);
    let alone = BTreeSet::from([member(1)]);
    let write = async |shard: ShardId, count: u64| {
        leader.initialize(shard, alone.clone()).await.expect("a new group");
        let epoch = claimed(&leader, shard).await;
        change(&leader, shard, alone.clone(), [member(2)].into()).await;
        let mut ids = (0..).map(|n: u32| EntityId::new("order", &n.to_string()).expect("valid"));
        let entity = ids.find(|id| id.shard(2) == shard).expect("one");
        for expected in 0..count {
            let mut batch = large_batch(epoch, expected, 50_000);
            batch.entity = entity.clone();
            leader.append(batch).await.expect("appended");
        }
    };
    write(ShardId(0), 200).await;
    let repairing = other.clone();
    let repair = tokio::spawn(async move { repairing.repair(ShardId(0)).await });
    poll_every(5, || other.replica(ShardId(0)).is_err()).await;
    write(ShardId(1), 40).await;
    // Unapplied entries are rewritten after 10 seconds.
    sleep(Duration::from_secs(15)).await;
    assert!(!repair.is_finished());
    assert!(other.usage().segments <= 6, "{:?}", other.usage());
    repair.await.expect("ends").expect("repaired");
    for node in [other, leader] {
        node.shutdown().await;
    }
    // Node 2 is a learner and was never a voter.
    for (n, left) in [(1, vec![]), (2, vec![ShardId(1)])] {
        let config = LogConfig { shards: 2, ..log_config() };
        let found = LogJournal::left(config, env(&disks[n as usize - 1], 9), member(n)).await;
        assert_eq!(found.expect("opens"), left);
    }
}

#[tokio::test(start_paused = true)]
async fn segments_with_large_indexes_are_sealed_early_unless_a_member_needs_them() {
    for (event_bytes, is_one_down, segments) in [(1, false, 2), (1, true, 5), (2_000, false, 5)] {
        let mut cluster = Cluster::default();
        for n in 1..=3 {
            let config = LogConfig { segment_bytes: 16 << 10, ..log_config() };
            let env = env(&CrashDisk::default(), n.into());
            cluster.nodes.push(open(&cluster.net, n, config, env).await);
        }
        cluster.initialize(3).await;
        let (owner, epoch) = cluster.claim().await;
        if is_one_down {
            let other = (cluster.index_of(&owner) + 1) % 3;
            cluster.nodes.remove(other).shutdown().await;
        }
        let running: Vec<_> =
            cluster.nodes.iter().flat_map(|it| it.replica(SHARD)).map(|it| it.me()).collect();
        for node in &running {
            let receiver = cluster.net.receivers.lock()[&(*node, Channel::Journal as u8)].clone();
            for peer in running.iter().copied().filter(|peer| peer != node) {
                receiver.event(Event::Up { peer, session: 1 });
            }
        }
        for round in 0..60 {
            let append = |n: u32| {
                let entity = EntityId::new("order", &format!("{round}-{n}")).expect("valid");
                owner.append(AppendBatch { entity, ..large_batch(epoch, 0, event_bytes) })
            };
            let appends = (0..if event_bytes == 1 { 40 } else { 2 }).map(append);
            futures_util::future::try_join_all(appends).await.expect("appended");
        }
        sleep(Duration::from_secs(10)).await;
        for node in &cluster.nodes {
            assert_eq!(node.usage().segments, segments, "{event_bytes} bytes, {is_one_down}");
        }
        cluster.end().await;
    }
}

/// Election timers do not wake a replica while it follows a leader.
#[tokio::test(start_paused = true)]
async fn follower_is_woken_only_by_its_leader() {
    let cluster = Cluster::of_three().await;
    let (owner, _) = cluster.claim().await;
    let follower = cluster.nodes.iter().find(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    follower.barrier(SHARD).await.expect("reaches the leader");
    sleep(Duration::from_millis(500)).await;

    // The engine publishes its metrics every time it wakes.
    let mut metrics = follower.replica(SHARD).expect("runs").raft.metrics();
    let second = tokio::time::Instant::now() + Duration::from_secs(1);
    let mut woken = 0;
    while let Ok(Ok(())) = tokio::time::timeout_at(second, metrics.changed()).await {
        woken += 1;
    }
    assert!((10..60).contains(&woken), "woken {woken} times, with 20 heartbeats per second");
    cluster.end().await;
}

/// A leader reports itself only while a quorum acknowledges it.
#[tokio::test(start_paused = true)]
async fn leader_without_quorum_reports_no_leader() {
    let cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    let leader = owner.group(SHARD).leader.expect("known");
    let others = (1..=3).map(member).filter(|other| *other != leader);
    cluster.net.cut.lock().extend(others);
    until(&owner, |status| status.leader.is_none()).await;
    cluster.net.cut.lock().clear();
    until(&owner, |status| status.leader.is_some()).await;
    cluster.end().await;
}

/// A replica without leader contact asks its peers for the membership. If it is added again, the
/// leader contacts it and it rejoins immediately.
#[tokio::test(start_paused = true)]
async fn partitioned_replica_detects_its_removal() {
    let cluster = Cluster::new(4).await;
    let voters = cluster.initialize(3).await;
    let (owner, _) = cluster.claim().await;
    change(&owner, SHARD, voters.clone(), [member(4)].into()).await;
    let other = &cluster.nodes[3];
    until(other, |status| status.role == Role::Learner).await;
    cluster.net.cut.lock().insert(member(4));
    change(&owner, SHARD, voters.clone(), BTreeSet::new()).await;
    cluster.net.cut.lock().clear();
    until(other, |status| (status.role, status.leader) == (Role::Outside, None)).await;
    // The ownership update follows the status by up to one heartbeat.
    let mut owners = other.ownerships();
    while !matches!(owners.next().await, Some((_, Ownership::Other { leader: None }))) {}

    change(&owner, SHARD, voters, [member(4)].into()).await;
    until(other, |status| status.role == Role::Learner && status.leader.is_some()).await;
    cluster.end().await;
}

/// A lagging replica that does not know about a new member must not convince that member that it
/// was removed.
#[tokio::test(start_paused = true)]
async fn stale_membership_response_is_ignored() {
    let cluster = Cluster::new(4).await;
    let voters = cluster.initialize(3).await;
    let (owner, newcomer) = (cluster.owner().await, &cluster.nodes[3]);
    owner.claim(SHARD).await.expect("claims");
    let leader = owner.group(SHARD).leader.expect("known");
    let stale = (1..=3).map(member).find(|other| *other != leader).expect("one");
    let cut = |members: BTreeSet<Member>| *cluster.net.cut.lock() = members;
    cut([stale].into());
    change(&owner, SHARD, voters.clone(), [member(4)].into()).await;
    until(newcomer, |status| status.role == Role::Learner).await;
    cut(voters.into_iter().filter(|voter| *voter != stale).collect());
    until(newcomer, |status| status.leader.is_none()).await;
    let asked = tokio::time::Instant::now();
    while asked.elapsed() < Duration::from_secs(2) {
        assert_eq!(newcomer.group(SHARD).role, Role::Learner);
        sleep(Duration::from_millis(20)).await;
    }
    cluster.end().await;
}
