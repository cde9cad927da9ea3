//! Choosing a restore point, and finding the objects that it needs.

use std::{sync::Arc, time::Duration};

use duractor::storage::ShardMap;
use duractor_journal::Timestamp;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::{
    error::{BackupError, Result, show},
    format::{
        erasures::Erasures,
        manifest::{Full, Manifest, Mark, ObjectRef, Point, Range},
        names,
    },
    location::Location,
};

/// The number of concurrent requests for small objects.
pub(crate) const CONCURRENCY: usize = 32;
/// How long after the head was due a time still counts as part of the newest range. An idle cluster
/// extends that range only with its head.
const SLACK: Duration = Duration::from_secs(10);

/// The moment to restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The newest restore point.
    #[default]
    Latest,
    /// The last restore point at or before this time.
    Time(Timestamp),
    /// The moment at which the full backup with this name was completed.
    Backup(String),
}

/// A data object to restore.
#[derive(Clone)]
pub(crate) struct Part {
    pub(crate) object: ObjectRef,
    /// Whether its snapshots replace events that the backup lacks.
    pub(crate) compacted: bool,
}

pub(crate) struct Plan {
    pub(crate) point: Point,
    pub(crate) map: ShardMap,
    /// The last time at which the point is known to have been the current state.
    pub(crate) current_until: Timestamp,
    pub(crate) full: Full,
    pub(crate) parts: Vec<Part>,
    pub(crate) erasures: Arc<Erasures>,
    /// The newest manifest.
    pub(crate) catalog: Manifest,
    /// The last time at which any cluster wrote to the location.
    pub(crate) last_written: Timestamp,
}

impl Plan {
    /// Plans a restore, and checks that all of its objects exist. `begun` is the point of an
    /// unfinished restore, which takes the place of the latest one.
    pub(crate) async fn new(
        location: &Location,
        target: &Target,
        begun: Option<Timestamp>,
    ) -> Result<Self> {
        let (latest, catalog, erasures) = location.latest_with_erasures().await?;
        // Only the manifest tells a full backup's point from a later one with the same time.
        let (time, begins_by) = match (target, latest.loss) {
            // An older point must not pass for the newest one.
            (Target::Latest, Some(loss)) => return Err(loss),
            (Target::Latest, None) => (begun, u64::MAX),
            (Target::Time(time), _) => (Some(*time), u64::MAX),
            (Target::Backup(name), _) => {
                let first = first_point(location, &catalog, name)?;
                (Some(first.time), first.manifest)
            }
        };
        let newest = catalog.ranges.last().ok_or_else(|| location.empty())?;
        let time = time.unwrap_or(newest.last.time);
        let slack = latest.head.interval() + SLACK;
        let range = catalog.all_ranges().rfind(|Range { first, last, .. }| {
            let is_open = last.manifest == catalog.number;
            let end = if is_open { last.time.plus(slack) } else { last.time };
            first.manifest <= begins_by && (first.time..=end).contains(&time)
        });
        let range = range.ok_or_else(|| {
            let before = catalog.ranges.iter().rfind(|range| range.first.time <= time);
            let Range { first, last, .. } = before.unwrap_or(&catalog.ranges[0]);
            BackupError::NotRestorable { time, from: first.time, to: last.time }
        })?;
        let last = find_manifest(location, range, time).await?;
        let point = last.points.iter().rfind(|point| point.time <= time);
        let unlisted = || {
            let reason = "it does not match the catalog";
            BackupError::damaged(&names::manifest(last.number), reason)
        };
        let point = point.cloned().ok_or_else(unlisted)?;
        let full = catalog.full_for(last.chain, last.number).cloned().ok_or_else(unlisted)?;
        let erasures = location.erasures_of(&catalog, &erasures, full.chain).await?;

        let objects: Vec<ObjectRef> = location.read_json(&Full::index(&full.dir)).await?;
        let mut parts: Vec<_> =
            objects.into_iter().map(|object| Part { object, compacted: true }).collect();
        let manifests = stream::iter(full.after + 1..=last.number);
        let mut manifests = manifests.map(|n| location.read_manifest(n)).buffered(CONCURRENCY);
        while let Some(Manifest { objects, compacted, .. }) = manifests.try_next().await? {
            parts.extend(objects.into_iter().map(|object| Part { object, compacted }));
        }
        let checks = stream::iter(0..parts.len()).map(|n| check_size(location, &parts[n].object));
        checks.buffered(CONCURRENCY).try_collect::<()>().await?;
        let last_written = latest.head.written.max(catalog.time());
        let is_last = last.number == range.last.manifest && point.time == last.time();
        let current_until = if is_last { range.last.time } else { point.time };
        let map = last.map_of(&point.positions);
        Ok(Self { map, point, current_until, full, parts, erasures, catalog, last_written })
    }

    /// Returns the text that identifies this restore in an unfinished directory.
    pub(crate) fn source(&self) -> String {
        let time = show(self.point.time);
        let family = self.catalog.writer.family;
        format!("{time} from backup {} of {family:016x}", self.full.name)
    }

    /// Returns the time in such a text.
    pub(crate) fn time_in(source: &str) -> Option<Timestamp> {
        humantime::parse_rfc3339(source.split(' ').next()?).ok().map(Timestamp::from)
    }
}

fn first_point(location: &Location, catalog: &Manifest, name: &str) -> Result<Mark> {
    if let Some(full) = catalog.all_fulls().rfind(|full| full.name == name) {
        return Ok(full.first);
    }
    let known: Vec<_> = catalog.all_fulls().map(|full| full.name.clone()).collect();
    Err(match known.is_empty() {
        true => location.empty(),
        false => BackupError::NoSuchBackup { name: name.to_owned(), known },
    })
}

/// Returns the range's last restorable manifest that has a point at or before `time`.
async fn find_manifest(location: &Location, range: &Range, time: Timestamp) -> Result<Manifest> {
    let (mut low, mut high) = (range.first.manifest, range.last.manifest);
    if time >= range.last.time {
        low = high;
    }
    while low < high {
        let middle = high - (high - low) / 2;
        match location.read_manifest(middle).await {
            Ok(manifest) if manifest.points[0].time <= time => low = middle,
            Ok(_) => high = middle - 1,
            // Lost objects must not prevent a restore to a point before them. If the wanted point
            // is not provably earlier, it may be in or after the lost manifest.
            Err(error) if error.is_loss() => {
                let before = location.read_manifest(middle - 1).await?;
                if before.time() < time {
                    return Err(error);
                }
                high = middle - 1;
            }
            Err(error) => return Err(error),
        }
    }
    loop {
        let manifest = location.read_manifest(low).await?;
        if manifest.restorable || low <= range.first.manifest {
            return Ok(manifest);
        }
        low -= 1;
    }
}

pub(crate) async fn check_size(location: &Location, object: &ObjectRef) -> Result<()> {
    let ObjectRef { name, bytes, .. } = object;
    match location.size(name).await? {
        None => Err(BackupError::Missing { object: name.clone() }),
        // Fragments tell only roughly how large their object is.
        Some(size) if size == *bytes || location.redundant.is_some() => Ok(()),
        Some(size) => Err(BackupError::damaged(name, format!("it has {size} bytes, not {bytes}"))),
    }
}
