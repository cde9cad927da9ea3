//! Manifests, the head and the indexes of full backups. They are stored as JSON, so their field
//! names must not change.

use std::{ops::RangeInclusive, time::Duration};

use duractor_journal::{Position, Seq, ShardMap, Timestamp};
use serde::{Deserialize, Serialize};

use crate::error::show;

/// The most ranges that a manifest lists. Beyond it, the shortest one is dropped.
const MAX_RANGES: usize = 512;
/// The difference between two times beyond which a clock has stepped, rather than drifted.
pub(crate) const CLOCK_STEP: Duration = Duration::from_secs(60);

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
    /// The time of that manifest's last point. Earlier releases wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cut: Option<Timestamp>,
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

impl Range {
    /// Returns whether the first point of a full backup is in this range.
    pub(crate) fn has(&self, full: &Full) -> bool {
        (self.first.manifest..=self.last.manifest).contains(&full.first.manifest)
    }
}

/// The erasures of earlier chains, which a later lineage's erasures do not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retired {
    /// The last of those chains.
    pub(crate) chain: u64,
    pub(crate) erasures: String,
}

/// The catalog from before a clock went back to before all of its points. Either their times or the
/// later ones are wrong, so both stay restorable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Superseded {
    /// The manifest that began the next catalog.
    pub(crate) by: u64,
    pub(crate) fulls: Vec<Full>,
    pub(crate) ranges: Vec<Range>,
}

/// The record that commits a step of archiving. It also has the catalog of the whole location.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) number: u64,
    pub(crate) writer: Writer,
    /// The first of the consecutive manifests that continue each other's positions.
    pub(crate) chain: u64,
    /// A random number for the chain, because a location that has lost manifests reuses their
    /// numbers. Earlier releases wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) chain_id: Option<u64>,
    /// The cuts since the previous manifest, oldest first. Never empty.
    pub(crate) points: Vec<Point>,
    /// The changes since the previous manifest, up to the last point.
    pub(crate) objects: Vec<ObjectRef>,
    /// Whether the objects replace some events with snapshots, which may be newer than the points.
    pub(crate) compacted: bool,
    /// Whether the points can be restored.
    pub(crate) restorable: bool,
    /// Whether an erasure after the last point may have hidden earlier events. A restore applies
    /// that erasure, but a standby must wait for a later manifest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) hides_events: bool,
    /// The full backups and ranges of the current catalog, oldest first. Their times increase. To
    /// find what can be restored, use [`Self::all_fulls`] and [`Self::all_ranges`].
    pub(crate) fulls: Vec<Full>,
    pub(crate) ranges: Vec<Range>,
    /// The name of the current object with erasures and entity keys.
    pub(crate) erasures: String,
    /// The shard map of the last point, if any shard was split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) map: Option<ShardMap>,
    /// The receipt for the last point. Earlier releases wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) receipt: Option<Receipt>,
    /// Oldest first. A manifest that has any is in format 2.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) retired: Vec<Retired>,
    /// The [id](crate::Location::id) of the location that this was written to, which differs from
    /// that of a copy. Earlier releases wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) location: Option<u64>,
    /// Whether a restore had paused the writer's work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) work_paused: bool,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) superseded: Vec<Superseded>,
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
    /// The time until the next update. Earlier releases wrote none.
    #[serde(default)]
    pub(crate) interval_ms: u64,
    /// Whether the writer has shut down, with all of its writes in that manifest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_ended: bool,
}

impl Head {
    /// The bounds of the time between two updates. Stores limit the writes to one object, and a
    /// versioned bucket keeps them all.
    pub(crate) const MIN_INTERVAL: Duration = Duration::from_secs(5);
    pub(crate) const MAX_INTERVAL: Duration = Duration::from_secs(30);

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms).clamp(Self::MIN_INTERVAL, Self::MAX_INTERVAL)
    }
}

impl Manifest {
    /// Returns whether there is a restore point, and each has a position for every shard.
    pub(crate) fn has_valid_points(&self) -> bool {
        let shards = self.positions().len();
        let counts = self
            .map
            .as_ref()
            .map_or(shards..=shards, |map| map.initial().into()..=map.count().into());
        shards > 0 && self.points.iter().all(|it| counts.contains(&it.positions.len()))
    }

    /// Returns the receipt, or else one that any record of the writer's session satisfies.
    pub(crate) fn receipt_or_session(&self) -> Receipt {
        self.receipt.unwrap_or(Receipt { session: self.writer.session, seq: Seq::ZERO })
    }

    /// Returns the name of a chain's erasures.
    pub(crate) fn erasures_of(&self, chain: u64) -> &str {
        self.retired.iter().find(|it| chain <= it.chain).map_or(&self.erasures, |it| &it.erasures)
    }

