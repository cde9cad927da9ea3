//! Keeping the [`EntityFilter`] up to date with the sealed files.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use super::Maintenance;
use crate::log::segment::{entity_filter::EntityFilter, sealed::Sealed};

/// The number of sealed files from which a log has the filter.
const MIN_FILES: usize = 4;

impl Maintenance {
    /// Adds one file to the filter, and returns whether any was due. Lookups keep reading a file
    /// that could not be added.
    pub(super) fn filter_file(&self) -> bool {
        let set = self.shared.files.now();
        if set.sealed.len() < MIN_FILES || self.shared.is_stopped() {
            return false;
        }
        let Some(new) = set.sealed.iter().find(|it| !it.is_filter_tried.swap(true, Relaxed)) else {
            return false;
        };
        let mut files: Vec<&Arc<Sealed>> = vec![new];
        let filter = match &set.filter {
            None => Arc::new(EntityFilter::new(new.trailer.entities)),
            Some(filter) => filter.grown(new.trailer.entities).map_or_else(
                || filter.clone(),
                |larger| {
                    files.extend(set.sealed.iter().filter(|it| it.is_filtered.load(Relaxed)));
                    Arc::new(larger)
                },
            ),
        };
        let is_stopped = self.paced();
        let add = |sealed: &&Arc<Sealed>| {
            // A larger filter can take minutes. A failed seal is retried afterwards.
            if files.len() > 1 {
                let _ = self.seal_due();
            }
            filter.add_file(sealed, &is_stopped).is_ok()
        };
        let added: Vec<bool> = files.iter().map(add).collect();
        self.shared.files.change(|set| {
            files.iter().zip(added).for_each(|(it, added)| it.is_filtered.store(added, Relaxed));
            set.filter = Some(filter);
        });
        true
    }
}
