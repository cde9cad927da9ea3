//! Filling the [`Presence`](crate::presence::Presence) filter, in steps between the calls.

use super::{File, Worker};
use crate::tables;

impl Worker {
    /// Adds more of the file's entities to the filter. Returns `false` if there is nothing to do. A
    /// file that fits in the cache needs no filter, and an unverified one could hide keys from it.
    pub(super) fn scan(&mut self) -> bool {
        let shared = &self.shared;
        let is_wanted = shared.exceeds_cache() && self.options.verify_on_open;
        let Some(from) = self.unscanned.take_if(|_| is_wanted) else { return false };
        let File::Open(file) = &*shared.file() else { return false };
        shared.presence.enable();
        let scanned = file.with(|db| tables::scan(db, &from, |entity| shared.presence.add(entity)));
        // An unreadable page hides keys, so the filter is then unused until the file is reopened.
        match (scanned, file.paged.read_errors()) {
            (Ok(next), 0) => {
                shared.presence.set_complete(next.is_none());
                self.unscanned = next;
            }
            (scanned, read_errors) => {
                let error = scanned.err().map(tracing::field::display);
                tracing::warn!(error, read_errors, "failed to scan the snapshot store's keys");
            }
        }
        true
    }

    /// Stops using the filter until the whole file has been scanned again.
    pub(super) fn restart_scan(&mut self) {
        self.shared.presence.set_complete(false);
        self.unscanned = Some(Vec::new());
    }
}
