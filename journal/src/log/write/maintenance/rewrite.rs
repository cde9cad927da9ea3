//! Sealing and compaction: full segments become sealed files, which are merged into larger files or
//! rewritten without their deleted events.

use std::{
    cell::Cell,
    sync::{Arc, atomic::Ordering},
};

use super::Maintenance;
use crate::{
    buggify::buggify,
    error::JournalError,
    log::{
        segment::{
            active::Live,
            deleted_count::{estimate_all, estimate_dead},
            file_set::FileSet,
            seal::Sealing,
            sealed::Sealed,
        },
        write::compaction_policy::Policy,
    },
};

/// A rewrite checks periodically whether to continue, and seals any due segments once per this many
/// checks. That is usually at most every 4 MB.
const SEAL_EVERY: u64 = 64;
/// The least that an entity takes in the local part of a tiered file.
const ENTITY_BYTES: u64 = 64;

/// Where a new file's events are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Disk,
    Store,
}

impl Maintenance {
    /// Returns whether a file can be read, as far as is known.
    pub(super) fn can_rewrite(&self, sealed: &Sealed) -> bool {
        let claims = &self.shared.claims;
        let can_return = self.shared.config.tier.url.is_empty() && claims.link.readable().is_ok();
        self.damages.is_intact(&sealed.path)
            && (sealed.objects.is_none() || claims.is_ready() || can_return)
    }

    /// Rewrites a condemned file, or moves, merges, compacts or indexes files if that is due.
    pub(super) fn rewrite(&self, all: bool) -> Result<bool, JournalError> {
        let condemned = match self.rewrite_condemned() {
            Ok(false) => self.rewrite_purged(),
            condemned => condemned,
        };
        if matches!(condemned, Ok(true)) {
            return condemned;
        }
        let moved = self.move_out().and_then(|moved| Ok(moved || self.move_back()?));
        if matches!(moved, Ok(true)) {
            return moved;
        }
        let merged = self.merge(all);
        if matches!(merged, Ok(true)) {
            return merged;
        }
        match self.compact(all) {
            Ok(true) => Ok(true),
            compacted => condemned
                .and(moved)
                .and(merged)
                .and(compacted)
                .and_then(|_| self.rewrite_unindexed()),
        }
    }

    /// Rewrites a sealed file in which the scrub found damage, unless it must wait for a repair.
    fn rewrite_condemned(&self) -> Result<bool, JournalError> {
        let set = self.shared.files.now();
        let is_due = |sealed: &&Arc<Sealed>| {
            self.shared.condemned.contains(&sealed.path) && self.can_rewrite(sealed)
        };
        self.rewrite_file(&set, set.sealed.iter().find(is_due))
    }

    /// Rewrites a file whose event index a reader found to be missing or damaged.
    fn rewrite_unindexed(&self) -> Result<bool, JournalError> {
        let set = self.shared.files.now();
        let is_due =
            |sealed: &&Arc<Sealed>| self.can_rewrite(sealed) && sealed.event_index.take_request();
        self.rewrite_file(&set, set.sealed.iter().find(is_due))
    }

