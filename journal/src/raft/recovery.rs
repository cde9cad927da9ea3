//! What a replica may do after its node has discarded a tail of the log.
//!
//! A torn write and damage to the last group commit look the same, so the replica may have lost
//! entries that it had acknowledged, and a vote. It recovers in two phases:
//!
//! 1. It takes no part in the group until the other replicas have told it a *target*: a log id that
//!    is at least that of every committed entry that it can have lost.
//! 2. It follows leaders again, but until its own log reaches the target, it starts no election and
//!    votes only for candidates whose logs reach it.
//!
//! A replica whose history has [diverged](super::divergence) takes no part, even after a restart.
//!
//! This module holds the state and the rules. `recovery_query.rs` asks the other replicas.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    types::{RaftLogId, RaftMembership, members},
    wire::LogEnd,
};
use crate::transport::Member;

/// How many terms a replica leaves out when it skips absent voters. They may have led terms that it
/// has forgotten, and they recognize the gap if they return.
pub(super) const TERM_GAP: u64 = 1 << 12;
/// The least that a skipped voter sees of that gap, which its own terms shorten.
pub(super) const MIN_TERM_GAP: u64 = TERM_GAP / 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Asking,
    CatchingUp { target: Option<RaftLogId> },
    Done,
    Diverged { leader: Member },
}

/// A replica's progress in recovering from a discarded tail.
pub(crate) struct Recovery {
    state: Mutex<State>,
    /// Notified when another round of queries is likely to make progress.
    pub(super) woken: Notify,
}

struct State {
    phase: Phase,
    /// The members whose requests were refused. They may be unknown to this replica's log.
    contacts: BTreeSet<Member>,
    waiting_for: BTreeSet<Member>,
    skip_absent: bool,
}

impl Recovery {
    pub(super) fn new(needed: bool) -> Self {
        let phase = if needed { Phase::Asking } else { Phase::Done };
        let (contacts, waiting_for) = Default::default();
        let state = State { phase, contacts, waiting_for, skip_absent: false };
        Self { state: Mutex::new(state), woken: Notify::new() }
    }

    pub(super) fn is_active(&self) -> bool {
        self.state.lock().phase != Phase::Done
    }

    pub(super) fn is_asking(&self) -> bool {
        self.state.lock().phase == Phase::Asking
    }

    /// Returns whether the replica may accept a request from a leader. Until it has a target, it
    /// may have forgotten voting for that leader's successor.
    pub(super) fn may_follow(&self, leader: Member) -> bool {
        let mut state = self.state.lock();
        if state.phase != Phase::Asking {
            return !matches!(state.phase, Phase::Diverged { .. });
        }
        state.contacts.insert(leader);
        self.woken.notify_one();
        false
    }

    /// Returns whether the replica may vote for a candidate whose log ends at `last`.
    pub(super) fn may_vote(&self, candidate: Member, last: Option<RaftLogId>) -> bool {
        self.may_follow(candidate) && self.is_reached_by(last)
    }

    /// Returns whether a log that ends at `last` has all committed entries that were lost.
    pub(super) fn is_reached_by(&self, last: Option<RaftLogId>) -> bool {
        match self.state.lock().phase {
            Phase::Asking | Phase::Diverged { .. } => false,
            Phase::CatchingUp { target } => last >= target,
            Phase::Done => true,
        }
    }

    /// Sets the target, unless a lower one is known. Every target is sufficient, and the entry of a
    /// higher one may have been uncommitted and since have disappeared.
    pub(super) fn set_target(&self, new: Option<RaftLogId>) {
        let mut state = self.state.lock();
        state.phase = match state.phase {
            Phase::Asking => Phase::CatchingUp { target: new },
            Phase::CatchingUp { target } => Phase::CatchingUp { target: target.min(new) },
            ended @ (Phase::Done | Phase::Diverged { .. }) => ended,
        };
        state.waiting_for.clear();
    }

    pub(super) fn finish(&self) {
        let mut state = self.state.lock();
        if !matches!(state.phase, Phase::Diverged { .. }) {
            state.phase = Phase::Done;
        }
        state.waiting_for.clear();
    }

    /// Returns `false`, and does nothing, if the replica has diverged before.
    pub(super) fn diverge(&self, leader: Member) -> bool {
        let phase = &mut self.state.lock().phase;
        let is_first = !matches!(phase, Phase::Diverged { .. });
        if is_first {
            *phase = Phase::Diverged { leader };
        }
        is_first
    }

    /// Returns the leader whose history differs from this replica's.
    pub(super) fn diverged_from(&self) -> Option<Member> {
        let Phase::Diverged { leader } = self.state.lock().phase else { return None };
        Some(leader)
    }

    pub(super) fn contacts(&self) -> BTreeSet<Member> {
        self.state.lock().contacts.clone()
    }

    pub(super) fn waiting_for(&self) -> BTreeSet<Member> {
        self.state.lock().waiting_for.clone()
    }

    pub(super) fn wait_for(&self, absent: BTreeSet<Member>) {
        self.state.lock().waiting_for = absent;
    }

