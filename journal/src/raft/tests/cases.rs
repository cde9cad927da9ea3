//! Tests of individual replication scenarios.

use futures_util::FutureExt;
use openraft::{
    ChangeMembers, EmptyNode, EntryPayload, RaftNetworkFactory, RaftNetworkV2,
    errors::RPCError,
    network::RPCOption,
    raft::{AppendResult, VoteResponse},
};

use super::*;
use crate::{disk::Disk, log::format::entry::OpsBuilder};

fn membership(configs: &[&[u32]], others: &[u32]) -> RaftMembership {
    let id = |n: &u32| member(*n).to_u64();
    let configs = configs.iter().map(|of| of.iter().map(id).collect()).collect();
    RaftMembership::new_with_defaults(configs, others.iter().map(id))
}

/// Starts three nodes in joint consensus between the first node alone and all three. Returns the
/// cluster and the leader.
async fn in_joint_consensus() -> (Cluster, Arc<LogJournal>) {
    let cluster = Cluster::new(3).await;
    cluster.initialize(1).await;
    let owner = cluster.owner().await;
    let raft = owner.replica(SHARD).expect("runs").raft.clone();
    let new = [2, 3].map(|n| (member(n).to_u64(), EmptyNode {}));
    let added = raft.change_membership(ChangeMembers::AddNodes(new.into()), true).await;
    added.expect("learners");
    let half = membership(&[&[1], &[1, 2, 3]], &[]);
    raft.append_membership(half, EntryPayload::Blank, []).await.expect("half-way");
    (cluster, owner)
}

/// Waits until the leader has applied its whole log and all other replicas have it on disk.
async fn wait_until_replicated(leader: &LogJournal) {
    until(leader, |group| {
        let last = group.last_index;
        group.applied_index == last && group.replicated.values().all(|at| *at == last)
    })
    .await;
}

/// Returns a cluster, its owner, and a member to which the owner can transfer leadership
/// immediately.
async fn ready_for_transfer() -> (Cluster, Arc<LogJournal>, Member) {
    let cluster = Cluster::of_three().await;
    let (owner, _) = cluster.claim().await;
    wait_until_replicated(&owner).await;
    let leader = owner.group(SHARD).leader.expect("known");
    let next = (1..=3).map(member).find(|one| *one != leader).expect("another");
    (cluster, owner, next)
}

/// Returns the committed membership.
async fn committed_membership(node: &LogJournal) -> RaftMembership {
    let read_membership = |state: &openraft::RaftState<Group>| {
        state.membership_state.committed().membership().clone()
    };
    node.replica(SHARD).expect("runs").raft.with_raft_state(read_membership).await.expect("runs")
}

/// A change is complete only once the desired voter set alone is committed, even if the joint
/// configuration already has the same voters.
#[tokio::test(start_paused = true)]
async fn retried_change_leaves_joint_consensus() {
    let (cluster, owner) = in_joint_consensus().await;

    let voters: BTreeSet<_> = (1..=3).map(member).collect();
    change(&owner, SHARD, voters, BTreeSet::new()).await;
    assert_eq!(committed_membership(&owner).await, membership(&[&[1, 2, 3]], &[]));
    cluster.end().await;
}

/// A transport that buffers one frame at a time, and responds to each as a follower that has all of
/// its entries.
#[derive(Default)]
struct SingleFrameTransport {
    full: Arc<Mutex<bool>>,
    listener: Mutex<Option<Arc<dyn Receiver>>>,
    /// How long the process stalls after sending a frame.
    stall: Duration,
    /// Additional delay before each response.
    delay: Duration,
}

impl Transport for SingleFrameTransport {
    fn me(&self) -> Member {
        member(1)
    }

    fn max_frame_bytes(&self) -> usize {
        64 << 20
    }

    fn send(&self, to: Member, _: Channel, _: Priority, frame: Bytes) -> Result<(), SendError> {
        if std::mem::replace(&mut *self.full.lock(), true) {
            return Err(SendError::Full);
        }
        let (full, listener) = (self.full.clone(), self.listener.lock().clone());
        let (header, body) = wire::parse(frame).expect("well-formed");
        let (seq, request) = wire::decode_append(SHARD, &body).expect("entries");
        let last = request.entries.last().map(|entry| entry.log_id);
        let header = wire::Header { kind: wire::Kind::Appended, ..header };
        let frame = wire::encode_appended(header, seq, &Some(Ok(last)));
        let delay = Duration::from_millis(5) + self.delay;
        tokio::spawn(async move {
            sleep(delay).await;
            *full.lock() = false;
            listener.expect("listens").event(Event::Frame { from: to, session: 1, frame });
        });
        if !self.stall.is_zero() {
            // The clock advances on the first poll.
            let _ = tokio::time::advance(self.stall).now_or_never();
        }
        Ok(())
    }

