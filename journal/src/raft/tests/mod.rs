//! Groups over an ideal network: elections, replication, hand-over, members.

mod cases;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;

use super::{
    GroupStatus, Replication, Role, Timing,
    journal::LogJournal,
    peers::Peers,
    types::RaftVote,
    wire::{self, Answer, Call, Kind},
};
use crate::{
    Ack, AppendBatch, EntityId, Env, Journal, JournalError, LogConfig, NewEvent, Ownership,
    ReplayRange, Seq, ShardId, Term, Timestamp,
    log::tests::{disk::CrashDisk, env},
    transport::{Channel, Class, Event, Member, Receiver, SendError, Transport},
};

/// Delivers everything at once, unless the link is cut.
#[derive(Default)]
struct Net {
    ears: Mutex<BTreeMap<(Member, u8), Arc<dyn Receiver>>>,
    cut: Mutex<BTreeSet<Member>>,
    /// Everything, in the order in which it was sent.
    sent: Mutex<Vec<(Class, Bytes)>>,
    /// Whether there is no room for entries.
    full: Mutex<bool>,
    /// Whether no leader hears what became of its entries.
    deaf: Mutex<bool>,
}

struct Port {
    me: Member,
    net: Arc<Net>,
}

impl Transport for Port {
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
        class: Class,
        frame: Bytes,
    ) -> Result<(), SendError> {
        if class == Class::Data && *self.net.full.lock().expect("lock") {
            return Err(SendError::Full);
        }
        let cut = self.net.cut.lock().expect("lock");
        if cut.contains(&to) || cut.contains(&self.me) {
            return Err(SendError::NotConnected);
        }
        drop(cut);
        self.net.sent.lock().expect("lock").push((class, frame.clone()));
        let (header, _) = wire::parse(frame.clone()).expect("well-formed");
        if header.kind == Kind::Appended && *self.net.deaf.lock().expect("lock") {
            return Ok(());
        }
        let ear = self.net.ears.lock().expect("lock").get(&(to, channel as u8)).cloned();
        let from = self.me;
        match ear {
            Some(ear) => {
                tokio::spawn(async move { ear.event(Event::Frame { from, session: 1, frame }) });
                Ok(())
            }
            None => Err(SendError::NotConnected),
        }
    }

    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        self.net.ears.lock().expect("lock").insert((self.me, channel as u8), receiver);
    }

    fn reach(&self, _: &str) {}

    fn forget(&self, _: &str) {}

    fn peers(&self) -> Vec<Member> {
        Vec::new()
    }
}

struct Cluster {
    net: Arc<Net>,
    nodes: Vec<Arc<LogJournal>>,
    _dirs: Vec<tempfile::TempDir>,
}

const SHARD: ShardId = ShardId(0);

fn member(n: u32) -> Member {
    Member::new(n, 1)
}

fn config(dir: &Path) -> LogConfig {
    let mut config = LogConfig::new(dir);
    config.shards = 1;
    config.segment_bytes = 1 << 20;
    config
}

impl Cluster {
    async fn new(nodes: u32) -> Self {
        let net = Arc::new(Net::default());
        let mut cluster = Self { net: net.clone(), nodes: Vec::new(), _dirs: Vec::new() };
        for n in 1..=nodes {
            let dir = tempfile::tempdir().expect("a folder");
            let port = Arc::new(Port { me: member(n), net: net.clone() });
            let (config, replication) = (config(dir.path()), Replication::new(port));
            let journal = LogJournal::open_replicated(config, Env::production(), replication).await;
            cluster.nodes.push(journal.expect("opens"));
            cluster._dirs.push(dir);
        }
        cluster
    }

    async fn of_three() -> Self {
        let cluster = Self::new(3).await;
        let voters = (1..=3).map(member).collect();
        cluster.nodes[0].initialize(SHARD, voters).await.expect("a new group");
        cluster
    }

    /// Three nodes on simulated disks.
    async fn on(disks: &[CrashDisk; 3]) -> Self {
        let mut cluster = Self { net: Arc::default(), nodes: Vec::new(), _dirs: Vec::new() };
        for (n, disk) in (1..).zip(disks) {
            let node = cluster.open(n, disk, u64::from(n)).await;
            cluster.nodes.push(node);
        }
        let voters = (1..=3).map(member).collect();
        cluster.nodes[0].initialize(SHARD, voters).await.expect("a new group");
        cluster
    }

