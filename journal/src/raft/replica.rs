//! One replica of a group: its parts, how it is, and reads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use openraft::{
    Instant as _, RaftMetrics, ReadPolicy, ServerState,
    async_runtime::watch::WatchReceiver,
    raft::linearizable_read::{Linearizer, ReadLogId},
};
use ractor::ActorProcessingErr;
use tokio::{sync::Notify, time::Instant};

use super::{
    checkpoint::Receiving,
    lagging::Behind,
    lease::{Lease, LeaseLimit},
    log_store::{Alarm, Store},
    membership_check::Standing,
    network::Network,
    peers::Peers,
    propose::Proposals,
    repair::Giving,
    state_machine::Machine,
    status::{GroupStatus, Role, Timing},
    types::{
        Group, RaftMembership, StoredMembership, decode_vote, members, raft_config,
        stored_membership,
    },
    votes::Votes,
    wire::{Answer, Call},
};
use crate::{
    buggify::buggify,
    error::JournalError,
    id::{Position, ShardId, Term},
    journal::Ownership,
    log::group_log::GroupLog,
    transport::Member,
};

type Raft = openraft::Raft<Group, Machine>;

/// A replica's parts.
pub(crate) struct Replica {
    pub(crate) shard: ShardId,
    pub(crate) raft: Raft,
    pub(crate) log: GroupLog,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) timing: Timing,
    pub(super) lease: Arc<Lease>,
    pub(super) behind: Arc<Behind>,
    pub(super) votes: Arc<Votes>,
    /// Told when all is applied that was before a leadership.
    pub(super) begun: Arc<Notify>,
    pub(crate) standing: Standing,
    /// A checkpoint that is being received.
    pub(crate) receiving: Receiving,
    /// What a replica gets whose files are damaged.
    pub(crate) giving: Giving,
    /// Before this, no vote is given, and none is asked for: see [`bound`].
    pub(super) bound_until: Instant,
    lease_limit: Arc<LeaseLimit>,
}

/// What a replica is made from.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) log: GroupLog,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) lease_limit: Arc<LeaseLimit>,
    pub(crate) timing: Timing,
    pub(crate) alarm: Alarm,
}

/// Where to read, and when a quorum last saw no other leader, where that is known.
type Read = (Linearizer<Group>, Option<Instant>);

/// Whether a leader may count on this replica that it heard of before its process was restarted. A leader
/// that was answered reads without asking for as long as its lease runs, on the word of those who
/// answered that they elect nobody else meanwhile. They must keep it over a restart; as it is not on
/// disk, everybody who votes with others and has a vote on disk waits for one lease.
fn bound(log: &GroupLog, me: u64) -> bool {
    // A vote that was not synced is hardly ever missed by one who waits: that bug is planted without
    // the wait.
    #[cfg(feature = "planted")]
    if crate::planted::is(crate::planted::Planted::VoteNotSynced)
        || crate::planted::is(crate::planted::Planted::PromiseForgotten)
    {
        return false;
    }
    let state = log.state();
    let Some(vote) = &state.vote else { return false };
    let own = decode_vote(vote).is_some_and(|vote| vote.leader_id.voted_for == me);
    !(own && votes_alone(stored_membership(&state.membership), me))
}

/// Whether a replica was its group's only voter, as far as its disk knows. What is applied is on disk a while later:
/// one that followed a single voter may vote itself by now, and one that voted alone may have voted for another.
fn votes_alone(stored: Option<StoredMembership>, me: u64) -> bool {
    stored.is_some_and(|stored| stored.membership().voter_ids().eq([me]))
}