    fn listen(&self, _: Channel, receiver: Arc<dyn Receiver>) {
        *self.listener.lock() = Some(receiver);
    }

    fn reach(&self, _: &str) {}

    fn forget(&self, _: &str) {}

    fn peers(&self) -> Vec<Member> {
        Vec::new()
    }
}

/// The network of a leader with an empty log, which is awake and was elected in the ordinary way.
struct Leader {
    network: Network,
    _node: Arc<NodeLog>,
    _wanted: mpsc::UnboundedReceiver<ShardId>,
}

impl Leader {
    async fn new(transport: Arc<dyn Transport>, timeout: Duration) -> Self {
        let (peers, _wanted) = Peers::new(transport, 0);
        let node = storage_suite::open_log().await;
        let network = Network {
            peers,
            log: node.group(SHARD),
            shard: SHARD,
            timeout,
            lease: Arc::new(Lease::new(member(1).to_u64(), Timing::default())),
            lagging: Arc::default(),
            votes: Arc::default(),
            promise: Arc::new(Promise::new(Timing::default())),
            sleep: Arc::default(),
        };
        Self { network, _node: node, _wanted }
    }

    async fn link(&mut self, to: u32) -> Link {
        self.network.new_client(member(to).to_u64(), &EmptyNode {}).await
    }
}

fn first_term(index: u64) -> RaftLogId {
    to_log_id(LogId { term: 1, index })
}

fn blank(index: u64) -> RaftEntry {
    RaftEntry { log_id: first_term(index), payload: EntryPayload::Blank }
}

/// Returns the request of member 1, which leads in `term`, to append one entry of term 1.
fn request(term: u64, entry: RaftEntry) -> AppendEntriesRequest<Group> {
    AppendEntriesRequest {
        vote: RaftVote::new_committed(term, member(1).to_u64()),
        prev_log_id: entry.log_id.index.checked_sub(1).map(first_term),
        entries: vec![entry],
        leader_commit: None,
    }
}

/// Sends requests on one stream, and returns the responses.
async fn stream(
    link: &mut Link,
    requests: impl IntoIterator<Item = AppendEntriesRequest<Group>>,
) -> Vec<Result<AppendResult<Group>, RPCError<Group>>> {
    let requests = futures_util::stream::iter(Vec::from_iter(requests));
    // A link has its own timeout.
    let responses = link.stream_append(requests, RPCOption::new(Duration::ZERO)).await;
    responses.expect("a stream").collect().await
}

/// The store does not wait for a vote again when its candidate wins, if the vote and all entries
/// are already on disk.
#[tokio::test]
async fn committing_a_durable_vote_does_not_wait() {
    let node = storage_suite::open_log().await;
    let group = node.group(SHARD);
    let mut store = storage_suite::store(&group);
    let won = RaftVote::new_committed;
    // The log writer runs only while this test awaits something.
    assert!(store.save_vote(&won(1, 7)).now_or_never().is_none(), "no vote was granted yet");
    store.save_vote(&RaftVote::new(2, 7)).await.expect("saved");
    assert!(
        store.save_vote(&won(2, 8)).now_or_never().is_none(),
        "the vote was granted to another node"
    );
    assert!(matches!(store.save_vote(&won(2, 7)).now_or_never(), Some(Ok(()))));
    let entry = Entry { id: LogId { term: 2, index: 0 }, body: Body::Blank };
    group.append(vec![entry], Box::new(|_| {}));
    assert!(store.save_vote(&won(2, 7)).now_or_never().is_none(), "the entry is not yet durable");
}

