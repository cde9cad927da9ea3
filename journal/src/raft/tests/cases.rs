//! Cases that simulations met.

use futures_util::FutureExt;
use openraft::{
    ChangeMembers, EmptyNode, EntryPayload, Membership, RaftNetworkFactory, RaftNetworkV2,
    alias::SnapshotOf,
    async_runtime::watch::WatchReceiver,
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse},
    storage::RaftLogStorage,
};
use tokio::sync::mpsc;

use super::*;
use crate::{
    disk::Disk,
    log::{
        format::{
            entry::{Body, Entry, LogId, OpsBuilder},
            frame,
        },
        group_log::GroupLog,
        node_log::NodeLog,
        tests::disk::Keep,
    },
    raft::{
        checkpoint::{self, Content},
        lagging::Behind,
        lease::Lease,
        log_store::{Alarm, Store},
        network::Network,
        propose::Proposals,
        types::{Group, RaftEntry, RaftMembership, SnapshotMeta, encode_vote, to_log_id},
        votes::Votes,
        wire::{self, GroupCut, Kind},
    },
};

fn membership(configs: &[&[u32]], others: &[u32]) -> RaftMembership {
    let id = |n: &u32| member(*n).to_u64();
    let configs: Vec<BTreeSet<u64>> =
        configs.iter().map(|of| of.iter().map(id).collect()).collect();
    let ids = configs.iter().flatten().copied().chain(others.iter().map(id));
    let nodes: BTreeMap<u64, EmptyNode> = ids.map(|id| (id, EmptyNode {})).collect();
    Membership::new(configs, nodes).expect("members")
}

/// Three nodes, of which the first led its group half-way from itself to all of them; and that one.
async fn half_way() -> (Cluster, Arc<LogJournal>) {
    let cluster = Cluster::new(3).await;
    cluster.nodes[0].initialize(SHARD, [member(1)].into()).await.expect("a new group");
    let owner = cluster.owner().await;
    let raft = owner.replica(SHARD).expect("runs").raft.clone();
    let new = [2, 3].map(|n| (member(n).to_u64(), EmptyNode {}));
    let added = raft.change_membership(ChangeMembers::AddNodes(new.into()), true).await;
    added.expect("learners");
    let half = membership(&[&[1], &[1, 2, 3]], &[]);
    raft.append_membership(half, EntryPayload::Blank, []).await.expect("half-way");
    (cluster, owner)
}

/// Waits until all of a leader's log is applied there, and on the disks of the others.
async fn all_have_all(leader: &LogJournal) {
    until(leader, |group| {
        let last = group.last_index;
        group.applied_index == last && group.replicated.values().all(|at| *at == last)
    })
    .await;
}

/// A cluster whose owner could hand the shard over at once, and to whom.
async fn about_to_hand_over() -> (Cluster, Arc<LogJournal>, Member) {
    let cluster = Cluster::on(&[(); 3].map(|()| CrashDisk::default())).await;
    let owner = cluster.owner().await;
    owner.claim(SHARD).await.expect("claims");
    all_have_all(&owner).await;
    let leader = owner.group(SHARD).leader.expect("known");
    let next = (1..=3).map(member).find(|one| *one != leader).expect("another");
    (cluster, owner, next)
}

/// What a quorum agreed to.
async fn agreed(node: &LogJournal) -> RaftMembership {
    let look = |state: &openraft::RaftState<Group>| {
        state.membership_state.committed().membership().clone()
    };
    node.replica(SHARD).expect("runs").raft.with_raft_state(look).await.expect("runs")
}

/// Cause: whether a change was done was told by all who vote. While voters join, that is the wanted
/// set already, of which a quorum of the old voters must agree to everything still. Consequence: a
/// change that was tried again after a leader stopped half-way was reported as complete; who then lost
/// one of the old voters had no quorum any more, for good. Fix: it is complete when a quorum agreed to
/// the wanted set alone.
#[tokio::test]
async fn a_change_that_stopped_half_way_is_finished() {
    let (cluster, owner) = half_way().await;

    let voters: BTreeSet<_> = (1..=3).map(member).collect();
    owner.change_members(SHARD, voters, BTreeSet::new()).await.expect("changed");
    assert_eq!(agreed(&owner).await, membership(&[&[1, 2, 3]], &[]));
    cluster.end().await;
}

/// Has room for one frame at a time, and answers each as a follower that has all entries of it.
#[derive(Default)]
struct Narrow {
    full: Arc<Mutex<bool>>,
    ear: Mutex<Option<Arc<dyn Receiver>>>,
    /// For so long the process stands still when it has sent a frame.
    stops: Duration,
    /// So much later than usual comes an answer.
    takes: Duration,
}

impl Transport for Narrow {
    fn me(&self) -> Member {
        member(1)
    }

    fn max_frame_bytes(&self) -> usize {
        64 << 20
    }