    /// Returns whether the manifest's own chain has a full backup.
    pub(crate) fn has_full(&self) -> bool {
        self.fulls.last().is_some_and(|full| full.chain == self.chain)
    }

    /// Returns the full backups of all catalogs, in the order of their manifests. One that was
    /// listed again after a clock's step occurs twice, with the same directory.
    pub(crate) fn all_fulls(&self) -> impl DoubleEndedIterator<Item = &Full> {
        self.superseded.iter().flat_map(|catalog| &catalog.fulls).chain(&self.fulls)
    }

    /// Returns the ranges of all catalogs, in the order of their manifests. Times can repeat.
    pub(crate) fn all_ranges(&self) -> impl DoubleEndedIterator<Item = &Range> {
        self.superseded.iter().flat_map(|catalog| &catalog.ranges).chain(&self.ranges)
    }

    /// Returns the newest full backup that is complete by a manifest of its chain.
    pub(crate) fn full_for(&self, chain: u64, manifest: u64) -> Option<&Full> {
        self.all_fulls().rfind(|full| full.chain == chain && full.first.manifest <= manifest)
    }

    /// Returns the first point of the next full backup.
    fn end_of(&self, full: &Full) -> Option<Mark> {
        self.all_fulls().map(|it| it.first).find(|it| it.manifest > full.first.manifest)
    }

    /// Returns whether every full backup is known to have been read at `time` or later. The times
    /// of a superseded catalog prove nothing.
    pub(crate) fn was_read_since(&self, time: Timestamp) -> bool {
        self.superseded.is_empty() && self.fulls.iter().all(|full| full.cut >= Some(time))
    }

    /// Returns whether an object has the erasures of this lineage or of a retired one.
    pub(crate) fn lists_erasures(&self, name: &str) -> bool {
        name == self.erasures || self.retired.iter().any(|it| it.erasures == name)
    }

    /// Returns the manifests that are needed with a full backup, for the points up to the next one.
    pub(crate) fn needed_with(&self, full: &Full) -> RangeInclusive<u64> {
        let end = self.end_of(full).map_or(u64::MAX, |next| next.manifest);
        let last = match self.all_ranges().rfind(|range| range.first.manifest < end) {
            _ if end == u64::MAX && full.chain == self.chain => self.number,
            Some(range) => range.last.manifest.min(end.saturating_sub(1)),
            None => full.after,
        };
        full.after.saturating_add(1)..=last
    }

    /// Removes the points that a full backup cannot restore after a loss: those after `intact`, or
    /// else the backup itself. The newest full backup is never changed.
    pub(crate) fn unlist(&mut self, full: &Full, intact: Option<Mark>) {
        let is_listed = self.all_fulls().any(|it| it == full);
        let Some(next) = self.end_of(full).filter(|_| is_listed) else { return };
        let Full { chain, first, .. } = *full;
        // The previous backup of the chain restores these points too.
        let is_covered =
            intact.is_none() && self.full_for(chain, first.manifest.saturating_sub(1)).is_some();
        let superseded = self.superseded.iter_mut().map(|it| (&mut it.fulls, &mut it.ranges));
        for (fulls, ranges) in superseded.chain([(&mut self.fulls, &mut self.ranges)]) {
            fulls.retain(|it| intact.is_some() || it != full);
            for range in std::mem::take(ranges) {
                let (from, to) = (range.first.manifest, range.last.manifest);
                if is_covered || to < first.manifest || from >= next.manifest {
                    ranges.push(range);
                    continue;
                }
                if let Some(intact) = intact.filter(|it| from <= it.manifest) {
                    let last = if to <= intact.manifest { range.last } else { intact };
                    ranges.push(Range { last, ..range });
                }
                if to >= next.manifest {
                    ranges.push(Range { first: next, ..range });
                }
            }
        }
    }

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

    /// Returns the end of the last range before `now`, if all later points are far ahead of `now`.
    ///
    /// A clock that has stepped forward and back stamped those, because its first step has left the
    /// gap in which `now` lies. A clock that is merely behind is almost never in a gap.
    ///
    /// The first step can also have come before the first point. The result is then manifest 0.
    pub(crate) fn before_step(&self, now: Timestamp) -> Option<Mark> {
        let past = self.ranges.partition_point(|range| range.last.time <= now);
        let next = self.ranges.get(past).map_or(self.time(), |range| range.first.time);
        let start = Mark { manifest: 0, time: Timestamp(0) };
        let start = self.ranges.first().map(|_| start);
        let end = self.ranges[..past].last().map(|range| range.last).or(start);
        end.filter(|_| next.since(now) > CLOCK_STEP)
    }

