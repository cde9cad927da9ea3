//! Exchanging the events of multi-site entities. Each site reads every other site's streams, which
//! also have the events that those sites have received.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duractor::{
    Position, ShardId,
    site::internal::{MULTI_SITE_TAG, SiteStream, Stamp},
};
use duractor_journal::{check::bytes_of, follow::Filter};
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    context::{Context, LONG, MAX_BYTES},
    error::{Result, unavailable},
    source,
    wire::{Budget, Cursor, MergePage, OwnerRequest, Packed, PeerRequest},
};
use crate::format::{data::Data, manifest::Receipt};

/// The time between two saves of a cursor. A new leader reads the events since then again.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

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
#[derive(Default)]
pub(super) struct Merger {
    place: Option<Place>,
    /// When the first event after the saved cursor arrived.
    unsaved: Option<Instant>,
}

impl Merger {
    /// Merges every event that the site had acknowledged before the call.
    pub(super) async fn catch_up(&mut self, context: &Context, site: &str) -> Result<()> {
        while !context.runtime.multi_site_kinds().is_empty() && self.step(context, site).await? {}
        Ok(())
    }

    /// Fetches and merges one page. Returns whether more is waiting.
    pub(super) async fn step(&mut self, context: &Context, site: &str) -> Result<bool> {
        let Place { cursor, receipt } = match self.place.clone() {
            Some(place) => place,
            None => {
                let (_, mut cursors) = context.load::<Cursors>(SiteStream::Merged).await?;
                cursors.remove(site).unwrap_or_default()
            }
        };
        let log = cursor.log;
        let request =
            PeerRequest::Merge { cursor, reader: context.log()?, budget: context.budget() };
        let asked = context.now();
        let began = Instant::now();
        let MergePage { cursor, data, is_last, origin } =
            context.send(&context.message(site, request, receipt), LONG).await?;
        context.check_encryption(origin.0.as_ref().is_some_and(|it| it.is_encrypted))?;
        let receipt = receipt.filter(|_| cursor.log == log);
        let place = Place { cursor, receipt: origin.0.and_then(|it| it.receipt).or(receipt) };
        let map = context.map();
        let mut shards = BTreeMap::<_, Data>::new();
        for record in data.unpack()?.events {
            shards.entry(map.of(&record.entity)).or_default().events.push(record);
            self.unsaved.get_or_insert(began);
        }
        let mut requests = Vec::new();
        for (shard, data) in shards {
            requests.push((shard, OwnerRequest::Merge(data.into_plain()?)));
        }
        context.ask_owners::<()>(&map, requests).await?;
        self.place = Some(place.clone());
        if is_last {
            context.state().peers.entry(site.into()).or_default().merged = Some(asked);
        }
        if self.unsaved.is_some_and(|since| since.elapsed() >= SAVE_INTERVAL) {
            let (version, mut cursors) = context.load::<Cursors>(SiteStream::Merged).await?;
            cursors.insert(site.to_owned(), place);
            context.store((SiteStream::Merged, version), &cursors, None).await?;
            self.unsaved = None;
        }
        context.throttle(data.bytes.len(), began).await;
        Ok(!is_last)
    }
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
