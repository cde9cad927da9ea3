//! The policy of tiered history: which files move to the store, come back, or are merged there.

use std::sync::Arc;

use super::{Maintenance, rewrite::Place};
use crate::{
    error::JournalError,
    log::{
        segment::{file_set::FileSet, sealed::Sealed},
        write::compaction_policy::Policy,
    },
};

impl Maintenance {
    /// Returns the disk space for sealed files.
    fn sealed_budget(&self) -> u64 {
        let config = &self.shared.config;
        config.tier.local_bytes.saturating_sub(config.segment_space())
    }

    /// Returns the disk space that is kept free for a merge, or for the files that are sealed during
    /// a move.
    fn reserve(&self) -> u64 {
        self.shared.claims.link.small_file_bytes().min(self.sealed_budget() / 2)
    }

    /// Returns the size up to which local files are merged.
    pub(super) fn local_merge_limit(&self) -> u64 {
        let config = &self.shared.config;
        match config.tier.url.is_empty() {
            true => config.merged_bytes,
            false => config.merged_bytes.min(self.reserve().min(self.sealed_budget() / 4)),
        }
    }

    /// Returns the policy for tiered files. They are merged only once they are many, because a copy
    /// of a shard needs an object of each in the cache.
    pub(super) fn tiered_policy(&self, files: &[Arc<Sealed>]) -> Option<Policy> {
        let link = &self.shared.claims.link;
        let slots = link.cache_bytes / link.object_bytes(0);
        let shards = u64::from(self.shared.map.count());
        let sizes = files.iter().filter_map(|it| Some(it.objects.as_ref()?.streams.object_bytes));
        let are_many = sizes.sum::<u64>() > link.cache_bytes / 4;
        (are_many && !self.shared.config.tier.url.is_empty()).then(|| Policy {
            segment_bytes: self.shared.config.segment_bytes,
            merged_bytes: link.cache_bytes.saturating_mul(32) / shards.max(4),
            fan_in: (slots / 2 / shards).clamp(2, 16) as usize,
        })
    }

    /// Returns how much disk space is left for sealed files, or `None` if they take too much.
    fn headroom(&self, set: &FileSet) -> Option<u64> {
        let used = set.sealed.iter().map(|file| file.stored_len).sum();
        (self.sealed_budget() - self.reserve()).checked_sub(used)
    }

    fn is_old(&self, file: &Sealed) -> bool {
        let after_ms = self.shared.config.tier.after_ms;
        after_ms > 0 && file.is_older_than(self.shared.env.clock.now().0.saturating_sub(after_ms))
    }

    /// Moves the oldest files to the store, if that is due. They become one file on the way, which
    /// is much cheaper than merging them there.
    pub(super) fn move_out(&self) -> Result<bool, JournalError> {
        if self.shared.config.tier.url.is_empty() || !self.shared.claims.is_ready() {
            return Ok(false);
        }
        let set = self.shared.files.now();
        let is_full = self.headroom(&set).is_none();
        let is_due = |it: &Sealed| {
            it.objects.is_none() && self.can_rewrite(it) && (is_full || self.is_old(it))
        };
        let Some(due) = set.mergeable_ranges(is_due).into_iter().next() else { return Ok(false) };
        let due = &set.sealed[due];
        let totals = due.iter().scan(0, |total, file| {
            *total += file.size();
            Some(*total)
        });
        let limit = self.shared.claims.link.small_file_bytes();
        let count = totals.take_while(|total| *total <= limit).count();
        self.replace_in(Place::Store, &set, &due[..count.max(1)])
    }

    /// Brings the newest tiered file back, if tiering is off or the file need not be in the store.
    /// A received copy of a shard goes there whatever its size and age.
    pub(super) fn move_back(&self) -> Result<bool, JournalError> {
        let shared = &self.shared;
        let set = shared.files.now();
        let newest = set.sealed.iter().rfind(|it| it.objects.is_some() && self.can_rewrite(it));
        let fits = |file: &Sealed| {
            self.headroom(&set) >= Some(file.size() + (self.sealed_budget() - self.reserve()) / 2)
                && !self.is_old(file)
        };
        let Some(file) = newest.filter(|file| shared.config.tier.url.is_empty() || fits(file))
        else {
            return Ok(false);
        };
        // Events that come back must leave room for new ones.
        let bytes = file.size() + shared.config.segment_space();
        let free_space = shared.env.disk.check_space(shared.dir(), bytes);
        free_space.map_err(|error| JournalError::DiskFull { message: error.to_string() })?;
        self.replace_in(Place::Disk, &set, std::slice::from_ref(file))
    }
}