    fn sealing<'a>(
        &'a self,
        set: &'a FileSet,
        marked: &'a [Option<u64>],
        stopped: &'a dyn Fn() -> bool,
    ) -> Sealing<'a> {
        let shared = &self.shared;
        Sealing {
            disk: &*shared.env.disk,
            dir: shared.dir(),
            salt: shared.env.entropy.next_u64(),
            log_id: shared.log_id,
            packing: shared.config.packing(),
            claims: &shared.claims,
            tiered_bytes: None,
            set,
            marked,
            stopped,
        }
    }

    /// Seals the oldest sealable segment, if any.
    pub(super) fn seal(&self) -> Result<bool, JournalError> {
        let set = self.shared.files.now();
        let may = |live: &Live| {
            self.shared.obstacles(live).is_empty() && self.damages.is_intact(&live.path)
        };
        let Some(live) = set.sealable(may) else { return Ok(false) };
        let marked = self.shared.marked();
        let sealed = self.sealing(&set, &marked, &self.paced()).segment(live);
        let sealed = match sealed {
            Err(error) if self.damages.record(&set, &[&live.path], &error) => return Ok(false),
            sealed => sealed?,
        };
        tracing::debug!(file = %sealed.path.display(), events = sealed.trailer.events, "sealed");
        self.shared.files.change(|set| {
            set.sealed.push(sealed);
            set.live.retain(|other| !Arc::ptr_eq(other, live));
        });
        self.remove(&live.path);
        Ok(true)
    }

    /// Seals the released segments except the newest full one, and asks the groups to release the next ones.
    pub(super) fn seal_due(&self) -> Result<(), JournalError> {
        self.request_release_periodically();
        let allowed = self.shared.config.unsealed_segments.min(1);
        while self.shared.sealing_is_due(allowed)
            && self.shared.full.sealing.attempt(|| self.seal())?
        {
            self.shared.sealed_one.notify_one();
            // This seal may have interrupted a long merge, and most lookups reach the newest file.
            self.summarize_files();
        }
        Ok(())
    }

    /// Merges adjacent files if a merge is due. If one merge fails, tries the other candidates.
    fn merge(&self, all: bool) -> Result<bool, JournalError> {
        let config = &self.shared.config;
        let local = Policy {
            segment_bytes: config.small_segment_bytes(),
            merged_bytes: self.local_merge_limit(),
            fan_in: config.fan_in,
        };
        let set = self.shared.files.now();
        let tiered = self.tiered_policy(&set.sealed).map(|policy| (policy, true));
        let mut done = Ok(false);
        for (policy, is_tiered) in [(local, false)].into_iter().chain(tiered) {
            let is_input = |it: &Sealed| it.objects.is_some() == is_tiered && self.can_rewrite(it);
            for stretch in set.mergeable_ranges(is_input) {
                let files = &set.sealed[stretch];
                let sizes: Vec<u64> = files.iter().map(|sealed| sealed.size()).collect();
                let is_early = !is_tiered && (all || buggify("early_merge"));
                let range = if is_early { policy.tightest(&sizes) } else { policy.due(&sizes) };
                if let Some(range) = range {
                    match self.replace(&set, &files[range]) {
                        Ok(true) => return Ok(true),
                        failed => done = done.and(failed),
                    }
                }
            }
        }
        done
    }

    /// Counts the deleted events in the files that existed when the log was opened. This takes
    /// minutes with many files, so full segments are sealed in the meantime.
    pub(super) fn count_all_dead(&self) {
        let mut seals = true;
        let should_continue = || {
            // A failed seal is retried after the count.
            seals = seals && self.seal_due().is_ok();
            !self.is_stopped()
        };
        estimate_all(&self.shared.files.now(), &self.shared.marked(), should_continue);
    }

    /// Counts the deleted events of one file that has not been counted since it was opened, if any.
    pub(super) fn count_dead(&self) -> bool {
        let set = self.shared.files.now();
        let fresh = |sealed: &&Arc<Sealed>| !sealed.counted.swap(true, Ordering::Relaxed);
        let Some(sealed) = set.sealed.iter().find(fresh).filter(|_| !self.shared.is_stopped())
        else {
            return false;
        };
        match estimate_dead(&set, sealed, &self.shared.marked()) {
            // Later deletions were counted as they happened and may be included in both values.
            Ok(dead) => _ = sealed.dead.fetch_max(dead, Ordering::Relaxed),
            Err(error) => {
                tracing::debug!(%error, "failed to count the deleted events in a sealed file")
            }
        }
        true
    }

    /// Compacts one file with enough deleted events, if any. The threshold drops when disk space is
    /// low. The file with the smallest result goes first: if that does not fit, none does.
    fn compact(&self, all: bool) -> Result<bool, JournalError> {
        let shared = &self.shared;
        let short = shared.space.allocation_error().is_some() || shared.full.copies.is_space_low();
        let set = shared.files.now();
        let due = set.sealed.iter().filter(|sealed| {
            let gone = obsolete_events(&set, sealed);
            let is_urgent = all || (short && sealed.objects.is_none());
            let percent = if is_urgent { 1 } else { u64::from(shared.config.compact_at_percent) };
            gone > 0 && gone * 100 >= percent * sealed.trailer.events && self.can_rewrite(sealed)
        });
        self.rewrite_file(&set, due.min_by_key(|sealed| remaining_bytes(&set, sealed)))
    }

    /// Rewrites a file on its own. Returns `false` if there is none.
    pub(super) fn rewrite_file(
        &self,
        set: &FileSet,
        file: Option<&Arc<Sealed>>,
    ) -> Result<bool, JournalError> {
        file.map_or(Ok(false), |sealed| self.replace(set, std::slice::from_ref(sealed)))
    }

    /// Replaces `inputs` with one file in the same place, or on disk if tiering is turned off.
    fn replace(&self, set: &FileSet, inputs: &[Arc<Sealed>]) -> Result<bool, JournalError> {
        let stays = inputs[0].objects.is_some() && !self.shared.config.tier.url.is_empty();
        self.replace_in(if stays { Place::Store } else { Place::Disk }, set, inputs)
    }

    /// Replaces `inputs` with one file. Also returns `true` if an input is corrupted, because other
    /// work may be due once that file is excluded.
    pub(super) fn replace_in(
        &self,
        place: Place,
        set: &FileSet,
        inputs: &[Arc<Sealed>],
    ) -> Result<bool, JournalError> {
        // Without enough disk space, the rewrite would use up the rest and still fail.
        let bytes = inputs.iter().map(|sealed| match place {
            Place::Disk => remaining_bytes(set, sealed),
            Place::Store => sealed.trailer.entities * ENTITY_BYTES,
        });
        let bytes = bytes.sum();
        let free_space = self.shared.env.disk.check_space(self.shared.dir(), bytes);
        free_space.map_err(|error| JournalError::DiskFull { message: error.to_string() })?;
        let salts = inputs.iter().filter_map(|it| Some(it.objects.as_ref()?.lease.salt));
        self.shared.claims.keep(&Vec::from_iter(salts))?;
        let marked = self.shared.marked();
        // A merge can take minutes, so keep sealing: unsealed segments use memory and delay
        // appends.
        let checks = Cell::new(0_u64);
        let seals = Cell::new(true);
        // With a tier, the next move waits for this rewrite, and the local budget for that move.
        let paced = self.shared.config.tier.url.is_empty().then(|| self.paced());
        let stopped = || {
            if seals.get() && checks.get().is_multiple_of(SEAL_EVERY) {
                // A failed seal is retried after the merge.
                seals.set(self.seal_due().is_ok());
                // A rewrite within the store is slow, and sealed files would outgrow their budget.
                while inputs[0].objects.is_some() && matches!(self.move_out(), Ok(true)) {}
            }
            checks.set(checks.get() + 1);
            paced.as_ref().map_or_else(|| self.is_stopped(), |is_stopped| is_stopped())
        };
        let tiered_bytes = (place == Place::Store).then(|| inputs.iter().map(|it| it.size()).sum());
        let merged = Sealing { tiered_bytes, ..self.sealing(set, &marked, &stopped) }.merge(inputs);
        let paths: Vec<_> = inputs.iter().map(|sealed| &sealed.path).collect();
        let merged = match merged {
            Err(error) if self.damages.record(set, &paths, &error) => return Ok(true),
            merged => merged?,
        };
        tracing::debug!(
            file = %merged.path.display(),
            events = merged.trailer.events,
            files = inputs.len(),
            "merged"
        );
        // No object may outlast its key, or stay in plaintext.
        if inputs.iter().any(|input| input.master != merged.master) {
            self.shared.claims.expire_kept();
        }
        self.shared.files.change(|set| {
            let at = set.sealed.iter().position(|sealed| Arc::ptr_eq(sealed, &inputs[0]));
            if let Some(at) = at {
                set.sealed.splice(at..at + inputs.len(), [merged]);
            }
        });
        for input in inputs {
            if let Some(objects) = &input.objects {
                objects.lease.is_retired.store(true, Ordering::SeqCst);
            }
            self.remove(&input.path);
        }
        Ok(true)
    }

    /// Removes a replaced file. If this fails, the file is removed when the log is next opened.
    fn remove(&self, path: &std::path::Path) {
        if let Err(error) = self.shared.env.disk.remove(path) {
            tracing::warn!(%error, path = %path.display(), "failed to remove a replaced log file");
        }
    }
}

/// Estimates how many of a file's events are deleted or replaced.
fn obsolete_events(set: &FileSet, sealed: &Sealed) -> u64 {
    sealed.dead.load(Ordering::Relaxed) + set.replaced_events(sealed)
}

/// Estimates the size of a file's remaining events.
fn remaining_bytes(set: &FileSet, sealed: &Sealed) -> u64 {
    sealed.bytes_of(sealed.trailer.events.saturating_sub(obsolete_events(set, sealed)))
}
