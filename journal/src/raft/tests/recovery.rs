//! Tests of recovery from a torn or damaged log tail.

use std::{ops::Range, path::PathBuf};

use super::*;
use crate::{
    disk::crash::{Fault, Operation},
    log::{
        format::frame::{HEADER_BYTES, Header},
        state::recovery_flag,
    },
};

/// Longer than any election or recovery, in virtual time.
pub(super) const LONG: Duration = Duration::from_secs(10);

fn segment() -> PathBuf {
    "/log/0000000000000001.log".into()
}

/// Returns the byte ranges and headers of the frames on a disk.
fn frames(disk: &CrashDisk) -> Vec<(Range<usize>, Header)> {
    let (bytes, mut at, mut found) = (disk.read(&segment()), 64, Vec::new());
    while let Some(header) = frame::claimed(&bytes[at..]) {
        found.push((at..at + header.frame_bytes(), header));
        at += header.frame_bytes();
    }
    found
}

fn last_frame(disk: &CrashDisk, kind: frame::Kind) -> Range<usize> {
    frames(disk).into_iter().rfind(|(_, header)| header.kind == kind).expect("such a frame").0
}

fn edit(disk: &CrashDisk, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = disk.read(&segment());
    change(&mut bytes);
    disk.put(&segment(), bytes);
}

fn flip(disk: &CrashDisk, at: usize) {
    edit(disk, |bytes| bytes[at] ^= 4);
}

/// Flips a bit of the last event.
fn flip_write(disk: &CrashDisk) {
    flip(disk, last_frame(disk, frame::Kind::Batch).end - 1);
}

/// Leaves the start of an unacknowledged write at the end of the log.
fn tear(disk: &CrashDisk) {
    let end = frames(disk).last().expect("a frame").0.end;
    edit(disk, |bytes| bytes[end..end + 10].fill(0xab));
}

/// Nodes that can be killed and started again. They are numbered from 1.
pub(super) struct Nodes {
    pub(super) net: Arc<Net>,
    pub(super) disks: BTreeMap<u32, CrashDisk>,
    pub(super) running: BTreeMap<u32, Arc<LogJournal>>,
    recovery_wait: Option<Duration>,
}

impl Nodes {
    /// Starts a group that is led by `leader` and has the event "a".
    pub(super) async fn new(count: u32, leader: u32) -> (Self, Term) {
        let disks = (1..=count).map(|n| (n, CrashDisk::default())).collect();
        let (net, running) = Default::default();
        let mut nodes = Self { net, disks, running, recovery_wait: None };
        for n in 1..=count {
            nodes.start(n).await;
        }
        let node = &nodes.running[&leader];
        node.initialize(SHARD, (1..=count).map(member).collect()).await.expect("a new group");
        let epoch = timeout(LONG, claimed(node, SHARD)).await.expect("the first candidate wins");
        node.append(batch(epoch, 0, "a")).await.expect("appended");
        nodes.expect(&["a"]).await;
        (nodes, epoch)
    }

    /// Stops node 3, writes "b" to nodes 1 and 2, waits for `idle`, and kills them.
    async fn with_write_on_two(leader: u32, idle: Duration) -> Self {
        let (mut nodes, epoch) = Self::new(3, leader).await;
        nodes.kill(3);
        nodes.running[&leader].append(batch(epoch, 1, "b")).await.expect("acknowledged");
        sleep(idle).await;
        nodes.kill(1);
        nodes.kill(2);
        nodes
    }

    async fn try_start(&mut self, n: u32) -> Result<(), JournalError> {
        self.net.cut.lock().remove(&member(n));
        let mut replication = Replication::new(self.net.transport(member(n)));
        replication.recovery_wait = self.recovery_wait;
        let env = env(&self.disks[&n], n.into());
        let node = LogJournal::open_replicated(log_config(), env, replication).await?;
        self.running.insert(n, node);
        Ok(())
    }

    pub(super) async fn start(&mut self, n: u32) {
        self.try_start(n).await.expect("opens");
    }

    pub(super) fn kill(&mut self, n: u32) {
        self.net.cut.lock().insert(member(n));
        self.disks.insert(n, self.disks[&n].after_crash(Keep::Nothing));
        self.running.remove(&n);
    }

    /// Checks that no leader emerges, because node 1 is waiting for `absent`.
    async fn expect_waiting_for(&self, absent: u32) {
        sleep(LONG).await;
        for node in self.running.values() {
            assert_eq!(node.group(SHARD).leader, None);
        }
        let status = self.running[&1].group(SHARD);
        assert_eq!((status.recovering, status.waiting_for), (true, [member(absent)].into()));
    }

