//! Files in which the scrub has found damage. Maintenance rewrites them as soon as it can.
//!
//! A rewrite reads only what is still needed and builds a new index, so it removes any other damage
//! without the help of another replica. If the rewrite fails, [`damage`](super::damage) has the
//! affected shards replaced, after which it succeeds.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

use crate::{error::JournalError, log::segment::file_set::Files};

/// The condemned files by path, each with the error that was found in it.
#[derive(Default)]
pub(crate) struct CondemnedFiles(Mutex<BTreeMap<PathBuf, JournalError>>);

impl CondemnedFiles {
    /// Condemns a file. Returns `false` if it was already condemned.
    pub(crate) fn add(&self, path: &Path, error: JournalError) -> bool {
        self.0.lock().insert(path.to_owned(), error).is_none()
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.0.lock().contains_key(path)
    }

    /// Forgets the files that have been replaced, and returns the errors of the others.
    pub(crate) fn review(&self, log: &Files) -> Vec<JournalError> {
        let mut files = self.0.lock();
        // Take the set under the lock, so that it is not older than any condemned file.
        let set = log.now();
        files.retain(|path, _| {
            let is_used = set.sources().iter().any(|source| source.path() == path);
            if !is_used {
                tracing::warn!(file = %path.display(), "replaced a damaged log file");
            }
            is_used
        });
        files.values().cloned().collect()
    }
}