/// A new leader finds the end of a follower's log by probing several entries at once, newest first.
#[tokio::test(start_paused = true)]
async fn new_leader_does_not_resend_entries() {
    let cluster = Cluster::of_three().await;
    let (first, epoch) = cluster.claim().await;
    append_events(&first, epoch, 300).await;
    let last = first.group(SHARD).last_index.expect("entries");
    for node in &cluster.nodes {
        poll_every(1, || node.group(SHARD).last_index >= Some(last)).await;
    }
    cluster.net.sent.lock().clear();
    let next = (1..=3).map(member).find(|next| Some(*next) != first.group(SHARD).leader);
    transfer(&first, next.expect("another")).await;
    poll_every(1, || cluster.nodes.iter().all(|it| it.group(SHARD).applied_index > Some(last)))
        .await;
    let entries = |(_, header, body): (Priority, wire::Header, Bytes)| {
        let request = wire::decode_append(SHARD, &body).filter(|_| header.kind == Kind::Append);
        request.map(|(_, request)| request.entries).unwrap_or_default()
    };
    let indexes: Vec<_> =
        cluster.net.take_sent().flat_map(entries).map(|e| e.log_id.index).collect();
    assert!(!indexes.is_empty());
    assert!(indexes.iter().all(|index| *index > last), "resent: {indexes:?}");
    cluster.end().await;
}

/// Transfer messages use the slower control lane only if the data lane is full.
#[tokio::test(start_paused = true)]
async fn leadership_transfer_uses_data_lane() {
    let cluster = Cluster::of_three().await;
    let (first, _) = cluster.claim().await;
    let next = (1..=3).map(member).find(|next| Some(*next) != first.group(SHARD).leader);
    cluster.net.sent.lock().clear();
    transfer(&first, next.expect("another")).await;
    let transfer_class = |(class, header, body): (Priority, wire::Header, Bytes)| {
        let call = if header.kind == Kind::Call { Call::decode(&body) } else { None };
        match call? {
            Call::Transfer { .. } => Some(class),
            Call::Vote(vote) if vote.leadership_transfer_from.is_some() => Some(class),
            _ => None,
        }
    };
    let classes: Vec<_> = cluster.net.take_sent().filter_map(transfer_class).collect();
    assert!(!classes.is_empty());
    assert!(classes.iter().all(|class| *class == Priority::Data), "{classes:?}");

    *cluster.net.full.lock() = true;
    let (requester, _wanted) = Peers::new(cluster.net.transport(member(9)), 0);
    // A transfer between nonexistent members has no effect.
    let transfer = Call::Transfer { from: RaftVote::new(0, 0), to: 0, last: None };
    let response = requester.call(member(1), SHARD, &transfer, Duration::from_secs(10)).await;
    assert!(matches!(response, Ok(Response::Done)), "{response:?}");
    *cluster.net.full.lock() = false;
    cluster.end().await;
}

/// The old leader sends its vote along with the transfer request, which saves a round trip.
#[tokio::test(start_paused = true)]
async fn transferring_leader_sends_unsolicited_vote() {
    let (cluster, owner, next) = ready_for_transfer().await;
    cluster.net.sent.lock().clear();
    transfer(&owner, next).await;
    let unsolicited = |(_, header, body): (Priority, wire::Header, Bytes)| {
        let unsolicited = header.kind == Kind::Response && header.id == wire::UNSOLICITED_ID;
        if unsolicited { Response::decode(&body) } else { None }
    };
    let votes: Vec<_> = cluster.net.take_sent().filter_map(unsolicited).collect();
    let [Response::Vote(vote)] = votes.as_slice() else { panic!("{votes:?}") };
    assert_eq!((vote.vote_granted, vote.vote.leader_id.voted_for), (true, next.to_u64()));
    cluster.end().await;
}