impl Replica {
    pub(super) async fn new(parts: Parts) -> Result<Arc<Self>, ActorProcessingErr> {
        let Parts { log, peers, proposals, lease_limit, timing, alarm } = parts;
        let shard = log.shard();
        let patience = Duration::from_millis(timing.election_max_ms * 2);
        let me = peers.me().to_u64();
        let lease = Arc::new(Lease::new(me, timing));
        let behind = Arc::new(Behind::default());
        let votes = Arc::new(Votes::default());
        let network = Network {
            peers: peers.clone(),
            log: log.clone(),
            shard,
            patience,
            lease: lease.clone(),
            behind: behind.clone(),
            votes: votes.clone(),
        };
        let store = Store::new(log.clone(), proposals.clone(), alarm.clone(), lease.clone());
        let begun = Arc::new(Notify::new());
        let applier = log.take_over().await;
        let machine = Machine::new(log.clone(), applier, begun.clone(), alarm);
        let bound = bound(&log, me);
        let promised = Duration::from_millis(if bound { timing.election_max_ms } else { 0 });
        let bound_until = Instant::now() + promised;
        let raft = Raft::new(me, raft_config(timing, !bound)?, network, store, machine).await?;
        let receiving = Receiving::default();
        Ok(Arc::new(Self {
            shard,
            raft,
            log,
            peers,
            proposals,
            timing,
            lease,
            behind,
            votes,
            begun,
            standing: Standing::new(timing),
            receiving,
            giving: Giving::default(),
            bound_until,
            lease_limit,
        }))
    }

    /// See [`bound`].
    pub(crate) fn is_bound(&self) -> bool {
        Instant::now() < self.bound_until
    }

    pub(crate) fn me(&self) -> Member {
        self.peers.me()
    }

