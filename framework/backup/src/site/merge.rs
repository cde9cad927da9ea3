//! Exchanging the events of multi-site entities. Each site reads every other site's streams, which
//! also have the events that those sites have received.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use duractor::{
    AskError, EntityId,
    site::internal::{MULTI_SITE_TAG, SiteStream, Stamp},
    storage::{Position, ShardId},
};
use duractor_journal::{check::bytes_of, follow::Filter};
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    context::{Context, LONG, MAX_BYTES},
    error::{Result, unavailable},
    source,
    wire::{Budget, Cursor, MergePage, OwnerRequest, Packed, PeerRequest, Trailing, Unmerged},
};
use crate::format::{data::Data, manifest::Receipt};

/// The time between two saves of a cursor. A new leader reads the events since then again.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after an entity has failed to take its events again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

type Cursors = BTreeMap<String, Place>;

/// How far another site's events are merged. It is stored as JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Place {
    #[serde(flatten)]
    cursor: Cursor,
    #[serde(default)]
    receipt: Option<Receipt>,
}

/// The reader of one other site.
///
/// An entity that cannot take its events falls behind alone. The reader continues without it, and
/// reads its events again from the page on which it failed.
#[derive(Default)]
pub(super) struct Merger {
    place: Option<Place>,
    /// When the first event after the saved cursor arrived.
    unsaved: Option<Instant>,
    /// The entities that are behind, in the order of their next attempts. No cursor is saved while
    /// there are any, so a new leader reads their events again.
    backlogs: VecDeque<Backlog>,
    /// The [`key`]s in all backlogs.
    behind: BTreeSet<u64>,
    /// The earliest time of the next attempt.
    retry_at: Option<Instant>,
}

/// Entities that may lack events after a place.
struct Backlog {
    place: Place,
    /// Their [`key`]s.
    keys: BTreeSet<u64>,
    /// The last error of one of them.
    reason: String,
}

/// The outcome of merging a page.
struct Merged {
    next: Place,
    is_last: bool,
    has_events: bool,
    failed: Option<Backlog>,
}

/// Identifies an entity in a backlog. All entities of an unknown kind share one key.
fn key(context: &Context, entity: &EntityId) -> u64 {
    match context.runtime.multi_site_kinds().contains(&entity.kind()) {
        true => entity.hash64(),
        false => xxh3_64(entity.kind().as_bytes()),
    }
}

impl Merger {
    /// Merges every event that the site had acknowledged before the call.
    pub(super) async fn catch_up(&mut self, context: &Context, site: &str) -> Result<()> {
        while !context.runtime.multi_site_kinds().is_empty() && self.step(context, site).await? {}
        self.check_backlogs()
    }

    /// Fails if an entity is behind the others.
    pub(super) fn check_backlogs(&self) -> Result<()> {
        self.backlogs.front().map_or(Ok(()), |backlog| Err(unavailable(&backlog.reason)))
    }

    /// Fetches and merges the next page, and one of a backlog. Returns whether more is waiting.
    pub(super) async fn step(&mut self, context: &Context, site: &str) -> Result<bool> {
        let place = match self.place.clone() {
            Some(place) => place,
            None => {
                let (_, mut cursors) = context.load::<Cursors>(SiteStream::Merged).await?;
                cursors.remove(site).unwrap_or_default()
            }
        };
        let asked = context.now();
        let began = Instant::now();
        let Merged { next, is_last, has_events, failed } =
            merge_page(context, (site, place), |key| !self.behind.contains(&key)).await?;
        self.place = Some(next.clone());
        if has_events {
            self.unsaved.get_or_insert(began);
        }
        if let Some(backlog) = failed {
            self.behind.extend(&backlog.keys);
            self.backlogs.push_back(backlog);
        }
        let can_retry = self.retry(context, site).await?;
        if !self.backlogs.is_empty() {
            return Ok(!is_last || can_retry);
        }
        if is_last {
            context.state().peers.entry(site.into()).or_default().merged = Some(asked);
        }
        if self.unsaved.is_some_and(|since| since.elapsed() >= SAVE_INTERVAL) {
            let (version, mut cursors) = context.load::<Cursors>(SiteStream::Merged).await?;
            cursors.insert(site.to_owned(), next);
            context.store((SiteStream::Merged, version), &cursors, None).await?;
            self.unsaved = None;
        }
        Ok(!is_last)
    }

    /// Merges a page of the first backlog, if that is due. Returns whether this succeeded.
    async fn retry(&mut self, context: &Context, site: &str) -> Result<bool> {
        let is_due = self.retry_at.is_none_or(|at| at <= Instant::now());
        let Some(first) = self.backlogs.front().filter(|_| is_due) else { return Ok(false) };
        let Merged { next, is_last, failed, .. } =
            merge_page(context, (site, first.place.clone()), |key| first.keys.contains(&key))
                .await?;
        let Some(mut rest) = self.backlogs.pop_front() else { return Ok(false) };
        self.retry_at = failed.as_ref().map(|_| Instant::now() + RETRY_DELAY);
        if let Some(failed) = failed {
            rest.keys.retain(|key| !failed.keys.contains(key));
            self.backlogs.push_back(failed);
        }
        if is_last {
            // This page was fetched after every page that has left these entities out.
            self.behind.retain(|key| !rest.keys.contains(key));
        } else if !rest.keys.is_empty() {
            self.backlogs.push_front(Backlog { place: next, ..rest });
        }
        Ok(self.retry_at.is_none())
    }
}

