//! Bookkeeping for a replica's entries: the disk location of each, and an in-memory cache of the
//! newest. It performs no I/O.

use std::collections::VecDeque;

use crate::log::format::entry::{Entry, LogId};

/// The location of an entry, which never spans segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryLocation {
    /// The segment number, starting at 1.
    pub segment: u64,
    pub offset: u64,
    pub len: u32,
}

/// An entry that has not been purged.
#[derive(Debug, Clone, Copy)]
struct EntrySlot {
    term: u64,
    /// 0 until the entry is durable.
    segment: u64,
    offset: u32,
    len: u32,
}

impl EntrySlot {
    /// Returns the id and location of the entry, which is the one at `index`.
    fn located(&self, index: u64) -> (LogId, EntryLocation) {
        let Self { term, segment, offset, len } = *self;
        (LogId { term, index }, EntryLocation { segment, offset: offset.into(), len })
    }
}

/// The result of a lookup: cached entries, or their locations on disk.
pub(crate) enum Lookup {
    Memory(Vec<Entry>),
    Disk(Vec<(LogId, EntryLocation)>),
}

/// A group's unpurged entries.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    purged: Option<LogId>,
    slots: VecDeque<EntrySlot>,
    /// The newest entries, cached in memory.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    /// Number of leading slots that are durable.
    durable: usize,
    /// Set if some entries were rewritten and later ones perhaps not yet, so that their locations
    /// may be out of order.
    moved: bool,
    /// During recovery, the entries of the latest rewrite with their previous locations.
    rewritten: Vec<(LogId, EntryLocation)>,
}

impl Entries {
    /// Returns the last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// Returns the index of the first unpurged entry, which may not exist yet.
    pub(crate) fn first(&self) -> u64 {
        self.purged.map_or(0, |id| id.index + 1)
    }