    fn send(&self, to: Member, _: Channel, _: Class, frame: Bytes) -> Result<(), SendError> {
        if std::mem::replace(&mut *self.full.lock().expect("lock"), true) {
            return Err(SendError::Full);
        }
        let (full, ear) = (self.full.clone(), self.ear.lock().expect("lock").clone());
        let (header, body) = wire::parse(frame).expect("well-formed");
        let (seq, request) = wire::decode_append(SHARD, &body).expect("entries");
        let last = request.entries.last().map(|entry| entry.log_id);
        let header = wire::Header { kind: wire::Kind::Appended, ..header };
        let frame = wire::encode_appended(header, seq, &Some(Ok(last)));
        let takes = Duration::from_millis(5) + self.takes;
        tokio::spawn(async move {
            tokio::time::sleep(takes).await;
            *full.lock().expect("lock") = false;
            ear.expect("listens").event(Event::Frame { from: to, session: 1, frame });
        });
        if !self.stops.is_zero() {
            // The clock is set in its first turn.
            let _ = tokio::time::advance(self.stops).now_or_never();
        }
        Ok(())
    }

    fn listen(&self, _: Channel, receiver: Arc<dyn Receiver>) {
        *self.ear.lock().expect("lock") = Some(receiver);
    }

    fn reach(&self, _: &str) {}

    fn forget(&self, _: &str) {}

    fn peers(&self) -> Vec<Member> {
        Vec::new()
    }
}

/// A node's log without anything in it, which is closed when it is dropped; and its group's.
async fn a_log() -> (Arc<NodeLog>, GroupLog) {
    let opened = NodeLog::open(config(Path::new("/log")), env(&CrashDisk::default(), 1)).await;
    let (node, _) = opened.expect("opens");
    let group = node.group(SHARD);
    (node, group)
}

/// Cause: a vote was waited for twice: when it was given, and when who got it had won. Consequence: a hand-over
/// took two fsyncs more, while nobody served the shard. Fix: the second is not waited for where the first is
/// on disk, with all entries.
#[tokio::test]
async fn a_vote_that_was_given_is_not_waited_for_when_it_wins() {
    let (_node, group) = a_log().await;
    let (alarm, _reports) = mpsc::unbounded_channel();
    let lease = Arc::new(Lease::new(7, Timing::default()));
    let mut store =
        Store::new(group.clone(), Proposals::new(SHARD, Arc::default()), Alarm(alarm), lease);
    let won = RaftVote::new_committed;
    // The log has its turn only where something is waited for.
    assert!(store.save_vote(&won(1, 7)).now_or_never().is_none(), "it was given to nobody");
    store.save_vote(&RaftVote::new(2, 7)).await.expect("saved");
    assert!(store.save_vote(&won(2, 8)).now_or_never().is_none(), "it was given to another");
    assert!(matches!(store.save_vote(&won(2, 7)).now_or_never(), Some(Ok(()))));
    let entry = Entry { id: LogId { term: 2, index: 0 }, body: Body::Blank };
    group.append(vec![entry], Box::new(|_| {}));
    assert!(store.save_vote(&won(2, 7)).now_or_never().is_none(), "the entry is on its way");
}