/// A transfer whose target dies must not keep the shard unavailable until its timeout.
#[tokio::test(start_paused = true)]
async fn transfer_fails_once_another_member_leads() {
    let (cluster, owner, next) = ready_for_transfer().await;
    cluster.net.cut.lock().insert(next);
    let began = tokio::time::Instant::now();
    let transferred = owner.transfer_leadership(SHARD, next).await;
    assert!(matches!(transferred, Err(JournalError::Membership { .. })), "{transferred:?}");
    assert!(began.elapsed() < Duration::from_millis(1_500), "{:?}", began.elapsed());
    cluster.net.cut.lock().clear();
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn unsolicited_vote_needs_no_request() {
    let (me, timeout) = (member(1).to_u64(), Duration::from_secs(1));
    let mut leader = Leader::new(Arc::<Net>::default().transport(member(1)), timeout).await;
    let mut link = leader.link(2).await;
    let request = VoteRequest::<Group>::new(RaftVote::new(2, me), None);
    let asked = link.vote(request.clone(), RPCOption::new(timeout)).await;
    assert!(asked.is_err(), "the peer is unreachable");
    leader.network.votes.note(member(2), &VoteResponse::new(request.vote, None, true));
    assert!(link.vote(request, RPCOption::new(timeout)).await.is_ok());
}

/// Followers report their logs with their votes, and a claim, which a quorum must accept anyway,
/// does not wait for a lease.
#[tokio::test(start_paused = true)]
async fn new_leader_owns_shard_before_any_append_response() {
    let cluster = Cluster::of_three().await;
    let (first, epoch) = cluster.claim().await;
    append_events(&first, epoch, 40).await;
    wait_until_replicated(&first).await;
    let at = cluster.index_of(&first);
    let next = (at + 1) % 3;
    let owners = cluster.nodes[next].ownerships();
    *cluster.net.drop_append_responses.lock() = true;
    transfer(&first, member(next as u32 + 1)).await;
    let owned = timeout(Duration::from_secs(2), until_owner(owners));
    owned.await.expect("the new leader owns the shard");
    *cluster.net.drop_append_responses.lock() = false;
    cluster.end().await;
}

/// A follower that lacks acknowledged entries is caught up from its current position and reported
/// in the status.
#[tokio::test(start_paused = true)]
async fn follower_that_lost_writes_is_caught_up_and_reported() {
    let mut cluster = Cluster::of_three().await;
    let disks = cluster.disks.clone();
    let (first, epoch) = cluster.claim().await;
    wait_until_replicated(&first).await;
    let at = cluster.index_of(&first);
    let (next, forgets) = ((at + 1) % 3, (at + 2) % 3);
    let before = disks[forgets].copy(Keep::Everything);
    append_events(&first, epoch, 40).await;
    wait_until_replicated(&first).await;
    // The next leader learns from the follower's vote how much of the log it had.
    transfer(&first, member(next as u32 + 1)).await;
    let leader = cluster.nodes[next].clone();
    until(&leader, |group| group.role == Role::Leader).await;
    wait_until_replicated(&leader).await;
    assert!(leader.group(SHARD).forgetful.is_empty());

    cluster.nodes[forgets].shutdown().await;
    cluster.nodes[forgets] = cluster.open(forgets as u32 + 1, &before, 9).await;
    let last = leader.group(SHARD).last_index;
    until(&cluster.nodes[forgets], |group| group.applied_index >= last).await;
    assert_eq!(payloads(&cluster.nodes[forgets]).await.len(), 40);
    assert_eq!(leader.group(SHARD).forgetful, [member(forgets as u32 + 1)].into());
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn cached_lease_is_invalidated_when_leadership_may_change() {
    let cluster = Cluster::of_three().await;
    let (owner, epoch) = cluster.claim().await;
    assert!(!owner.is_confirmed(SHARD, epoch), "no read has cached the lease");
    owner.barrier(SHARD).await.expect("leads");
    assert!(owner.is_confirmed(SHARD, epoch));
    assert!(!owner.is_confirmed(SHARD, Term(epoch.0 + 1)));

    let leader = owner.group(SHARD).leader.expect("known");
    let next = (1..=3).map(member).find(|one| *one != leader).expect("another");
    let learners = (1..=3).map(member).filter(|one| ![leader, next].contains(one)).collect();
    change(&owner, SHARD, [leader, next].into(), learners).await;
    assert!(!owner.is_confirmed(SHARD, epoch), "the quorum has changed");

    owner.barrier(SHARD).await.expect("leads");
    assert!(owner.is_confirmed(SHARD, epoch));
    // No other node receives the transfer, and no time passes.
    cluster.net.cut.lock().insert(leader);
    let replica = owner.replica(SHARD).expect("runs");
    replica.raft.trigger().transfer_leader(next.to_u64()).await.expect("runs");
    settle().await;
    assert!(!owner.is_confirmed(SHARD, epoch), "a leadership transfer has started");
    cluster.net.cut.lock().clear();
    cluster.end().await;
}

/// A request waits for buffer space, so a follower that lags by more than the link's buffer catches
/// up.
#[tokio::test(start_paused = true)]
async fn entries_wait_for_link_capacity() {
    let single_frame = Arc::new(SingleFrameTransport::default());
    let mut leader = Leader::new(single_frame.clone(), Duration::from_millis(600)).await;
    let mut link = leader.link(2).await;
    let lagging = &leader.network.lagging;
    let request = |index| request(1, blank(index));
    // At first, other traffic fills the link.
    *single_frame.full.lock() = true;
    let full = single_frame.full.clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(100)).await;
        *full.lock() = false;
    });
    let responses = stream(&mut link, (0..5).map(request)).await;
    let responses: Vec<_> = responses.into_iter().map(|it| it.expect("not lost")).collect();
    assert_eq!(responses, (0..5).map(|index| Ok(Some(first_term(index)))).collect::<Vec<_>>());
    assert_eq!(lagging.reached(|_| true), Some(4));

    // A follower that needs entries that the log has released is not waited for.
    lagging.release(3);
    let responses = stream(&mut link, (2..5).map(request)).await;
    assert!(matches!(responses.as_slice(), [Err(_)]), "{responses:?}");

    // A link that stays full counts as unreachable.
    *single_frame.full.lock() = true;
    let responses = stream(&mut link, [request(0)]).await;
    assert!(matches!(responses.as_slice(), [Err(_)]), "{responses:?}");
}