    /// Returns the last entry, whether or not it is purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.id_before(self.slots.len())
    }

    /// Returns whether all entries are durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.durable == self.slots.len()
    }

    /// Returns the last durable entry.
    pub(crate) fn durable(&self) -> Option<LogId> {
        self.id_before(self.durable)
    }

    /// Returns the id of the entry before slot `at`.
    fn id_before(&self, at: usize) -> Option<LogId> {
        match at.checked_sub(1) {
            None => self.purged,
            Some(at) => Some(LogId { term: self.slots[at].term, index: self.first() + at as u64 }),
        }
    }

    fn slot(&self, index: u64) -> Option<usize> {
        let at = usize::try_from(index.checked_sub(self.first())?).ok()?;
        (at < self.slots.len()).then_some(at)
    }

    /// Returns the entry's location, or `None` if it is not durable or has been replaced.
    pub(crate) fn spot(&self, id: LogId) -> Option<EntryLocation> {
        let slot = self.slots.get(self.slot(id.index)?)?;
        (slot.term == id.term && slot.segment > 0).then(|| slot.located(id.index).1)
    }

    /// Appends an entry. Returns `false` if it does not directly follow the last one.
    pub(crate) fn push(&mut self, entry: Entry) -> bool {
        if entry.id.index != self.first() + self.slots.len() as u64 {
            return false;
        }
        self.slots.push_back(EntrySlot { term: entry.id.term, segment: 0, offset: 0, len: 0 });
        self.recent_bytes += entry.bytes();
        self.recent.push_back(entry);
        true
    }

    /// Adds an entry that was found on disk, replacing those at and after its index. Returns
    /// `false` if earlier entries are missing.
    pub(crate) fn found(&mut self, id: LogId, spot: EntryLocation) -> bool {
        if id.index < self.first() {
            return true;
        }
        let at = (id.index - self.first()) as usize;
        if at > self.slots.len() {
            return false;
        }
        if self.slots.get(at).is_some_and(|slot| slot.term == id.term) {
            // The same entry again: it was rewritten, as were its successors, as far as the rewrite
            // got.
            if self.rewritten.last().is_some_and(|(last, _)| last.index + 1 != id.index) {
                self.settle();
            }
            self.rewritten.extend(self.spot(id).map(|before| (id, before)));
            self.place(id, spot);
            return true;
        }
        self.truncate(at);
        if !self.rewritten.is_empty() {
            self.settle();
        }
        let segment = spot.segment;
        let offset = spot.offset as u32;
        let len = spot.len;
        self.slots.push_back(EntrySlot { term: id.term, segment, offset, len });
        self.durable = self.slots.len();
        true
    }

    /// Finishes recovery, or one rewrite pass within it. If the rewrite did not reach the later
    /// entries, the previous locations are restored, because event lookups rely on entries being in
    /// order.
    pub(crate) fn settle(&mut self) {
        let rewritten = std::mem::take(&mut self.rewritten);
        if !self.in_order() {
            rewritten.into_iter().for_each(|(id, before)| self.place(id, before));
        }
        self.moved = !self.in_order();
    }

    /// Records where an entry became durable. Does nothing if the entry has been replaced.
    pub(crate) fn place(&mut self, id: LogId, spot: EntryLocation) {
        let Some(at) = self.slot(id.index).filter(|at| self.slots[*at].term == id.term) else {
            return;
        };
        let slot = &mut self.slots[at];
        self.moved |= slot.segment > 0 && slot.segment != spot.segment;
        (slot.segment, slot.offset, slot.len) = (spot.segment, spot.offset as u32, spot.len);
        self.durable = self.durable.max(at + 1);
    }

    /// Removes the entries after `last`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        let next = last.map_or(0, |id| id.index + 1);
        let keep = next.saturating_sub(self.first()) as usize;
        if keep < self.slots.len() {
            self.truncate(keep);
        }
    }

    /// Returns whether the entries after `committed` belong to a different history, which is the
    /// case if the next one has an earlier term. A leader of that term or a later one would have
    /// had `committed` before it appended more.
    pub(crate) fn diverges_after(&self, committed: LogId) -> bool {
        let next = self.slot(committed.index + 1).map(|at| self.slots[at].term);
        next.is_some_and(|term| term < committed.term)
    }

    /// Keeps only the first `keep` slots.
    fn truncate(&mut self, keep: usize) {
        let removed = self.slots.len().saturating_sub(keep);
        self.slots.truncate(keep);
        for entry in self.recent.drain(self.recent.len().saturating_sub(removed)..) {
            self.recent_bytes -= entry.bytes();
        }
        self.durable = self.durable.min(keep);
    }

    /// Removes the entries up to `upto`, which then count as durable. If `upto` is past the last
    /// entry, the log continues after it.
    pub(crate) fn purge(&mut self, upto: LogId) {
        if self.purged.is_some_and(|purged| purged >= upto) {
            return;
        }
        let removed =
            ((upto.index + 1).saturating_sub(self.first()) as usize).min(self.slots.len());
        let left = self.slots.len() - removed;
        self.slots.drain(..removed);
        while self.recent.len() > left {
            self.forget_oldest();
        }
        self.durable = self.durable.saturating_sub(removed);
        self.purged = Some(upto);
        self.moved = self.moved && !self.in_order();
    }

    /// Returns whether the locations of the durable entries are in log order.
    fn in_order(&self) -> bool {
        let durable = self.slots.iter().filter(|slot| slot.segment > 0);
        durable.map(|slot| (slot.segment, slot.offset)).is_sorted()
    }

    /// Returns the size of the cached entries in bytes.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Evicts the oldest cached entry if it is durable and its index is at most `upto`. Returns
    /// whether it did.
    pub(crate) fn evict(&mut self, upto: u64) -> bool {
        let durable = self.slots.len() - self.recent.len() < self.durable;
        let oldest = self.recent.front().is_some_and(|entry| entry.id.index <= upto);
        if durable && oldest {
            self.forget_oldest();
        }
        durable && oldest
    }

    fn forget_oldest(&mut self) {
        if let Some(entry) = self.recent.pop_front() {
            self.recent_bytes -= entry.bytes();
        }
    }

    /// Locates the entries in `from..to`, limited to about `max_bytes` but at least one entry.
    /// Returns `None` if the first one is not in the log.
    pub(crate) fn look_up(&self, from: u64, to: u64, max_bytes: usize) -> Option<Lookup> {
        let at = self.slot(from)?;
        let to = usize::try_from(to - self.first()).ok()?.min(self.slots.len());
        let in_memory = self.slots.len() - self.recent.len();
        let mut bytes = 0;
        let mut fits = |size: usize| {
            let is_first = bytes == 0;
            bytes += size;
            is_first || bytes <= max_bytes
        };
        if at >= in_memory {
            let wanted = self.recent.range(at - in_memory..to - in_memory);
            let wanted = wanted.take_while(|entry| fits(entry.bytes()));
            return Some(Lookup::Memory(wanted.cloned().collect()));
        }
        let on_disk = (at..to.min(in_memory)).zip(from..);
        let found = on_disk.map(|(at, index)| self.slots[at].located(index));
        Some(Lookup::Disk(found.take_while(|(_, spot)| fits(spot.len as usize)).collect()))
    }

    /// Returns entries from before `term` and after `after` with which to probe another replica:
    /// the last one, and then others whose distance from the end grows by a factor of eight.
    pub(crate) fn milestones(&self, term: u64, after: Option<LogId>) -> Vec<LogId> {
        let end = self.slots.partition_point(|slot| slot.term < term);
        let backs = std::iter::successors(Some(1_usize), |back| back.checked_mul(8));
        let backs = std::iter::once(0).chain(backs).map_while(|back| end.checked_sub(back));
        backs.map_while(|at| self.id_before(at).filter(|id| Some(*id) > after)).collect()
    }

    /// Returns the last unpurged entry that depends on this segment or an earlier one.
    pub(crate) fn last_within(&self, segment: u64) -> Option<LogId> {
        let within = |slot: &EntrySlot| slot.segment > 0 && slot.segment <= segment;
        let end = match self.moved {
            // A rewrite is incomplete. Recovery would use the previous locations, so all of them
            // must be kept.
            true if !self.in_order() => self.durable,
            true => self.slots.iter().rposition(within).map_or(0, |at| at + 1),
            false => self.slots.partition_point(within),
        };
        if end == 0 { None } else { self.id_before(end) }
    }

    /// Returns the durable entries after `after` that are in segments before this one, with their
    /// locations.
    pub(crate) fn older_than(
        &self,
        segment: u64,
        after: Option<LogId>,
    ) -> Vec<(LogId, EntryLocation)> {
        let found = self.slots.iter().zip(self.first()..);
        let ids = found.filter(|(slot, _)| slot.segment > 0 && slot.segment < segment);
        ids.filter(|(_, index)| after.is_none_or(|after| *index > after.index))
            .map(|(slot, index)| slot.located(index))
            .collect()
    }

    /// Returns the entries of a segment up to index `upto`, with their locations.
    pub(crate) fn of_segment(&self, segment: u64, upto: u64) -> Vec<(LogId, EntryLocation)> {
        let start = match self.moved {
            true => 0,
            false => self.slots.partition_point(|slot| slot.segment < segment),
        };
        let found = self.slots.range(start..).zip(self.first() + start as u64..);
        found
            .take_while(|(slot, index)| *index <= upto && (self.moved || slot.segment == segment))
            .filter(|(slot, _)| slot.segment == segment)
            .map(|(slot, index)| slot.located(index))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::entry::Body;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    fn entry(term: u64, index: u64) -> Entry {
        Entry { id: id(term, index), body: Body::Blank }
    }

    fn spot(segment: u64, offset: u64) -> EntryLocation {
        EntryLocation { segment, offset, len: 40 }
    }

    fn filled(count: u64) -> Entries {
        let mut entries = Entries::default();
        for index in 0..count {
            assert!(entries.push(entry(1, index)));
        }
        entries
    }

    #[test]
    fn milestones_are_densest_near_the_end() {
        let mut entries = filled(1000);
        for index in 1000..1003 {
            assert!(entries.push(entry(2, index)));
        }
        let indexes = |entries: &Entries, after| {
            let found = entries.milestones(2, after);
            found.iter().map(|id| id.index).collect::<Vec<_>>()
        };
        assert_eq!(indexes(&entries, None), [999, 998, 991, 935, 487]);
        assert_eq!(indexes(&entries, Some(id(1, 991))), [999, 998]);
        assert!(indexes(&entries, Some(id(1, 999))).is_empty());
        entries.purge(id(1, 990));
        assert_eq!(indexes(&entries, Some(id(1, 990))), [999, 998, 991]);
        assert!(Entries::default().milestones(1, None).is_empty());
    }

    #[test]
    fn only_placed_and_unreplaced_entries_are_durable() {
        let mut entries = filled(4);
        assert_eq!((entries.last(), entries.durable()), (Some(id(1, 3)), None));
        entries.place(id(1, 0), spot(1, 64));
        entries.place(id(1, 1), spot(1, 104));
        assert_eq!(entries.durable(), Some(id(1, 1)));
        entries.truncate_after(Some(id(1, 0)));
        assert_eq!((entries.last(), entries.durable()), (Some(id(1, 0)), Some(id(1, 0))));
        assert!(entries.push(entry(2, 1)));
        entries.place(id(1, 1), spot(1, 104));
        entries.place(id(1, 2), spot(1, 144));
        assert_eq!(entries.durable(), Some(id(1, 0)), "the replaced entry became durable late");
        entries.place(id(2, 1), spot(1, 184));
        assert_eq!(entries.durable(), Some(id(2, 1)));
        assert!(!entries.push(entry(2, 3)), "a gap");
        assert!(!entries.push(entry(2, 1)), "a duplicate");
    }

    #[test]
    fn partially_moved_entries_are_found() {
        let mut entries = Entries::default();
        for index in 0..6 {
            assert!(entries.found(id(1, index), spot(1 + index / 3, index)));
        }
        // The first two are now in segment 3.
        (0..2).for_each(|index| entries.place(id(1, index), spot(3, index)));
        assert_eq!(
            entries.last_within(1),
            Some(id(1, 5)),
            "all entries depend on the old locations of those two"
        );
        assert_eq!(entries.of_segment(1, 9).len(), 1);
        assert_eq!(entries.of_segment(3, 9).len(), 2);
        entries.purge(id(1, 1));
        assert!(!entries.moved, "the remaining entries are in order");
        assert_eq!(entries.last_within(1), Some(id(1, 2)));
    }

    #[test]
    fn complete_rewrite_uses_new_locations() {
        let mut entries = Entries::default();
        for index in 0..4 {
            assert!(entries.found(id(1, index), spot(1 + index / 2, index)));
        }
        // All entries are rewritten, and then the first one again, before a power failure.
        (0..4).for_each(|index| assert!(entries.found(id(1, index), spot(3, index))));
        assert!(entries.found(id(1, 0), spot(4, 0)));
        entries.settle();
        for index in 0..4 {
            assert_eq!(entries.spot(id(1, index)), Some(spot(3, index)));
        }
        assert_eq!((entries.last_within(2), entries.moved), (None, false));
    }

    #[test]
    fn partial_rewrite_keeps_old_locations() {
        let mut entries = Entries::default();
        (0..3).for_each(|index| assert!(entries.found(id(1, index), spot(1, index))));
        assert!(entries.found(id(1, 0), spot(2, 0)));
        assert!(entries.found(id(1, 0), spot(3, 0)));
        entries.settle();
        (0..3).for_each(|index| assert_eq!(entries.spot(id(1, index)), Some(spot(1, index))));
        // A complete rewrite, a new entry, and another partial rewrite.
        (0..4).for_each(|index| assert!(entries.found(id(1, index), spot(4, index))));
        assert!(entries.found(id(1, 3), spot(5, 0)) && entries.found(id(1, 0), spot(6, 0)));
        entries.settle();
        (0..3).for_each(|index| assert_eq!(entries.spot(id(1, index)), Some(spot(4, index))));
        assert_eq!((entries.spot(id(1, 3)), entries.moved), (Some(spot(5, 0)), false));
    }

    #[test]
    fn later_frames_supersede_earlier_ones() {
        let mut entries = Entries::default();
        for index in 0..5 {
            assert!(entries.found(id(1, index), spot(1, index)));
        }
        assert!(entries.found(id(2, 2), spot(2, 0)));
        assert_eq!(entries.last(), Some(id(2, 2)));
        assert!(!entries.found(id(2, 4), spot(2, 1)), "3 is missing");
        assert_eq!(entries.last_within(1), Some(id(1, 1)));
        assert_eq!(entries.last_within(2), Some(id(2, 2)));
        assert_eq!(entries.of_segment(1, 9).len(), 2);
        entries.purge(id(1, 1));
        assert_eq!((entries.last_within(1), entries.first()), (None, 2));
        assert!(entries.found(id(1, 1), spot(3, 0)), "a purged entry is ignored");
        assert_eq!(entries.last(), Some(id(2, 2)));
    }

    #[test]
    fn cache_keeps_entries_until_durable() {
        let mut entries = filled(6);
        let bytes = entries.recent_bytes();
        assert!(!entries.evict(9), "nothing is durable");
        entries.place(id(1, 0), spot(1, 0));
        entries.place(id(1, 1), spot(1, 40));
        assert!(entries.evict(0) && !entries.evict(0), "the next entry is beyond the limit");
        assert!(entries.evict(9) && !entries.evict(9), "the next entry is not durable");
        assert_eq!(entries.recent_bytes(), bytes / 6 * 4);
        match entries.look_up(1, 6, usize::MAX) {
            Some(Lookup::Disk(found)) => assert_eq!(found, [(id(1, 1), spot(1, 40))]),
            _ => panic!("the entry was evicted"),
        }
        match entries.look_up(2, 5, usize::MAX) {
            Some(Lookup::Memory(found)) => assert_eq!(found.len(), 3),
            _ => panic!("the entry is cached"),
        }
        match entries.look_up(2, 6, 1) {
            Some(Lookup::Memory(found)) => assert_eq!(found.len(), 1, "at least one"),
            _ => panic!("the entry is cached"),
        }
        entries.purge(id(1, 3));
        assert!(entries.look_up(3, 5, 1).is_none());
        assert_eq!(entries.recent_bytes(), 2 * bytes / 6);
        entries.purge(id(4, 9));
        assert_eq!((entries.last(), entries.first()), (Some(id(4, 9)), 10));
        assert_eq!((entries.recent_bytes(), entries.durable()), (0, Some(id(4, 9))));
        assert!(entries.push(entry(4, 10)));
    }
}
