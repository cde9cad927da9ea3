//! What a location can restore.

use duractor_journal::Timestamp;
use serde::{Deserialize, Serialize};

use crate::format::manifest::{Manifest, Range};

/// The full backups and restorable periods of a location, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Catalog {
    /// The complete full backups.
    pub fulls: Vec<FullBackup>,
    /// The periods to which the data can be restored.
    pub ranges: Vec<RestoreRange>,
}

/// A complete full backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullBackup {
    /// The name by which it is restored.
    pub name: String,
    /// The moment that it restores.
    pub time: Timestamp,
    /// Its stored size.
    pub bytes: u64,
    /// The number of its events.
    pub events: u64,
}

/// A period to which the data can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreRange {
    /// The earliest time.
    pub from: Timestamp,
    /// The latest time.
    pub to: Timestamp,
    /// The [number](duractor::cluster::Lineage::number) of the lineage that was running.
    pub lineage: u64,
}

impl Catalog {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        // If the clock has since stepped over a superseded range, its times were the right ones.
        let is_in_gap = |range: &&Range| {
            let next = manifest.ranges.iter().find(|it| it.last.time >= range.first.time);
            next.is_some_and(|next| next.first.time > range.last.time)
        };
        let superseded = manifest.superseded.iter().flat_map(|it| &it.ranges);
        let (mut ranges, hidden): (Vec<&Range>, Vec<&Range>) = superseded.partition(is_in_gap);
        let fulls = manifest.all_fulls().filter(|full| !hidden.iter().any(|it| it.has(full)));
        let fulls = fulls.map(|full| FullBackup {
            name: full.name.clone(),
            time: full.first.time,
            bytes: full.bytes,
            events: full.events,
        });
        ranges.extend(&manifest.ranges);
        ranges.sort_by_key(|range| range.first.time);
        let ranges = ranges.into_iter().map(|range| RestoreRange {
            from: range.first.time,
            to: range.last.time,
            lineage: range.lineage,
        });
        Self { fulls: fulls.collect(), ranges: ranges.collect() }
    }

    /// Returns the newest time to which the data can be restored.
    #[must_use]
    pub fn newest(&self) -> Option<Timestamp> {
        self.ranges.last().map(|range| range.to)
    }
}
