//! Changes that are visible but not in the file yet.
//!
//! Each batch becomes an immutable, sorted layer, so readers need no lock. A shard merges layers of
//! similar size, which keeps their number logarithmic.

use std::{cmp::Ordering, collections::BinaryHeap, slice, sync::Arc};

/// A key with its new value, or with `None` if it was removed.
pub(super) type Entry = (Arc<[u8]>, Option<Arc<[u8]>>);

/// The memory that an entry needs in addition to its key and value.
const ENTRY_BYTES: usize = 80;

pub(super) struct Layer {
    entries: Vec<Entry>,
    /// The number of the newest batch in the layer.
    pub(super) revision: u64,
    pub(super) bytes: usize,
}

impl Layer {
    /// Creates a layer from entries that are sorted by key.
    pub(super) fn new(entries: Vec<Entry>, revision: u64) -> Self {
        let size = |(key, value): &Entry| {
            ENTRY_BYTES + key.len() + value.as_ref().map_or(0, |value| value.len())
        };
        Self { bytes: entries.iter().map(size).sum(), entries, revision }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        let at = self.entries.binary_search_by(|(known, _)| (**known).cmp(key)).ok()?;
        self.entries.get(at)
    }

    fn range(&self, low: &[u8], high: &[u8]) -> &[Entry] {
        let rest = &self.entries[self.entries.partition_point(|(key, _)| **key < *low)..];
        &rest[..rest.partition_point(|(key, _)| **key < *high)]
    }
}

/// Merges a new layer with the newest of `layers` that are not much larger, and removes those.
/// Layers up to revision `frozen` are being written to the file, and are left alone.
pub(super) fn absorb(layers: &mut Vec<Arc<Layer>>, mut new: Layer, frozen: u64) -> Layer {
    while let Some(old) =
        layers.pop_if(|old| old.revision > frozen && old.entries.len() <= 2 * new.entries.len())
    {
        let merged = Merge::of([&old.entries[..], &new.entries[..]], false);
        new = Layer::new(merged.cloned().collect(), new.revision);
    }
    new
}

/// An iterator over several layers that returns the newest entry of each key.
pub(super) struct Merge<'a>(BinaryHeap<Head<'a>>);

impl<'a> Merge<'a> {
    /// Iterates over `low..high`. Of two layers with the same key, the newer must come later.
    pub(super) fn new(
        layers: impl Iterator<Item = &'a Arc<Layer>>,
        (low, high): (&[u8], &[u8]),
        is_reversed: bool,
    ) -> Self {
        Self::of(layers.map(|layer| layer.range(low, high)), is_reversed)
    }

    fn of(runs: impl IntoIterator<Item = &'a [Entry]>, is_reversed: bool) -> Self {
        let runs = runs.into_iter().enumerate();
        Self(runs.filter_map(|(rank, run)| Head::first(run.iter(), rank, is_reversed)).collect())
    }

    fn pop(&mut self) -> Option<&'a Entry> {
        let Head { entry, rest, rank, is_reversed } = self.0.pop()?;
        self.0.extend(Head::first(rest, rank, is_reversed));
        Some(entry)
    }
}

impl<'a> Iterator for Merge<'a> {
    type Item = &'a Entry;

    fn next(&mut self) -> Option<&'a Entry> {
        let entry = self.pop()?;
        while self.0.peek().is_some_and(|older| older.entry.0 == entry.0) {
            self.pop();
        }
        Some(entry)
    }
}

/// The next entry of a layer. The greatest head is the one to return first.
struct Head<'a> {
    entry: &'a Entry,
    rest: slice::Iter<'a, Entry>,
    rank: usize,
    is_reversed: bool,
}

impl<'a> Head<'a> {
    fn first(mut rest: slice::Iter<'a, Entry>, rank: usize, is_reversed: bool) -> Option<Self> {
        let entry = if is_reversed { rest.next_back() } else { rest.next() }?;
        Some(Self { entry, rest, rank, is_reversed })
    }
}

impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_key = self.entry.0.cmp(&other.entry.0);
        if self.is_reversed { by_key } else { by_key.reverse() }.then(self.rank.cmp(&other.rank))
    }
}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}
