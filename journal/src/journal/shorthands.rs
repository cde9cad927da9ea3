//! The methods that callers of a journal use. Each follows from the [`Journal`] trait or from one
//! of its [`Parts`](super::Parts), so no implementation can get it wrong.

use std::{sync::Arc, time::Duration};

use futures_util::{
    StreamExt, TryStreamExt,
    future::{self, BoxFuture},
};
use tokio::sync::oneshot;

use super::{
    Ack, AppendDone, Appended, Head, Imported, Journal, ListedEntity, OnDisk, Ownerships, PastEnd,
    Pending, RecordChunks, ReplayRange, import,
};
#[cfg(doc)]
use super::{Archive, Consensus, Indexes, Maintenance, Parts};
use crate::{
    changes::{Changes, Hold},
    encryption::KeyUsage,
    error::JournalError,
    follow::{Backlog, Filter},
    id::{EntityId, Position, Seq, ShardId, Term},
    origin::Directory,
    purger::Purger,
    record::{AppendBatch, EventRecord, RequestSearch},
    scrub::ScrubStatus,
    stats::JournalStats,
    tier::Tier,
};

/// Writing and reading.
impl dyn Journal {
    /// Returns the number of shards, which each split increases.
    #[must_use]
    pub fn shards(&self) -> u16 {
        self.shard_map().count()
    }

    /// Calls [`submit_batch`](Journal::submit_batch) with [`Ack::Quorum`].
    pub fn submit(&self, batch: AppendBatch, done: AppendDone) {
        self.submit_with(batch, Ack::Quorum, done);
    }

    /// Calls [`submit_batch`](Journal::submit_batch) with a chosen acknowledgement level.
    pub fn submit_with(&self, batch: AppendBatch, ack: Ack, done: AppendDone) {
        self.submit_batch(batch, ack, None, done);
    }

    /// Calls [`submit_batch`](Journal::submit_batch) with a callback for the point at which
    /// [`Ack::Leader`] would acknowledge the batch.
    pub fn submit_early(&self, batch: AppendBatch, on_disk: OnDisk, done: AppendDone) {
        self.submit_batch(batch, Ack::Leader, Some(on_disk), done);
    }

    /// Like `submit`, but returns a future.
    ///
    /// The batch is submitted by the call, not by the first poll, and dropping the future does not
    /// cancel it.
    pub fn append(&self, batch: AppendBatch) -> Pending<Appended> {
        outcome_of(|done| self.submit(batch, done))
    }

    /// Like [`submit_all`](Journal::submit_all), but returns a future.
    ///
    /// The batches are submitted by the call, not by the first poll, and dropping the future does
    /// not cancel them.
    pub fn append_all(&self, batches: Vec<AppendBatch>) -> Pending<Vec<Appended>> {
        outcome_of(|done| self.submit_all(batches, done))
    }

    /// Calls [`delete`](Journal::delete) with [`PastEnd::Stop`].
    pub fn delete_to(&self, entity: &EntityId, to: Seq, epoch: Term) -> Pending<()> {
        self.delete(entity, to, epoch, PastEnd::Stop)
    }

    /// Calls [`delete`](Journal::delete) with [`PastEnd::Skip`].
    pub fn skip_to(&self, entity: &EntityId, to: Seq, epoch: Term) -> Pending<()> {
        self.delete(entity, to, epoch, PastEnd::Skip)
    }

    /// Writes records of one shard in order, keeping their sequence numbers, timestamps and
    /// requests. They get new positions.
    ///
    /// A record whose sequence number is already taken is skipped without comparing it, so a failed
    /// import can be repeated. The events before a gap are [skipped](PastEnd::Skip). Nothing
    /// else may write to the same entities meanwhile.
    pub fn import(
        &self,
        records: Vec<EventRecord>,
        epoch: Term,
    ) -> BoxFuture<'_, Result<Imported, JournalError>> {
        Box::pin(import::import(self, records, epoch))
    }

    /// Returns the entity's highest sequence number and the sequence number up to which its events
    /// are deleted.
    pub fn head(&self, entity: &EntityId) -> Pending<Head> {
        self.head_from(entity, Seq::ZERO)
    }

    /// Streams all the records that [`follow`](Journal::follow) returns, in non-empty chunks.
    pub fn tail(&self, shard: ShardId, after: Position) -> RecordChunks {
        let chunks = self.follow(shard, Filter::default(), after).map_ok(|page| page.records);
        chunks.try_filter(|records| future::ready(!records.is_empty())).boxed()
    }

    /// See [`Parts::storage_id`].
    #[must_use]
    pub fn storage_id(&self) -> Option<u64> {
        self.parts().storage_id
    }

    /// See [`Parts::purger`].
    #[must_use]
    pub fn purger(&self) -> Option<&dyn Purger> {
        self.parts().purger
    }
}