    async fn open(&self, n: u32, disk: &CrashDisk, seed: u64) -> Arc<LogJournal> {
        open(&self.net, n, config(Path::new("/log")), env(disk, seed)).await
    }

    /// Who owns the shard, as soon as somebody does.
    async fn owner(&self) -> Arc<LogJournal> {
        let waits = self.nodes.iter().map(|node| {
            let node = node.clone();
            Box::pin(async move {
                let mut owners = node.ownerships();
                while let Some((_, ownership)) = owners.next().await {
                    if matches!(ownership, Ownership::Mine { .. }) {
                        return node;
                    }
                }
                std::future::pending().await
            })
        });
        futures_util::future::select_all(waits).await.0
    }

    async fn end(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}

/// Opens a node with a log of its own.
async fn open(net: &Arc<Net>, n: u32, config: LogConfig, env: Env) -> Arc<LogJournal> {
    let port = Port { me: member(n), net: net.clone() };
    let opened = LogJournal::open_replicated(config, env, Replication::new(Arc::new(port)));
    opened.await.expect("opens")
}

/// Claims a shard as soon as the node leads it.
async fn claimed(node: &LogJournal, shard: ShardId) -> Term {
    loop {
        match node.claim(shard).await {
            Ok(epoch) => return epoch,
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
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

async fn until(node: &LogJournal, look: impl Fn(&GroupStatus) -> bool) {
    while !look(&node.group(SHARD)) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Lets everything run that can run without time passing.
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

#[tokio::test]
async fn what_is_appended_at_the_leader_is_read_at_all_after_a_barrier() {
    let cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    // What the leader alone has acknowledged is not committed yet: the ones after it see to that.
    for (expected, ack) in (0..).zip([Ack::Leader, Ack::Quorum, Ack::All]) {
        let (tx, rx) = tokio::sync::oneshot::channel();
        owner.submit_with(batch(epoch, expected, "x"), ack, Box::new(|r| drop(tx.send(r))));
        assert_eq!(rx.await.expect("told").expect("appended").last_seq, Seq(expected + 1));
        owner.barrier(SHARD).await.expect("leads");
    }
    for node in &cluster.nodes {
        node.barrier(SHARD).await.expect("reaches the leader");
        assert_eq!(payloads(node).await, ["x", "x", "x"]);
    }
    let other = cluster.nodes.iter().find(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let refused = other.append(batch(epoch, 3, "no")).await;
    assert!(matches!(refused, Err(JournalError::NotLeader { leader: Some(_), .. })), "{refused:?}");
    cluster.end().await;
}

#[tokio::test]
async fn another_takes_over_when_the_leader_is_cut_off_and_the_old_one_is_fenced() {
    let cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    owner.append(batch(epoch, 0, "a")).await.expect("appended");
    let old = owner.group(SHARD).leader.expect("known");
    cluster.net.cut.lock().expect("lock").insert(old);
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
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    let mut owners = next.ownerships();
    while !matches!(owners.next().await, Some((_, Ownership::Mine { .. }))) {}
    let newer = next.claim(SHARD).await.expect("claims");
    assert!(newer > epoch);
    next.append(batch(newer, 1, "b")).await.expect("appended");
    assert!(owner.barrier(SHARD).await.is_err(), "a leader without a quorum reads nothing");
    cluster.net.cut.lock().expect("lock").clear();
    for node in &cluster.nodes {
        while node.barrier(SHARD).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(payloads(node).await, ["a", "b"]);
    }
    let stale = next.append(batch(epoch, 2, "stale")).await;
    assert!(matches!(stale, Err(JournalError::StaleEpoch { .. })), "{stale:?}");
    cluster.end().await;
}

#[tokio::test]
async fn leadership_is_handed_over_and_members_change() {
    let cluster = Cluster::new(4).await;
    cluster.nodes[0].initialize(SHARD, [member(1)].into()).await.expect("a new group");
    let twice = cluster.nodes[0].initialize(SHARD, [member(1)].into()).await;
    assert!(matches!(twice, Err(JournalError::Membership { .. })), "{twice:?}");
    let first = cluster.owner().await;
    let epoch = first.claim(SHARD).await.expect("claims");
    first.append(batch(epoch, 0, "a")).await.expect("appended");
    let voters: BTreeSet<_> = (1..=3).map(member).collect();
    first.change_members(SHARD, voters.clone(), [member(4)].into()).await.expect("changed");
    assert_eq!(first.group(SHARD).voters, voters);
    assert_eq!(first.group(SHARD).learners, [member(4)].into());
    first.transfer_leadership(SHARD, member(2)).await.expect("handed over");
    let second = cluster.nodes[1].clone();
    let mut owners = second.ownerships();
    while !matches!(owners.next().await, Some((_, Ownership::Mine { .. }))) {}
    let epoch = second.claim(SHARD).await.expect("claims");
    second.append(batch(epoch, 1, "b")).await.expect("appended");
    let voters: BTreeSet<_> = (2..=4).map(member).collect();
    second.change_members(SHARD, voters.clone(), BTreeSet::new()).await.expect("changed");
    assert_eq!(second.group(SHARD).voters, voters);
    cluster.nodes[3].barrier(SHARD).await.expect("a voter");
    assert_eq!(payloads(&cluster.nodes[3]).await, ["a", "b"]);
    cluster.end().await;
}

/// Cause: a follower that was restarted within a leader's lease voted at once, having forgotten that it
/// had answered that leader. Consequence: the leader, cut off from the others, went on answering reads
/// under its lease while the next one was writing: stale reads, in 12 of 50 000 simulated runs. Fix:
/// whoever may have promised anything gives no vote, and asks for none, for one lease after its start.
#[tokio::test]
async fn a_replica_keeps_its_word_over_a_restart() {
    let mut cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    owner.claim(SHARD).await.expect("claims");
    let place = cluster.nodes.iter().position(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let me = member(place as u32 + 1);
    cluster.nodes[place].shutdown().await;

    let mut replication = Replication::new(Arc::new(Port { me, net: cluster.net.clone() }));
    replication.timing = Timing { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 2_000 };
    let config = config(cluster._dirs[place].path());
    let again = LogJournal::open_replicated(config, Env::production(), replication).await;
    cluster.nodes[place] = again.expect("opens");

    let (asker, _wanted) =
        Peers::new(Arc::new(Port { me: member(9), net: cluster.net.clone() }), 1);
    let vote = RaftVote::new(99, 9);
    let ask = Call::PreVote(openraft::raft::VoteRequest::new(vote, None));
    let mut refused = 0;
    loop {
        let patience = Duration::from_secs(1);
        match asker.call(me, SHARD, &ask, patience).await {
            Ok(Answer::Refused(_)) => refused += 1,
            Ok(Answer::Vote(_)) => break,
            other => tracing::debug!(?other, "it is not up yet"),
        }
        tokio::task::yield_now().await;
    }
    assert!(refused > 0, "it voted at once");
    cluster.end().await;
}

/// Cause: whoever applies an entry needs to know the entity's last event, and may have to read it. Only
/// damage that readers found was mended. Consequence: a follower whose files were damaged there failed,
/// was started anew, and failed at the same entry, without end. Fix: it gets the files from another
/// replica and goes on.
#[tokio::test]
async fn a_follower_that_cannot_apply_an_entry_has_its_files_replaced() {
    let mut cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    owner.append(batch(epoch, 0, "a")).await.expect("appended");
    let place = cluster.nodes.iter().position(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let follower = cluster.nodes[place].clone();
    follower.barrier(SHARD).await.expect("reaches the leader");
    follower.maintain().await.expect("sealed");
    follower.shutdown().await;

    let dir = cluster._dirs[place].path();
    let files = std::fs::read_dir(dir).expect("a folder").map(|file| file.expect("a file").path());
    let mut sealed = files.filter(|path| path.extension().is_some_and(|of| of == "sealed"));
    let sealed = sealed.next().expect("a sealed file");
    let mut bytes = std::fs::read(&sealed).expect("readable");
    // The last time that the entity is named is where the file says which events it has.
    let named = bytes.windows(5).rposition(|word| word == b"order").expect("it is named");
    bytes[named] ^= 1;
    std::fs::write(&sealed, bytes).expect("written");

    let port = Arc::new(Port { me: member(place as u32 + 1), net: cluster.net.clone() });
    let config = config(dir);
    let again = LogJournal::open_replicated(config, Env::production(), Replication::new(port));
    cluster.nodes[place] = again.await.expect("opens");
    owner.append(batch(epoch, 1, "b")).await.expect("appended");
    while cluster.nodes[place].barrier(SHARD).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(payloads(&cluster.nodes[place]).await, ["a", "b"]);
    cluster.nodes[place].verify().await.expect("nothing is damaged any more");
    cluster.end().await;
}

/// Cause: only what was read and did not verify was mended, not what the disk does not read. Consequence: a
/// follower with a bad sector failed at the same entry again and again, without end. Fix: it gets new files
/// where that comes again.
#[tokio::test(start_paused = true)]
async fn a_follower_whose_disk_does_not_read_has_its_files_replaced() {
    let disks = [(); 3].map(|()| CrashDisk::default());
    let mut cluster = Cluster::on(&disks).await;
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    owner.append(batch(epoch, 0, "a")).await.expect("appended");
    let place = cluster.nodes.iter().position(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    let follower = cluster.nodes[place].clone();
    follower.barrier(SHARD).await.expect("reaches the leader");
    follower.maintain().await.expect("sealed");
    // Started anew it has to read what the entity's last event is.
    follower.shutdown().await;
    cluster.nodes[place] = cluster.open(place as u32 + 1, &disks[place], 9).await;
    disks[place].wear_out(".sealed");

    owner.append(batch(epoch, 1, "b")).await.expect("appended");
    until(&cluster.nodes[place], |group| group.problem.is_some()).await;
    while cluster.nodes[place].barrier(SHARD).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(cluster.nodes[place].group(SHARD).problem, None);
    assert_eq!(payloads(&cluster.nodes[place]).await, ["a", "b"]);
    cluster.nodes[place].verify().await.expect("nothing is damaged any more");
    cluster.end().await;
}

/// Cause: entries that have no room on a full disk wait, and so does a vote behind them, for which the
/// engine waits. Consequence: the engine could not be stopped, and a node's shutdown went on for ever. Fix:
/// the log ends before those engines that do not stop in time.
#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_is_full_shuts_down() {
    let disks = [(); 3].map(|()| CrashDisk::default());
    let cluster = Cluster::on(&disks).await;
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    let at = cluster.nodes.iter().position(|node| Arc::ptr_eq(node, &owner)).expect("one of them");
    let (full, other) = ((at + 1) % 3, (at + 2) % 3);
    disks[full].set_room(Some(0));
    for n in 0..8 {
        let mut batch = batch(epoch, n, "");
        batch.events = vec![NewEvent::new("placed", 1, vec![7; 500_000])];
        owner.append(batch).await.expect("the others are a quorum");
    }
    let to = member(other as u32 + 1);
    owner.transfer_leadership(SHARD, to).await.expect("handed over");
    until(&cluster.nodes[other], |group| group.role == Role::Leader).await;
    let down = cluster.nodes[full].shutdown();
    tokio::time::timeout(Duration::from_secs(60), down).await.expect("it ends");
    cluster.end().await;
}

/// Cause: a node that was away for long got copies of all its shards at once, and what they replace stayed
/// until it was 30 % of a file. Consequence: it needed up to twice its disk, and with less room it never had
/// all its shards again. Fix: where room is short one copy comes at a time, and what it replaces goes.
#[tokio::test(start_paused = true)]
async fn a_node_with_room_for_one_more_shard_catches_up() {
    const SHARDS: u16 = 8;
    let (net, disks) = (Arc::<Net>::default(), [(); 2].map(|()| CrashDisk::default()));
    let start = async |n: u32, seed: u64| {
        let mut config = config(Path::new("/log"));
        (config.shards, config.segment_bytes, config.merged_bytes) = (SHARDS, 64 << 10, 64 << 10);
        open(&net, n, config, env(&disks[n as usize - 1], seed)).await
    };
    let (leader, away) = (start(1, 1).await, start(2, 2).await);
    let alone = BTreeSet::from([member(1)]);
    let mut entities = Vec::new();
    for shard in (0..SHARDS).map(ShardId) {
        leader.initialize(shard, alone.clone()).await.expect("a new group");
        let epoch = claimed(&leader, shard).await;
        let joined = leader.change_members(shard, alone.clone(), [member(2)].into());
        joined.await.expect("taken in");
        let mut ids = (0..1000).map(|n| EntityId::new("order", &n.to_string()).expect("valid"));
        entities.push((ids.find(|id| id.shard(SHARDS) == shard).expect("one"), epoch));
    }
    let write = async |expected: u64| {
        for (entity, epoch) in &entities {
            let mut batch = batch(*epoch, expected, "");
            batch.entity = entity.clone();
            batch.events = vec![NewEvent::new("placed", 1, vec![7; 5_000])];
            leader.append(batch).await.expect("appended");
        }
    };
    let has_all = async |node: &Arc<LogJournal>| {
        for shard in (0..SHARDS).map(ShardId) {
            while node.group(shard).applied_index < leader.group(shard).last_index {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    };
    for expected in 0..100 {
        write(expected).await;
        has_all(&away).await;
    }
    away.maintain().await.expect("sealed");
    away.shutdown().await;

    for shard in (0..SHARDS).map(ShardId) {
        let left = leader.change_members(shard, alone.clone(), BTreeSet::new());
        left.await.expect("taken out");
    }
    write(100).await;
    for shard in (0..SHARDS).map(ShardId) {
        let replica = leader.replica(shard).expect("runs");
        let last = leader.group(shard).applied_index.expect("entries");
        replica.purge(last, last).await;
        while replica.raft.metrics().borrow_watched().purged.map(|id| id.index) < Some(last) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    // A shard takes half of that.
    disks[1].set_room(Some(1_000_000));
    let back = start(2, 9).await;
    for shard in (0..SHARDS).map(ShardId) {
        let joined = leader.change_members(shard, alone.clone(), [member(2)].into());
        joined.await.expect("taken in again");
    }
    let caught_up = tokio::time::timeout(Duration::from_secs(300), has_all(&back));
    caught_up.await.expect("it has all its shards");
    back.shutdown().await;
    leader.shutdown().await;
}

/// Cause: nobody let go of the entries of a replica that was down, as while its files are repaired. Consequence: for
/// hours no segment of its node was sealed, of whatever shard, and memory filled up. Fix: those that are applied go.
#[tokio::test(start_paused = true)]
async fn a_replica_that_is_down_keeps_no_segments() {
    let (net, disks) = (Arc::<Net>::default(), [(); 2].map(|()| CrashDisk::default()));
    let start = async |n: u32| {
        let mut config = config(Path::new("/log"));
        (config.shards, config.segment_bytes, config.unsealed_segments) = (2, 64 << 10, 1);
        // A piece takes a second.
        config.copy_bytes_per_s = 1;
        open(&net, n, config, env(&disks[n as usize - 1], u64::from(n))).await
    };
    let (leader, other) = (start(1).await, start(2).await);
    let alone = BTreeSet::from([member(1)]);
    let write = async |shard: ShardId, count: u64| {
        leader.initialize(shard, alone.clone()).await.expect("a new group");
        let epoch = claimed(&leader, shard).await;
        let joined = leader.change_members(shard, alone.clone(), [member(2)].into());
        joined.await.expect("taken in");
        let mut ids = (0..).map(|n: u32| EntityId::new("order", &n.to_string()).expect("valid"));
        let entity = ids.find(|id| id.shard(2) == shard).expect("one");
        for expected in 0..count {
            let mut batch = batch(epoch, expected, "");
            batch.entity = entity.clone();
            batch.events = vec![NewEvent::new("placed", 1, vec![7; 50_000])];
            leader.append(batch).await.expect("appended");
        }
    };
    write(ShardId(0), 200).await;
    let repairing = other.clone();
    let repair = tokio::spawn(async move { repairing.repair(ShardId(0)).await });
    while other.replica(ShardId(0)).is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    write(ShardId(1), 40).await;
    // What is not applied is written again after 10 s.
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert!(!repair.is_finished());
    assert!(other.usage().segments <= 6, "{:?}", other.usage());
    repair.await.expect("ends").expect("repaired");
    for node in [other, leader] {
        node.shutdown().await;
    }
    // It follows, and never had a vote.
    for (n, left) in [(1, vec![]), (2, vec![ShardId(1)])] {
        let mut config = config(Path::new("/log"));
        config.shards = 2;
        let found = LogJournal::left(config, env(&disks[n as usize - 1], 9), member(n)).await;
        assert_eq!(found.expect("opens"), left);
    }
}

/// Cause: a follower's engine was woken a hundred times a second to see whether it should stand for
/// election, also while it heard of its leader. Consequence: a node with many groups was busy while nothing
/// was asked of it. Fix: there are no ticks as long as a leader is followed.
#[tokio::test(start_paused = true)]
async fn a_follower_is_woken_by_its_leader_alone() {
    let cluster = Cluster::on(&[(); 3].map(|()| CrashDisk::default())).await;
    let owner = cluster.owner().await;
    owner.claim(SHARD).await.expect("claims");
    let follower = cluster.nodes.iter().find(|node| !Arc::ptr_eq(node, &owner)).expect("one");
    follower.barrier(SHARD).await.expect("reaches the leader");
    tokio::time::sleep(Duration::from_millis(500)).await;

    // The engine tells its metrics whenever it was woken.
    let mut metrics = follower.replica(SHARD).expect("runs").raft.metrics();
    let second = tokio::time::Instant::now() + Duration::from_secs(1);
    let mut woken = 0;
    while let Ok(Ok(())) = tokio::time::timeout_at(second, metrics.changed()).await {
        woken += 1;
    }
    assert!((10..60).contains(&woken), "{woken} times, and there are 20 heartbeats a second");
    cluster.end().await;
}

/// Cause: a leader does not step down when the others are gone, and named itself for ever. Consequence: the
/// last node of a cluster said that it was ready, and served nothing. Fix: it names itself as long as a
/// quorum hears it.
#[tokio::test]
async fn a_leader_without_a_quorum_does_not_name_itself() {
    let cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    let leader = owner.group(SHARD).leader.expect("known");
    let others = (1..=3).map(member).filter(|other| *other != leader);
    cluster.net.cut.lock().expect("lock").extend(others);
    until(&owner, |status| status.leader.is_none()).await;
    cluster.net.cut.lock().expect("lock").clear();
    until(&owner, |status| status.leader.is_some()).await;
    cluster.end().await;
}

/// Cause: nobody tells a replica that it was taken out of its group while it was cut off: the leader
/// sends it nothing any more. Consequence: it named the last leader that it had heard of for ever, or
/// none after a restart, and its node was never ready again. Fix: who hears of no leader asks the others
/// who belongs to the group. Whoever is taken in again is told by the leader, and belongs to it at once.
#[tokio::test]
async fn a_replica_finds_out_that_the_group_went_on_without_it() {
    let cluster = Cluster::new(4).await;
    let voters: BTreeSet<_> = (1..=3).map(member).collect();
    cluster.nodes[0].initialize(SHARD, voters.clone()).await.expect("a new group");
    let owner = cluster.owner().await;
    owner.claim(SHARD).await.expect("claims");
    owner.change_members(SHARD, voters.clone(), [member(4)].into()).await.expect("taken in");
    let other = &cluster.nodes[3];
    until(other, |status| status.role == Role::Learner).await;
    cluster.net.cut.lock().expect("lock").insert(member(4));
    owner.change_members(SHARD, voters.clone(), BTreeSet::new()).await.expect("taken out");
    cluster.net.cut.lock().expect("lock").clear();
    until(other, |status| (status.role, status.leader) == (Role::Outside, None)).await;
    // It is told up to a heartbeat after the status says so.
    let mut owners = other.ownerships();
    while !matches!(owners.next().await, Some((_, Ownership::Other { leader: None }))) {}

    owner.change_members(SHARD, voters, [member(4)].into()).await.expect("taken in again");
    until(other, |status| status.role == Role::Learner && status.leader.is_some()).await;
    cluster.end().await;
}

/// The word of a replica that lags behind, and so does not know that another was taken in, does not put
/// that one out.
#[tokio::test]
async fn a_replica_does_not_go_by_the_word_of_one_that_knows_less() {
    let cluster = Cluster::new(4).await;
    let voters: BTreeSet<_> = (1..=3).map(member).collect();
    cluster.nodes[0].initialize(SHARD, voters.clone()).await.expect("a new group");
    let (owner, newcomer) = (cluster.owner().await, &cluster.nodes[3]);
    owner.claim(SHARD).await.expect("claims");
    let leader = owner.group(SHARD).leader.expect("known");
    let stale = (1..=3).map(member).find(|other| *other != leader).expect("one");
    let cut = |members: BTreeSet<Member>| *cluster.net.cut.lock().expect("lock") = members;
    cut([stale].into());
    owner.change_members(SHARD, voters.clone(), [member(4)].into()).await.expect("taken in");
    until(newcomer, |status| status.role == Role::Learner).await;
    cut(voters.into_iter().filter(|voter| *voter != stale).collect());
    until(newcomer, |status| status.leader.is_none()).await;
    let asked = tokio::time::Instant::now();
    while asked.elapsed() < Duration::from_secs(2) {
        assert_eq!(newcomer.group(SHARD).role, Role::Learner);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.end().await;
}