    /// Checks that a node refuses to take part.
    pub(super) async fn expect_two_histories(&self, n: u32) {
        sleep(LONG).await;
        let status = self.running[&n].group(SHARD);
        let is_reported = status.problem.as_ref().is_some_and(|it| it.contains("two histories"));
        assert!(is_reported && status.leader.is_none(), "{status:?}");
    }

    /// Checks that every running node recovers and serves exactly these events.
    pub(super) async fn expect(&self, events: &[&'static str]) {
        for (n, node) in &self.running {
            let served = async {
                while node.barrier(SHARD).await.is_err() || node.group(SHARD).recovering {
                    sleep(Duration::from_millis(20)).await;
                }
            };
            let served = timeout(LONG, served).await;
            assert!(served.is_ok(), "node {n}: {:?}", node.group(SHARD));
            assert_eq!(payloads(node).await, events, "node {n}");
            let names = self.disks[n].names();
            assert!(!names.iter().any(|name| name.ends_with(".recovering")), "{names:?}");
        }
    }
}

/// An idle log writes a durability mark, so damage to its last write is not discarded as a torn
/// tail.
#[tokio::test(start_paused = true)]
async fn damage_after_idle_time_is_reported_and_the_write_survives() {
    let mut nodes = Nodes::with_write_on_two(1, Duration::from_secs(3)).await;
    flip_write(&nodes.disks[&1]);
    let started = nodes.try_start(1).await;
    assert!(matches!(started, Err(JournalError::Corrupt(_))), "{started:?}");
    nodes.start(3).await;
    sleep(LONG).await;
    nodes.start(2).await;
    nodes.expect(&["a", "b"]).await;
}

/// The same without time for the mark, for a former leader and a former follower, for each part of
/// the group commit, and with both protocol versions.
#[tokio::test(start_paused = true)]
async fn damaged_write_survives_without_a_mark() {
    let damages: [fn(&CrashDisk); 5] = [
        flip_write,
        |disk| flip(disk, last_frame(disk, frame::Kind::Batch).start),
        |disk| flip(disk, last_frame(disk, frame::Kind::Batch).start + 6),
        |disk| flip(disk, last_frame(disk, frame::Kind::Entry).start + 12),
        |disk| {
            let entry = last_frame(disk, frame::Kind::Entry);
            edit(disk, |bytes| bytes[entry].fill(0));
        },
    ];
    for (n, damage) in (0..).zip(damages) {
        let mut nodes = Nodes::with_write_on_two(1 + n % 2, Duration::ZERO).await;
        damage(&nodes.disks[&1]);
        nodes.start(1).await;
        nodes.start(3).await;
        nodes.expect_waiting_for(2).await;
        nodes.start(2).await;
        nodes.expect(&["a", "b"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn doubt_survives_kills_and_graceful_shutdowns() {
    let mut nodes = Nodes::with_write_on_two(2, Duration::ZERO).await;
    flip_write(&nodes.disks[&1]);
    nodes.start(1).await;
    nodes.kill(1);
    nodes.start(1).await;
    nodes.running[&1].shutdown().await;
    nodes.kill(1);
    nodes.start(1).await;
    nodes.start(3).await;
    nodes.expect_waiting_for(2).await;
    nodes.start(2).await;
    nodes.expect(&["a", "b"]).await;
}

#[tokio::test(start_paused = true)]
async fn group_with_torn_tails_everywhere_recovers_unattended() {
    let mut nodes = Nodes::with_write_on_two(1, Duration::ZERO).await;
    flip_write(&nodes.disks[&1]);
    tear(&nodes.disks[&2]);
    tear(&nodes.disks[&3]);
    for n in 1..=3 {
        nodes.start(n).await;
    }
    nodes.expect(&["a", "b"]).await;
}

#[tokio::test(start_paused = true)]
async fn sole_voter_continues_after_a_torn_tail() {
    let (mut nodes, _) = Nodes::new(1, 1).await;
    nodes.kill(1);
    tear(&nodes.disks[&1]);
    nodes.start(1).await;
    nodes.expect(&["a"]).await;
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_quorum_makes_absent_voters_irrelevant() {
    let (mut nodes, epoch) = Nodes::new(5, 2).await;
    nodes.kill(5);
    nodes.running[&2].append(batch(epoch, 1, "b")).await.expect("appended");
    settle().await;
    nodes.kill(1);
    flip_write(&nodes.disks[&1]);
    sleep(Duration::from_secs(1)).await;
    nodes.start(1).await;
    nodes.expect(&["a", "b"]).await;
}

#[tokio::test(start_paused = true)]
async fn override_keeps_the_writes_of_voters_that_are_present() {
    for (present, absent, events) in [(2, 3, &["a", "b"][..]), (3, 2, &["a"])] {
        let mut nodes = Nodes::with_write_on_two(1, Duration::ZERO).await;
        flip_write(&nodes.disks[&1]);
        nodes.start(1).await;
        nodes.start(present).await;
        nodes.expect_waiting_for(absent).await;
        assert_eq!(nodes.running[&present].skip_absent_voters(), []);
        assert_eq!(nodes.running[&1].skip_absent_voters(), [SHARD]);
        nodes.expect(events).await;
        nodes.start(absent).await;
        match absent {
            2 => nodes.expect_two_histories(2).await,
            _ => nodes.expect(events).await,
        }
    }
}

/// Returns a group that has skipped node 2, and has purged the entries that would replace its "b".
async fn with_skipped_voter() -> Nodes {
    let mut nodes = Nodes::with_write_on_two(1, Duration::ZERO).await;
    flip_write(&nodes.disks[&1]);
    nodes.recovery_wait = Some(Duration::from_secs(1));
    nodes.start(1).await;
    nodes.start(3).await;
    nodes.expect(&["a"]).await;
    let leader = nodes.running.values().find(|it| it.group(SHARD).role == Role::Leader);
    let leader = leader.expect("a leader").clone();
    let epoch = claimed(&leader, SHARD).await;
    for seq in 1..5 {
        leader.append(batch(epoch, seq, "other")).await.expect("appended");
    }
    leader.maintain().await.expect("sealed");
    let state = leader.replica(SHARD).expect("runs").log.state();
    assert!(state.purged.is_some_and(|it| it.term == epoch.0), "{:?}", state.purged);
    nodes
}

/// A skipped voter recognizes the gap in the terms instead of silently losing its writes.
#[tokio::test(start_paused = true)]
async fn skipped_voter_refuses_a_checkpoint() {
    let mut nodes = with_skipped_voter().await;
    // Its own recovery does not make up for having been skipped.
    tear(&nodes.disks[&2]);
    nodes.start(2).await;
    nodes.expect_two_histories(2).await;
}

/// The leader's log before the gap in the terms decides whether a voter was skipped, not a later
/// request for the voter's log.
#[tokio::test(start_paused = true)]
async fn later_recovery_does_not_clear_a_skipped_voter() {
    let mut nodes = with_skipped_voter().await;
    for n in [1, 3] {
        nodes.running[&n].maintain().await.expect("sealed");
        nodes.kill(n);
    }
    recovery_flag::set_all(&nodes.disks[&1], Path::new("/log"), 1).expect("flagged");
    nodes.start(2).await;
    nodes.start(1).await;
    nodes.expect_two_histories(2).await;
}

#[tokio::test(start_paused = true)]
async fn refusal_is_stored_after_failed_attempts() {
    let mut nodes = with_skipped_voter().await;
    let disk = nodes.disks[&2].clone();
    nodes.disks[&2].set_hook(move |operation| {
        if let Operation::Create(path) = operation
            && path.to_string_lossy().contains("diverged")
        {
            disk.set_fault(Fault::FailAt(1));
        }
    });
    nodes.start(2).await;
    nodes.expect_two_histories(2).await;
    assert!(!nodes.disks[&2].names().iter().any(|name| name.contains("diverged")));
    nodes.disks[&2].set_hook(|_| {});
    sleep(LONG).await;
    for n in 1..=3 {
        nodes.kill(n);
    }
    nodes.start(2).await;
    nodes.expect_two_histories(2).await;
}

#[tokio::test(start_paused = true)]
async fn voter_that_is_present_at_a_skip_gives_up_its_uncommitted_entries() {
    let (mut nodes, epoch) = Nodes::new(3, 3).await;
    nodes.net.cut.lock().insert(member(3));
    for seq in 1..5 {
        let append = nodes.running[&3].append(batch(epoch, seq, "uncommitted"));
        timeout(Duration::from_millis(5), append).await.expect_err("there is no quorum");
    }
    sleep(LONG).await;
    let [new, _, old] = [1, 2, 3].map(|n| nodes.running[&n].group(SHARD).last_index);
    assert!(old > new, "the next leader's first entry must replace one: {old:?}, {new:?}");
    for n in 1..=3 {
        nodes.kill(n);
    }
    tear(&nodes.disks[&1]);
    nodes.recovery_wait = Some(Duration::from_secs(1));
    nodes.start(1).await;
    nodes.start(3).await;
    nodes.expect(&["a"]).await;
}

/// Returns a group of five that has skipped node 2 after counting its log, which alone has "b" if
/// `has_write`. Node 2 has run throughout.
async fn with_voter_cut_off_after_a_skip(has_write: bool) -> Nodes {
    let (mut nodes, epoch) = Nodes::new(5, 1).await;
    for n in 3..=5 {
        nodes.kill(n);
    }
    if has_write {
        // Node 2 does not apply it, and cannot tell whether node 5 has completed its quorum.
        let append = nodes.running[&1].append(batch(epoch, 1, "b"));
        timeout(Duration::from_millis(20), append).await.expect_err("there is no quorum");
    }
    nodes.kill(1);
    nodes.kill(2);
    if has_write {
        flip_write(&nodes.disks[&1])
    } else {
        tear(&nodes.disks[&1])
    }
    nodes.recovery_wait = Some(Duration::from_secs(1));
    for n in [1, 2, 3] {
        nodes.start(n).await;
    }
    poll_every(1, || nodes.running[&1].replica(SHARD).is_ok_and(|it| !it.recovery.is_asking()))
        .await;
    nodes.net.cut.lock().insert(member(2));
    nodes.start(4).await;
    sleep(LONG).await;
    assert!(nodes.running[&1].group(SHARD).leader.is_some());
    nodes.net.cut.lock().remove(&member(2));
    nodes
}

/// A voter that one round of recovery counts and a later round skips must not silently lose its
/// writes.
#[tokio::test(start_paused = true)]
async fn voter_that_is_skipped_after_it_was_counted_refuses() {
    with_voter_cut_off_after_a_skip(true).await.expect_two_histories(2).await;
    with_voter_cut_off_after_a_skip(false).await.expect(&["a"]).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_wait_begins_when_a_quorum_responds() {
    let mut nodes = Nodes::with_write_on_two(1, Duration::ZERO).await;
    flip_write(&nodes.disks[&1]);
    nodes.recovery_wait = Some(LONG * 3 / 2);
    nodes.start(1).await;
    sleep(LONG * 2).await;
    nodes.start(3).await;
    nodes.expect_waiting_for(2).await;
    nodes.expect(&["a"]).await;
}

/// Node 1 votes for node 2 and loses the record. It must then neither vote for node 3 in that term
/// nor follow a leader of an earlier one.
#[tokio::test(start_paused = true)]
async fn lost_vote_is_not_given_again() {
    let (mut nodes, _) = Nodes::new(3, 3).await;
    let last = nodes.running[&1].replica(SHARD).expect("runs").log.state().last;
    let request = |candidate| {
        let vote = RaftVote::new(9, member(candidate).to_u64());
        let mut request = VoteRequest::new(vote, last.map(to_log_id));
        request.leadership_transfer_from = Some(vote);
        request
    };
    nodes.kill(3);
    for n in [2, 1] {
        let replica = nodes.running[&n].replica(SHARD).expect("runs");
        assert!(replica.vote_despite_lease(request(2)).await.expect("responds").vote_granted);
        nodes.kill(n);
    }
    flip(&nodes.disks[&1], last_frame(&nodes.disks[&1], frame::Kind::Vote).end - 2);
    nodes.start(1).await;

    let (outsider, _wanted) = Peers::new(nodes.net.transport(member(9)), 0);
    let is_granted = async || {
        let response = outsider.call(member(1), SHARD, &Call::Vote(request(3)), LONG).await;
        let Ok(Response::Vote(response)) = response else { panic!("{response:?}") };
        response.vote_granted
    };
    let is_followed = async || {
        let (mut stream, mut events) = outsider.open_stream(member(1), SHARD);
        let vote = RaftVote::new_committed(8, member(3).to_u64());
        let (prev_log_id, leader_commit, entries) = (None, None, Vec::new());
        let heartbeat = AppendEntriesRequest { vote, prev_log_id, leader_commit, entries };
        stream.send_empty(&heartbeat).expect("sent");
        let response = timeout(LONG, events.recv()).await.expect("responds");
        matches!(response, Some(StreamEvent::Appended(_, Some(Ok(_)))))
    };
    sleep(Duration::from_secs(1)).await;
    assert!(!is_granted().await && !is_followed().await, "while the others are absent");

    // Keep the term from advancing, which would hide a forgotten vote.
    for n in [2, 3] {
        nodes.start(n).await;
    }
    let no_elections = async {
        while nodes.running[&1].group(SHARD).recovering {
            for replica in [2, 3].iter().filter_map(|n| nodes.running[n].replica(SHARD).ok()) {
                replica.promise.keep_quiet(tokio::time::Instant::now() + LONG);
            }
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(LONG, no_elections).await.expect("node 1 recovers");
    assert_eq!(nodes.running[&1].group(SHARD).term, Term(9));
    assert!(!is_granted().await && !is_followed().await, "after the recovery");
}

/// The quorum that confirms the leader commits an entry that the absent candidate lacks, so node
/// 1's lost vote cannot elect that candidate.
#[tokio::test(start_paused = true)]
async fn absent_candidate_cannot_win_with_a_lost_vote() {
    let (mut nodes, _) = Nodes::new(5, 2).await;
    let last = nodes.running[&5].replica(SHARD).expect("runs").log.state().last;
    let votes_for_5 = async |node: &LogJournal| {
        let request = VoteRequest::new(RaftVote::new(9, member(5).to_u64()), last.map(to_log_id));
        let replica = node.replica(SHARD).expect("runs");
        replica.vote_despite_lease(request).await.expect("responds").vote_granted
    };
    nodes.kill(5);
    nodes.net.cut.lock().insert(member(1));
    assert!(votes_for_5(&nodes.running[&1]).await);
    nodes.kill(1);
    flip(&nodes.disks[&1], last_frame(&nodes.disks[&1], frame::Kind::Vote).end - 2);
    nodes.start(1).await;
    nodes.expect(&["a"]).await;

    assert!(nodes.running[&1].group(SHARD).term < Term(9), "the vote is forgotten");
    assert!(!votes_for_5(&nodes.running[&3]).await, "node 5 has a quorum");
}

/// Flips each byte of the last group commit, of the mark after it, and of the space after that.
#[tokio::test(start_paused = true)]
async fn every_flip_in_the_tail_is_reported_flagged_or_harmless() {
    let config = LogConfig { shards: 2, segment_bytes: 16 << 10, ..log_config() };
    let disk = CrashDisk::default();
    let journal = LogJournal::open(config.clone(), env(&disk, 1)).await.expect("opens");
    let shard = batch(Term(0), 0, "").entity.shard(2);
    let epoch = claimed(&journal, shard).await;
    append_events(&journal, epoch, 2).await;
    let unmarked = disk.copy(Keep::Nothing);
    sleep(Duration::from_secs(1)).await;
    let (marked, syncs) = (disk.copy(Keep::Nothing), disk.syncs());
    sleep(LONG).await;
    assert_eq!(disk.syncs(), syncs, "one mark is enough");

    let (last, header) = frames(&unmarked).pop().expect("a frame");
    let (commit, mark) = (header.flush as usize..last.end, last_frame(&marked, frame::Kind::Mark));
    assert_eq!(mark.start, commit.end);
    let flags = async |disk: &CrashDisk, at| {
        let disk = disk.copy(Keep::Nothing);
        flip(&disk, at);
        let (log, _) = NodeLog::open(config.clone(), env(&disk, 2)).await?;
        Ok::<_, JournalError>([0, 1].map(|n| log.group(ShardId(n)).has_recovery_flag()))
    };
    for at in commit {
        assert_eq!(flags(&unmarked, at).await.expect("opens"), [true; 2], "byte {at}");
        assert!(matches!(flags(&marked, at).await, Err(JournalError::Corrupt(_))), "byte {at}");
    }
    for at in mark.start..mark.end + 2 * HEADER_BYTES {
        assert_eq!(flags(&marked, at).await.expect("opens"), [false; 2], "byte {at}");
    }
}

/// Sealing removes the older copies of a group's vote and membership, so the newest copy must never
/// be in a tail that could be discarded.
#[tokio::test(start_paused = true)]
async fn carried_state_is_marked_at_once() {
    let disk = CrashDisk::default();
    let journal = LogJournal::open(log_config(), env(&disk, 1)).await.expect("opens");
    journal.append(batch(claimed(&journal, SHARD).await, 0, "a")).await.expect("appended");
    journal.maintain().await.expect("sealed");
    let (disk, next) = (disk.after_crash(Keep::Nothing), Path::new("/log/0000000000000002.log"));
    let mut bytes = disk.read(next);
    assert_eq!(frame::claimed(&bytes[64..]).map(|header| header.kind), Some(frame::Kind::Group));
    bytes[64 + HEADER_BYTES] ^= 4;
    disk.put(next, bytes);
    let opened = NodeLog::open(log_config(), env(&disk, 2)).await.map(drop);
    assert!(matches!(opened, Err(JournalError::Corrupt(_))), "{opened:?}");
}
