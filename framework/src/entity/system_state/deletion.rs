//! The record that an entity was deleted.
//!
//! An entity is deleted exactly if its newest event is a *marker*. [`DELETED`] is the deletion
//! itself, and [`STILL_DELETED`] ends each later batch that does not create the entity again, such
//! as one that completes a delivery. A listing therefore reads only one event per entity.

use duractor_journal::{EventRecord, Seq};

use super::SystemState;

/// The stored name of [`Reserved::Deleted`](super::Reserved::Deleted).
pub(crate) const DELETED: &str = "duractor.deleted";
/// The stored name of [`Reserved::StillDeleted`](super::Reserved::StillDeleted).
const STILL_DELETED: &str = "duractor.still-deleted";

/// The stored name of [`Reserved::Absent`](super::Reserved::Absent).
const ABSENT: &str = "duractor.absent";

/// Returns whether a record deletes its entity.
#[must_use]
pub fn is_deletion(record: &EventRecord) -> bool {
    &*record.event.name == DELETED
}

/// Returns whether an entity whose newest event has this name is deleted, or has never existed.
pub(crate) fn is_marker(name: &str) -> bool {
    name == DELETED || name == STILL_DELETED || name == ABSENT
}

/// An entity's latest deletion. It is kept when the entity is created again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LastDeletion {
    /// The sequence number of the deletion.
    pub(crate) at: Seq,
    /// The sequence number of the newest marker.
    pub(crate) marked: Seq,
}

impl SystemState {
    pub(crate) fn last_deletion(&self) -> Option<LastDeletion> {
        self.parts.as_ref()?.deletion
    }

    /// Returns whether the entity is deleted, given the sequence number of its newest event.
    pub(crate) fn is_deleted(&self, revision: Seq) -> bool {
        self.last_deletion().is_some_and(|deletion| deletion.marked == revision)
    }

    /// Returns the last event of the entity's earlier lives, once none of them is needed to find
    /// the pending deliveries.
    pub(crate) fn obsolete_to(&self) -> Option<Seq> {
        let deletion = self.last_deletion().filter(|_| self.pending_deliveries() == 0)?;
        Some(Seq(deletion.at.0.saturating_sub(1)))
    }

    /// Records a marker, which is a deletion if `is_new`.
    pub(crate) fn mark_deleted(&mut self, seq: Seq, is_new: bool) {
        let at = self.last_deletion().filter(|_| !is_new).map_or(seq, |deletion| deletion.at);
        self.parts.get_or_insert_default().deletion = Some(LastDeletion { at, marked: seq });
    }
}
