//! Reading a primary's changes from its backup location: a full backup, and then each manifest.

use duractor::site::internal::SiteRuntime;

use super::{
    error::{Result, diverged, rejected},
    history::Cut,
    stored::{BackupCursor, Feed},
    wire::{Cursor, Frame, Packed},
};
use crate::{
    format::manifest::{Full, ObjectRef},
    location::Location,
};

const OBJECTS_PER_FRAME: usize = 4;

/// Reads the next frame and advances the feed. Also returns whether more is waiting. Returns `None`
/// if the location has the backups of another lineage.
pub(super) async fn fetch(
    location: &Location,
    lineage: u64,
    feed: &mut Feed,
) -> Result<Option<(Frame, bool)>> {
    let (_, newest, keys) = location.latest_with_erasures().await?;
    let family = newest.writer.family;
    let chain = newest.chain;
    let chain_id = newest.chain_id;
    if newest.writer.lineage != lineage {
        return Ok(None);
    }
    if feed.backups.as_ref().is_some_and(|at| at.family != family) {
        return Err(rejected(format!("{} now has another cluster's backups", location.name())));
    }
    // A take-over retires the earlier chains. So does a repair, but it keeps its session.
    let is_retired = |at: &BackupCursor| newest.retired.iter().any(|it| at.chain <= it.chain);
    let session = feed.receipt.map(|it| it.session);
    if feed.has_diverged
        || feed.backups.as_ref().is_some_and(is_retired) && session != Some(newest.writer.session)
    {
        return Err(diverged());
    }
    feed.receipt = newest.receipt.or(feed.receipt);
    let fulls: Vec<_> = newest.all_fulls().filter(|full| full.chain == chain).collect();
    let is_retained = |at: &BackupCursor| {
        let has =
            |full: &&Full| at.full.as_ref().map_or(full.after < at.manifest, |it| *it == full.dir);
        let is_same_chain = (at.chain, at.chain_id) == (chain, chain_id);
        is_same_chain && at.manifest <= newest.number + 1 && fulls.iter().any(has)
    };
    let mut at = match (feed.backups.clone().filter(is_retained), fulls.last()) {
        (Some(at), _) => at,
        (None, Some(Full { dir, after, first, .. })) => {
            if feed.backups.is_some() {
                tracing::warn!(
                    location = location.name(),
                    "the backups that this standby was reading have expired or are lost, so it starts over; if \
                     this repeats, raise the primary's backup.keep_ms or this site's site.bytes_per_s"
                );
            }
            let full = Some(dir.clone());
            let first = first.manifest;
            BackupCursor { family, chain, chain_id, full, manifest: after + 1, first, objects: 0 }
        }
        (None, None) => return Err(location.empty().into()),
    };

    let manifest = match at.manifest < newest.number {
        true => location.read_manifest(at.manifest).await?,
        false => newest.clone(),
    };
    let objects: Vec<ObjectRef> = match &at.full {
        Some(dir) => location.read_json(&Full::index(dir)).await?,
        None if at.manifest == manifest.number => manifest.objects.clone(),
        None => Vec::new(),
    };
    let mut parts = Vec::new();
    let compacted = at.full.is_some() || manifest.compacted;
    for object in objects.iter().skip(at.objects).take(OBJECTS_PER_FRAME) {
        let mut data = location.read_data(object, keys.clone()).await?;
        // An erasure has destroyed a key. The next state that existed is the one with that erasure.
        if ((data.events.len() + data.deletions.len()) as u64) < object.events + object.deletions {
            at.first = at.first.max(newest.number);
        }
        data.events.retain(SiteRuntime::is_needed);
        parts.push(data.into_plain()?);
    }
    at.objects += parts.len();

    let mut completes = None;
    if at.objects >= objects.len() {
        at.objects = 0;
        if at.full.take().is_none() {
            at.manifest = at.manifest.max(manifest.number + 1);
            if manifest.restorable && !manifest.hides_events && manifest.number >= at.first {
                // An idle primary extends its last range.
                let range = newest.ranges.last().filter(|it| it.last.manifest == manifest.number);
                let time = range.map_or(manifest.time(), |range| range.last.time);
                let positions = manifest.positions().to_vec();
                (feed.cursor, feed.round) =
                    (Cursor { log: None, positions: positions.clone() }, None);
                completes = Some(Cut { lineage, positions, time });
            }
        }
    }
    let has_more = feed.backups.insert(at).manifest <= newest.number;
    let map = newest.map_of(newest.positions());
    let data = Packed::new(&parts, true);
    Ok(Some((Frame { log: family ^ lineage, map, compacted, data, completes }, has_more)))
}