/// Cause: the engine finds out by halves, eight entries and a round trip each, how much of a new leader's log a
/// follower has. Consequence: of a group with some thousand entries, the first of a leadership was committed ten and more
/// round trips after the election: under load that was half of the time in which nobody served the shard. Fix: the
/// follower is asked for several entries at once, the last one first.
#[tokio::test]
async fn a_new_leader_sends_nothing_that_a_follower_has() {
    let cluster = Cluster::of_three().await;
    let first = cluster.owner().await;
    let epoch = first.claim(SHARD).await.expect("claims");
    for expected in 0..300 {
        first.append(batch(epoch, expected, "x")).await.expect("appended");
    }
    let last = first.group(SHARD).last_index.expect("entries");
    for node in &cluster.nodes {
        while node.group(SHARD).last_index < Some(last) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    cluster.net.sent.lock().expect("lock").clear();
    let next = (1..=3).map(member).find(|next| Some(*next) != first.group(SHARD).leader);
    first.transfer_leadership(SHARD, next.expect("another")).await.expect("handed over");
    while !cluster.nodes.iter().all(|node| node.group(SHARD).applied_index > Some(last)) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let sent = std::mem::take(&mut *cluster.net.sent.lock().expect("lock"));
    let entries = |(_, frame): (Class, Bytes)| {
        let (header, body) = wire::parse(frame).expect("well-formed");
        let request = wire::decode_append(SHARD, &body).filter(|_| header.kind == Kind::Append);
        request.map(|(_, request)| request.entries).unwrap_or_default()
    };
    let indexes: Vec<_> = sent.into_iter().flat_map(entries).map(|e| e.log_id.index).collect();
    assert!(!indexes.is_empty());
    assert!(indexes.iter().all(|index| *index > last), "sent again: {indexes:?}");
    cluster.end().await;
}

/// Cause: the messages of a hand-over took the way of heartbeats, through the actors of the link's session.
/// Consequence: while nobody served the shard, each of them took three times as long. Fix: they take the way of
/// the entries, and the other one where that is full.
#[tokio::test]
async fn a_hand_over_takes_the_way_of_the_entries() {
    let cluster = Cluster::of_three().await;
    let first = cluster.owner().await;
    first.claim(SHARD).await.expect("claims");
    let next = (1..=3).map(member).find(|next| Some(*next) != first.group(SHARD).leader);
    cluster.net.sent.lock().expect("lock").clear();
    first.transfer_leadership(SHARD, next.expect("another")).await.expect("handed over");
    let sent = std::mem::take(&mut *cluster.net.sent.lock().expect("lock"));
    let class_of_it = |(class, frame): (Class, Bytes)| {
        let (header, body) = wire::parse(frame).expect("well-formed");
        let call = if header.kind == Kind::Call { Call::decode(&body) } else { None };
        match call? {
            Call::Transfer { .. } => Some(class),
            Call::Vote(vote) if vote.leadership_transfer => Some(class),
            _ => None,
        }
    };
    let classes: Vec<_> = sent.into_iter().filter_map(class_of_it).collect();
    assert!(!classes.is_empty());
    assert!(classes.iter().all(|class| *class == Class::Data), "{classes:?}");

    *cluster.net.full.lock().expect("lock") = true;
    let port = Port { me: member(9), net: cluster.net.clone() };
    let (asker, _wanted) = Peers::new(Arc::new(port), 1);
    // To nobody, from nobody: it changes nothing.
    let transfer = Call::Transfer { from: RaftVote::new(0, 0), to: 0, last: None };
    let answer = asker.call(member(1), SHARD, &transfer, Duration::from_secs(10)).await;
    assert!(matches!(answer, Ok(Answer::Done)), "{answer:?}");
    *cluster.net.full.lock().expect("lock") = false;
    cluster.end().await;
}

/// Cause: the next leader saved its own vote, and then asked the old one for another. Consequence: with
/// nobody leading, a hand-over took a way there and back and an fsync more than it needs. Fix: the old leader
/// votes with the order to stand.
#[tokio::test(start_paused = true)]
async fn who_hands_over_votes_unasked() {
    let (cluster, owner, next) = about_to_hand_over().await;
    cluster.net.sent.lock().expect("lock").clear();
    owner.transfer_leadership(SHARD, next).await.expect("handed over");
    let sent = std::mem::take(&mut *cluster.net.sent.lock().expect("lock"));
    let unasked = |(_, frame): (Class, Bytes)| {
        let (header, body) = wire::parse(frame).expect("well-formed");
        let unasked = header.kind == Kind::Answer && header.id == wire::UNASKED;
        if unasked { Answer::decode(&body) } else { None }
    };
    let votes: Vec<_> = sent.into_iter().filter_map(unasked).collect();
    let [Answer::Vote(vote)] = votes.as_slice() else { panic!("{votes:?}") };
    assert_eq!((vote.vote_granted, vote.vote.leader_id.voted_for), (true, next.to_u64()));
    cluster.end().await;
}

/// Cause: a hand-over waited for the next leader alone, for 2 s. Consequence: where that one died just then,
/// the old leader led again after some 300 ms, and its node served nothing until the 2 s were over. Fix: a
/// hand-over has failed as soon as anybody else leads.
#[tokio::test(start_paused = true)]
async fn a_hand_over_fails_when_another_leads() {
    let (cluster, owner, next) = about_to_hand_over().await;
    cluster.net.cut.lock().expect("lock").insert(next);
    let began = tokio::time::Instant::now();
    let handed = owner.transfer_leadership(SHARD, next).await;
    assert!(matches!(handed, Err(JournalError::Membership { .. })), "{handed:?}");
    assert!(began.elapsed() < Duration::from_millis(1_500), "{:?}", began.elapsed());
    cluster.net.cut.lock().expect("lock").clear();
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_vote_that_was_given_is_not_asked_for() {
    let port = Arc::new(Port { me: member(1), net: Arc::default() });
    let (peers, _wanted) = Peers::new(port, 1);
    let (_node, log) = a_log().await;
    let (me, patience) = (member(1).to_u64(), Duration::from_secs(1));
    let (lease, behind) = (Arc::new(Lease::new(me, Timing::default())), Arc::default());
    let votes = Arc::<Votes>::default();
    let given = votes.clone();
    let mut network = Network { peers, log, shard: SHARD, patience, lease, behind, votes };
    let mut link = network.new_client(member(2).to_u64(), &EmptyNode {}).await;
    let request = VoteRequest::<Group>::new(RaftVote::new(2, me), None);
    let asked = link.vote(request.clone(), RPCOption::new(patience)).await;
    assert!(asked.is_err(), "nobody is there");
    given.note(member(2), &VoteResponse::new(request.vote, None, true));
    assert!(link.vote(request, RPCOption::new(patience)).await.is_ok());
}

/// Cause: a new leader asked its followers how much of the log they have, and owned the shard when a quorum
/// had answered. Consequence: the claim waited for a way there and back while nobody served the shard. Fix:
/// they have said it with their votes, and a claim, which a quorum must take anyway, waits for no lease.
#[tokio::test(start_paused = true)]
async fn a_new_leader_claims_its_shard_before_anybody_answers() {
    let cluster = Cluster::on(&[(); 3].map(|()| CrashDisk::default())).await;
    let first = cluster.owner().await;
    let epoch = first.claim(SHARD).await.expect("claims");
    // So many that the engine begins with some from the middle.
    for expected in 0..40 {
        first.append(batch(epoch, expected, "x")).await.expect("appended");
    }
    all_have_all(&first).await;
    let at = cluster.nodes.iter().position(|node| Arc::ptr_eq(node, &first)).expect("one of them");
    let next = (at + 1) % 3;
    let mut owners = cluster.nodes[next].ownerships();
    *cluster.net.deaf.lock().expect("lock") = true;
    first.transfer_leadership(SHARD, member(next as u32 + 1)).await.expect("handed over");
    let owned =
        async { while !matches!(owners.next().await, Some((_, Ownership::Mine { .. }))) {} };
    tokio::time::timeout(Duration::from_secs(2), owned).await.expect("it owns the shard");
    *cluster.net.deaf.lock().expect("lock") = false;
    cluster.end().await;
}

/// Cause: the engine did not expect a follower to lack what it has acknowledged. Consequence: one whose disk
/// had been put back to an earlier state was sent what comes after that, again and again without a pause, and
/// never what it lacked; and nobody was told. Fix: it is caught up from where it is, and named.
#[tokio::test(start_paused = true)]
async fn a_follower_whose_disk_forgets_is_caught_up_and_named() {
    let disks = [(); 3].map(|()| CrashDisk::default());
    let mut cluster = Cluster::on(&disks).await;
    let first = cluster.owner().await;
    let epoch = first.claim(SHARD).await.expect("claims");
    all_have_all(&first).await;
    let at = cluster.nodes.iter().position(|node| Arc::ptr_eq(node, &first)).expect("one of them");
    let (next, forgets) = ((at + 1) % 3, (at + 2) % 3);
    let before = disks[forgets].copy(Keep::Everything);
    for expected in 0..40 {
        first.append(batch(epoch, expected, "x")).await.expect("appended");
    }
    all_have_all(&first).await;
    // Its next leader knows from its vote how much it had.
    first.transfer_leadership(SHARD, member(next as u32 + 1)).await.expect("handed over");
    let leader = cluster.nodes[next].clone();
    until(&leader, |group| group.role == Role::Leader).await;
    all_have_all(&leader).await;
    assert!(leader.group(SHARD).forgetful.is_empty());

    cluster.nodes[forgets].shutdown().await;
    cluster.nodes[forgets] = cluster.open(forgets as u32 + 1, &before, 9).await;
    let last = leader.group(SHARD).last_index;
    until(&cluster.nodes[forgets], |group| group.applied_index >= last).await;
    assert_eq!(payloads(&cluster.nodes[forgets]).await.len(), 40);
    assert_eq!(leader.group(SHARD).forgetful, [member(forgets as u32 + 1)].into());
    cluster.end().await;
}

/// Cause: each read at a shard's owner had the engine asked twice. Consequence: in a cluster most of a read's
/// time was spent on that. Fix: a read notes how long the lease runs, and what ends that sooner makes it void.
#[tokio::test(start_paused = true)]
async fn what_a_read_found_counts_until_another_leader_may_come() {
    let cluster = Cluster::on(&[(); 3].map(|()| CrashDisk::default())).await;
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    assert!(!owner.is_confirmed(SHARD, epoch), "nobody has read");
    owner.barrier(SHARD).await.expect("leads");
    assert!(owner.is_confirmed(SHARD, epoch));
    assert!(!owner.is_confirmed(SHARD, Term(epoch.0 + 1)));

    let leader = owner.group(SHARD).leader.expect("known");
    let next = (1..=3).map(member).find(|one| *one != leader).expect("another");
    let learners = (1..=3).map(member).filter(|one| ![leader, next].contains(one)).collect();
    owner.change_members(SHARD, [leader, next].into(), learners).await.expect("changed");
    assert!(!owner.is_confirmed(SHARD, epoch), "another quorum decides");

    owner.barrier(SHARD).await.expect("leads");
    assert!(owner.is_confirmed(SHARD, epoch));
    // Nobody hears of it, and no time passes.
    cluster.net.cut.lock().expect("lock").insert(leader);
    let replica = owner.replica(SHARD).expect("runs");
    replica.raft.trigger().transfer_leader(next.to_u64()).await.expect("runs");
    settle().await;
    assert!(!owner.is_confirmed(SHARD, epoch), "it hands over");
    cluster.net.cut.lock().expect("lock").clear();
    cluster.end().await;
}

/// Cause: a request that found the link full ended the stream, and the answers to the requests before
/// it were dropped. Consequence: the leader began anew with what the follower had long since, and again
/// with more than the link takes: a follower that lagged behind by more than that never caught up. Fix:
/// the request waits for room.
#[tokio::test(start_paused = true)]
async fn entries_wait_for_room_on_the_link() {
    let narrow = Arc::new(Narrow::default());
    let (peers, _wanted) = Peers::new(narrow.clone(), 1);
    let patience = Duration::from_millis(600);
    let lease = Arc::new(Lease::new(member(1).to_u64(), Timing::default()));
    let (_node, log) = a_log().await;
    let behind = Arc::<Behind>::default();
    let mut network = Network {
        peers,
        log,
        shard: SHARD,
        patience,
        lease,
        behind: behind.clone(),
        votes: Arc::default(),
    };
    let mut link = network.new_client(member(2).to_u64(), &EmptyNode {}).await;
    let id = |index| to_log_id(LogId { term: 1, index });
    let request = move |index| AppendEntriesRequest {
        vote: RaftVote::new_committed(1, member(1).to_u64()),
        prev_log_id: (index > 0).then(|| id(index - 1)),
        entries: vec![RaftEntry { log_id: id(index), payload: EntryPayload::Blank }],
        leader_commit: None,
    };
    // Something else is under way at first.
    *narrow.full.lock().expect("lock") = true;
    let full = narrow.full.clone();
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        *full.lock().expect("lock") = false;
    });
    let requests = futures_util::stream::iter((0..5).map(request));
    let answers = link.stream_append(requests, RPCOption::new(patience)).await.expect("a stream");
    let answers: Vec<_> = answers.map(|answer| answer.expect("not lost")).collect().await;
    assert_eq!(answers, (0..5).map(|index| Ok(Some(id(index)))).collect::<Vec<_>>());
    assert_eq!(behind.reached(|_| true), Some(4));

    // What the log has no room for is not waited for.
    behind.release(3);
    let requests = futures_util::stream::iter((2..5).map(request));
    let answers = link.stream_append(requests, RPCOption::new(patience)).await.expect("a stream");
    let answers: Vec<_> = answers.collect().await;
    assert!(matches!(answers.as_slice(), [Err(_)]), "{answers:?}");

    // A link that stays full is as good as none.
    *narrow.full.lock().expect("lock") = true;
    let requests = futures_util::stream::iter([request(0)]);
    let answers = link.stream_append(requests, RPCOption::new(patience)).await.expect("a stream");
    let answers: Vec<_> = answers.collect().await;
    assert!(matches!(answers.as_slice(), [Err(_)]), "{answers:?}");
}

