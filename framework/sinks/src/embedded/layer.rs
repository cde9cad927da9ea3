//! Changes that are visible but not in the file yet.
//!
//! Each batch becomes an immutable, sorted layer, so readers need no lock. A shard merges layers of
//! similar size, which keeps their number logarithmic.

use std::{
    cmp::Ordering,
    collections::{BinaryHeap, binary_heap::PeekMut},
    slice,
    sync::Arc,
};

/// A key with its new value, or with `None` if it was removed.
pub(super) type Entry<'a> = (&'a [u8], Option<&'a [u8]>);

/// The offsets of an entry's key, value and end in its layer.
struct Slot {
    key: usize,
    value: usize,
    /// 0 if the key was removed. No key is empty, so no value ends there.
    end: usize,
}

#[derive(Default)]
pub(super) struct Layer {
    /// All keys and values in one allocation, which a merge reads sequentially.
    data: Vec<u8>,
    slots: Vec<Slot>,
    /// The number of the newest batch in the layer.
    pub(super) revision: u64,
}

impl Layer {
    /// Appends entries that are sorted by key.
    pub(super) fn with<'a>(mut self, entries: impl Iterator<Item = Entry<'a>>) -> Self {
        for (key, value) in entries {
            let start = self.data.len();
            self.data.extend_from_slice(key);
            self.data.extend_from_slice(value.unwrap_or_default());
            let end = value.map_or(0, |_| self.data.len());
            self.slots.push(Slot { key: start, value: start + key.len(), end });
        }
        self
    }

    /// Returns the memory that the layer takes.
    pub(super) fn bytes(&self) -> usize {
        self.data.capacity() + self.slots.capacity() * size_of::<Slot>()
    }

    fn entry(&self, slot: &Slot) -> Entry<'_> {
        (&self.data[slot.key..slot.value], self.data.get(slot.value..slot.end))
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        let at = self.slots.binary_search_by(|slot| self.entry(slot).0.cmp(key)).ok()?;
        Some(self.entry(&self.slots[at]))
    }

    fn range(&self, low: &[u8], high: &[u8]) -> &[Slot] {
        let rest = &self.slots[self.slots.partition_point(|slot| self.entry(slot).0 < low)..];
        &rest[..rest.partition_point(|slot| self.entry(slot).0 < high)]
    }
}

/// Merges a new layer with the newest of `layers` that are not much larger, and removes those.
/// Layers up to revision `frozen` are being written to the file, and are left alone.
pub(super) fn absorb(layers: &mut Vec<Arc<Layer>>, mut new: Layer, frozen: u64) -> Layer {
    while let Some(old) =
        layers.pop_if(|old| old.revision > frozen && old.bytes() <= 2 * new.bytes())
    {
        let empty = Layer {
            data: Vec::with_capacity(old.data.len() + new.data.len()),
            slots: Vec::with_capacity(old.slots.len() + new.slots.len()),
            revision: new.revision,
        };
        new = empty.with(Merge::of([&*old, &new].map(|it| (it, &it.slots[..])), false));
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
        Self::of(layers.map(|layer| (&**layer, layer.range(low, high))), is_reversed)
    }

    fn of(runs: impl IntoIterator<Item = (&'a Layer, &'a [Slot])>, is_reversed: bool) -> Self {
        let heads = runs.into_iter().enumerate().filter_map(|(rank, (layer, slots))| {
            let mut head =
                Head { entry: (&[], None), layer, rest: slots.iter(), rank, is_reversed };
            head.advance().then_some(head)
        });
        Self(heads.collect())
    }

    fn pop(&mut self) -> Option<Entry<'a>> {
        let mut head = self.0.peek_mut()?;
        let entry = head.entry;
        if !head.advance() {
            PeekMut::pop(head);
        }
        Some(entry)
    }
}

impl<'a> Iterator for Merge<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        let entry = self.pop()?;
        while self.0.peek().is_some_and(|older| older.entry.0 == entry.0) {
            self.pop();
        }
        Some(entry)
    }
}

/// The next entry of a layer. The greatest head is the one to return first.
struct Head<'a> {
    entry: Entry<'a>,
    layer: &'a Layer,
    rest: slice::Iter<'a, Slot>,
    rank: usize,
    is_reversed: bool,
}

impl Head<'_> {
    /// Moves to the layer's next entry, and returns whether there is one.
    fn advance(&mut self) -> bool {
        let next = if self.is_reversed { self.rest.next_back() } else { self.rest.next() };
        next.inspect(|slot| self.entry = self.layer.entry(slot)).is_some()
    }
}

impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_key = self.entry.0.cmp(other.entry.0);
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