    /// Unlists the points after `end`, whose times are wrong, and begins a range with this manifest's
    /// own. They must be restorable.
    pub(crate) fn undo_step(&mut self, end: Mark) {
        if end.manifest == 0 {
            // Without a gap, nothing shows that it is not the present time that is wrong.
            let fulls = self.fulls.iter().filter(|full| full.first.manifest < self.number);
            let (fulls, ranges) = (fulls.cloned().collect(), self.ranges.clone());
            self.superseded.push(Superseded { by: self.number, fulls, ranges });
        }
        self.ranges.retain(|range| range.last.manifest <= end.manifest);
        let earlier = self.fulls.partition_point(|full| full.first.manifest <= end.manifest);
        if let Some(mut full) = self.fulls.split_off(earlier).pop() {
            full.cut = full.cut.min(Some(end.time));
            self.list_full(full);
        }
        self.extend_ranges(Duration::ZERO);
    }

    /// Lists a full backup that this manifest's first point completes.
    pub(crate) fn list_full(&mut self, mut full: Full) {
        full.first = Mark { manifest: self.number, time: self.points[0].time };
        full.name = show(full.first.time).replace(['-', ':'], "");
        full.cut = full.cut.min(Some(full.first.time));
        self.fulls.push(full);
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
        if self.ranges.len() > MAX_RANGES {
            let older = self.ranges[..MAX_RANGES].iter().enumerate();
            let older = older.filter(|(_, range)| !self.fulls.iter().any(|it| range.has(it)));
            if let Some((at, _)) = older.min_by_key(|(_, it)| it.last.time.since(it.first.time)) {
                self.ranges.remove(at);
            }
        }
    }

    /// Returns the oldest time that must stay restorable.
    ///
    /// A long gap between ranges does not count towards `keep`, because a clock may have stepped
    /// over it. Even if `keep` is shorter, the range before the gap stays for [`CLOCK_STEP`], because
    /// [`before_step`](Self::before_step) needs it to recognize a step back.
    pub(crate) fn horizon(&self, now: Timestamp, keep: Duration) -> Timestamp {
        let (mut skipped, mut gap_end) = (Duration::ZERO, now);
        for range in self.ranges.iter().rev() {
            let gap = gap_end.since(range.last.time);
            if gap > CLOCK_STEP && now.since(gap_end).saturating_sub(skipped) < keep.max(CLOCK_STEP)
            {
                skipped += gap;
            }
            gap_end = range.first.time;
        }
        Timestamp(now.0.saturating_sub((keep + skipped).as_millis() as u64))
    }