/// A request's timeout includes the transfer time of its entries on a slow link.
#[tokio::test(start_paused = true)]
async fn timeout_scales_with_entry_size() {
    let transport = SingleFrameTransport { delay: Duration::from_secs(1), ..Default::default() };
    let mut leader = Leader::new(Arc::new(transport), Duration::from_millis(600)).await;
    let mut link = leader.link(2).await;
    for (count, bytes, arrives) in [(2, 8 << 20, true), (1, 8, false)] {
        let request = |index: u64| {
            let mut ops = OpsBuilder::new(SHARD);
            ops.push(frame::Kind::Claim, Term(0), 1, &vec![0; frame::HEADER_BYTES + bytes]);
            request(1, RaftEntry { payload: EntryPayload::Normal(ops.take()), ..blank(index) })
        };
        let responses = stream(&mut link, (0..count).map(request)).await;
        assert_eq!(responses.iter().all(Result::is_ok), arrives, "{bytes} bytes: {responses:?}");
    }
}

/// Heartbeats fall back to the control lane.
#[tokio::test(start_paused = true)]
async fn heartbeats_get_through_when_data_lane_is_full() {
    let cluster = Cluster::of_three().await;
    let (owner, _) = cluster.claim().await;
    wait_until_replicated(&owner).await;
    let replica = owner.replica(SHARD).expect("runs");
    *cluster.net.full.lock() = true;
    for _ in 0..40 {
        sleep(Duration::from_millis(50)).await;
        assert!(matches!(replica.ownership(true), Ownership::Mine { .. }));
    }
    *cluster.net.full.lock() = false;
    cluster.end().await;
}

/// A stall after sending a probe must not let an old response grant a lease once another leader may
/// have been elected.
#[tokio::test(start_paused = true)]
async fn lease_is_measured_from_before_probe_is_sent() {
    let transport = SingleFrameTransport { stall: Duration::from_secs(1), ..Default::default() };
    let mut leader = Leader::new(Arc::new(transport), Duration::from_secs(10)).await;
    let first = Entry { id: LogId { term: 1, index: 0 }, body: Body::Blank };
    leader.network.log.append(vec![first], Box::new(|_| {}));
    let mut link = leader.link(2).await;
    let began = tokio::time::Instant::now();
    let responses = stream(&mut link, [request(2, blank(0))]).await;
    assert!(matches!(responses.as_slice(), [Ok(Ok(Some(_)))]), "{responses:?}");
    assert_eq!(leader.network.lease.seen_by_quorum(2, &membership(&[&[1, 2]], &[])), Some(began));
}

/// A replica that has the checkpoint's cut entry needs no checkpoint, and entries that continue a
/// checkpoint are kept, because the replica may have acknowledged them.
#[tokio::test(start_paused = true)]
async fn checkpoint_keeps_later_entries() {
    let cluster = Cluster::new(2).await;
    let timeout = Duration::from_secs(1);
    let mut leader = Leader::new(cluster.net.transport(member(9)), timeout).await;
    let vote = RaftVote::new_committed(5, member(9).to_u64());
    let id = |index| LogId { term: 5, index };
    let entries = |from: u64| -> Vec<RaftEntry> {
        let payload = |index| match index {
            0 => EntryPayload::Membership(membership(&[&[9]], &[1, 2])),
            _ => EntryPayload::Blank,
        };
        let entry = |index| RaftEntry { log_id: to_log_id(id(index)), payload: payload(index) };
        (from..6).map(entry).collect()
    };
    // One replica applies the entries, and the other only stores them.
    for (to, applied) in [(1, None), (2, Some(3))] {
        let mut link = leader.link(to).await;
        loop {
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: entries(0),
                leader_commit: applied.map(|index| to_log_id(id(index))),
            };
            // The first request only starts the replica.
            match link.append_entries(request, RPCOption::new(timeout)).await {
                Ok(Ok(_)) => break,
                other => tracing::debug!(?other, "the replica is not up yet"),
            }
        }
    }
    let [follower, ahead] = [0, 1].map(|n| cluster.nodes[n].replica(SHARD).expect("runs"));
    poll_every(1, || ahead.log.state().applied == Some(id(3))).await;
    let snapshot = CheckpointData::now(&ahead.log).into_snapshot().expect("well-formed");
    let Network { peers, lagging, .. } = &leader.network;
    checkpoint::send((peers, lagging), member(1), SHARD, vote, snapshot).await.expect("installed");

    let state = follower.log.state();
    assert_eq!(state.last, Some(id(5)));
    let kept = follower.log.read(4, 6, usize::MAX).await.expect("readable");
    assert_eq!(kept.iter().map(|entry| entry.id).collect::<Vec<_>>(), [id(4), id(5)]);
    cluster.end().await;
}

