//! Manifests, the head and the indexes of full backups. They are stored as JSON, so their field
//! names must not change.

use std::time::Duration;

use duractor_journal::{Position, Seq, ShardMap, Timestamp};
use serde::{Deserialize, Serialize};

/// A consistent cut: one position per shard, and the time at which they were current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) time: Timestamp,
    pub(crate) positions: Vec<Position>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectRef {
    pub(crate) name: String,
    /// The stored size.
    pub(crate) bytes: u64,
    pub(crate) events: u64,
    pub(crate) deletions: u64,
}

/// The author of a manifest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writer {
    /// The first session of this data. Restored clusters inherit it.
    pub(crate) family: u64,
    /// A random number for one leader's time as the archiver.
    pub(crate) session: u64,
    pub(crate) lineage: u64,
    /// `None` for a standalone node.
    pub(crate) cluster: Option<u64>,
}

/// Names the record that a cluster appended to its own log after a cut. Only a log that has the
/// record continues the cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) session: u64,
    pub(crate) seq: Seq,
}

/// A complete full backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Full {
    pub(crate) name: String,
    /// The directory of its objects.
    pub(crate) dir: String,
    pub(crate) chain: u64,
    /// The manifest up to which it has the events. A restore continues with the next one.
    pub(crate) after: u64,
    /// The manifest whose first point is the earliest that this backup can restore, and its time.
    pub(crate) first: Mark,
    pub(crate) bytes: u64,
    pub(crate) events: u64,
}

impl Full {
    pub(crate) fn index(dir: &str) -> String {
        format!("{dir}/index")
    }
}

/// A manifest's number and a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) manifest: u64,
    pub(crate) time: Timestamp,
}

/// A period with restore points. Its first and last manifests are restorable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Range {
    pub(crate) chain: u64,
    pub(crate) lineage: u64,
    pub(crate) first: Mark,
    pub(crate) last: Mark,
}

/// The record that commits a step of archiving. It also has the catalog of the whole location.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) number: u64,
    pub(crate) writer: Writer,
    /// The first of the consecutive manifests that continue each other's positions.
    pub(crate) chain: u64,
    /// The cuts since the previous manifest, oldest first. Never empty.
    pub(crate) points: Vec<Point>,
    /// The changes since the previous manifest, up to the last point.
    pub(crate) objects: Vec<ObjectRef>,
    /// Whether the objects replace some events with snapshots, which may be newer than the points.
    pub(crate) compacted: bool,
    /// Whether the points can be restored.
    pub(crate) restorable: bool,
    /// The retained full backups and ranges, oldest first.
    pub(crate) fulls: Vec<Full>,
    pub(crate) ranges: Vec<Range>,
    /// The name of the current object with erasures and entity keys.
    pub(crate) erasures: String,
    /// The shard map of the last point, if any shard was split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) map: Option<ShardMap>,
}

/// The only object that is overwritten. It reveals a missing newest manifest, and shows that an
/// idle cluster is running.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The newest manifest, or 0 before the first.
    pub(crate) manifest: u64,
    /// The last time at which that manifest's positions were known to be current.
    pub(crate) confirmed: Timestamp,
    pub(crate) written: Timestamp,
}

impl Manifest {
    pub(crate) fn positions(&self) -> &[Position] {
        self.points.last().map_or(&[], |point| &point.positions)
    }

    /// Returns the shard map of a point that has this many positions.
    pub(crate) fn map_of(&self, positions: &[Position]) -> ShardMap {
        let count = positions.len() as u16;
        self.map.as_ref().map_or(ShardMap::new(count), |map| map.prefix(count))
    }

    pub(crate) fn time(&self) -> Timestamp {
        self.points.last().map_or(Timestamp(0), |point| point.time)
    }

    /// Records that nothing had changed by `time`.
    pub(crate) fn confirm(&mut self, time: Timestamp) {
        if let Some(range) = self.ranges.last_mut().filter(|it| it.last.manifest == self.number) {
            range.last.time = range.last.time.max(time);
        }
    }

    /// Adds the points to the ranges. They begin a new range after a gap longer than `max_gap`.
    pub(crate) fn extend_ranges(&mut self, max_gap: Duration) {
        let Some(first) = self.points.first() else { return };
        let first = Mark { manifest: self.number, time: first.time };
        let last = Mark { manifest: self.number, time: self.time() };
        let chain = self.chain;
        let lineage = self.writer.lineage;
        match self.ranges.last_mut() {
            Some(range) if range.chain == chain && first.time.since(range.last.time) <= max_gap => {
                range.last = last;
            }
            _ => self.ranges.push(Range { chain, lineage, first, last }),
        }
    }

    /// Drops the full backups that are neither among the newest `count` nor needed to restore to
    /// `horizon` or later, together with the points that only they could restore.
    pub(crate) fn retain(&mut self, count: usize, horizon: Timestamp) {
        let by_count = self.fulls.len().saturating_sub(count.max(1));
        let by_age = self.fulls.iter().rposition(|full| full.first.time <= horizon).unwrap_or(0);
        self.fulls.drain(..by_count.min(by_age));
        let Some(oldest) = self.fulls.first().map(|full| full.first) else { return };
        self.ranges.retain(|range| range.last.manifest >= oldest.manifest);
        if let Some(range) = self.ranges.first_mut() {
            range.first = oldest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_keeps_the_backup_that_the_oldest_wanted_point_needs() {
        let mark = |n| Mark { manifest: n, time: Timestamp(n) };
        let full = |n: u64| {
            let (name, dir) = (n.to_string(), String::new());
            Full { name, dir, chain: 1, after: n - 2, first: mark(n), bytes: 0, events: 0 }
        };
        let range = |a, b| Range { chain: 1, lineage: 0, first: mark(a), last: mark(b) };
        let all = Manifest {
            fulls: [10, 20, 30, 40].map(full).into(),
            ranges: vec![range(10, 25), range(28, 50)],
            ..Manifest::default()
        };
        for (count, horizon, oldest, ranges) in
            [(1, 5, 10, 2), (1, 29, 20, 2), (1, 30, 30, 1), (3, 99, 20, 2), (0, 99, 40, 1)]
        {
            let mut kept = all.clone();
            kept.retain(count, Timestamp(horizon));
            assert_eq!((kept.fulls[0].first, kept.ranges[0].first), (mark(oldest), mark(oldest)));
            assert_eq!(kept.ranges.len(), ranges);
        }
    }
}
