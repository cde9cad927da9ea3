//! Log settings and entity ids of a data directory.

use std::path::{Path, PathBuf};

use duractor_journal::{EntityId, InvalidId, LogConfig};
use duractor_testkit::Rng;

/// Number of concurrent writer tasks.
pub(crate) const TASKS: usize = 8;
/// Entities per task for the journal target. With the entity target, all tasks share all entities.
pub(crate) const ENTITIES_EACH: usize = 4;
/// Total number of entities.
pub(crate) const ENTITIES: usize = TASKS * ENTITIES_EACH;

/// Returns a directory's log settings, with segments that fill within one or several trials.
pub(crate) fn log_config(dir: &Path, dir_seed: u64) -> LogConfig {
    let mut rng = Rng::new(dir_seed);
    let mut config = LogConfig::new(log_dir(dir));
    config.segment_bytes = 64 << (10 + 2 * rng.below(4));
    config.fan_in = 2 + rng.index(3);
    config
}

/// Returns the log directory.
pub(crate) fn log_dir(dir: &Path) -> PathBuf {
    dir.join("log")
}

/// Returns the id of the entity with this number.
pub(crate) fn entity(number: usize) -> Result<EntityId, InvalidId> {
    EntityId::new("crash", &number.to_string())
}
