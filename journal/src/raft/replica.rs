//! A single replica of a group: its components, its status and linearizable reads.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use openraft::{
    Instant as _, RaftMetrics, ReadPolicy, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::RaftError,
    raft::{TransferLeaderRequest, VoteRequest, VoteResponse, linearizable_read::Linearizer},
};
use parking_lot::Mutex;
use ractor::ActorProcessingErr;
use tokio::{sync::Notify, time::Instant};

use super::{
    checkpoint::IncomingCheckpoint,
    lagging::LaggingFollowers,
    lease::{Lease, LeaseLimit},
    log_store::{DamageReporter, Store},
    membership_check::MembershipCheck,
    network::Network,
    peers::Peers,
    promise::{Length, Promise},
    propose::Proposals,
    recovery::{Recovery, two_histories},
    repair::RepairSource,
    runtime::{Receiver, Ref},
    sleep::Sleep,
    state_machine::Machine,
    status::{GroupStatus, Role, Timing},
    types::{
        Group, RaftMembership, StoredMembership, decode_vote, members, raft_config,
        stored_membership, to_log_id,
    },
    votes::Votes,
    wire::{Beat, Call, Response},
};
use crate::{
    buggify::buggify,
    error::JournalError,
    id::{Position, ShardId, Term},
    journal::Ownership,
    log::{format::entry::LogId, group_log::GroupLog},
    transport::Member,
};

type Raft = openraft::Raft<Group, Machine>;

/// The components of a running replica.
pub(crate) struct Replica {
    pub(crate) shard: ShardId,
    pub(crate) raft: Raft,
    metrics: Receiver<RaftMetrics<Group>>,
    pub(crate) log: GroupLog,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) timing: Timing,
    pub(super) lease: Arc<Lease>,
    pub(super) promise: Arc<Promise>,
    pub(super) sleep: Arc<Sleep>,
    /// The latest term that this replica won by an early election, and until when the previous leader may
    /// still own the shard.
    overlap: Mutex<Option<(u64, Instant)>>,
    /// How long after a sleeping leader's lease this replica starts an election.
    jitter: Duration,
    pub(super) lagging: Arc<LaggingFollowers>,
    pub(super) votes: Arc<Votes>,
    /// Notified once all entries from before the current term have been applied.
    pub(super) term_applied: Arc<Notify>,
    pub(crate) membership_check: MembershipCheck,
    pub(super) recovery: Recovery,
    /// See [`Replication::recovery_wait`](super::Replication::recovery_wait).
    pub(super) recovery_wait: Option<Duration>,
    /// The checkpoint that is being received, if any.
    pub(crate) receiving: IncomingCheckpoint,
    /// The image that is being served to a replica with damaged files, if any.
    pub(crate) repair_source: RepairSource,
    /// Until this time the replica neither grants nor requests votes; see [`vote_blocked`].
    pub(super) vote_blocked_until: Instant,
    /// Set once the replica has recovered and no lease from before its start can depend on it.
    pub(super) may_elect: AtomicBool,
    lease_limit: Arc<LeaseLimit>,
}

/// The dependencies that all replicas of a node share.
#[derive(Clone)]
pub(crate) struct ReplicaParts {
    pub(crate) peers: Arc<Peers>,
    pub(crate) lease_limit: Arc<LeaseLimit>,
    pub(crate) timing: Timing,
    pub(crate) recovery_wait: Option<Duration>,
    pub(crate) damage_reporter: DamageReporter,
}

/// A read index, and the time at which a quorum last saw no other leader, if known.
type Read = (Linearizer<Group>, Option<Instant>);