/// Cause: whatever was sent had to be answered within twice the time of an election. Consequence: where entries of some
/// megabytes take longer to arrive, they were sent again and again, and the shard took nothing more. Fix: they have the
/// time that a slow line needs for them.
#[tokio::test(start_paused = true)]
async fn long_entries_have_the_time_that_they_need() {
    let narrow = Arc::new(Narrow { takes: Duration::from_secs(1), ..Narrow::default() });
    let (peers, _wanted) = Peers::new(narrow, 1);
    let (_node, log) = a_log().await;
    let (me, patience) = (member(1).to_u64(), Duration::from_millis(600));
    let lease = Arc::new(Lease::new(me, Timing::default()));
    let (behind, votes) = (Arc::default(), Arc::default());
    let mut network = Network { peers, log, shard: SHARD, patience, lease, behind, votes };
    let mut link = network.new_client(member(2).to_u64(), &EmptyNode {}).await;
    for (count, bytes, arrives) in [(2, 8 << 20, true), (1, 8, false)] {
        let id = |index| to_log_id(LogId { term: 1, index });
        let request = |index: u64| {
            let mut ops = OpsBuilder::new(SHARD);
            ops.push(frame::Kind::Claim, Term(0), 1, &vec![0; frame::HEADER_BYTES + bytes]);
            let payload = EntryPayload::Normal(ops.take());
            AppendEntriesRequest {
                vote: RaftVote::new_committed(1, me),
                prev_log_id: (index > 0).then(|| id(index - 1)),
                entries: vec![RaftEntry { log_id: id(index), payload }],
                leader_commit: None,
            }
        };
        let requests: Vec<_> = (0..count).map(request).collect();
        let requests = futures_util::stream::iter(requests);
        let sent = link.stream_append(requests, RPCOption::new(patience)).await;
        let answers: Vec<_> = sent.expect("a stream").collect().await;
        assert_eq!(answers.iter().all(Result::is_ok), arrives, "{bytes} bytes: {answers:?}");
    }
}

