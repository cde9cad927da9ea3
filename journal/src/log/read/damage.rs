//! Files that were found damaged when they were to be rewritten. They are left alone until the shards
//! that the damage concerns have new files; others are rewritten meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use super::verify::damaged_shards;
use crate::{error::JournalError, id::ShardId, log::segment::file_set::FileSet};

/// Damage that is still there is reported again after this time: it may not have been possible to
/// repair it.
const AGAIN: Duration = Duration::from_secs(600);

/// Why a file is left alone.
struct Damage {
    error: JournalError,
    /// The last segment of the file that is damaged.
    last: u64,
    shards: BTreeSet<ShardId>,
    reported: Option<Instant>,
}

/// By the paths of the files that are left alone.
#[derive(Default)]
pub(crate) struct Damages(Mutex<BTreeMap<PathBuf, Damage>>);

impl Damages {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Damage>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a file can be rewritten, as far as known.
    pub(crate) fn is_sound(&self, path: &Path) -> bool {
        !self.lock().contains_key(path)
    }

    /// The files `inputs` could not be rewritten. Where that is for damage, one of them is left alone from
    /// here on; otherwise false.
    pub(crate) fn note(&self, set: &FileSet, inputs: &[&PathBuf], error: &JournalError) -> bool {
        let file = match error {
            JournalError::Corrupt(found) => &found.file,
            // A disk that cannot read a sector today cannot do so tomorrow.
            JournalError::Read { path, .. } => path,
            _ => return false,
        };
        // Deletions are read from newer files, which may be what is damaged.
        let damaged = set.sources().iter().find(|source| *source.path() == *file);
        let input = inputs.iter().find(|path| ***path == *file).or(inputs.first());
        let (Some(damaged), Some(input)) = (damaged, input) else { return false };
        let shards = damaged_shards(set, damaged);
        tracing::error!(%error, ?shards, "a damaged file cannot be rewritten");
        let (error, last) = (error.clone(), damaged.last_segment());
        let damage = Damage { error, last, shards, reported: None };
        self.lock().insert((*input).clone(), damage);
        true
    }

    /// Forgets damage in what was replaced since.
    pub(crate) fn review(&self, set: &FileSet) {
        self.lock().retain(|_, damage| {
            damage.shards.retain(|shard| !set.replaced_after(*shard, damage.last));
            !damage.shards.is_empty()
        });
    }

    /// What is to be reported now, by shard.
    pub(crate) fn report(&self) -> Vec<(ShardId, JournalError)> {
        let mut reports = Vec::new();
        for damage in self.lock().values_mut() {
            if damage.reported.is_none_or(|at| at.elapsed() >= AGAIN) {
                damage.reported = Some(Instant::now());
                reports.extend(damage.shards.iter().map(|shard| (*shard, damage.error.clone())));
            }
        }
        reports
    }

    /// An error where there is damage.
    pub(crate) fn check(&self) -> Result<(), JournalError> {
        self.lock().values().next().map_or(Ok(()), |damage| Err(damage.error.clone()))
    }
}