/// Returns whether a leader's lease may still depend on a promise that this replica made before it
/// restarted.
///
/// A leader serves reads locally during its lease, because the replicas that acknowledged it
/// promised not to elect another. The promise must hold across a restart, but it is not stored.
/// Every replica that has a vote on disk and is not the sole voter therefore waits for one lease
/// period.
fn vote_blocked(log: &GroupLog, me: u64) -> bool {
    // The wait would almost always mask an unsynced vote, so skip it when that bug is planted.
    if planted!(VoteNotSynced) || planted!(PromiseForgotten) {
        return false;
    }
    let state = log.state();
    let Some(vote) = &state.vote else { return false };
    let own = decode_vote(vote).is_some_and(|vote| vote.leader_id.voted_for == me);
    !(own && is_sole_voter(stored_membership(&state.membership), me))
}

/// Returns whether, according to its disk, this replica was its group's only voter.
///
/// Applied state reaches the disk with a delay. A replica that followed a single voter may since
/// have become a voter, and a former sole voter may have voted for another node.
fn is_sole_voter(stored: Option<StoredMembership>, me: u64) -> bool {
    stored.is_some_and(|stored| stored.membership().voter_ids().eq([me]))
}

/// Undoes the engine's own protections after a restart, for the planted bugs that need it.
async fn plant_restart_bugs(raft: &Raft, log: &GroupLog, me: u64) {
    let state = log.state();
    let vote = state.vote.as_ref().and_then(|vote| decode_vote(vote));
    let Some(vote) = vote.filter(|vote| vote.committed) else { return };
    let leader = vote.leader_id.voted_for;
    if leader == me && planted!(LeaderRestore) {
        // The engine leads once it has its own committed vote.
        let _ = raft.vote(VoteRequest::new(vote, state.last.map(to_log_id))).await;
    } else if leader != me && planted!(PromiseForgotten) {
        // A transfer ends the lease that the engine has renewed at its start.
        let _ = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await;
    }
}

impl Replica {
    pub(super) async fn new(
        parts: ReplicaParts,
        log: GroupLog,
        proposals: Arc<Proposals>,
    ) -> Result<Arc<Self>, ActorProcessingErr> {
        let ReplicaParts { peers, lease_limit, timing, recovery_wait, damage_reporter } = parts;
        let shard = log.shard();
        let timeout = Duration::from_millis(timing.election_max_ms * 2);
        let me = peers.me().to_u64();
        let lease = Arc::new(Lease::new(me, timing).ending_on_suspend(log.env().clock.clone()));
        let lagging = Arc::new(LaggingFollowers::default());
        let votes = Arc::new(Votes::default());
        let promise = Arc::new(Promise::new(timing));
        let sleep = Arc::<Sleep>::default();
        let spread = timing.election_max_ms.saturating_sub(2 * timing.heartbeat_ms).max(1);
        let jitter = timing.heartbeat_ms + log.env().entropy.next_u64() % spread;
        let network = Network {
            promise: promise.clone(),
            sleep: sleep.clone(),
            peers: peers.clone(),
            log: log.clone(),
            shard,
            timeout,
            lease: lease.clone(),
            lagging: lagging.clone(),
            votes: votes.clone(),
        };
        let store =
            Store::new(log.clone(), proposals.clone(), damage_reporter.clone(), lease.clone());
        let term_applied = Arc::new(Notify::new());
        let applier = log.take_over().await;
        let machine = Machine::new(
            log.clone(),
            applier,
            term_applied.clone(),
            damage_reporter,
            peers.clone(),
        );
        // A group that a split has just created has no vote, and the engine rejects a log that is
        // ahead of its vote. No lease can depend on it.
        let bound = vote_blocked(&log, me);
        if let Some(last) = log.state().last.filter(|_| log.is_new()) {
            super::repair::raise_term(&log, peers.me(), last.term).await?;
        }
        let promised = Duration::from_millis(if bound { timing.election_max_ms } else { 0 });
        let vote_blocked_until = Instant::now() + promised;
        let recovery = Recovery::new(log.has_recovery_flag());
        if let Some(leader) = log.diverged_from() {
            recovery.diverge(Member::from_u64(leader));
        }
        let may_elect = !bound && !recovery.is_active() && log.vote_floor().is_none();
        let config = raft_config(timing, may_elect)?;
        let raft = Raft::new(me, config, network, store, machine).await?;
        if planted!(LeaderRestore) || planted!(PromiseForgotten) {
            plant_restart_bugs(&raft, &log, me).await;
        }
        Ok(Arc::new(Self {
            shard,
            metrics: raft.metrics(),
            raft,
            log,
            peers,
            proposals,
            timing,
            lease,
            promise,
            sleep,
            overlap: Mutex::default(),
            jitter: Duration::from_millis(jitter),
            lagging,
            votes,
            term_applied,
            membership_check: MembershipCheck::new(timing),
            recovery,
            recovery_wait,
            receiving: IncomingCheckpoint::default(),
            repair_source: RepairSource::default(),
            vote_blocked_until,
            may_elect: may_elect.into(),
            lease_limit,
        }))
    }