/// Cause: a leader's heartbeats had no place where the lane of the entries was full. Consequence: one batch of 16 MB took
/// all shards of its node away from it. Fix: they take the lane of control then.
#[tokio::test(start_paused = true)]
async fn a_leader_is_heard_of_where_there_is_no_room_for_entries() {
    let cluster = Cluster::on(&[(); 3].map(|()| CrashDisk::default())).await;
    let owner = cluster.owner().await;
    owner.claim(SHARD).await.expect("claims");
    all_have_all(&owner).await;
    let replica = owner.replica(SHARD).expect("runs");
    *cluster.net.full.lock().expect("lock") = true;
    for _ in 0..40 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(matches!(replica.ownership(true), Ownership::Mine { .. }));
    }
    *cluster.net.full.lock().expect("lock") = false;
    cluster.end().await;
}

/// Cause: when a new leader asked a follower how much of the log it has, the time was taken after the question
/// was sent. Consequence: where the process stood still in between, an answer from before that gave the leader a
/// lease after it, when others may have elected another. Fix: the time is taken before.
#[tokio::test(start_paused = true)]
async fn an_answer_counts_from_before_its_question_was_sent() {
    let narrow = Arc::new(Narrow { stops: Duration::from_secs(1), ..Narrow::default() });
    let (peers, _wanted) = Peers::new(narrow, 1);
    let (_node, log) = a_log().await;
    let first = LogId { term: 1, index: 0 };
    log.append(vec![Entry { id: first, body: Body::Blank }], Box::new(|_| {}));
    let (me, patience) = (member(1).to_u64(), Duration::from_secs(10));
    let lease = Arc::new(Lease::new(me, Timing::default()));
    let (heard, behind, votes) = (lease.clone(), Arc::default(), Arc::default());
    let mut network = Network { peers, log, shard: SHARD, patience, lease, behind, votes };
    let mut link = network.new_client(member(2).to_u64(), &EmptyNode {}).await;
    let request = AppendEntriesRequest {
        vote: RaftVote::new_committed(2, me),
        prev_log_id: None,
        entries: vec![RaftEntry { log_id: to_log_id(first), payload: EntryPayload::Blank }],
        leader_commit: None,
    };
    let began = tokio::time::Instant::now();
    let requests = futures_util::stream::iter([request]);
    let answers = link.stream_append(requests, RPCOption::new(patience)).await.expect("a stream");
    let answers: Vec<_> = answers.collect().await;
    assert!(matches!(answers.as_slice(), [Ok(Ok(Some(_)))]), "{answers:?}");
    assert_eq!(heard.seen_by_quorum(2, &membership(&[&[1, 2]], &[])), Some(began));
}