/// Starts a leader with a checkpoint rate limit and large events that its log has released, and a
/// second node to receive a checkpoint. Also returns the leader's last index.
async fn with_rate_limit(copy_bytes_per_s: u64, events: u64) -> (Cluster, Arc<LogJournal>, u64) {
    let mut cluster = Cluster::default();
    for n in [1, 2] {
        let config = LogConfig { copy_bytes_per_s, ..log_config() };
        let env = env(&CrashDisk::default(), u64::from(n));
        cluster.nodes.push(open(&cluster.net, n, config, env).await);
    }
    cluster.initialize(1).await;
    let (owner, epoch) = cluster.claim().await;
    for n in 0..events {
        owner.append(large_batch(epoch, n, 500_000)).await.expect("appended");
    }
    let replica = owner.replica(SHARD).expect("runs");
    let last = owner.group(SHARD).applied_index.expect("entries");
    replica.purge(last, last).await;
    poll_every(1, || purged(&replica).is_some()).await;
    (cluster, owner, last)
}

/// One rate limit applies across all checkpoints that a node sends.
#[tokio::test(start_paused = true)]
async fn checkpoint_transfer_is_rate_limited() {
    let (cluster, owner, last) = with_rate_limit(1_000_000, 8).await;
    let began = tokio::time::Instant::now();
    change(&owner, SHARD, [member(1)].into(), [member(2)].into()).await;
    let copied = |group: &GroupStatus| group.copied.get(&member(2)).copied();
    until(&owner, |group| copied(group) > Some(1_000_000)).await;
    until(&cluster.nodes[1], |group| group.applied_index >= Some(last)).await;
    // Each event is one chunk, and the first chunk is not delayed.
    let took = began.elapsed();
    assert!(took >= Duration::from_secs(3), "{took:?}");
    until(&owner, |group| group.copied.is_empty()).await;
    cluster.end().await;
}

/// The sender polls the receiver while it waits for the rate limit, so the checkpoint is not
/// abandoned as inactive.
#[tokio::test(start_paused = true)]
async fn checkpoint_survives_long_delay_between_chunks() {
    // Each chunk takes 71 seconds.
    let (cluster, owner, last) = with_rate_limit(7_000, 2).await;
    change(&owner, SHARD, [member(1)].into(), [member(2)].into()).await;
    let arrives = until(&cluster.nodes[1], |group| group.applied_index >= Some(last));
    timeout(Duration::from_secs(300), arrives).await.expect("the checkpoint arrives");
    until(&owner, |group| group.copied.is_empty()).await;
    cluster.end().await;
}

/// A leader retains its log for live members until too many segments are waiting, and then sends
/// them no more of it.
#[tokio::test(start_paused = true)]
async fn log_is_retained_for_lagging_members_up_to_a_limit() {
    let cluster = Cluster::of_three().await;
    let (owner, epoch) = cluster.claim().await;
    append_events(&owner, epoch, 20).await;
    let replica = owner.replica(SHARD).expect("runs");
    let last = owner.group(SHARD).applied_index.expect("entries");
    until(&owner, |group| group.replicated.values().all(|at| *at == Some(last))).await;

    // Simulate a slow follower.
    let slow = |node: &&Arc<LogJournal>| !Arc::ptr_eq(node, &owner);
    let slow = cluster.nodes.iter().find(slow).expect("one").replica(SHARD).expect("runs").me();
    replica.lagging.matched(slow.to_u64(), last - 9);
    replica.purge(last, 0).await;
    poll_every(1, || purged(&replica) == Some(last - 9)).await;
    replica.purge(last, last - 4).await;
    poll_every(1, || purged(&replica) == Some(last - 4)).await;
    let has = |at| replica.lagging.matched(slow.to_u64(), at);
    assert!(!has(last - 5) && has(last - 4));
    cluster.end().await;
}

