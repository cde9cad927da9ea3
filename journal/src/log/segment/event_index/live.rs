//! The event index of one shard in an unsealed segment.
//!
//! Adding a batch only appends to a few vectors. Nothing is sorted or rehashed, so no write waits
//! for the index, however many distinct tags there are.

use std::ops::Range;

use super::{FIRST_TIME_KEY, Hit, Keys, Postings, time_key};
use crate::{
    error::JournalError,
    log::format::label::{Label, Outline},
};

/// Number of batches per block. A reader locks the index for one block at a time.
const BLOCK_BATCHES: usize = 4096;
/// Number of lists of postings. A label's low bits select its list, so tags never share one with
/// kinds or keys.
const LISTS: usize = 64;

/// Consecutive batches of one block that each have this many events with a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Posting {
    label: Label,
    first: u32,
    batches: u16,
    events: u16,
}

impl Posting {
    fn end(&self) -> usize {
        self.first as usize + usize::from(self.batches)
    }
}

/// The index of a shard's batches in one segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LiveIndex {
    /// The time key of each batch, and the number of events up to and including it.
    times: Vec<u64>,
    totals: Vec<u32>,
    /// The least and the greatest time key of each block.
    bounds: Vec<(u64, u64)>,
    lists: Vec<Vec<Posting>>,
    /// Whether a batch could not be indexed because it is malformed.
    incomplete: bool,
    /// The labels of the batch being added.
    labels: Vec<(Label, u32)>,
}

impl LiveIndex {
    /// Adds the shard's next batch, which has no outline if it is malformed.
    pub(crate) fn add(&mut self, outline: Option<Outline<'_>>) {
        let added = outline.and_then(|outline| {
            let time = time_key(outline.timestamp);
            let events = outline.count;
            outline.labels(&mut self.labels)?;
            self.push(time, events);
            Some(())
        });
        self.incomplete |= added.is_none();
    }

    fn push(&mut self, time: u64, events: u32) {
        // The cast is safe, because a segment has fewer batches and events than bytes.
        let batch = self.times.len() as u32;
        match self.bounds.get_mut(self.times.len() / BLOCK_BATCHES) {
            Some((least, greatest)) => {
                (*least, *greatest) = (time.min(*least), time.max(*greatest))
            }
            None => self.bounds.push((time, time)),
        }
        self.times.push(time);
        self.totals.push(self.totals.last().unwrap_or(&0) + events);
        if self.lists.is_empty() {
            self.lists.resize_with(LISTS, Vec::new);
        }
        for &(label, events) in &self.labels {
            // A batch has no more events than an entry has positions.
            let Ok(events) = u16::try_from(events) else { return self.incomplete = true };
            let list = &mut self.lists[label.0 as usize % LISTS];
            let continues = |last: &&mut Posting| {
                (last.label, last.events, last.end()) == (label, events, batch as usize)
                    && !last.end().is_multiple_of(BLOCK_BATCHES)
            };
            match list.last_mut().filter(continues) {
                Some(last) => last.batches += 1,
                None => list.push(Posting { label, first: batch, batches: 1, events }),
            }
        }
    }

    /// Returns the start of a range of batches that is not empty, up to the end of its block.
    pub(crate) fn first_block(batches: Range<usize>) -> Range<usize> {
        batches.start..batches.end.min((batches.start + 1).next_multiple_of(BLOCK_BATCHES))
    }

    /// Returns the postings of a [`first_block`](Self::first_block), unless the index is
    /// incomplete.
    pub(crate) fn block(&self, batches: Range<usize>) -> Option<LiveBlock<'_>> {
        (!self.incomplete).then_some(LiveBlock { index: self, batches })
    }

    /// Returns the memory of the index's contents.
    pub(crate) fn bytes(&self) -> usize {
        let postings = self.lists.iter().map(|list| size_of_val(&list[..]));
        size_of_val(&self.times[..]) + size_of_val(&self.totals[..]) + postings.sum::<usize>()
    }

    fn events_before(&self, batch: usize) -> u32 {
        batch.checked_sub(1).map_or(0, |before| self.totals[before])
    }
}

/// Consecutive batches within one block.
pub(crate) struct LiveBlock<'a> {
    index: &'a LiveIndex,
    batches: Range<usize>,
}

impl LiveBlock<'_> {
    fn each(&self, keys: &Keys, mut found: impl FnMut(Hit)) {
        let LiveBlock { index, batches } = self;
        if *keys.start() >= FIRST_TIME_KEY {
            for batch in batches.clone().filter(|batch| keys.contains(&index.times[*batch])) {
                let events = index.totals[batch] - index.events_before(batch);
                found(Hit { batch: batch as u64, events });
            }
            return;
        }
        let label = Label(*keys.start() as u32);
        let list = &index.lists[label.0 as usize % LISTS];
        // Only a list's last posting grows, so both the starts and the ends are sorted.
        let later = list[list.partition_point(|it| it.end() <= batches.start)..].iter();
        let within = later.take_while(|it| (it.first as usize) < batches.end);
        for posting in within.filter(|it| it.label == label) {
            for batch in batches.start.max(posting.first as usize)..batches.end.min(posting.end()) {
                found(Hit { batch: batch as u64, events: posting.events.into() });
            }
        }
    }
}

impl Postings for LiveBlock<'_> {
    fn find(&self, keys: &Keys, out: &mut Vec<Hit>) -> Result<(), JournalError> {
        self.each(keys, |hit| out.push(hit));
        Ok(())
    }

    fn count(&self, keys: &Keys) -> Result<u64, JournalError> {
        let mut events = 0;
        self.each(keys, |hit| events += u64::from(hit.events));
        Ok(events)
    }

    fn events(&self) -> u64 {
        let before = |batch| self.index.events_before(batch);
        (before(self.batches.end) - before(self.batches.start)).into()
    }

    fn times(&self) -> Keys {
        let (least, greatest) = self.index.bounds[self.batches.start / BLOCK_BATCHES];
        least..=greatest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_postings_find_each_batch_of_any_range() {
        // The two labels share a list, and the longest run crosses a block.
        let of = |batch: usize| match batch {
            10..20 => (Label(64), 1),
            30..40 => (Label(0), 2),
            _ => (Label(0), 1),
        };
        let mut index = LiveIndex::default();
        for (label, events) in (0..BLOCK_BATCHES + 9).map(of) {
            index.labels = vec![(label, events)];
            index.push(FIRST_TIME_KEY, events);
        }
        assert_eq!(index.lists[0].len(), 6);
        for batches in [0..5, 5..35, 12..13, 35..BLOCK_BATCHES, BLOCK_BATCHES..BLOCK_BATCHES + 9] {
            let mut found = Vec::new();
            let block = index.block(batches.clone()).expect("the index is complete");
            block.each(&(0..=0), |hit| found.push((hit.batch as usize, hit.events)));
            let expected = batches.filter(|it| of(*it).0 == Label(0)).map(|it| (it, of(it).1));
            assert_eq!(found, Vec::from_iter(expected));
        }
    }
}
