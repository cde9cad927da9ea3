//! Purging. redb keeps removed values in its free pages, so the store is copied to a new file.

use std::sync::atomic::Ordering;

use super::{File, Worker};
use crate::{error::SnapshotError, port::Keep};

impl Worker {
    /// Replaces the file with one that has only the kept snapshots.
    pub(super) fn purge(&mut self, keep: &Keep) -> Result<(), SnapshotError> {
        self.check_not_failed()?;
        let copied = match &*self.shared.file() {
            File::Open(file) => self.place.copy(file, keep),
            File::Broken(error) => Err(error.clone()),
        };
        if let Err(error) = copied {
            if !matches!(error, SnapshotError::DiskFull { .. }) {
                // Verification repairs any damage that the next attempt would find again.
                self.reopen("copying the store failed", true);
            }
            return Err(error);
        }
        if let Err(error) = self.place.replace_with_copy() {
            // It is unknown which file has the store's name after a crash.
            self.fail(&error.to_string());
            return Err(error);
        }
        // Loads use the old file, which has the same kept snapshots, until the new one is open.
        let opened = self.place.open(false);
        let result = opened.as_ref().map(drop).map_err(SnapshotError::clone);
        if let Ok(file) = &opened {
            self.shared.file_bytes.store(file.paged.len(), Ordering::Relaxed);
        }
        self.shared.discard_for(opened.map_or_else(File::Broken, File::Open));
        self.shared.opened.fetch_add(1, Ordering::AcqRel);
        result
    }
}
