//! Files that were found damaged during a rewrite. They are skipped until the affected shards have
//! new files, while other files continue to be rewritten.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::verify::damaged_shards;
use crate::{error::JournalError, id::ShardId, log::segment::file_set::FileSet};

/// Interval for reporting damage again if it persists, because the repair may have failed.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// The reason that a file is skipped.
struct Damage {
    error: JournalError,
    /// The last segment of the damaged file.
    last: u64,
    shards: BTreeSet<ShardId>,
    reported: Option<Instant>,
}

/// The skipped files, by path.
#[derive(Default)]
pub(crate) struct DamagedFiles(Mutex<BTreeMap<PathBuf, Damage>>);

impl DamagedFiles {
    /// Returns whether a file can be rewritten, as far as is known.
    pub(crate) fn is_intact(&self, path: &Path) -> bool {
        !self.0.lock().contains_key(path)
    }

    /// Records that rewriting `inputs` failed. If the cause is damage, one of them is skipped from
    /// now on; otherwise returns `false`.
    pub(crate) fn record(&self, set: &FileSet, inputs: &[&PathBuf], error: &JournalError) -> bool {
        let (file, offset) = match error {
            JournalError::Corrupt(found) => (&found.file, found.offset),
            // Assume that an unreadable sector stays unreadable.
            JournalError::Read { path, .. } => (path, 0),
            _ => return false,
        };
        // Deletions are read from newer files, so the damage may be in one of those.
        let damaged = set.sources().iter().find(|source| *source.path() == *file);
        let input = inputs.iter().find(|path| ***path == *file).or(inputs.first());
        let (Some(damaged), Some(input)) = (damaged, input) else { return false };
        let shards = damaged_shards(set, damaged, offset);
        tracing::error!(%error, ?shards, "cannot rewrite a damaged log file");
        let error = error.clone();
        let last = damaged.last_segment();
        let damage = Damage { error, last, shards, reported: None };
        self.0.lock().insert((*input).clone(), damage);
        true
    }

    /// Forgets damage in data that has since been replaced.
    pub(crate) fn review(&self, set: &FileSet) {
        self.0.lock().retain(|_, damage| {
            damage.shards.retain(|shard| !set.replaced_after(*shard, damage.last));
            !damage.shards.is_empty()
        });
    }

    /// Returns the damage that is due to be reported, by shard.
    pub(crate) fn report(&self) -> Vec<(ShardId, JournalError)> {
        let mut reports = Vec::new();
        for damage in self.0.lock().values_mut() {
            if damage.reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                damage.reported = Some(Instant::now());
                reports.extend(damage.shards.iter().map(|shard| (*shard, damage.error.clone())));
            }
        }
        reports
    }

    /// Returns an error if any damage is recorded.
    pub(crate) fn check(&self) -> Result<(), JournalError> {
        self.0.lock().values().next().map_or(Ok(()), |damage| Err(damage.error.clone()))
    }
}