/// Cause: a checkpoint from the leader took the place of the whole log, also of the entries after it,
/// which the replica had written and acknowledged before (the answer was lost, so the leader knew less
/// of it). The engine keeps those and counts on them. Consequence: entries that a quorum had agreed to
/// were on fewer disks than that, and the replica, of which the leader believed that it had them,
/// followed no more. Fix: who has the entry at which a checkpoint is cut needs none, and entries that
/// continue one stay.
#[tokio::test]
async fn a_checkpoint_leaves_the_entries_after_it() {
    let cluster = Cluster::new(2).await;
    let leader = member(9);
    let (peers, _wanted) = Peers::new(Arc::new(Port { me: leader, net: cluster.net.clone() }), 1);
    let patience = Duration::from_secs(1);
    let lease = Arc::new(Lease::new(member(1).to_u64(), Timing::default()));
    let (_node, log) = a_log().await;
    let behind = Arc::<Behind>::default();
    let mut network = Network {
        peers: peers.clone(),
        log,
        shard: SHARD,
        patience,
        lease,
        behind: behind.clone(),
        votes: Arc::default(),
    };
    let vote = RaftVote::new_committed(5, leader.to_u64());
    let id = |index| LogId { term: 5, index };
    let entries = |from: u64| -> Vec<RaftEntry> {
        let payload = |index| match index {
            0 => EntryPayload::Membership(membership(&[&[9]], &[1, 2])),
            _ => EntryPayload::Blank,
        };
        let entry = |index| RaftEntry { log_id: to_log_id(id(index)), payload: payload(index) };
        (from..6).map(entry).collect()
    };
    // One applies what the other only has.
    for (to, applied) in [(1, None), (2, Some(3))] {
        let mut link = network.new_client(member(to).to_u64(), &EmptyNode {}).await;
        loop {
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: entries(0),
                leader_commit: applied.map(|index| to_log_id(id(index))),
            };
            // The first one only starts the replica.
            match link.append_entries(request, RPCOption::new(patience)).await {
                Ok(AppendEntriesResponse::Success) => break,
                other => tracing::debug!(?other, "it is not up yet"),
            }
        }
    }
    let [lagging, ahead] = [0, 1].map(|n| cluster.nodes[n].replica(SHARD).expect("runs"));
    while ahead.log.state().applied != Some(id(3)) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let content = Content::now(&ahead.log);
    let (last_log_id, last_membership) = content.meta().expect("well-formed");
    let meta = SnapshotMeta { last_log_id, last_membership };
    let snapshot = SnapshotOf::<Group, Content> { meta, snapshot: content };
    let sent = checkpoint::send((&peers, &behind), member(1), SHARD, vote, snapshot).await;
    sent.expect("installed");

    let state = lagging.log.state();
    assert_eq!(state.last, Some(id(5)));
    let kept = lagging.log.read(4, 6, usize::MAX).await.expect("readable");
    assert_eq!(kept.iter().map(|entry| entry.id).collect::<Vec<_>>(), [id(4), id(5)]);
    cluster.end().await;
}

/// A leader whose copies have a bound, with large events that its log has released, and its last entry. A
/// second node is there for a copy.
async fn with_a_bound(copy_bytes_per_s: u64, events: u64) -> (Cluster, Arc<LogJournal>, u64) {
    let mut cluster = Cluster { net: Arc::default(), nodes: Vec::new(), _dirs: Vec::new() };
    for n in [1, 2] {
        let port = Port { me: member(n), net: cluster.net.clone() };
        let mut config = config(Path::new("/log"));
        config.copy_bytes_per_s = copy_bytes_per_s;
        let env = env(&CrashDisk::default(), u64::from(n));
        let replication = Replication::new(Arc::new(port));
        let journal = LogJournal::open_replicated(config, env, replication).await;
        cluster.nodes.push(journal.expect("opens"));
    }
    cluster.nodes[0].initialize(SHARD, [member(1)].into()).await.expect("a new group");
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    for n in 0..events {
        let mut batch = batch(epoch, n, "");
        batch.events = vec![NewEvent::new("placed", 1, vec![7; 500_000])];
        owner.append(batch).await.expect("appended");
    }
    let replica = owner.replica(SHARD).expect("runs");
    let last = owner.group(SHARD).applied_index.expect("entries");
    replica.purge(last, last).await;
    while replica.raft.metrics().borrow_watched().purged.is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    (cluster, owner, last)
}

