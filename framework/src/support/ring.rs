//! A bounded buffer of numbered items that drops the oldest.

use std::collections::VecDeque;

/// The last `N` items. The first item ever added has number 1. Allocates nothing while empty.
pub(crate) struct Ring<T, const N: usize> {
    items: VecDeque<T>,
    dropped: u64,
}

impl<T, const N: usize> Default for Ring<T, N> {
    fn default() -> Self {
        Self { items: VecDeque::new(), dropped: 0 }
    }
}

impl<T, const N: usize> Ring<T, N> {
    pub(crate) fn push(&mut self, item: T) {
        if self.items.len() == N {
            self.items.pop_front();
            self.dropped += 1;
        }
        self.items.push_back(item);
    }

    /// Returns the number of the newest item, or 0 if there is none.
    pub(crate) fn last(&self) -> u64 {
        self.dropped + self.items.len() as u64
    }

    /// Returns how many of the items after `number` were dropped, and the others.
    pub(crate) fn after(&self, number: u64) -> (u64, impl Iterator<Item = &T>) {
        let skipped = number.min(self.last()).saturating_sub(self.dropped) as usize;
        (self.dropped.saturating_sub(number), self.items.range(skipped..))
    }
}
