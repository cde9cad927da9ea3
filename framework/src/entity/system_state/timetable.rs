//! An index of reminders or calls, which finds those that have become due without a scan.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included, Unbounded},
};

use duractor_journal::Timestamp;

use crate::support::counted::Counted;

/// When an item is due, and its number.
pub(crate) type Slot = (Timestamp, u64);

/// Items by time and by *revision*, the number that must be committed before an item may start.
#[derive(Debug, Default)]
pub(crate) struct Timetable {
    by_time: BTreeMap<Slot, Counted<u64>>,
    by_revision: BTreeMap<u64, Counted<Slot>>,
}

/// The revision and the time up to which a timetable has been read.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    revision: u64,
    time: Option<Timestamp>,
}

impl Timetable {
    pub(super) fn insert(&mut self, slot: Slot, revision: u64) {
        self.by_time.insert(slot, Counted(revision));
        self.by_revision.insert(revision, Counted(slot));
    }

    pub(super) fn remove(&mut self, revision: u64) {
        if let Some(slot) = self.by_revision.remove(&revision) {
            self.by_time.remove(&*slot);
        }
    }

    /// Returns when the earliest item is due.
    pub(super) fn first(&self) -> Option<Timestamp> {
        self.by_time.keys().next().map(|(due, _)| *due)
    }

    /// Returns the numbers of the items, beginning with the one that is due last.
    pub(crate) fn latest_first(&self) -> impl Iterator<Item = u64> {
        self.by_time.keys().rev().map(|(_, number)| *number)
    }

    /// Returns the earliest time after `now` at which an item is due.
    pub(crate) fn next_after(&self, now: Timestamp) -> Option<Timestamp> {
        let mut later = self.by_time.range((Excluded((now, u64::MAX)), Unbounded));
        later.next().map(|((due, _), _)| *due)
    }

    /// Returns whether an item that is not committed yet is due before `time`.
    pub(crate) fn has_uncommitted_before(&self, committed: u64, time: Timestamp) -> bool {
        self.by_revision.range((Excluded(committed), Unbounded)).any(|(_, slot)| (**slot).0 < time)
    }

    /// Returns the items that are due and committed now, but were not at the cursor, and advances
    /// the cursor. An item may be listed twice. It is missed if it was moved to before the cursor
    /// without a new revision.
    pub(crate) fn newly_due(
        &self,
        cursor: &mut Cursor,
        committed: u64,
        now: Timestamp,
    ) -> Vec<Slot> {
        // The clock may have stepped back.
        let from = cursor.time.map_or(Unbounded, |time| Excluded((time.min(now), u64::MAX)));
        let reached = self.by_time.range((from, Included((now, u64::MAX))));
        let reached = reached.filter(|&(_, it)| **it <= committed).map(|(slot, _)| *slot);
        let added = self.by_revision.range((Excluded(cursor.revision), Included(committed)));
        let added = added.map(|(_, slot)| **slot).filter(|(due, _)| *due <= now);
        *cursor = Cursor { revision: committed, time: Some(now) };
        reached.chain(added).collect()
    }
}
