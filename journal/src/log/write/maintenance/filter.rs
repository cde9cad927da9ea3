//! Keeping each [`EntityFilter`] and [`Summary`] up to date with the sealed files.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use super::Maintenance;
use crate::log::segment::{
    entity_filter::{EntityFilter, Scope},
    read_mode::ReadMode,
    summary::Summary,
};

/// The number of steps in which the files are added after a start.
const CHANGES: usize = 128;
/// The memory for all summaries, which is enough for 23 million directory rows.
const SUMMARY_BYTES: u64 = 32 << 20;

impl Maintenance {
    /// Adds some files to a filter, and returns whether any was due.
    pub(super) fn filter_files(&self) -> bool {
        Scope::ALL.into_iter().any(|scope| self.extend_filter(scope)) || self.summarize_files()
    }

    /// Reads the summaries of the newest files that lack one, and returns whether any was due.
    /// Drops the summaries of older files for which the memory no longer suffices.
    pub(super) fn summarize_files(&self) -> bool {
        let set = self.shared.files.now();
        let (mut free, mut due) = (SUMMARY_BYTES, Vec::new());
        let most = set.sealed.len().div_ceil(CHANGES);
        for sealed in set.sealed.iter().rev().filter(|it| it.trailer.filter != 0) {
            if let Some(rest) = free.checked_sub(sealed.trailer.pages * Summary::PAGE_BYTES) {
                free = rest;
                if due.len() < most && !sealed.is_summarized.swap(true, Relaxed) {
                    due.push(sealed);
                }
            } else if sealed.is_summarized.swap(false, Relaxed) {
                sealed.set_summary(None);
            }
        }
        let is_stopped = self.paced();
        due.iter().for_each(|sealed| sealed.set_summary(sealed.read_summary(&is_stopped)));
        !due.is_empty() && !self.shared.is_stopped()
    }

    /// Lookups keep reading a file that could not be added.
    fn extend_filter(&self, scope: Scope) -> bool {
        let set = self.shared.files.now();
        if set.sealed.len() < scope.min_files() || self.shared.is_stopped() {
            return false;
        }
        let (all, place) =
            (0..set.sealed.len(), |at: &usize| &set.sealed[*at].filtered[scope as usize]);
        let new = all.clone().filter(|at| !place(at).is_tried.swap(true, Relaxed));
        // Each change of the set takes time in proportion to all files.
        let mut files = Vec::from_iter(new.take(all.len().div_ceil(CHANGES)));
        if files.is_empty() {
            return false;
        }
        let entities = files.iter().map(|at| set.sealed[*at].trailer.entities).sum();
        let filter = match &set.filters[scope as usize] {
            None => Arc::new(EntityFilter::new(entities)),
            Some(filter) => filter.grown(entities).map_or_else(
                || filter.clone(),
                |larger| {
                    files.extend(all.filter(|at| place(at).cohort().is_some()));
                    Arc::new(larger)
                },
            ),
        };
        let is_stopped = self.paced();
        let add = |at: &usize| {
            // A larger filter can take minutes. A failed seal is retried afterwards.
            if files.len() > 1 {
                let _ = self.seal_due();
            }
            let (sealed, cohort) = (&set.sealed[*at], scope.cohort(*at));
            for page in 0..sealed.trailer.pages {
                let rows = (!is_stopped()).then(|| sealed.page(page, ReadMode::Blocking))?.ok()?;
                rows.into_iter().for_each(|(hash, _)| filter.add(hash, cohort));
            }
            Some(cohort)
        };
        let cohorts = Vec::from_iter(files.iter().map(add));
        self.shared.files.change(|set| {
            files.iter().zip(cohorts).for_each(|(at, cohort)| place(at).set_cohort(cohort));
            set.filters[scope as usize] = Some(filter);
        });
        true
    }
}