/// Searching, with the journal's [`Indexes`] if it has them.
impl dyn Journal {
    /// See [`Indexes::find_requests`].
    pub fn find_requests(&self, search: RequestSearch) -> Pending<Vec<EventRecord>> {
        if let Some(indexes) = self.parts().indexes {
            return indexes.find_requests(search);
        }
        let range = ReplayRange { to: search.to, ..ReplayRange::from(search.from) };
        let chunks = self.replay(&search.entity, range);
        let matching = move |mut records: Vec<EventRecord>| {
            records.retain(|record| search.matches(record));
            records
        };
        Box::pin(chunks.map_ok(matching).try_concat())
    }

    /// See [`Indexes::finds_requests_quickly`].
    #[must_use]
    pub fn finds_requests_quickly(&self) -> bool {
        self.parts().indexes.is_some_and(|it| it.finds_requests_quickly())
    }

    /// See [`Indexes::entities_with_last_event`].
    pub fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> BoxFuture<'a, Result<Vec<ListedEntity>, JournalError>> {
        let indexes = self.parts().indexes;
        if let Some(listed) =
            indexes.and_then(|it| it.entities_with_last_event(shard, kind, after, max))
        {
            return listed;
        }
        Box::pin(async move {
            let mut listed = Vec::new();
            for entity in self.entities(shard, after, max).await? {
                let mut name = None;
                if entity.kind() == kind {
                    let last = ReplayRange::from(self.head_from(&entity, Seq::MAX).await?.last_seq);
                    name = match self.replay(&entity, last).next().await {
                        None | Some(Err(JournalError::Corrupt(_))) => None,
                        Some(records) => records?.pop().map(|record| record.event.name),
                    };
                }
                listed.push((entity, name));
            }
            Ok(listed)
        })
    }

    /// See [`Indexes::few_entities`].
    pub fn few_entities(
        &self,
        shard: ShardId,
        filter: Filter,
    ) -> BoxFuture<'_, Option<Vec<EntityId>>> {
        match self.parts().indexes {
            Some(indexes) => indexes.few_entities(shard, filter),
            None => Box::pin(future::ready(None)),
        }
    }

    /// See [`Indexes::backlog`].
    pub fn backlog(&self, shard: ShardId, filter: Filter, after: Position) -> Pending<Backlog> {
        if let Some(backlog) = self.parts().indexes.and_then(|it| it.backlog(shard, &filter, after))
        {
            return backlog;
        }
        let end = self.end(shard);
        let mut pages = self.follow(shard, filter, after);
        Box::pin(async move {
            let end = end.await?;
            let mut at = after;
            let mut backlog = Backlog::default();
            while at < end {
                let page = pages.try_next().await?.ok_or(JournalError::Closed)?;
                backlog.oldest = backlog.oldest.or(page.records.first().map(|it| it.timestamp));
                backlog.events += page.records.len() as u64;
                at = page.through;
            }
            Ok(backlog)
        })
    }
}

/// The journal's [`Consensus`].
impl dyn Journal {
    /// See [`Consensus::barrier`].
    pub fn barrier(&self, shard: ShardId) -> Pending<Position> {
        self.parts().consensus.barrier(shard)
    }

    /// See [`Consensus::confirm`].
    pub fn confirm(&self, shard: ShardId, epoch: Term) -> Pending<()> {
        self.parts().consensus.confirm(shard, epoch)
    }

    /// See [`Consensus::is_confirmed`].
    #[must_use]
    pub fn is_confirmed(&self, shard: ShardId, epoch: Term) -> bool {
        self.parts().consensus.is_confirmed(shard, epoch)
    }

    /// See [`Consensus::has_lease`].
    #[must_use]
    pub fn has_lease(&self, shard: ShardId) -> bool {
        self.parts().consensus.has_lease(shard)
    }

    /// See [`Consensus::overlap`].
    #[must_use]
    pub fn overlap(&self, shard: ShardId) -> Duration {
        self.parts().consensus.overlap(shard)
    }

    /// See [`Consensus::grace`].
    #[must_use]
    pub fn grace(&self, shard: ShardId, epoch: Term) -> Duration {
        self.parts().consensus.grace(shard, epoch)
    }