    /// Stops waiting for absent voters. Returns `false`, and does nothing, if there are none.
    pub(super) fn skip_absent(&self) -> bool {
        let mut state = self.state.lock();
        let is_waiting = !state.waiting_for.is_empty();
        state.skip_absent |= is_waiting;
        self.woken.notify_one();
        is_waiting
    }

    pub(super) fn skips_absent(&self) -> bool {
        self.state.lock().skip_absent
    }
}

/// Describes a replica that has refused a leader.
pub(super) fn two_histories(leader: Member) -> String {
    format!(
        "the shard has two histories: node {leader} leads it without writes that this node may have \
         acknowledged, as after a start from an old copy or after skip-absent-voters. This node keeps \
         its own and takes no part. Copy this directory first. Force a new cluster from it to keep \
         them, or empty it to follow node {leader}"
    )
}

/// The conclusions from one round of queries.
pub(super) struct Survey {
    /// The voters according to the most up-to-date log.
    pub(super) voters: BTreeSet<Member>,
    /// The voters that have not responded and may still have their disks.
    pub(super) absent: BTreeSet<Member>,
    /// Whether the voters that have responded form a quorum.
    pub(super) has_quorum: bool,
    /// The end of the most up-to-date log among them. This is a target if no voter is absent.
    pub(super) last: Option<RaftLogId>,
}

impl Survey {
    /// Evaluates the responses, which include this replica's own. `linked` are the connected peers.
    /// Returns `None` if no replica knows the group's membership.
    pub(super) fn new(ends: &BTreeMap<Member, LogEnd>, linked: &[Member]) -> Option<Self> {
        // The lost entries may have changed the membership, so this replica's view is not enough.
        let informed = ends.values().filter(|end| end.members.voter_ids().next().is_some());
        let membership: &RaftMembership = &informed.max_by_key(|end| end.last)?.members;
        let voters = members(membership.voter_ids());
        let is_replaced = |voter: &Member| {
            let newer = voter.incarnation + 1..Member::JOINING;
            linked.iter().any(|peer| peer.node == voter.node && newer.contains(&peer.incarnation))
        };
        let is_absent = |voter: &Member| !ends.contains_key(voter) && !is_replaced(voter);
        let has_majority = |config: &BTreeSet<u64>| {
            let present = config.iter().filter(|id| ends.contains_key(&Member::from_u64(**id)));
            2 * present.count() > config.len()
        };
        Some(Self {
            absent: voters.iter().copied().filter(is_absent).collect(),
            has_quorum: membership.get_joint_config().iter().all(has_majority),
            last: voters.iter().filter_map(|voter| ends.get(voter)?.last).max(),
            voters,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        log::format::entry::LogId,
        raft::types::{RaftVote, to_log_id},
    };

    fn member(node: u32) -> Member {
        Member::new(node, 1)
    }

    fn at(index: u64) -> Option<RaftLogId> {
        Some(to_log_id(LogId { term: 1, index }))
    }

    fn end(node: u32, index: u64, configs: &[&[u32]]) -> (Member, LogEnd) {
        let ids = |nodes: &&[u32]| nodes.iter().map(|node| member(*node).to_u64()).collect();
        let members = RaftMembership::new_with_defaults(configs.iter().map(ids).collect(), []);
        (member(node), LogEnd { vote: RaftVote::new(1, 0), last: at(index), members })
    }

    #[test]
    fn voters_come_from_the_most_up_to_date_log() {
        let old: &[&[u32]] = &[&[1, 2, 3]];
        let ends = [end(1, 5, old), end(2, 7, &[&[1, 2, 3], &[1, 4, 5]]), end(3, 5, old)];
        let survey = Survey::new(&ends.into(), &[]).expect("a membership is known");
        assert_eq!(survey.absent, [member(4), member(5)].into());
        assert_eq!((survey.has_quorum, survey.last), (false, at(7)));
    }

    #[test]
    fn learner_does_not_set_the_target() {
        let voters: &[&[u32]] = &[&[1, 2]];
        let ends = [end(1, 5, voters), end(2, 6, voters), end(3, 9, voters)];
        assert_eq!(Survey::new(&ends.into(), &[]).expect("a membership is known").last, at(6));
    }

    #[test]
    fn voter_whose_disk_was_replaced_is_not_awaited() {
        let voters: &[&[u32]] = &[&[1, 2, 3]];
        let ends = [end(1, 5, voters), end(2, 6, voters)].into();
        let absent = |peer| Survey::new(&ends, &[peer]).expect("a membership is known").absent;
        assert_eq!(absent(member(3)), [member(3)].into(), "linked but silent");
        assert_eq!(absent(Member::new(3, Member::JOINING)), [member(3)].into(), "not admitted");
        assert_eq!(absent(Member::new(3, 2)), BTreeSet::new());
    }

    #[test]
    fn votes_go_only_to_logs_that_reach_the_target() {
        let recovery = Recovery::new(true);
        assert!(!recovery.may_follow(member(2)) && !recovery.may_vote(member(2), at(99)));
        recovery.set_target(at(7));
        recovery.set_target(at(8));
        assert!(recovery.may_follow(member(2)));
        assert!(!recovery.may_vote(member(2), at(6)) && recovery.may_vote(member(2), at(7)));
    }
}
