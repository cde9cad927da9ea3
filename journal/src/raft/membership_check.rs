//! Whether a replica still belongs to its group, where it hears nothing of it any more.
//!
//! Nobody sends anything to a replica that was taken out, not even the entry that says so: one that
//! was cut off or restarting then goes by what it knew for ever. It would take a leader that is long
//! gone for the present one, or stand for elections that it cannot win. So a replica that hears of no
//! leader for a while asks who belongs to the group.
//!
//! What counts is the newest of the answers, and only where it is newer than what the replica itself
//! goes by. An answer says how far its log is committed. Where that is beyond the entry that the
//! asking replica has its members from, this entry is either part of what the other has, or will never
//! be committed. So the word of one who lags behind changes nothing. It is no more than a word, either:
//! it is shown to those who look, and as soon as a leader speaks, that counts. Elections take no
//! account of it.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use openraft::RaftMetrics;
use tokio::{sync::Notify, time::Instant};

use super::{
    status::Timing,
    types::{Group, RaftVote},
};
use crate::transport::Member;

/// A replica that has not heard of a leader for so many of the longest election times goes by
/// nothing that it knew of it.
const SILENCE: u32 = 4;
/// When a replica heard of its group, and of whom.
pub(crate) struct Standing {
    pub(super) silence: Duration,
    contact: Mutex<Contact>,
    /// The last one that spoke as a leader, and its term.
    speaker: Mutex<Option<(u64, Member)>>,
    /// Told when that is another one.
    pub(super) another: Notify,
    /// When the newest request of a leader came that the engine took.
    followed: Mutex<Option<Instant>>,
}

struct Contact {
    heard: Instant,
    outside: bool,
}

impl Standing {
    pub(crate) fn new(timing: Timing) -> Self {
        let silence = Duration::from_millis(timing.election_max_ms) * SILENCE;
        let contact = Contact { heard: Instant::now(), outside: false };
        let (contact, speaker) = (Mutex::new(contact), Mutex::default());
        Self { silence, contact, speaker, another: Notify::new(), followed: Mutex::default() }
    }

    /// A leader speaks, and the engine will hear it. That takes as long as the engine writes a vote down.
    pub(crate) fn speaks(&self, vote: &RaftVote) {
        let mut speaker = self.speaker.lock().unwrap_or_else(PoisonError::into_inner);
        let term = vote.leader_id.term;
        if vote.committed && speaker.is_none_or(|(last, _)| last < term) {
            *speaker = Some((term, Member::from_u64(vote.leader_id.voted_for)));
            self.heard();
            self.another.notify_one();
        }
    }

    /// Who leads, where the engine does not know it yet.
    pub(super) fn newer_leader(&self, known: &RaftMetrics<Group>) -> Option<Member> {
        let speaker = *self.speaker.lock().unwrap_or_else(PoisonError::into_inner);
        let (term, leader) = speaker?;
        let unknown = term == known.current_term && known.current_leader.is_none();
        (term > known.current_term || unknown).then_some(leader)
    }

    fn lock(&self) -> MutexGuard<'_, Contact> {
        self.contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A leader has spoken, and was listened to.
    pub(crate) fn heard(&self) {
        self.heard_at(Instant::now());
    }

    /// The engine took a leader's request that came then. It may have been answered much later: a slow disk
    /// holds the answers up, and not the engine's clock.
    pub(super) fn followed(&self, came: Instant) {
        let mut last = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        *last = (*last).max(Some(came));
    }

    /// Whether the engine took a request of a leader that came within this time.
    pub(super) fn follows(&self, within: Duration) -> bool {
        let last = *self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|came| came.elapsed() < within)
    }

    /// As a leader, a quorum has answered what was sent then.
    pub(super) fn heard_at(&self, at: Instant) {
        let mut contact = self.lock();
        if at > contact.heard {
            *contact = Contact { heard: at, outside: false };
        }
    }

    /// Whether nothing was heard of a leader for so long that it is not known who leads.
    pub(crate) fn is_silent(&self) -> bool {
        let heard = self.lock().heard;
        self.is_past(heard)
    }

    /// Whether what was heard then says nothing of now.
    pub(super) fn is_past(&self, heard: Instant) -> bool {
        heard.elapsed() >= self.silence
    }

    /// Whether the group has gone on without this replica, as others say.
    pub(crate) fn is_outside(&self) -> bool {
        self.lock().outside
    }

    /// Others say so, who were asked then.
    pub(super) fn found(&self, outside: bool, asked: Instant) {
        let mut contact = self.lock();
        if contact.heard < asked {
            contact.outside = outside;
        }
    }
}
