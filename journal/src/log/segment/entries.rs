//! A group's entries, as its replica has them: where each lies on disk, and the newest ones in
//! memory. Pure bookkeeping.

use std::collections::VecDeque;

use crate::log::format::entry::{Entry, LogId};

/// Where an entry lies: whole, in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Spot {
    /// The segment's number, from 1.
    pub segment: u64,
    pub offset: u64,
    pub len: u32,
}

/// An entry that is not purged.
#[derive(Debug, Clone, Copy)]
struct Slot {
    term: u64,
    /// 0 until it is durable.
    segment: u64,
    offset: u32,
    len: u32,
}

/// What is to be read: from memory, or from these places.
pub(crate) enum Lookup {
    Memory(Vec<Entry>),
    Disk(Vec<(LogId, Spot)>),
}

/// The entries of a group that are not purged.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    purged: Option<LogId>,
    slots: VecDeque<Slot>,
    /// The last of them, in memory.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    /// How many of the slots, from the front, are durable.
    durable: usize,
    /// Some were written again, and those after them perhaps not yet: then they are not in order.
    moved: bool,
    /// While a log is opened: what was found once more the last time, and where it was before.
    again: Vec<(LogId, Spot)>,
}

impl Entries {
    /// Nothing is needed up to here.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// The index of the first entry that is here or will come.
    pub(crate) fn first(&self) -> u64 {
        self.purged.map_or(0, |id| id.index + 1)
    }

