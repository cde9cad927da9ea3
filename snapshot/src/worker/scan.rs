//! Filling the [`Presence`](crate::presence::Presence) filter, in steps between the calls.

use std::sync::atomic::Ordering;

use super::{File, Worker};
use crate::tables;

impl Worker {
    /// Adds more of the file's entities to the filter. Returns `false` if there is nothing to do. A
    /// file that fits in the cache needs no filter.
    pub(super) fn scan(&mut self) -> bool {
        let shared = &self.shared;
        let is_large = shared.file_bytes.load(Ordering::Relaxed) > self.options.cache_bytes as u64;
        let Some(from) = self.unscanned.take_if(|_| is_large) else { return false };
        let File::Open(file) = &*shared.file() else { return false };
        shared.presence.enable();
        let scanned = file.with(|db| tables::scan(db, &from, |entity| shared.presence.add(entity)));
        // An unreadable page hides keys, so the filter is then unused until the file is reopened.
        if let (Ok(next), 0) = (scanned, file.paged.read_errors()) {
            shared.presence.set_complete(next.is_none());
            self.unscanned = next;
        }
        true
    }

    /// Stops using the filter until the whole file has been scanned again.
    pub(super) fn restart_scan(&mut self) {
        self.shared.presence.set_complete(false);
        self.unscanned = Some(Vec::new());
    }
}