/// Cause: copies of whole shards were sent as fast as they were taken. Consequence: they took disk and network
/// from live traffic. Fix: a bound for all that a node sends of them.
#[tokio::test(start_paused = true)]
async fn a_copy_is_no_faster_than_it_may_be() {
    let (cluster, owner, last) = with_a_bound(1_000_000, 8).await;
    let began = tokio::time::Instant::now();
    owner.change_members(SHARD, [member(1)].into(), [member(2)].into()).await.expect("taken in");
    let copied = |group: &GroupStatus| group.copied.get(&member(2)).copied();
    until(&owner, |group| copied(group) > Some(1_000_000)).await;
    until(&cluster.nodes[1], |group| group.applied_index >= Some(last)).await;
    // Each event is a piece, and the first one waits for nobody.
    let took = began.elapsed();
    assert!(took >= Duration::from_secs(3), "{took:?}");
    until(&owner, |group| group.copied.is_empty()).await;
    cluster.end().await;
}

/// Cause: a checkpoint is given up of which nothing came for a minute, and its sender said nothing while it
/// waited until it might send. Consequence: where many or large pieces waited, no copy ever arrived. Fix: the
/// sender asks meanwhile.
#[tokio::test(start_paused = true)]
async fn a_copy_may_wait_for_long_between_two_pieces() {
    // Each takes 71 s.
    let (cluster, owner, last) = with_a_bound(7_000, 2).await;
    owner.change_members(SHARD, [member(1)].into(), [member(2)].into()).await.expect("taken in");
    let arrives = until(&cluster.nodes[1], |group| group.applied_index >= Some(last));
    tokio::time::timeout(Duration::from_secs(300), arrives).await.expect("it arrives");
    until(&owner, |group| group.copied.is_empty()).await;
    cluster.end().await;
}