    /// Locks the engine's latest metrics.
    pub(super) fn metrics(&self) -> Ref<'_, RaftMetrics<Group>> {
        self.metrics.borrow_watched()
    }

    /// See [`vote_blocked`].
    pub(crate) fn is_vote_blocked(&self) -> bool {
        Instant::now() < self.vote_blocked_until
    }

    /// Returns whether this replica may start an election.
    pub(super) fn may_stand(&self) -> bool {
        !self.is_vote_blocked() && !self.recovery.is_active() && self.log.vote_floor().is_none()
    }

    /// Passes a vote request to the engine, which then ignores the lease of its current leader.
    pub(super) async fn vote_despite_lease(
        &self,
        mut request: VoteRequest<Group>,
    ) -> Result<VoteResponse<Group>, RaftError<Group>> {
        let current = self.raft.with_raft_state(|state| *state.vote_ref()).await?;
        request.leadership_transfer_from = Some(current);
        self.raft.vote(request).await
    }

    /// Returns whether this replica leads, and a quorum's promise to it has not ended.
    pub(super) fn is_supported(&self) -> bool {
        let promised = Length::Full.of(self.timing.election_max_ms);
        self.quorum_acked_at().is_some_and(|at| at.elapsed() < promised)
    }

    /// See [`Consensus::overlap`](crate::Consensus::overlap). The period starts with the first call
    /// after an early election was won.
    pub(crate) fn overlap(&self) -> Duration {
        if planted!(OverlapIgnored) {
            return Duration::ZERO;
        }
        let led = {
            let metrics = self.metrics();
            (metrics.state == ServerState::Leader).then_some(metrics.current_term)
        };
        let mut overlap = self.overlap.lock();
        if let Some(term) = led.filter(|term| self.promise.is_early_election(*term))
            && overlap.is_none_or(|(known, _)| known != term)
        {
            let max = self.timing.election_max_ms;
            *overlap = Some((term, Instant::now() + Length::Full.of(max) - Length::Short.of(max)));
        }
        overlap.map_or(Duration::ZERO, |(_, end)| end.saturating_duration_since(Instant::now()))
    }

    /// Returns how long writes wait for a lapsed lease. By then a quorum that has lost this leader
    /// has elected another.
    pub(crate) fn whole_grace(&self) -> Duration {
        2 * Length::Full.of(self.timing.election_max_ms)
    }

    /// Prepares for a change of the group's leader or members. The next leader would not know of
    /// an overlap, so this waits for its end.
    pub(super) async fn prepare_change(&self) {
        let overlap = self.overlap();
        if !overlap.is_zero() {
            tokio::time::sleep(overlap).await;
        }
        self.sleep.wake();
        self.sleep.wake_for_write(&self.raft).await;
    }

    /// Handles a sleeping leader's beat, and returns whether it is accepted.
    pub(super) fn accept_beat(&self, from: Member, beat: Beat) -> bool {
        let state = self.log.state();
        let last = Some(LogId { term: beat.term, index: beat.index });
        let is_accepted = (state.applied, state.last) == (last, last)
            && !self.recovery.is_active()
            && self.log.check_open().is_ok()
            && self.promise.accept_beat(from, beat.term, self.jitter);
        if is_accepted {
            self.membership_check.contacted();
        }
        is_accepted
    }

    /// Returns whether the replica needs no timer before the next beat.
    pub(super) fn may_stay_asleep(&self) -> bool {
        let margin = Duration::from_millis(2 * self.timing.heartbeat_ms);
        if self.sleep.leading().is_none() {
            return self.promise.had_beat(margin);
        }
        if planted!(LeaderOversleeps) {
            return true;
        }
        self.owns_for(&self.metrics(), true) > margin
    }

    /// Drops the state of copies that the other side has abandoned.
    pub(super) fn forget_idle_transfers(&self) {
        self.repair_source.forget_idle();
        self.receiving.forget_idle();
    }

    pub(crate) fn me(&self) -> Member {
        self.peers.me()
    }

    /// Returns the group's status as seen by this replica.
    pub(crate) fn status(&self) -> GroupStatus {
        let metrics = self.metrics();
        let empty = RaftMembership::default();
        let outside = self.membership_check.is_outside();
        // A removed replica's view of the membership is obsolete, so hide it.
        let membership = if outside { &empty } else { metrics.membership_config.membership() };
        let voters = members(membership.voter_ids());
        let mut status = GroupStatus::outside(self.shard);
        status.role = self.role_in(&metrics, outside);
        status.leader = self.leader(&metrics);
        status.term = Term(metrics.current_term);
        status.voters = voters;
        let agreed = *metrics.membership_config.log_id() <= metrics.last_applied;
        status.changing = !outside && (!agreed || membership.get_joint_config().len() > 1);
        status.learners = members(membership.non_write_voter_ids());
        status.last_index = metrics.last_log_index;
        status.applied_index = metrics.last_applied.map(|id| id.index);
        status.applied = position_of(status.applied_index);
        let replication = metrics.replication.iter().flatten();
        status.replicated =
            replication.map(|(id, at)| (Member::from_u64(*id), at.map(|id| id.index))).collect();
        status.replicated.remove(&self.me());
        status.copied = self.lagging.copied();
        status.forgetful = self.lagging.forgetful();
        status.forgetful.retain(|member| membership.get_node(&member.to_u64()).is_some());
        let diverged = self.recovery.diverged_from();
        if !outside && diverged.is_none() {
            status.recovering = self.recovery.is_active();
            status.waiting_for = self.recovery.waiting_for();
        }
        let failure = metrics.running_state.as_ref().err().map(ToString::to_string);
        status.problem = failure.or(diverged.map(two_histories));
        status
    }

    /// Returns the role alone, which is much cheaper than the whole status.
    pub(crate) fn role(&self) -> Role {
        self.role_in(&self.metrics(), self.membership_check.is_outside())
    }

    fn role_in(&self, metrics: &RaftMetrics<Group>, is_outside: bool) -> Role {
        let membership = metrics.membership_config.membership();
        let me = self.me().to_u64();
        match metrics.state {
            _ if is_outside => Role::Outside,
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            _ if membership.get_joint_config().iter().any(|it| it.contains(&me)) => Role::Follower,
            ServerState::Learner if membership.get_node(&metrics.id).is_some() => Role::Learner,
            _ => Role::Outside,
        }
    }

    /// Returns the current leader, if there has been recent contact. The engine keeps reporting the
    /// last leader indefinitely, and keeps reporting itself even without a quorum.
    fn leader(&self, metrics: &RaftMetrics<Group>) -> Option<Member> {
        let leader = metrics.current_leader.map(Member::from_u64)?;
        let acked_at = self.last_quorum_ack(metrics);
        let silent = self.membership_check.is_silent()
            && acked_at.is_none_or(|at| self.membership_check.is_expired(at));
        (!silent && !self.membership_check.is_outside()).then_some(leader)
    }

    /// Returns when a quorum last acknowledged this replica, if it is the leader.
    pub(crate) fn quorum_acked_at(&self) -> Option<Instant> {
        self.last_quorum_ack(&self.metrics())
    }

    fn last_quorum_ack(&self, metrics: &RaftMetrics<Group>) -> Option<Instant> {
        let members = metrics.membership_config.membership();
        let leading = metrics.state == ServerState::Leader;
        leading.then(|| self.lease.seen_by_quorum(metrics.current_term, members)).flatten()
    }

    /// Returns whether this replica has applied all entries from before its current term.
    pub(super) fn is_complete(&self) -> bool {
        let term = self.metrics().current_term;
        self.log.state().applied.is_some_and(|id| id.term == term)
    }

    /// Returns whether this replica leads and owns the shard (see [`owns_for`](Self::owns_for)), or
    /// else which member leads.
    pub(super) fn ownership(&self, complete: bool) -> Ownership {
        let metrics = self.metrics();
        let me = self.me();
        if metrics.running_state.is_err() {
            return Ownership::Other { leader: None };
        }
        if let Some(leader) = self.membership_check.newer_leader(&metrics) {
            return Ownership::Other { leader: Some(leader) };
        }
        if metrics.state != ServerState::Leader {
            let leader = self.leader(&metrics).filter(|l| *l != me);
            return Ownership::Other { leader };
        }
        if self.owns_for(&metrics, complete) > Duration::ZERO {
            Ownership::Mine { term: Term(metrics.current_term) }
        } else {
            Ownership::Other { leader: None }
        }
    }

    /// Returns how much longer this leader owns the shard without further acknowledgements, which
    /// is as long as it is sure to be the only leader.
    ///
    /// The leader also owns the shard before it is `complete`, so that the claim can travel with
    /// the first entry of its term. The claim needs no lease, because a quorum must accept it
    /// anyway. It does wait for the engine, which accepts no writes until a quorum has acknowledged
    /// it, and the link's synthetic responses (`pipeline.rs`) count for that.
    ///
    /// A sole voter does not own the shard early: it has no one to wait for, and may continue under
    /// its existing epoch.
    pub(super) fn owns_for(&self, metrics: &RaftMetrics<Group>, complete: bool) -> Duration {
        let members = metrics.membership_config.membership();
        if complete {
            let seen = self.lease.seen_by_quorum(metrics.current_term, members);
            return self.lease.remaining(Length::Full, seen, self.lease_limit.get());
        }
        let me = self.me().to_u64();
        let votes = members.voter_ids().any(|voter| voter == me);
        let acked_at =
            metrics.last_quorum_acked.filter(|_| votes && members.voter_ids().count() > 1);
        let lease = Duration::from_millis(self.timing.election_max_ms);
        acked_at.map_or(Duration::ZERO, |at| lease.saturating_sub(at.elapsed()))
    }

    /// See [`Consensus::barrier`](crate::Consensus::barrier).
    pub(crate) async fn barrier(&self) -> Result<Position, JournalError> {
        let generation = self.lease.generation();
        let status = self.raft.server_metrics().borrow_watched().state;
        let (read, seen) = if status == ServerState::Leader {
            self.leader_read().await?
        } else {
            let leader = self.raft.current_leader().await.map(Member::from_u64);
            let leader = leader
                .filter(|leader| *leader != self.me())
                .ok_or_else(|| self.unavailable("no leader is known"))?;
            let timeout = Duration::from_millis(self.timing.election_max_ms);
            match self.peers.call(leader, self.shard, &Call::ReadIndex, timeout).await {
                Ok(Response::ReadIndex(Some(at))) => {
                    (Linearizer::new(self.me().to_u64(), at, None, None), None)
                }
                Ok(Response::Rejected(reason)) => return Err(self.unavailable(&reason)),
                Ok(_) => return Err(self.unavailable("unexpected response type")),
                Err(error) => return Err(self.unavailable(&error.to_string())),
            }
        };
        let timeout = Duration::from_secs(5);
        let ready = read.try_await_ready(&self.raft, Some(timeout)).await;
        let ready = ready.map_err(|fatal| self.unavailable(&fatal.to_string()))?;
        let ready = ready.map_err(|_| self.unavailable("this replica is lagging"))?;
        self.lease.cache(seen, generation);
        Ok(position_of(ready.applied().map(|id| id.index)))
    }

    /// See [`Consensus::on_all_voters`](crate::Consensus::on_all_voters).
    pub(crate) async fn on_all_voters(&self) -> Result<(), JournalError> {
        let applied = self.log.state().applied.map(|id| id.index);
        let mut metrics = self.raft.metrics();
        loop {
            let status = self.status();
            if status.role != Role::Leader {
                break;
            }
            let mut others = status.voters.iter().filter(|voter| **voter != self.me());
            if others.all(|voter| status.replicated.get(voter).copied().flatten() >= applied) {
                return Ok(());
            }
            if metrics.changed().await.is_err() {
                break;
            }
        }
        let reason = "committed, but not known to be on all replicas".into();
        Err(JournalError::OutcomeUnknown { shard: self.shard, reason })
    }

    /// See [`Consensus::is_confirmed`](crate::Consensus::is_confirmed).
    pub(crate) fn is_confirmed(&self, epoch: Term) -> bool {
        self.lease.is_cached_lease_valid(self.lease_limit.get())
            && self.log.state().epoch == epoch
            && !buggify("lease_unused")
    }

    /// See [`Consensus::has_lease`](crate::Consensus::has_lease).
    pub(crate) fn has_lease(&self) -> bool {
        self.lease.holds(self.quorum_acked_at(), self.lease_limit.get())
    }

    /// Returns the read index on the leader. Fails if this replica is not the leader or cannot
    /// confirm its leadership.
    pub(crate) async fn leader_read(&self) -> Result<Read, JournalError> {
        if planted!(StaleLeaderRead) {
            return Ok((self.read_at(self.log.state().applied.unwrap_or_default()), None));
        }
        if let Some(read) = self.sleeping_read() {
            return Ok(read);
        }
        // The lease is free, whereas asking a quorum costs a round trip.
        if !buggify("lease_unused")
            && let Ok(read) = self.raft.get_read_linearizer(ReadPolicy::LeaseRead).await
        {
            let seen = self.seen_by_quorum(&read).await;
            if self.lease.holds(seen, self.lease_limit.get()) {
                return Ok((read, seen));
            }
        }
        let timeout = Duration::from_millis(self.timing.election_max_ms * 2);
        match tokio::time::timeout(timeout, self.confirm_with_quorum()).await {
            Ok(Ok(read)) => Ok(read),
            Ok(Err(error)) => Err(self.unavailable(&error)),
            Err(_) => Err(self.unavailable("timed out waiting for a quorum")),
        }
    }

    /// Returns the read index of a sleeping leader with a valid lease. Its engine does not know of
    /// that lease. The leader wakes before it writes, votes or changes the group.
    fn sleeping_read(&self) -> Option<Read> {
        let beat = self.sleep.leading()?;
        let seen = self.quorum_acked_at();
        let last = LogId { term: beat.term, index: beat.index };
        let is_valid = self.lease.holds(seen, self.lease_limit.get())
            && self.log.state().last == Some(last)
            && self.sleep.leading() == Some(beat);
        is_valid.then(|| (self.read_at(last), seen))
    }

    /// Returns the read index for an entry that is already applied.
    fn read_at(&self, applied: LogId) -> Linearizer<Group> {
        let at = to_log_id(applied);
        Linearizer::new(self.me().to_u64(), at, None, Some(at))
    }

    /// Returns the read index once a quorum has acknowledged requests that were sent after this
    /// call.
    async fn confirm_with_quorum(&self) -> Result<Read, String> {
        let since = Instant::now();
        let asked = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        let read = asked.map_err(|error| error.to_string())?;
        loop {
            let acked = self.lease.next_ack();
            let seen = self.seen_by_quorum(&read).await;
            if seen >= Some(since) {
                return Ok((read, seen));
            }
            acked.await;
        }
    }

    /// Calls [`Lease::seen_by_quorum`] with the read's term and the engine's membership, queried
    /// after the read.
    ///
    /// A leader that is being removed is no longer a voter, so a sole remaining voter is elected
    /// immediately, without waiting for any lease. With an outdated membership, this causes a stale
    /// read.
    async fn seen_by_quorum(&self, read: &Linearizer<Group>) -> Option<Instant> {
        // A leader's read index is always in its own term.
        let lease = self.lease.clone();
        let term = read.read_log_id().committed_leader_id().term;
        let check = move |state: &openraft::RaftState<Group>| {
            lease.seen_by_quorum(term, state.membership_state.effective().membership())
        };
        self.raft.with_raft_state(check).await.ok().flatten()
    }

    fn unavailable(&self, reason: &str) -> JournalError {
        JournalError::Unavailable { shard: self.shard, reason: reason.to_owned() }
    }

    /// Returns whether every member has the log up to `index`. Only the leader knows that, so a
    /// follower assumes it of the members that it has a link to.
    pub(crate) fn is_on_all(&self, index: u64) -> bool {
        let metrics = self.metrics().clone();
        let has = |member: u64| match &metrics.replication {
            Some(all) => all.get(&member).copied().flatten().is_some_and(|at| at.index >= index),
            None => self.peers.is_up(Member::from_u64(member)),
        };
        let mut members = metrics.membership_config.membership().nodes();
        members.all(|(id, _)| *id == metrics.id || has(*id))
    }

    /// Lets the engine purge entries up to `upto` that no live member needs, and entries up to
    /// `must` in any case.
    pub(crate) async fn purge(&self, upto: u64, must: u64) {
        // A sleeping leader's streams to disconnected members hold on to their entries.
        self.sleep.wake();
        let sent_to =
            |member| self.metrics().replication.as_ref().is_some_and(|it| it.contains_key(&member));
        let upto = self.lagging.reached(sent_to).map_or(upto, |at| upto.min(at)).max(must);
        let covered = || self.metrics().snapshot.is_some_and(|at| at.index >= upto);
        if !covered() && self.raft.trigger().snapshot().await.is_err() {
            return;
        }
        let mut metrics = self.raft.metrics();
        let until = Instant::now() + Duration::from_secs(1);
        while !covered() {
            match tokio::time::timeout_at(until, metrics.changed()).await {
                Ok(Ok(())) => {}
                _ => break,
            }
        }
        // The engine purges nothing beyond its snapshot.
        let cut = self.metrics().snapshot;
        // An error means that the engine has stopped, so there is nothing to purge.
        let _ = self.raft.trigger().purge_log(upto).await;
        self.lagging.release(cut.map_or(0, |cut| must.min(cut.index)));
    }
}

/// Returns the last position that an entry with this index can have.
fn position_of(index: Option<u64>) -> Position {
    index.map_or(Position::ZERO, |index| Position::new(index, u16::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restarted replica waits out the leader's lease if the single voter on its disk is another
    /// node.
    #[test]
    fn only_sole_voter_skips_restart_wait() {
        let stored = |voters: &[u64]| {
            let members =
                RaftMembership::new_with_defaults(vec![voters.iter().copied().collect()], [1, 2]);
            Some(StoredMembership::new(None, members))
        };
        assert!(is_sole_voter(stored(&[1]), 1));
        assert!(!is_sole_voter(stored(&[1]), 2));
        assert!(!is_sole_voter(stored(&[1, 2]), 1));
        assert!(!is_sole_voter(None, 1));
    }
}