    /// Drops the full backups that are neither among the newest `count` nor needed to restore to
    /// `horizon` or later, together with the points that only they could restore.
    ///
    /// Superseded catalogs have no usable times. They are older than any of the other backups, so
    /// they expire with the first of those.
    pub(crate) fn retain(&mut self, count: usize, horizon: Timestamp) {
        let by_count = self.fulls.len().saturating_sub(count.max(1));
        let by_age = self.fulls.iter().rposition(|full| full.first.time <= horizon).unwrap_or(0);
        let expired = by_count.min(by_age);
        if expired > 0 {
            self.fulls.drain(..expired);
            self.superseded.clear();
        }
        let used: Vec<_> =
            self.all_fulls().map(|it| self.erasures_of(it.chain).to_owned()).collect();
        self.retired.retain(|retired| used.contains(&retired.erasures));
        let Some(oldest) = self.all_fulls().next().map(|full| full.first) else { return };
        self.ranges.retain(|range| range.last.manifest >= oldest.manifest);
        if let Some(range) =
            self.ranges.first_mut().filter(|it| it.first.manifest < oldest.manifest)
        {
            range.first = oldest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(n: u64) -> Mark {
        Mark { manifest: n, time: Timestamp(n) }
    }

    fn catalog() -> Manifest {
        let full = |n: u64| {
            let name = n.to_string();
            let dir = name.clone();
            Full {
                name,
                dir,
                chain: 1,
                after: n - 2,
                cut: None,
                first: mark(n),
                bytes: 0,
                events: 0,
            }
        };
        let range = |a, b| Range { chain: 1, lineage: 0, first: mark(a), last: mark(b) };
        Manifest {
            fulls: [10, 20, 30, 40].map(full).into(),
            ranges: vec![range(10, 25), range(28, 50)],
            ..Manifest::default()
        }
    }

    #[test]
    fn only_the_points_that_need_a_lost_object_are_unlisted() {
        for (at, intact, ranges, needed) in [
            (0, None, vec![(20, 25), (28, 50)], 19..=29),
            (0, Some(12), vec![(10, 12), (20, 25), (28, 50)], 9..=12),
            (1, None, vec![(10, 25), (28, 50)], 9..=29),
            (1, Some(22), vec![(10, 22), (30, 50)], 9..=19),
            (3, None, vec![(10, 25), (28, 50)], 9..=19),
        ] {
            let mut left = catalog();
            left.unlist(&catalog().fulls[at], intact.map(mark));
            let listed = left.ranges.iter().map(|it| (it.first.manifest, it.last.manifest));
            assert_eq!(listed.collect::<Vec<_>>(), ranges);
            assert_eq!(left.needed_with(&left.fulls[0]), needed);
        }
    }

    #[test]
    fn only_a_time_in_a_gap_shows_that_later_ones_are_wrong() {
        let mut all = catalog();
        all.ranges[1].first.time = Timestamp(100_000);
        all.ranges[1].last.time = Timestamp(200_000);
        for (now, end) in [(5, None), (20, None), (26, Some(25)), (50_000, None), (110_000, None)] {
            assert_eq!(all.before_step(Timestamp(now)), end.map(mark), "{now}");
        }
    }

    /// Returns the catalog after a clock has gone back to before all points at manifests 60 and 70.
    fn superseded() -> Manifest {
        let mut all = catalog();
        all.ranges[0].first.time = Timestamp(200_000);
        all.ranges[0].last.time = Timestamp(200_001);
        all.ranges.truncate(1);
        for (number, time) in [(60, Timestamp(100_000)), (70, Timestamp(5))] {
            let end = all.before_step(time).expect("a step");
            (all.chain, all.number) = (1, number);
            all.points = vec![Point { time, positions: Vec::new() }];
            all.undo_step(end);
            all.retain(1, time);
        }
        all
    }

    #[test]
    fn superseded_catalogs_are_kept_until_a_later_backup_expires() {
        let mut all = superseded();
        assert_eq!((all.fulls.len(), all.superseded[0].fulls.clone()), (1, catalog().fulls));
        let relisted = all.fulls[0].clone();
        let full = |n| Full { first: mark(n), cut: Some(Timestamp(n)), ..relisted.clone() };
        all.fulls.push(full(80));
        all.unlist(&relisted, None);
        all.retain(1, Timestamp(80));
        assert_eq!((all.superseded.len(), all.was_read_since(Timestamp(80))), (2, false));
        all.fulls.push(full(90));
        all.retain(1, Timestamp(90));
        assert_eq!((all.superseded.len(), all.was_read_since(Timestamp(80))), (0, true));
    }

    #[test]
    fn a_loss_unlists_the_points_of_every_catalog_that_needs_the_object() {
        let mut all = superseded();
        let relisted = all.superseded[1].fulls[0].clone();
        all.unlist(&relisted, None);
        let ends = |all: &Manifest| Vec::from_iter(all.all_ranges().map(|it| it.last.manifest));
        let previous = &catalog().fulls[3];
        assert_eq!((ends(&all), all.needed_with(previous)), (vec![25, 60, 70], 39..=60));
        all.unlist(previous, Some(mark(45)));
        assert_eq!(ends(&all), [25, 70]);
    }

    #[test]
    fn stored_superseded_catalog_opens() {
        let stored = r#"{"by":9,"fulls":[],"ranges":[{"chain":1,"lineage":0,
            "first":{"manifest":3,"time":3},"last":{"manifest":8,"time":8}}]}"#;
        let ranges = vec![Range { chain: 1, lineage: 0, first: mark(3), last: mark(8) }];
        let expected = Superseded { by: 9, fulls: Vec::new(), ranges };
        assert_eq!(serde_json::from_str::<Superseded>(stored).ok(), Some(expected));
    }

    #[test]
    fn a_clock_step_does_not_age_the_backups() {
        const STEP: u64 = 1_000_000;
        let mut all = catalog();
        assert_eq!(all.horizon(Timestamp(50), Duration::from_millis(30)), Timestamp(20));
        all.ranges[1].first.time = Timestamp(25 + STEP);
        for (after_step, keep, horizon) in [
            (10, 20, 15),
            (10, 0, 35),
            (60_000, 0, 60_025 + STEP),
            (70_000, 70_010, 15),
            (70_010, 70_010, 25 + STEP),
        ] {
            let now = Timestamp(25 + STEP + after_step);
            all.ranges[1].last.time = now;
            assert_eq!(all.horizon(now, Duration::from_millis(keep)), Timestamp(horizon));
        }
        // No point has been listed since the step.
        assert_eq!(catalog().horizon(Timestamp(STEP), Duration::from_millis(20)), Timestamp(30));
    }

    #[test]
    fn retention_keeps_the_backup_that_the_oldest_wanted_point_needs() {
        let all = catalog();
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