/// A leader that finds its group in joint consensus completes its predecessor's change.
#[tokio::test(start_paused = true)]
async fn leader_completes_abandoned_voter_change() {
    let (cluster, owner) = in_joint_consensus().await;
    assert!(owner.group(SHARD).changing);
    until(&owner, |group| !group.changing).await;
    assert_eq!(committed_membership(&owner).await, membership(&[&[1, 2, 3]], &[]));
    cluster.end().await;
}

/// Offers a checkpoint from member 9, cut `ahead` entries after the replica's last one.
async fn begin_checkpoint(node: &LogJournal, shard: ShardId, ahead: u64) -> Handled {
    let replica = node.replica(shard).expect("runs");
    let LogId { term, index } = replica.log.state().last.expect("entries");
    let at = LogId { term, index: index + ahead };
    let cut = GroupCut { at, epoch: Term(1), members: None, map: None };
    let vote = RaftVote::new_committed(9, member(9).to_u64());
    checkpoint_receive::begin(&replica, member(9), vote, cut).await
}

/// A checkpoint whose sender has died is removed once the replica has caught up, or after a long
/// idle period.
#[tokio::test(start_paused = true)]
async fn partial_checkpoint_is_removed() {
    let disk = CrashDisk::default();
    let node = LogJournal::open(log_config(), env(&disk, 1)).await.expect("opens");
    let replica = node.replica(SHARD).expect("runs");
    let begin = |ahead| begin_checkpoint(&node, SHARD, ahead);
    let received = || {
        let names = disk.list(Path::new("/log")).expect("a readable directory");
        names.iter().filter(|name| name.starts_with("checkpoint-")).count()
    };
    assert!(matches!(begin(1).await, Ok(Response::Cursor(_))));
    assert_eq!(received(), 1);
    node.claim(SHARD).await.expect("an entry");
    assert!(matches!(begin(0).await, Ok(Response::Installed(_))));
    assert_eq!(received(), 0, "the entries have arrived");

    assert!(matches!(begin(1000).await, Ok(Response::Cursor(_))));
    assert_eq!(received(), 1);
    // A delayed chunk arrives as a duplicate.
    let LogId { term, index } = replica.log.state().last.expect("entries");
    let image = replica.log.image(LogId { term, index }, Term(1)).await.expect("an image");
    let at = LogId { term, index: index + 1000 };
    let (_, data) = checkpoint::next_chunk(&replica.log, image, None).await.expect("a chunk");
    let data = data.expect("the first chunk");
    let taken = checkpoint_receive::chunk(&replica, member(9), at, data).await;
    assert!(matches!(taken, Ok(Response::Cursor(_))), "the chunk is ignored");
    assert_eq!(received(), 1, "the received data is kept");
    sleep(Duration::from_secs(61)).await;
    assert_eq!(received(), 0, "the idle checkpoint is removed");
    node.shutdown().await;
}

/// If disk space is low, a checkpoint waits for the previous one, but not for long if that one's
/// sender has died.
#[tokio::test(start_paused = true)]
async fn abandoned_checkpoint_does_not_block_others() {
    let disk = CrashDisk::default();
    let config = LogConfig { shards: 2, ..log_config() };
    let node = LogJournal::open(config, env(&disk, 1)).await.expect("opens");
    // Less than one segment per shard.
    disk.set_free_space(Some(3 << 19));
    let begin = |shard| begin_checkpoint(&node, ShardId(shard), 1000);
    assert!(matches!(begin(0).await, Ok(Response::Cursor(_))));
    assert!(begin(1).await.is_err());
    assert!(matches!(begin(0).await, Ok(Response::Cursor(_))), "the first checkpoint continues");
    sleep(Duration::from_secs(61)).await;
    assert!(matches!(begin(1).await, Ok(Response::Cursor(_))));
    node.shutdown().await;
}