/// Fetches the page after a place, and merges the events of the entities whose [`key`] is wanted.
async fn merge_page(
    context: &Context,
    (site, place): (&str, Place),
    is_wanted: impl Fn(u64) -> bool,
) -> Result<Merged> {
    let Place { cursor, receipt } = place.clone();
    let request = PeerRequest::Merge { cursor, reader: context.log()?, budget: context.budget() };
    let began = Instant::now();
    let MergePage { cursor, data, is_last, origin } =
        context.send(&context.message(site, request, receipt), LONG).await?;
    context.check_encryption(origin.0.as_ref().is_some_and(|it| it.is_encrypted))?;
    let receipt = receipt.filter(|_| cursor.log == place.cursor.log);
    let next = Place { cursor, receipt: origin.0.and_then(|it| it.receipt).or(receipt) };
    let map = context.map();
    let mut shards = BTreeMap::<_, Data>::new();
    for record in data.unpack()?.events {
        if is_wanted(key(context, &record.entity)) {
            shards.entry(map.of(&record.entity)).or_default().events.push(record);
        }
    }
    let has_events = !shards.is_empty();
    let mut requests = Vec::new();
    for (shard, data) in shards {
        requests.push((shard, OwnerRequest::Merge(data.into_plain()?, Trailing(Some(true)))));
    }
    let replies: Vec<Unmerged> = context.ask_owners(&map, requests).await?;
    let mut failed = None;
    for (entities, reason) in replies.into_iter().filter_map(|reply| reply.0) {
        let new = || Backlog { place: place.clone(), keys: BTreeSet::new(), reason };
        failed.get_or_insert_with(new).keys.extend(entities.iter().map(|it| key(context, it)));
    }
    context.throttle(data.bytes.len(), began).await;
    Ok(Merged { next, is_last, has_events, failed })
}

/// Answers [`OwnerRequest::Merge`].
pub(super) async fn merge_here(
    context: &Context,
    shard: ShardId,
    data: Bytes,
    keeps_backlogs: bool,
) -> Result<Unmerged> {
    let events = Data::from_plain(&data)?.events;
    if !keeps_backlogs {
        context.runtime.merge(events).await?;
        return Ok(Trailing(None));
    }
    let failed = context.runtime.merge_each(events).await;
    let Some(reason) = failed.values().next().map(AskError::to_string) else {
        return Ok(Trailing(None));
    };
    // If the shard has moved, the entities are not at fault.
    context.runtime.confirm(shard).await?;
    Ok(Trailing(Some((failed.into_keys().collect(), reason))))
}

/// Answers [`PeerRequest::Merge`].
pub(super) async fn read(
    context: &Context,
    (cursor, receipt): (Cursor, Option<Receipt>),
    reader: u64,
    budget: Budget,
) -> Result<MergePage> {
    let map = context.map();
    let log = Some(context.log()?);
    source::check_receipt(context, receipt.filter(|_| cursor.log == log)).await?;
    let mut after = if cursor.log == log { cursor.positions } else { Vec::new() };
    if after.len() > map.count().into() {
        return Err(unavailable("a shard is being split"));
    }
    map.inherit(&mut after);
    after.resize(map.count().into(), Position::ZERO);
    let max_bytes = budget.max_bytes.min(MAX_BYTES) / after.len();
    let requests =
        after.into_iter().map(|after| OwnerRequest::ReadMultiSite { after, reader, max_bytes });
    let requests = map.shards().zip(requests).collect();
    let pages: Vec<(Position, Bytes, bool)> = context.ask_owners(&map, requests).await?;
    let is_last = pages.iter().all(|page| page.2);
    let (positions, parts): (_, Vec<_>) = pages.into_iter().map(|page| (page.0, page.1)).unzip();
    let data = Packed::new(&parts, budget.compress);
    let ends = context.ends().await?;
    let origin = source::origin(context, Some(&ends)).await?;
    Ok(MergePage { cursor: Cursor { log, positions }, data, is_last, origin })
}

pub(super) async fn read_here(
    context: &Context,
    (shard, mut after): (ShardId, Position),
    reader: u64,
    max_bytes: usize,
) -> Result<(Position, Bytes, bool)> {
    let journal = context.node.journal();
    let mut filter = Filter::default();
    filter.tags = vec![MULTI_SITE_TAG.to_owned()];
    let end = journal.end(shard).await?;
    let mut pages = journal.follow(shard, filter, after);
    let mut data = Data::default();
    let mut bytes = 0;
    while after < end && bytes <= max_bytes {
        let page = pages.try_next().await?.ok_or_else(|| unavailable("the journal is closed"))?;
        for mut record in page.records {
            bytes += bytes_of(&record.entity, None, [&record.event]);
            if Stamp::of(&record.event).is_some_and(|stamp| stamp.replica.id != reader) {
                record.request = None;
                data.events.push(record);
            }
        }
        after = page.through;
    }
    Ok((after, data.into_plain()?, after >= end))
}
