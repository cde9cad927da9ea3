//! Rewriting files: full segments become sealed files, and those become larger ones, or smaller ones
//! without what was deleted.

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

/// While files are rewritten, it is asked now and then whether to go on. Each time of so many, segments are
/// sealed that are due: that is after 4 MB at most, as a rule.
const SEAL_EVERY: u64 = 64;

impl Maintenance {
    /// Merges or compacts files, if that is due.
    pub(super) fn rewrite(&self, all: bool) -> Result<bool, JournalError> {
        match self.merge(all) {
            Ok(true) => Ok(true),
            merged => match self.compact(all) {
                Ok(true) => Ok(true),
                compacted => merged.and(compacted),
            },
        }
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
            set,
            marked,
            stopped,
        }
    }

    /// Seals the oldest full segment, if there is one that can be.
    pub(super) fn seal(&self) -> Result<bool, JournalError> {
        let set = self.shared.files.now();
        let may = |live: &Live| {
            self.shared.obstacles(live).is_empty() && self.damages.is_sound(&live.path)
        };
        let Some(live) = set.sealable(may) else { return Ok(false) };
        let marked = self.shared.marked();
        let sealed = self.sealing(&set, &marked, &|| self.is_stopped()).segment(live);
        let sealed = match sealed {
            Err(error) if self.damages.note(&set, &[&live.path], &error) => return Ok(false),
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

    /// Seals segments while more are full than may wait, and has groups let go of those that are next.
    fn seal_due(&self) -> Result<(), JournalError> {
        self.ask_meanwhile();
        let allowed = self.shared.config.unsealed_segments;
        while self.shared.sealing_is_due(allowed)
            && self.shared.full.sealing.attempt(|| self.seal())?
        {
            self.shared.sealed_one.notify_one();
        }
        Ok(())
    }

    /// Merges neighbours, if that is due. Where some cannot be, others are tried.
    fn merge(&self, all: bool) -> Result<bool, JournalError> {
        let config = &self.shared.config;
        let policy = Policy {
            segment_bytes: config.segment_bytes,
            merged_bytes: config.merged_bytes,
            fan_in: config.fan_in,
        };
        let set = self.shared.files.now();
        let mut done = Ok(false);
        for stretch in set.neighbours(|sealed| self.damages.is_sound(&sealed.path)) {
            let files = &set.sealed[stretch];
            let sizes: Vec<u64> = files.iter().map(|sealed| sealed.len).collect();
            let range = if all || buggify("early_merge") {
                policy.tightest(&sizes)
            } else {
                policy.due(&sizes)
            };
            if let Some(range) = range {
                match self.replace(&set, &files[range]) {
                    Ok(true) => return Ok(true),
                    failed => done = done.and(failed),
                }
            }
        }
        done
    }

    /// Counts what is deleted of the files that the log was opened with. With many files this takes minutes:
    /// full segments are sealed meanwhile.
    pub(super) fn count_all_dead(&self) {
        let mut seals = true;
        let goes_on = || {
            // What fails now is tried again after this.
            seals = seals && self.seal_due().is_ok();
            !self.is_stopped()
        };
        estimate_all(&self.shared.files.now(), &self.shared.marked(), goes_on);
    }

    /// Counts what is deleted of a file, if there is one where that was not done since it was opened.
    pub(super) fn count_dead(&self) -> bool {
        let set = self.shared.files.now();
        let fresh = |sealed: &&Arc<Sealed>| !sealed.counted.swap(true, Ordering::Relaxed);
        let Some(sealed) = set.sealed.iter().find(fresh).filter(|_| !self.shared.is_stopped())
        else {
            return false;
        };
        match estimate_dead(&set, sealed, &self.shared.marked()) {
            // What was deleted since then was counted as it came, and may be in both.
            Ok(dead) => _ = sealed.dead.fetch_max(dead, Ordering::Relaxed),
            Err(error) => tracing::debug!(%error, "what is deleted of a file is not known"),
        }
        true
    }

    /// Rewrites a file of which much is deleted, if there is one; where room is short, little is enough. The
    /// one that will be smallest goes first: if there is no room for that, there is none for any.
    fn compact(&self, all: bool) -> Result<bool, JournalError> {
        let shared = &self.shared;
        let short = shared.room.lack().is_some() || shared.full.copies.lack_room();
        let percent = if all || short { 1 } else { u64::from(shared.config.compact_at_percent) };
        let set = shared.files.now();
        let due = set.sealed.iter().filter(|sealed| {
            let gone = gone(&set, sealed);
            gone > 0
                && gone * 100 >= percent * sealed.trailer.events
                && self.damages.is_sound(&sealed.path)
        });
        match due.min_by_key(|sealed| left(&set, sealed)) {
            Some(sealed) => self.replace(&set, std::slice::from_ref(sealed)),
            None => Ok(false),
        }
    }

    /// Puts one file in the place of these. True also where one of them is damaged: without that one,
    /// something else may be due.
    fn replace(&self, set: &FileSet, inputs: &[Arc<Sealed>]) -> Result<bool, JournalError> {
        // Without room it would take the last byte from others, and fail all the same.
        let bytes = inputs.iter().map(|sealed| left(set, sealed)).sum();
        let room = self.shared.env.disk.check_room(self.shared.dir(), bytes);
        room.map_err(|error| JournalError::DiskFull { message: error.to_string() })?;
        let marked = self.shared.marked();
        // This may take minutes. Full segments take memory until they are sealed, and appends wait for it.
        let (asked, seals) = (Cell::new(0_u64), Cell::new(true));
        let stopped = || {
            if seals.get() && asked.get().is_multiple_of(SEAL_EVERY) {
                // What fails now is tried again after this.
                seals.set(self.seal_due().is_ok());
            }
            asked.set(asked.get() + 1);
            self.is_stopped()
        };
        let merged = self.sealing(set, &marked, &stopped).merge(inputs);
        let paths: Vec<_> = inputs.iter().map(|sealed| &sealed.path).collect();
        let merged = match merged {
            Err(error) if self.damages.note(set, &paths, &error) => return Ok(true),
            merged => merged?,
        };
        tracing::debug!(
            file = %merged.path.display(),
            events = merged.trailer.events,
            files = inputs.len(),
            "merged"
        );
        self.shared.files.change(|set| {
            let at = set.sealed.iter().position(|sealed| Arc::ptr_eq(sealed, &inputs[0]));
            if let Some(at) = at {
                set.sealed.splice(at..at + inputs.len(), [merged]);
            }
        });
        for input in inputs {
            self.remove(&input.path);
        }
        Ok(true)
    }

    /// Removes a file that was replaced. If that fails it is removed when the log is opened again.
    fn remove(&self, path: &std::path::Path) {
        if let Err(error) = self.shared.env.disk.remove(path) {
            tracing::warn!(%error, path = %path.display(), "a replaced file could not be removed");
        }
    }
}

/// About how many events of a file are deleted or replaced.
fn gone(set: &FileSet, sealed: &Sealed) -> u64 {
    sealed.dead.load(Ordering::Relaxed) + set.replaced_events(sealed)
}

/// About how many bytes a file's other events take.
fn left(set: &FileSet, sealed: &Sealed) -> u64 {
    sealed.bytes_of(sealed.trailer.events.saturating_sub(gone(set, sealed)))
}
