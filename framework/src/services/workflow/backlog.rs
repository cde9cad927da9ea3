//! The signals and the cancellation that a continuation carries over.
//!
//! Thousands of signals can wait while a run continues after each of them. A backlog is therefore
//! cheap to clone, so that a history and its replays share it instead of going through it.

use std::{collections::BTreeMap, sync::Arc};

use duractor_journal::Timestamp;

use super::record::Record;
use crate::support::counted::Counted;

/// A record, and its position among all that the run has carried over. Positions begin at 1.
pub(super) type Item = (usize, Record);

#[derive(Debug, Clone, Default)]
pub(super) struct Backlog {
    signals: BTreeMap<String, Queue>,
    pub(super) cancellation: Option<Item>,
    /// The highest position so far.
    pub(super) last: usize,
    /// No record is later than this.
    latest: Timestamp,
}

/// A queue in shared chunks. Each is longer than the next, which keeps their number small.
#[derive(Debug, Clone, Default)]
struct Queue {
    chunks: Vec<Arc<[Counted<Item>]>>,
    /// How many items of the first chunk have been taken.
    taken: usize,
}

impl Queue {
    fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum::<usize>() - self.taken
    }

    fn iter(&self) -> impl Iterator<Item = &Item> {
        let from = |index| if index == 0 { self.taken } else { 0 };
        let chunks = self.chunks.iter().enumerate();
        chunks.flat_map(move |(index, chunk)| &chunk[from(index)..]).map(|item| &**item)
    }

    fn skip(&mut self, count: usize) {
        self.taken += count;
        while self.chunks.first().is_some_and(|chunk| chunk.len() <= self.taken) {
            self.taken -= self.chunks.remove(0).len();
        }
        self.taken = if self.chunks.is_empty() { 0 } else { self.taken };
    }

    fn append(&mut self, mut items: Vec<Counted<Item>>) {
        while let Some(last) = self.chunks.pop_if(|last| last.len() <= items.len()) {
            let taken = if self.chunks.is_empty() { std::mem::take(&mut self.taken) } else { 0 };
            items.splice(..0, last[taken..].iter().map(|item| Counted(Item::clone(item))));
        }
        self.chunks.push(items.into());
    }
}

impl Backlog {
    /// Adds the signals and the cancellation of a history, and removes the `consumed` signals.
    pub(super) fn carry(&mut self, records: Vec<Record>, consumed: &[(String, u32)]) {
        let mut new = BTreeMap::<String, Vec<_>>::new();
        for record in records {
            let Some(at) = record.arrival() else { continue };
            (self.last, self.latest) = (self.last + 1, self.latest.max(at));
            match record.signal().map(|(name, _)| name.to_owned()) {
                Some(name) => new.entry(name).or_default().push(Counted((self.last, record))),
                None => _ = self.cancellation.get_or_insert((self.last, record)),
            }
        }
        for (name, items) in new {
            self.signals.entry(name).or_default().append(items);
        }
        for (name, count) in consumed {
            self.skip(name, *count as usize);
        }
        self.signals.retain(|_, queue| !queue.chunks.is_empty() && !planted!(SignalsNotCarried));
    }

    pub(super) fn signals(&self) -> usize {
        self.signals.values().map(Queue::len).sum()
    }

    pub(super) fn len(&self) -> usize {
        self.signals() + usize::from(self.cancellation.is_some())
    }

    /// Returns the oldest signal of this name.
    pub(super) fn front(&self, name: &str) -> Option<&Item> {
        self.signals.get(name)?.iter().next()
    }

    /// Removes the oldest signals of this name.
    pub(super) fn skip(&mut self, name: &str, count: usize) {
        self.signals.get_mut(name).into_iter().for_each(|queue| queue.skip(count));
    }

    fn iter(&self) -> impl Iterator<Item = &Item> {
        self.signals.values().flat_map(Queue::iter).chain(&self.cancellation)
    }

    /// Returns the records in the order of their arrival.
    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        let mut all = Vec::from_iter(self.iter());
        all.sort_by_key(|(position, _)| *position);
        all.into_iter().map(|(_, record)| record.clone())
    }

    /// Returns the time of the latest record, or `time` if that is later.
    pub(super) fn latest(&self, time: Timestamp) -> Timestamp {
        if self.latest <= time {
            return time;
        }
        self.iter().filter_map(|(_, record)| record.arrival()).fold(time, Timestamp::max)
    }
}