/// Writes count as queued before they reach the log, so they stay bounded on a slow disk.
#[tokio::test(start_paused = true)]
async fn unproposed_writes_cause_backpressure() {
    let config = LogConfig { segment_bytes: 4 << 20, queue_bytes: 1 << 20, ..log_config() };
    let node = LogJournal::open(config, env(&CrashDisk::default(), 1)).await.expect("opens");
    let epoch = node.claim(SHARD).await.expect("claims");
    assert!(node.shortage(SHARD).is_none());
    let append = |expected| node.append(large_batch(epoch, expected, 64 << 10));
    let in_flight: Vec<_> = (0..20).map(append).collect();
    let short = node.shortage(SHARD).expect("the queue is full");
    assert!(matches!(short.error, JournalError::Busy { .. }), "{short:?}");
    for append in in_flight {
        append.await.expect("appended");
    }
    assert!(node.shortage(SHARD).is_none());
    node.shutdown().await;
}

/// A replica whose checkpoint has only just begun has nothing but a vote, which must not keep the
/// shard leaderless in a forced cluster.
#[tokio::test(start_paused = true)]
async fn forced_recovery_resets_shard_with_only_a_vote() {
    let disk = CrashDisk::default();
    let (log, _requests) = NodeLog::open(log_config(), env(&disk, 1)).await.expect("opens");
    let (done, saved) = callback();
    let promise = encode_vote(&RaftVote::new_committed(3, member(2).to_u64()));
    log.group(SHARD).save_vote(promise, done);
    saved.await.expect("durable");
    log.shutdown().await;
    let kept = LogJournal::force_single_voter(log_config(), env(&disk, 2), member(1)).await;
    assert_eq!(kept.expect("forced"), []);
    let node =
        LogJournal::open(log_config(), env(&disk, 3)).await.expect("the node becomes leader");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn writes_wait_briefly_for_the_entry_in_flight() {
    let cluster = Cluster::of_three().await;
    let (owner, epoch) = cluster.claim().await;
    settle().await;
    let first = owner.group(SHARD).last_index.expect("a claim");
    let entries = || owner.group(SHARD).last_index.expect("a claim") - first;
    *cluster.net.drop_append_responses.lock() = true;
    for expected in 0..3 {
        drop(owner.append(batch(epoch, expected, "x")));
        sleep(Duration::from_millis(1)).await;
        assert_eq!(entries(), 1, "only the first write is proposed at once");
    }
    sleep(Duration::from_millis(16)).await;
    assert_eq!(entries(), 1, "the claim was committed quickly, so the limit is 20 ms");
    sleep(Duration::from_millis(3)).await;
    assert_eq!(entries(), 2, "the others share an entry, which does not wait for the commit");
}

#[tokio::test(start_paused = true)]
async fn default_number_of_shards_opens_any_log() {
    let disk = CrashDisk::default();
    for (seed, config) in (1..).zip([log_config(), LogConfig::new("/log")]) {
        let node = LogJournal::open(config.clone(), env(&disk, seed)).await.expect("opens");
        assert_eq!((node.shards(), config.shard_map(&disk).expect("a map").count()), (1, 1));
        node.shutdown().await;
    }
    let other = LogJournal::open(LogConfig { shards: 2, ..log_config() }, env(&disk, 3)).await;
    assert!(matches!(other.map(drop), Err(JournalError::Incompatible { .. })));
}

/// An import does not combine framework events into one batch, even if they have the same
/// timestamp.
#[tokio::test(start_paused = true)]
async fn imported_events_of_the_framework_can_be_purged_up_to_any_of_them() {
    let cluster = Cluster::new(1).await;
    cluster.initialize(1).await;
    let (node, epoch) = cluster.claim().await;
    let entity = EntityId::from_stored("duractor.agenda", "0").expect("valid");
    let record = |seq| crate::EventRecord {
        entity: entity.clone(),
        seq: Seq(seq),
        position: crate::Position::ZERO,
        epoch,
        timestamp: Timestamp(0),
        request: None,
        event: NewEvent::new("entered", 1, if seq == 1 { "erased-name" } else { "other-name" }),
    };
    node.import((1..=3).map(record).collect(), epoch).await.expect("imported");
    node.delete_to(&entity, Seq(1), epoch).await.expect("deleted");
    node.purger().expect("a log purges").purge(vec![(entity, Seq(1))]).await.expect("purged");
    let disk = &cluster.disks[0];
    let is_stored = |text: &str| {
        let mut files = disk.names().into_iter().map(|it| disk.read(&Path::new("/log").join(it)));
        files.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    };
    assert!(is_stored("other-name") && !is_stored("erased-name"));
}