    /// How the group is, as this replica sees it.
    pub(crate) fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let nobody = RaftMembership::default();
        let outside = self.standing.is_outside();
        // Who belonged to it when this replica did, nobody needs to know.
        let membership = if outside { &nobody } else { metrics.membership_config.membership() };
        let voters = members(membership.voter_ids());
        let mut status = GroupStatus::outside(self.shard);
        status.role = match metrics.state {
            _ if outside => Role::Outside,
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            _ if voters.contains(&self.me()) => Role::Follower,
            ServerState::Learner if membership.get_node(&metrics.id).is_some() => Role::Learner,
            _ => Role::Outside,
        };
        status.leader = self.leader(&metrics);
        status.term = Term(metrics.current_term);
        status.voters = voters;
        let agreed = *metrics.membership_config.log_id() <= metrics.last_applied;
        status.changing = !outside && (!agreed || membership.get_joint_config().len() > 1);
        status.learners = members(membership.learner_ids());
        status.last_index = metrics.last_log_index;
        status.applied_index = metrics.last_applied.map(|id| id.index);
        status.applied = position_of(status.applied_index);
        let replication = metrics.replication.iter().flatten();
        let matched = |(id, at): (&u64, &Option<_>)| {
            let at: &Option<super::types::RaftLogId> = at;
            (Member::from_u64(*id), at.as_ref().map(|id| id.index))
        };
        status.replicated = replication.map(matched).collect::<BTreeMap<_, _>>();
        status.replicated.remove(&self.me());
        status.copied = self.behind.copied();
        status.forgetful = self.behind.forgetful();
        status.forgetful.retain(|member| membership.get_node(&member.to_u64()).is_some());
        status.problem = metrics.running_state.as_ref().err().map(ToString::to_string);
        status
    }

    /// Who leads. The engine goes on naming the last one that it heard of, however long ago that was; and
    /// itself, whether a quorum hears it or not.
    fn leader(&self, metrics: &RaftMetrics<Group>) -> Option<Member> {
        let leader = metrics.current_leader.map(Member::from_u64)?;
        let heard = self.heard_of_quorum(metrics);
        let silent = self.standing.is_silent() && heard.is_none_or(|at| self.standing.is_past(at));
        (!silent && !self.standing.is_outside()).then_some(leader)
    }

    /// As the leader: when a quorum was last heard of.
    pub(crate) fn led_at(&self) -> Option<Instant> {
        let metrics = self.raft.metrics();
        self.heard_of_quorum(&metrics.borrow_watched())
    }

    fn heard_of_quorum(&self, metrics: &RaftMetrics<Group>) -> Option<Instant> {
        let members = metrics.membership_config.membership();
        let leading = metrics.state == ServerState::Leader;
        leading.then(|| self.lease.seen_by_quorum(metrics.current_term, members)).flatten()
    }

    /// Whether this replica has applied all that came before the term that it knows.
    pub(super) fn is_complete(&self) -> bool {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.log.state().applied.is_some_and(|id| id.term == term)
    }

    /// Whether this replica leads and owns the shard, see [`owns_for`](Self::owns_for); and who leads else.
    pub(super) fn ownership(&self, complete: bool) -> Ownership {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let me = self.me();
        if metrics.running_state.is_err() {
            return Ownership::Other { leader: None };
        }
        if let Some(leader) = self.standing.newer_leader(&metrics) {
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

    /// For how long this leader owns the shard, if it hears no more: for as long as it can count on being the
    /// only one.
    ///
    /// Before it is `complete` it owns the shard too, so that the claim goes with the first entry of the
    /// leadership. That waits for no lease, as a quorum must take it anyway; but for the engine, which
    /// takes nothing before it has heard of a quorum. What the link answers itself (`pipeline.rs`) counts for
    /// that. Only where the log has fewer than eight entries from before the election, the claim waits for a
    /// real answer: the engine's first request has the new entry as well then. And who votes alone waits for
    /// nobody, and may go on under an epoch that it has.
    pub(super) fn owns_for(&self, metrics: &RaftMetrics<Group>, complete: bool) -> Duration {
        let members = metrics.membership_config.membership();
        if complete {
            let seen = self.lease.seen_by_quorum(metrics.current_term, members);
            return self.lease.left(seen, self.lease_limit.get());
        }
        let me = self.me().to_u64();
        let votes = members.voter_ids().any(|voter| voter == me);
        let heard = metrics.last_quorum_acked.filter(|_| votes && members.voter_ids().count() > 1);
        let lease = Duration::from_millis(self.timing.election_max_ms);
        heard.map_or(Duration::ZERO, |at| lease.saturating_sub(at.elapsed()))
    }

    /// See [`Journal::barrier`](crate::Journal::barrier).
    pub(crate) async fn barrier(&self) -> Result<Position, JournalError> {
        let doubts = self.lease.doubts();
        let status = self.raft.server_metrics().borrow_watched().state;
        let (read, seen) = if status == ServerState::Leader {
            self.leader_read().await?
        } else {
            let leader = self.raft.current_leader().await.map(Member::from_u64);
            let leader = leader
                .filter(|leader| *leader != self.me())
                .ok_or_else(|| self.unavailable("no leader is known"))?;
            let patience = Duration::from_millis(self.timing.election_max_ms);
            let call = Call::ReadIndex;
            match self.peers.call(leader, self.shard, &call, patience).await {
                Ok(Answer::ReadIndex(Some(at))) => {
                    (Linearizer::new(self.me().to_u64(), ReadLogId::from_log_id(at), None), None)
                }
                Ok(Answer::Refused(why)) => return Err(self.unavailable(&why)),
                Ok(_) => return Err(self.unavailable("an answer to something else")),
                Err(error) => return Err(self.unavailable(&error.to_string())),
            }
        };
        let patience = Duration::from_secs(5);
        match read.try_await_ready(&self.raft, Some(patience)).await {
            Ok(Ok(ready)) => {
                self.lease.know(seen, doubts);
                Ok(position_of(ready.applied().map(|id| id.index)))
            }
            Ok(Err(_)) => Err(self.unavailable("this replica lags behind")),
            Err(fatal) => Err(self.unavailable(&fatal.to_string())),
        }
    }

    /// See [`Journal::is_confirmed`](crate::Journal::is_confirmed).
    pub(crate) fn is_confirmed(&self, epoch: Term) -> bool {
        self.lease.is_known(self.lease_limit.get())
            && self.log.state().epoch == epoch
            && !buggify("lease_unused")
    }

    /// Where to read at the leader; an error where this replica is not, or nobody says that it still is.
    pub(crate) async fn leader_read(&self) -> Result<Read, JournalError> {
        #[cfg(feature = "planted")]
        if crate::planted::is(crate::planted::Planted::StaleLeaderRead) {
            let applied = self.log.state().applied.unwrap_or_default();
            let at = ReadLogId::from_log_id(super::types::to_log_id(applied));
            let applied = Some(super::types::to_log_id(applied));
            return Ok((Linearizer::new(self.me().to_u64(), at, applied), None));
        }
        // The lease costs nothing; asking a quorum costs a round trip.
        if !buggify("lease_unused")
            && let Ok(read) = self.raft.get_read_linearizer(ReadPolicy::LeaseRead).await
        {
            let seen = self.seen_by_quorum(&read).await;
            if self.lease.holds(seen, self.lease_limit.get()) {
                return Ok((read, seen));
            }
        }
        let patience = Duration::from_millis(self.timing.election_max_ms * 2);
        match tokio::time::timeout(patience, self.ask_quorum()).await {
            Ok(Ok(read)) => Ok(read),
            Ok(Err(error)) => Err(self.unavailable(&error)),
            Err(_) => Err(self.unavailable("no quorum answers")),
        }
    }

    /// Where to read, once a quorum has seen requests that were sent after this was called.
    async fn ask_quorum(&self) -> Result<Read, String> {
        let since = Instant::now();
        let asked = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        let read = asked.map_err(|error| error.to_string())?;
        loop {
            let answered = self.lease.next_answer();
            let seen = self.seen_by_quorum(&read).await;
            if seen >= Some(since) {
                return Ok((read, seen));
            }
            answered.await;
        }
    }

    /// See [`Lease::seen_by_quorum`], in the term of a read and with the members of the engine's, asked
    /// after it. A leader that is leaving has no vote, and then the only voter that stays is elected at
    /// once, without waiting for anybody: seen in simulation as a stale read.
    async fn seen_by_quorum(&self, read: &Linearizer<Group>) -> Option<Instant> {
        // What a leader reads up to is always of its own term.
        let (lease, term) = (self.lease.clone(), read.read_log_id().committed_leader_id().term);
        let look = move |state: &openraft::RaftState<Group>| {
            lease.seen_by_quorum(term, state.membership_state.effective().membership())
        };
        self.raft.with_raft_state(look).await.ok().flatten()
    }

    fn unavailable(&self, reason: &str) -> JournalError {
        JournalError::Unavailable { shard: self.shard, reason: reason.to_owned() }
    }

    /// Lets the engine forget entries up to `upto`, as far as no member needs them that is up; but up to `must`
    /// whoever does.
    pub(crate) async fn purge(&self, upto: u64, must: u64) {
        let sent_to = |member: u64| {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.replication.as_ref().is_some_and(|others| others.contains_key(&member))
        };
        let upto = self.behind.reached(sent_to).map_or(upto, |at| upto.min(at)).max(must);
        let covered = |replica: &Self| {
            let metrics = replica.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.snapshot.is_some_and(|at| at.index >= upto)
        };
        if !covered(self) && self.raft.trigger().snapshot().await.is_err() {
            return;
        }
        let mut metrics = self.raft.metrics();
        let until = Instant::now() + Duration::from_secs(1);
        while !covered(self) {
            match tokio::time::timeout_at(until, metrics.changed()).await {
                Ok(Ok(())) => {}
                _ => break,
            }
        }
        // The engine forgets nothing after that.
        let cut = self.raft.metrics().borrow_watched().snapshot;
        // An error means that the engine has stopped: there is nothing to purge.
        let _ = self.raft.trigger().purge_log(upto).await;
        self.behind.release(cut.map_or(0, |cut| must.min(cut.index)));
    }
}

/// The last position that an entry with this index can have.
fn position_of(index: Option<u64>) -> Position {
    index.map_or(Position::ZERO, |index| Position::new(index, u16::MAX))
}

#[cfg(test)]
mod tests {
    use openraft::{EmptyNode, Membership};

    use super::*;

    /// Cause: a replica did not wait after a restart where its disk knew of one voter, whoever that was.
    /// Consequence: one that had become a voter since could help to elect another leader while the first still
    /// answered reads on its lease. Fix: only who votes alone need not wait.
    #[test]
    fn only_who_votes_alone_owes_nobody_a_promise() {
        let stored = |voters: &[u64]| {
            let nodes = BTreeMap::from([(1, EmptyNode {}), (2, EmptyNode {})]);
            let voters = voters.iter().copied().collect();
            let members = Membership::new(vec![voters], nodes).expect("valid");
            Some(StoredMembership::new(None, members))
        };
        assert!(votes_alone(stored(&[1]), 1));
        assert!(!votes_alone(stored(&[1]), 2));
        assert!(!votes_alone(stored(&[1, 2]), 1));
        assert!(!votes_alone(None, 1));
    }
}
