//! A check of whether a replica that no longer receives messages still belongs to its group.
//!
//! A removed replica is sent nothing, not even the entry that removes it. If it was partitioned or
//! restarting at the time, it would keep its old view forever, reporting a long-dead leader or
//! starting elections that it cannot win. A replica that has had no contact with a leader for a
//! while therefore asks its peers for the membership.
//!
//! Only the newest response counts, and only if it is newer than the replica's own view. Each
//! response includes the responder's commit point. If that is beyond the entry that the asking
//! replica's membership comes from, that entry is either in the responder's log or will never be
//! committed. A response from a lagging replica therefore changes nothing.
//!
//! The result is only advisory. It is shown in the status, any message from a leader overrides it,
//! and elections ignore it.

use std::time::Duration;

use openraft::RaftMetrics;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{
    status::Timing,
    types::{Group, RaftVote},
};
use crate::transport::Member;

/// A replica discards its view of the leader after this many maximum election timeouts without
/// contact.
const SILENCE_ELECTION_TIMEOUTS: u32 = 4;

/// A replica's record of its last contact with its group.
pub(crate) struct MembershipCheck {
    pub(super) silence: Duration,
    contact: Mutex<Contact>,
    /// The last member that sent a request as leader, and its term.
    latest_leader: Mutex<Option<(u64, Member)>>,
    /// Notified when a leader with a newer term makes contact.
    pub(super) leader_changed: Notify,
    /// Arrival time of the latest leader request that the engine accepted.
    followed: Mutex<Option<Instant>>,
}

struct Contact {
    contacted: Instant,
    outside: bool,
}

impl MembershipCheck {
    pub(crate) fn new(timing: Timing) -> Self {
        let silence = Duration::from_millis(timing.election_max_ms) * SILENCE_ELECTION_TIMEOUTS;
        Self {
            silence,
            contact: Mutex::new(Contact { contacted: Instant::now(), outside: false }),
            latest_leader: Mutex::default(),
            leader_changed: Notify::new(),
            followed: Mutex::default(),
        }
    }

    /// Records a leader's request before the engine handles it, which can take as long as
    /// persisting a vote.
    pub(crate) fn observe_leader(&self, vote: &RaftVote) {
        let mut latest_leader = self.latest_leader.lock();
        let term = vote.leader_id.term;
        if vote.committed && latest_leader.is_none_or(|(last, _)| last < term) {
            *latest_leader = Some((term, Member::from_u64(vote.leader_id.voted_for)));
            self.contacted();
            self.leader_changed.notify_one();
        }
    }

    /// Returns the leader if the engine does not know about it yet.
    pub(super) fn newer_leader(&self, known: &RaftMetrics<Group>) -> Option<Member> {
        let (term, leader) = (*self.latest_leader.lock())?;
        let unknown = term == known.current_term && known.current_leader.is_none();
        (term > known.current_term || unknown).then_some(leader)
    }

    /// Records that a leader's request was accepted.
    pub(crate) fn contacted(&self) {
        self.contacted_at(Instant::now());
    }

    /// Records the arrival time of a leader request that the engine accepted. The response may be
    /// much later, because a slow disk delays responses but not the engine's clock.
    pub(super) fn followed(&self, received_at: Instant) {
        let mut last = self.followed.lock();
        *last = (*last).max(Some(received_at));
    }

    /// Returns whether the engine accepted a leader request that arrived within the last `within`.
    pub(super) fn follows(&self, within: Duration) -> bool {
        self.followed.lock().is_some_and(|received_at| received_at.elapsed() < within)
    }

    /// Records contact at `at`. For a leader, this is the send time of the requests that a quorum
    /// acknowledged.
    pub(super) fn contacted_at(&self, at: Instant) {
        let mut contact = self.contact.lock();
        if at > contact.contacted {
            *contact = Contact { contacted: at, outside: false };
        }
    }

    /// Returns whether there has been no contact with a leader for so long that the leader is
    /// unknown.
    pub(crate) fn is_silent(&self) -> bool {
        let contacted = self.contact.lock().contacted;
        self.is_expired(contacted)
    }

    /// Returns whether contact at the given time is too old to be relevant.
    pub(super) fn is_expired(&self, contacted: Instant) -> bool {
        contacted.elapsed() >= self.silence
    }

    /// Returns whether peers have reported that this replica was removed from the group.
    pub(crate) fn is_outside(&self) -> bool {
        self.contact.lock().outside
    }

    /// Records the result of a query made at `asked`, unless there has been contact since.
    pub(super) fn found(&self, outside: bool, asked: Instant) {
        let mut contact = self.contact.lock();
        if contact.contacted < asked {
            contact.outside = outside;
        }
    }
}
