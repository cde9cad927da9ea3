//! Counting the visits to the entries of a collection, so that tests can detect a scan.

use std::ops::{Deref, DerefMut};

#[cfg(feature = "planted")]
thread_local! {
    static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Returns how many entries of pending work this thread has read since the last call.
#[cfg(feature = "planted")]
pub fn take_visits() -> u64 {
    VISITS.take()
}

/// An entry whose reads are counted if the feature `planted` is enabled.
#[derive(Debug)]
pub(crate) struct Counted<T>(pub(crate) T);

impl<T> Deref for Counted<T> {
    type Target = T;

    fn deref(&self) -> &T {
        #[cfg(feature = "planted")]
        VISITS.set(VISITS.get() + 1);
        &self.0
    }
}

impl<T> DerefMut for Counted<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}
