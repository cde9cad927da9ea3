//! The maintenance worker's part of a purge or of dropping a shard: sealing segments early, and
//! rewriting chosen files.

use std::sync::Arc;

use super::Maintenance;
use crate::{
    error::JournalError,
    log::segment::{dropped, sealed::Sealed},
};

impl Maintenance {
    /// Returns how many full segments may stay unsealed, which is fewer during a purge.
    pub(super) fn allowed_unsealed(&self) -> usize {
        let set = self.shared.files.now();
        let allowed = self.shared.unsealed_segments();
        let before = self.shared.purge.lock().seal_before;
        let before = dropped::drops(&set).map(|(_, it)| it.header.first).fold(before, u64::max);
        let due = set.live.iter().rev().skip(1).position(|live| live.id < before);
        due.map_or(allowed, |newer| newer.min(allowed))
    }

    /// Rewrites one of the files that a purge or a dropped shard is waiting for, if any.
    pub(super) fn rewrite_purged(&self) -> Result<bool, JournalError> {
        let set = self.shared.files.now();
        let is_due = |sealed: &&Arc<Sealed>| {
            self.shared.purge.lock().rewrite.contains(&sealed.path) && self.can_rewrite(sealed)
        };
        let of_dropped = || dropped::due(&set).find(|it| self.can_rewrite(it));
        self.rewrite_file(&set, set.sealed.iter().find(is_due).or_else(of_dropped))
    }
}
