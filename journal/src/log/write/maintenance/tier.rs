//! The policy of tiered history: which files move to the store, come back, or are merged there.

use std::sync::Arc;

use super::{Maintenance, rewrite::Place};
use crate::{
    error::JournalError,
    log::{segment::sealed::Sealed, write::compaction_policy::Policy},
};

impl Maintenance {
    /// Returns the disk space for sealed files.
    fn sealed_budget(&self) -> u64 {
        let config = &self.shared.config;
        config.tier.local_bytes.saturating_sub(config.segment_space())
    }

    /// Returns the size up to which local files are merged. A file that will move must fit in the
    /// cache, and a merge needs its size again.
    pub(super) fn local_merge_limit(&self) -> u64 {
        let config = &self.shared.config;
        match config.tier.url.is_empty() {
            true => config.merged_bytes,
            false => config.merged_bytes.min(config.tier.cache_bytes.min(self.sealed_budget()) / 4),
        }
    }

    /// Returns the policy for tiered files. They are merged only once they are many, because a copy
    /// of a shard needs an object of each in the cache.
    pub(super) fn tiered_policy(&self, files: &[Arc<Sealed>]) -> Option<Policy> {
        let link = &self.shared.claims.link;
        let slots = link.cache_bytes / link.object_bytes();
        let shards = u64::from(self.shared.map.count());
        let count = files.iter().filter(|file| file.objects.is_some()).count() as u64;
        (count > slots / 4 && !self.shared.config.tier.url.is_empty()).then(|| Policy {
            segment_bytes: self.shared.config.segment_bytes,
            merged_bytes: link.cache_bytes.saturating_mul(32) / shards.max(4),
            fan_in: (slots / 2 / shards).clamp(2, 16) as usize,
        })
    }

    /// Moves one file to the store or back, if that is due.
    pub(super) fn move_file(&self) -> Result<bool, JournalError> {
        let shared = &self.shared;
        if !shared.claims.is_ready() {
            return Ok(false);
        }
        let tier = &shared.config.tier;
        let set = shared.files.now();
        let files = || set.sealed.iter().filter(|file| self.can_rewrite(file));
        let mut tiered = files().filter(|file| file.objects.is_some());
        let (file, place) = if tier.url.is_empty() {
            (tiered.next_back(), Place::Disk)
        } else {
            let used: u64 = set.sealed.iter().map(|file| file.stored_len).sum();
            let limit = self.sealed_budget() - self.local_merge_limit();
            let cutoff = shared.env.clock.now().0.saturating_sub(tier.after_ms);
            let is_old = |file: &Sealed| tier.after_ms > 0 && file.is_older_than(cutoff);
            let due = files().find(|it| it.objects.is_none() && (used > limit || is_old(it)));
            // A received copy of a shard goes to the store whatever its size and age.
            let fits = |file: &&Arc<Sealed>| used + file.size() <= limit / 2 && !is_old(file);
            match due {
                Some(file) => (Some(file), Place::Store),
                None => (tiered.next_back().filter(fits), Place::Disk),
            }
        };
        let Some(file) = file else { return Ok(false) };
        if place == Place::Disk {
            // Events that come back must leave room for new ones.
            let bytes = file.size() + shared.config.segment_space();
            let free_space = shared.env.disk.check_space(shared.dir(), bytes);
            free_space.map_err(|error| JournalError::DiskFull { message: error.to_string() })?;
        }
        self.replace_in(place, &set, std::slice::from_ref(file))
    }
}