    /// The last entry, purged or not.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.id_before(self.slots.len())
    }

    /// Whether all entries are durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.durable == self.slots.len()
    }

    /// The last entry that is durable.
    pub(crate) fn durable(&self) -> Option<LogId> {
        self.id_before(self.durable)
    }

    /// The entry before the slot number `at`.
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

    /// Where the entry is on disk; `None` where it is not durable, or another is there.
    pub(crate) fn spot(&self, id: LogId) -> Option<Spot> {
        let slot = self.slots.get(self.slot(id.index)?)?;
        (slot.term == id.term && slot.segment > 0).then_some(Spot {
            segment: slot.segment,
            offset: slot.offset.into(),
            len: slot.len,
        })
    }

    /// Adds an entry that follows the last one. False where it does not follow.
    pub(crate) fn push(&mut self, entry: Entry) -> bool {
        if entry.id.index != self.first() + self.slots.len() as u64 {
            return false;
        }
        self.slots.push_back(Slot { term: entry.id.term, segment: 0, offset: 0, len: 0 });
        self.recent_bytes += entry.bytes();
        self.recent.push_back(entry);
        true
    }

    /// Adds an entry that was found on disk, in place of those at and after its index. False where
    /// entries before it are missing.
    pub(crate) fn found(&mut self, id: LogId, spot: Spot) -> bool {
        if id.index < self.first() {
            return true;
        }
        let at = (id.index - self.first()) as usize;
        if at > self.slots.len() {
            return false;
        }
        if self.slots.get(at).is_some_and(|slot| slot.term == id.term) {
            // The same entry once more: it was written again, and those that follow it as well, as far as
            // that went.
            if self.again.last().is_some_and(|(last, _)| last.index + 1 != id.index) {
                self.settle();
            }
            self.again.extend(self.spot(id).map(|before| (id, before)));
            self.place(id, spot);
            return true;
        }
        self.truncate(at);
        if !self.again.is_empty() {
            self.settle();
        }
        let (segment, offset, len) = (spot.segment, spot.offset as u32, spot.len);
        self.slots.push_back(Slot { term: id.term, segment, offset, len });
        self.durable = self.slots.len();
        true
    }

    /// All entries were found, or all that were written again at one time. Where those that follow them were not,
    /// they count where they were before: events are looked for in the order of entries.
    pub(crate) fn settle(&mut self) {
        let again = std::mem::take(&mut self.again);
        if !self.in_order() {
            again.into_iter().for_each(|(id, before)| self.place(id, before));
        }
        self.moved = !self.in_order();
    }

    /// Notes where an entry became durable. Nothing happens where another has taken its place.
    pub(crate) fn place(&mut self, id: LogId, spot: Spot) {
        let Some(at) = self.slot(id.index).filter(|at| self.slots[*at].term == id.term) else {
            return;
        };
        let slot = &mut self.slots[at];
        self.moved |= slot.segment > 0 && slot.segment != spot.segment;
        (slot.segment, slot.offset, slot.len) = (spot.segment, spot.offset as u32, spot.len);
        self.durable = self.durable.max(at + 1);
    }

    /// Forgets the entries after `last`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        let next = last.map_or(0, |id| id.index + 1);
        let keep = next.saturating_sub(self.first()) as usize;
        if keep < self.slots.len() {
            self.truncate(keep);
        }
    }

    /// Whether what follows `committed` belongs to another history than that entry: then the next one
    /// has an earlier term. A leader of its term or a later one had the entry itself before it added
    /// more.
    pub(crate) fn diverges_after(&self, committed: LogId) -> bool {
        let next = self.slot(committed.index + 1).map(|at| self.slots[at].term);
        next.is_some_and(|term| term < committed.term)
    }

    /// Keeps so many slots.
    fn truncate(&mut self, keep: usize) {
        let gone = self.slots.len().saturating_sub(keep);
        self.slots.truncate(keep);
        for entry in self.recent.drain(self.recent.len().saturating_sub(gone)..) {
            self.recent_bytes -= entry.bytes();
        }
        self.durable = self.durable.min(keep);
    }

    /// Forgets the entries up to `upto`, which count as durable. Where that is past the last one,
    /// the log begins after it.
    pub(crate) fn purge(&mut self, upto: LogId) {
        if self.purged.is_some_and(|purged| purged >= upto) {
            return;
        }
        let gone = ((upto.index + 1).saturating_sub(self.first()) as usize).min(self.slots.len());
        let left = self.slots.len() - gone;
        self.slots.drain(..gone);
        while self.recent.len() > left {
            self.forget_oldest();
        }
        self.durable = self.durable.saturating_sub(gone);
        self.purged = Some(upto);
        self.moved = self.moved && !self.in_order();
    }

    /// Whether the durable entries lie in the order in which they follow one another.
    fn in_order(&self) -> bool {
        let durable = self.slots.iter().filter(|slot| slot.segment > 0);
        durable.map(|slot| (slot.segment, slot.offset)).is_sorted()
    }

    /// Bytes of the entries in memory.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Forgets the oldest entry in memory, if it is durable and its index is at most `upto`. False
    /// where nothing was forgotten.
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

    /// Where to get the entries from `from` to before `to`, about `max_bytes` of them and at least
    /// one. `None` where the first one is not here.
    pub(crate) fn look_up(&self, from: u64, to: u64, max_bytes: usize) -> Option<Lookup> {
        let at = self.slot(from)?;
        let to = usize::try_from(to - self.first()).ok()?.min(self.slots.len());
        let in_memory = self.slots.len() - self.recent.len();
        let mut bytes = 0;
        if at >= in_memory {
            let wanted = self.recent.range(at - in_memory..to - in_memory);
            return Some(Lookup::Memory(
                wanted
                    .take_while(|entry| {
                        let first = bytes == 0;
                        bytes += entry.bytes();
                        first || bytes <= max_bytes
                    })
                    .cloned()
                    .collect(),
            ));
        }
        let on_disk = at..to.min(in_memory);
        let ids = on_disk.map(|at| {
            let slot = self.slots[at];
            let id = LogId { term: slot.term, index: self.first() + at as u64 };
            (id, Spot { segment: slot.segment, offset: slot.offset.into(), len: slot.len })
        });
        Some(Lookup::Disk(
            ids.take_while(|(_, spot)| {
                let first = bytes == 0;
                bytes += spot.len as usize;
                first || bytes <= max_bytes
            })
            .collect(),
        ))
    }

    /// Entries from before a term and after `after`, to ask another replica for: the last one, and then others,
    /// each eight times as far from the end.
    pub(crate) fn milestones(&self, term: u64, after: Option<LogId>) -> Vec<LogId> {
        let end = self.slots.partition_point(|slot| slot.term < term);
        let backs = std::iter::successors(Some(1_usize), |back| back.checked_mul(8));
        let backs = std::iter::once(0).chain(backs).map_while(|back| end.checked_sub(back));
        backs.map_while(|at| self.id_before(at).filter(|id| Some(*id) > after)).collect()
    }

    /// The last entry that needs this segment or those before it and is not purged.
    pub(crate) fn last_within(&self, segment: u64) -> Option<LogId> {
        let within = |slot: &Slot| slot.segment > 0 && slot.segment <= segment;
        let end = match self.moved {
            // Some were written again in part. When the log is opened, all count where they were before:
            // nothing of that may go.
            true if !self.in_order() => self.durable,
            true => self.slots.iter().rposition(within).map_or(0, |at| at + 1),
            false => self.slots.partition_point(within),
        };
        if end == 0 { None } else { self.id_before(end) }
    }

    /// The durable entries after `after` in segments before this one, and where they are.
    pub(crate) fn older_than(&self, segment: u64, after: Option<LogId>) -> Vec<(LogId, Spot)> {
        let found = self.slots.iter().zip(self.first()..);
        let ids = found.filter(|(slot, _)| slot.segment > 0 && slot.segment < segment);
        ids.filter(|(_, index)| after.is_none_or(|after| *index > after.index))
            .map(|(slot, index)| {
                let (segment, offset, len) = (slot.segment, slot.offset.into(), slot.len);
                (LogId { term: slot.term, index }, Spot { segment, offset, len })
            })
            .collect()
    }

    /// The entries in a segment up to an index, and where they are.
    pub(crate) fn of_segment(&self, segment: u64, upto: u64) -> Vec<(LogId, Spot)> {
        let start = match self.moved {
            true => 0,
            false => self.slots.partition_point(|slot| slot.segment < segment),
        };
        let found = self.slots.range(start..).zip(self.first() + start as u64..);
        found
            .take_while(|(slot, index)| *index <= upto && (self.moved || slot.segment == segment))
            .filter(|(slot, _)| slot.segment == segment)
            .map(|(slot, index)| {
                let spot = Spot { segment, offset: slot.offset.into(), len: slot.len };
                (LogId { term: slot.term, index }, spot)
            })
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

    fn spot(segment: u64, offset: u64) -> Spot {
        Spot { segment, offset, len: 40 }
    }

    fn filled(count: u64) -> Entries {
        let mut entries = Entries::default();
        for index in 0..count {
            assert!(entries.push(entry(1, index)));
        }
        entries
    }

    #[test]
    fn milestones_are_close_where_others_most_likely_are() {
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
    fn what_is_durable_is_what_was_placed_and_not_replaced() {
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
        assert_eq!(entries.durable(), Some(id(1, 0)), "the old entry came late");
        entries.place(id(2, 1), spot(1, 184));
        assert_eq!(entries.durable(), Some(id(2, 1)));
        assert!(!entries.push(entry(2, 3)), "a gap");
        assert!(!entries.push(entry(2, 1)), "a repeat");
    }

    /// Cause: entries are brought over to a newer segment in parts, and their places were searched as if they were in
    /// order. Consequence: a segment seemed to be free that still had some of them.
    #[test]
    fn entries_that_were_brought_over_in_part_are_found() {
        let mut entries = Entries::default();
        for index in 0..6 {
            assert!(entries.found(id(1, index), spot(1 + index / 3, index)));
        }
        // The first two now stand in segment 3.
        (0..2).for_each(|index| entries.place(id(1, index), spot(3, index)));
        assert_eq!(entries.last_within(1), Some(id(1, 5)), "all need the first place of those two");
        assert_eq!(entries.of_segment(1, 9).len(), 1);
        assert_eq!(entries.of_segment(3, 9).len(), 2);
        entries.purge(id(1, 1));
        assert!(!entries.moved, "those that are left are in order");
        assert_eq!(entries.last_within(1), Some(id(1, 2)));
    }

    #[test]
    fn entries_that_were_written_again_count_there_when_all_were() {
        let mut entries = Entries::default();
        for index in 0..4 {
            assert!(entries.found(id(1, index), spot(1 + index / 2, index)));
        }
        // All of them once more, and then one, before the power failed.
        (0..4).for_each(|index| assert!(entries.found(id(1, index), spot(3, index))));
        assert!(entries.found(id(1, 0), spot(4, 0)));
        entries.settle();
        for index in 0..4 {
            assert_eq!(entries.spot(id(1, index)), Some(spot(3, index)));
        }
        assert_eq!((entries.last_within(2), entries.moved), (None, false));
    }

    /// Cause: of entries that were written again and again, each time in part, the last place but one counted.
    /// Consequence: they lay behind those that follow them, and events were not found. Fix: each time is judged by
    /// itself.
    #[test]
    fn entries_that_were_written_again_in_part_count_where_they_were() {
        let mut entries = Entries::default();
        (0..3).for_each(|index| assert!(entries.found(id(1, index), spot(1, index))));
        assert!(entries.found(id(1, 0), spot(2, 0)));
        assert!(entries.found(id(1, 0), spot(3, 0)));
        entries.settle();
        (0..3).for_each(|index| assert_eq!(entries.spot(id(1, index)), Some(spot(1, index))));
        // All of them, a new one, and again in part.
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
        assert!(entries.found(id(1, 1), spot(3, 0)), "purged: of no interest");
        assert_eq!(entries.last(), Some(id(2, 2)));
    }

    #[test]
    fn memory_keeps_what_is_not_durable() {
        let mut entries = filled(6);
        let bytes = entries.recent_bytes();
        assert!(!entries.evict(9), "nothing is durable");
        entries.place(id(1, 0), spot(1, 0));
        entries.place(id(1, 1), spot(1, 40));
        assert!(entries.evict(0) && !entries.evict(0), "the next one is to stay");
        assert!(entries.evict(9) && !entries.evict(9), "the next one is not durable");
        assert_eq!(entries.recent_bytes(), bytes / 6 * 4);
        match entries.look_up(1, 6, usize::MAX) {
            Some(Lookup::Disk(found)) => assert_eq!(found, [(id(1, 1), spot(1, 40))]),
            _ => panic!("it was evicted"),
        }
        match entries.look_up(2, 5, usize::MAX) {
            Some(Lookup::Memory(found)) => assert_eq!(found.len(), 3),
            _ => panic!("it is in memory"),
        }
        match entries.look_up(2, 6, 1) {
            Some(Lookup::Memory(found)) => assert_eq!(found.len(), 1, "at least one"),
            _ => panic!("it is in memory"),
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