    /// See [`Consensus::enable_early_elections`].
    pub fn enable_early_elections(&self) {
        self.parts().consensus.enable_early_elections();
    }

    /// See [`Consensus::has_replica`].
    #[must_use]
    pub fn has_replica(&self, shard: ShardId) -> bool {
        self.parts().consensus.has_replica(shard)
    }

    /// See [`Consensus::monotonic_read`].
    pub fn monotonic_read(&self, entity: &EntityId) -> Pending<()> {
        self.parts().consensus.monotonic_read(entity)
    }

    /// See [`Consensus::on_all_voters`].
    pub fn on_all_voters(&self, shard: ShardId) -> Pending<()> {
        self.parts().consensus.on_all_voters(shard)
    }

    /// See [`Consensus::ownerships`].
    pub fn ownerships(&self) -> Ownerships {
        self.parts().consensus.ownerships()
    }
}

/// The journal's [`Archive`]. Without one, these return [`JournalError::Unavailable`].
impl dyn Journal {
    /// See [`Archive::hold`].
    pub fn hold(&self, shard: ShardId) -> Result<Hold, JournalError> {
        self.parts().archive.ok_or_else(|| no_archive(shard))?.hold(shard)
    }

    /// See [`Archive::changes`].
    pub fn changes(
        &self,
        shard: ShardId,
        after: Position,
        through: Position,
        max_bytes: usize,
    ) -> Pending<Changes> {
        match self.parts().archive {
            Some(archive) => archive.changes(shard, after, through, max_bytes),
            None => Box::pin(future::err(no_archive(shard))),
        }
    }

    /// See [`Archive::deleted_since`].
    pub fn deleted_since(
        &self,
        shard: ShardId,
        since: Position,
        after: Option<&EntityId>,
        max: usize,
    ) -> Pending<Vec<(EntityId, Seq)>> {
        match self.parts().archive {
            Some(archive) => archive.deleted_since(shard, since, after, max),
            None => Box::pin(future::err(no_archive(shard))),
        }
    }
}

/// The journal's [`Maintenance`]. Without one, it has nothing to report and never stops by itself.
impl dyn Journal {
    /// See [`Maintenance::stopped`].
    pub fn stopped(&self) -> BoxFuture<'static, JournalError> {
        self.parts().maintenance.map_or_else(|| Box::pin(future::pending()) as _, |it| it.stopped())
    }

    /// See [`Maintenance::stats`].
    #[must_use]
    pub fn stats(&self) -> Option<JournalStats> {
        self.parts().maintenance?.stats()
    }

    /// See [`Maintenance::key_usage`].
    #[must_use]
    pub fn key_usage(&self) -> Vec<KeyUsage> {
        self.parts().maintenance.map_or_else(Vec::new, |it| it.key_usage())
    }

    /// See [`Maintenance::rest_after`].
    #[must_use]
    pub fn rest_after(&self, worked: Duration) -> Duration {
        self.parts().maintenance.map_or(Duration::ZERO, |it| it.rest_after(worked))
    }

    /// See [`Maintenance::scrub_status`].
    #[must_use]
    pub fn scrub_status(&self) -> Option<ScrubStatus> {
        self.parts().maintenance?.scrub_status()
    }

    /// See [`Maintenance::start_scrub`].
    pub fn start_scrub(&self) -> bool {
        self.parts().maintenance.is_some_and(|it| it.start_scrub())
    }

    /// See [`Maintenance::tier`].
    #[must_use]
    pub fn tier(&self) -> Option<&dyn Tier> {
        self.parts().maintenance?.tier()
    }

    /// See [`Maintenance::directory`].
    #[doc(hidden)]
    #[must_use]
    pub fn directory(&self) -> Option<Arc<dyn Directory>> {
        self.parts().maintenance?.directory()
    }
}

/// Calls `submit` immediately, and returns a future for the result that its callback receives.
fn outcome_of<T: Send + 'static>(
    submit: impl FnOnce(Box<dyn FnOnce(Result<T, JournalError>) + Send>),
) -> Pending<T> {
    let (tx, rx) = oneshot::channel();
    // The write stands even if the caller has stopped waiting.
    submit(Box::new(move |result| drop(tx.send(result))));
    let dropped = |_| Err(JournalError::FailedUnderWay { cause: "the journal was dropped".into() });
    Box::pin(async move { rx.await.unwrap_or_else(dropped) })
}

fn no_archive(shard: ShardId) -> JournalError {
    JournalError::Unavailable {
        shard,
        reason: "this journal cannot be copied while it runs".into(),
    }
}