/// Cause: a leader released its log up to the newest segments, whoever was sent a checkpoint meanwhile or was
/// catching up. Consequence: a new replica lacked more than was left when its checkpoint had arrived, and got the
/// next one; and a slow follower kept its leader from releasing anything. Fix: the log stays as far as
/// members need it that are up, until too much waits; then they are sent no more of it.
#[tokio::test]
async fn the_log_stays_for_members_that_are_behind_until_too_much_waits() {
    let cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    let epoch = owner.claim(SHARD).await.expect("claims");
    for expected in 0..20 {
        owner.append(batch(epoch, expected, "x")).await.expect("appended");
    }
    let replica = owner.replica(SHARD).expect("runs");
    let last = owner.group(SHARD).applied_index.expect("entries");
    until(&owner, |group| group.replicated.values().all(|at| *at == Some(last))).await;
    let purged = async |upto: u64| {
        while replica.raft.metrics().borrow_watched().purged.map(|id| id.index) != Some(upto) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    // As one of the others that takes entries more slowly.
    let slow = |node: &&Arc<LogJournal>| !Arc::ptr_eq(node, &owner);
    let slow = cluster.nodes.iter().find(slow).expect("one").replica(SHARD).expect("runs").me();
    replica.behind.has(slow.to_u64(), last - 9);
    replica.purge(last, 0).await;
    purged(last - 9).await;
    replica.purge(last, last - 4).await;
    purged(last - 4).await;
    let has = |at| replica.behind.has(slow.to_u64(), at);
    assert!(!has(last - 5) && has(last - 4));
    cluster.end().await;
}

/// Cause: a leader stopped between the two halves of a change of voters, and the next one left it there.
/// Consequence: the group went on needing a quorum of voters who were to go, and was lost with them.
/// Fix: whoever leads finishes it.
#[tokio::test]
async fn a_change_that_nobody_is_at_is_finished_by_the_leader() {
    let (cluster, owner) = half_way().await;
    assert!(owner.group(SHARD).changing);
    while owner.group(SHARD).changing {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(agreed(&owner).await, membership(&[&[1, 2, 3]], &[]));
    cluster.end().await;
}

/// Cause: a checkpoint whose sender had died stayed open, also where the replica had caught up by entries
/// since. Consequence: its file, as large as the shard, stayed on the disk until the node was restarted.
/// Fix: it goes when the replica needs no checkpoint any more, and when nothing came for long.
#[tokio::test(start_paused = true)]
async fn half_a_checkpoint_does_not_stay() {
    let disk = CrashDisk::default();
    let node = LogJournal::open(config(Path::new("/log")), env(&disk, 1)).await.expect("opens");
    let replica = node.replica(SHARD).expect("runs");
    let vote = RaftVote::new_committed(9, member(9).to_u64());
    let begin = async |more: u64| {
        let LogId { term, index } = replica.log.state().last.expect("entries");
        let at = LogId { term, index: index + more };
        let cut = GroupCut { at, epoch: Term(1), members: None };
        checkpoint::begin(&replica, member(9), vote, cut).await
    };
    let received = || {
        let names = disk.list(Path::new("/log")).expect("a folder");
        names.iter().filter(|name| name.starts_with("checkpoint-")).count()
    };
    assert!(matches!(begin(1).await, Answer::Cursor(_)));
    assert_eq!(received(), 1);
    node.claim(SHARD).await.expect("an entry");
    assert!(matches!(begin(0).await, Answer::Installed(_)));
    assert_eq!(received(), 0, "the entries have come");

    assert!(matches!(begin(1000).await, Answer::Cursor(_)));
    assert_eq!(received(), 1);
    // A piece that was long on its way comes twice.
    let LogId { term, index } = replica.log.state().last.expect("entries");
    let image = replica.log.image(LogId { term, index }, Term(1)).await.expect("an image");
    let at = LogId { term, index: index + 1000 };
    let (_, piece) = checkpoint::next_chunk(&replica.log, image, None).await.expect("a piece");
    let piece = piece.expect("the first");
    let taken = checkpoint::chunk(&replica, member(9), at, piece).await;
    assert!(matches!(taken, Answer::Cursor(_)), "nothing of it counts");
    assert_eq!(received(), 1, "and what was received stays");
    tokio::time::sleep(Duration::from_secs(61)).await;
    assert_eq!(received(), 0, "nothing came for long");
    node.shutdown().await;
}

/// Where room is short a checkpoint waits until the one before it is there; but not for long where that one's
/// sender has died.
#[tokio::test(start_paused = true)]
async fn a_checkpoint_whose_sender_has_died_does_not_hold_up_others() {
    let disk = CrashDisk::default();
    let mut config = config(Path::new("/log"));
    config.shards = 2;
    let node = LogJournal::open(config, env(&disk, 1)).await.expect("opens");
    // Less than a segment for each shard.
    disk.set_room(Some(3 << 19));
    let begin = async |shard: u16| {
        let replica = node.replica(ShardId(shard)).expect("runs");
        let LogId { term, index } = replica.log.state().last.expect("entries");
        let cut =
            GroupCut { at: LogId { term, index: index + 1000 }, epoch: Term(1), members: None };
        let vote = RaftVote::new_committed(9, member(9).to_u64());
        checkpoint::begin(&replica, member(9), vote, cut).await
    };
    assert!(matches!(begin(0).await, Answer::Cursor(_)));
    assert!(matches!(begin(1).await, Answer::Refused(_)));
    assert!(matches!(begin(0).await, Answer::Cursor(_)), "it goes on");
    tokio::time::sleep(Duration::from_secs(61)).await;
    assert!(matches!(begin(1).await, Answer::Cursor(_)));
    node.shutdown().await;
}

/// Cause: only what the log had been given counted as waiting, which is at most eight entries of a shard.
/// Consequence: while the disk was slow the rest grew without a bound. Fix: it counts as well.
#[tokio::test(start_paused = true)]
async fn what_is_not_proposed_yet_makes_the_journal_busy() {
    let mut config = config(Path::new("/log"));
    config.segment_bytes = 4 << 20;
    config.queue_bytes = 1 << 20;
    let node = LogJournal::open(config, env(&CrashDisk::default(), 1)).await.expect("opens");
    let epoch = node.claim(SHARD).await.expect("claims");
    assert!(node.shortage(SHARD).is_none());
    let mut under_way = Vec::new();
    for expected in 0..20 {
        let events = vec![NewEvent::new("placed", 1, vec![7_u8; 64 << 10])];
        under_way.push(node.append(AppendBatch { events, ..batch(epoch, expected, "") }));
    }
    let short = node.shortage(SHARD).expect("much waits");
    assert!(matches!(short.error, JournalError::Busy { .. }), "{short:?}");
    for append in under_way {
        append.await.expect("appended");
    }
    assert!(node.shortage(SHARD).is_none());
    node.shutdown().await;
}

/// Cause: a replica to which a copy had only begun has a promise to its leader, and nothing else. Consequence: when the
/// others were lost and this node was made a new cluster, nobody ever led the shard. Fix: the promise goes.
#[tokio::test]
async fn a_shard_with_nothing_but_a_promise_begins_anew_when_the_others_are_lost() {
    let disk = CrashDisk::default();
    let config = || config(Path::new("/log"));
    let (log, _wishes) = NodeLog::open(config(), env(&disk, 1)).await.expect("opens");
    let (done, saved) = tokio::sync::oneshot::channel();
    let promise = encode_vote(&RaftVote::new_committed(3, member(2).to_u64()));
    log.group(SHARD).save_vote(promise, Box::new(move |result| drop(done.send(result))));
    saved.await.expect("an answer").expect("durable");
    log.shutdown().await;
    let kept = LogJournal::force_single_voter(config(), env(&disk, 2), member(1)).await;
    assert_eq!(kept.expect("forced"), []);
    LogJournal::open(config(), env(&disk, 3)).await.expect("it leads").shutdown().await;
}
