//! The implementation of the [`Journal`] trait for [`LogJournal`].

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};

use super::LogJournal;
use crate::{
    changes::{Changes, Hold},
    check::{check_batch, check_together_in},
    encryption::KeyUsage,
    error::JournalError,
    follow::{Backlog, Filter, Pages},
    id::{EntityId, Position, Seq, ShardId, Term, Timestamp},
    journal::{
        Ack, AppendDone, AtomicAppendCallback, Backpressure, Deletions, Head, Journal,
        ListedEntity, Ownership, Ownerships, RecordChunks, ReplayRange,
    },
    log::{
        format::{
            codec::{SKIPPED, encode_batch, encode_delete, encode_together},
            frame::{HEADER_BYTES, Kind},
        },
        group_log::{GroupState, Outcome},
    },
    purger::Purger,
    raft::{
        propose::{Gate, LinkedBatch, Write},
        status::Role,
        types::{Callback, callback},
    },
    record::{AppendBatch, Limits, NewEvent},
    scrub::ScrubStatus,
    shard_map::SharedShardMap,
    stats::JournalStats,
};

/// How long shutdown waits for a quorum to commit the accepted writes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long shutdown waits for the replicas to stop before it stops the log.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

impl LogJournal {
    /// Wraps a read so that any damage it finds is repaired from other replicas.
    fn report_damage<T>(
        &self,
        read: impl Future<Output = Result<T, JournalError>> + Send + 'static,
        shard: ShardId,
    ) -> BoxFuture<'static, Result<T, JournalError>> {
        let reporter = self.damage_reporter.clone();
        Box::pin(async move { read.await.inspect_err(|error| reporter.report(shard, error)) })
    }

    fn submit_batch(
        &self,
        batch: AppendBatch,
        ack: Ack,
        on_disk: Option<Box<dyn FnOnce() + Send>>,
        done: AppendDone,
    ) {
        if let Err(error) = check_batch(&batch, &self.log.config().limits) {
            return done(Err(error));
        }
        let shard = self.log.map().of(&batch.entity);
        let done: Callback<Outcome> = Box::new(move |result| {
            done(result.and_then(|outcome| match outcome {
                Outcome::Appended(appended) => Ok(appended),
                _ => Err(unexpected_outcome(shard, "an append")),
            }));
        });
        let write = Write::new(Kind::Batch, batch.epoch, encode_batch(&batch), done);
        let records = batch.events.len() as u32;
        let batch = Some((batch.entity, batch.expected_seq));
        self.propose(shard, Write { records, ack, on_disk, batch, ..write });
    }
}

impl Journal for LogJournal {
    fn limits(&self) -> Limits {
        self.log.config().limits
    }

    fn shards(&self) -> u16 {
        self.log.shards()
    }

    fn shard_map(&self) -> SharedShardMap {
        self.log.map().clone()
    }

    fn enable_early_elections(&self) {
        self.repair_worker.peers.early_elections.store(true, Ordering::Relaxed);
    }

    fn claim(&self, shard: ShardId) -> BoxFuture<'static, Result<Term, JournalError>> {
        let claimed = self.propose_and_wait(shard, (Kind::Claim, Term(0), vec![0; HEADER_BYTES]));
        Box::pin(async move {
            match claimed.await? {
                Outcome::Claimed(term) => Ok(term),
                _ => Err(unexpected_outcome(shard, "a claim")),
            }
        })
    }

    fn shortage(&self, shard: ShardId) -> Option<Backpressure> {
        let Some((available, error)) = self.log.shortage() else {
            // The log receives only a few entries per shard at a time, so writes that are not yet
            // proposed count as queued too.
            let queued_bytes =
                self.log.queued_bytes() + self.proposals.waiting.load(Ordering::Relaxed);
            let is_busy = queued_bytes > self.log.config().queue_bytes;
            return is_busy
                .then_some(Backpressure { bytes: 0, error: JournalError::Busy { queued_bytes } });
        };
        // Writes that are waiting to be proposed get the space first.
        let waiting = self.known(shard).map_or(0, |proposals| proposals.waiting_bytes());
        let bytes = available.saturating_sub(waiting as u64) as usize;
        Some(Backpressure { bytes, error })
    }

    fn submit_with(&self, batch: AppendBatch, ack: Ack, done: AppendDone) {
        self.submit_batch(batch, ack, None, done);
    }

    fn submit_early(
        &self,
        batch: AppendBatch,
        on_disk: Box<dyn FnOnce() + Send>,
        done: AppendDone,
    ) {
        self.submit_batch(batch, Ack::Leader, Some(on_disk), done);
    }

    fn on_all_voters(&self, shard: ShardId) -> BoxFuture<'static, Result<(), JournalError>> {
        let replica = self.replica(shard);
        Box::pin(async move { replica?.on_all_voters().await })
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        let checked = check_together_in(&batches, &self.log.config().limits, &self.log.map().get());
        if let Err(error) = checked {
            return done(Err(error));
        }
        let Some(shard) = batches.first().map(|batch| self.log.map().of(&batch.entity)) else {
            return done(Ok(Vec::new()));
        };
        let linked: Vec<_> = batches.into_iter().map(LinkedBatch::from).collect();
        let done: Callback<Outcome> = Box::new(move |result| {
            done(result.and_then(|outcome| match outcome {
                Outcome::Together(appended) => Ok(appended),
                _ => Err(unexpected_outcome(shard, "an append")),
            }));
        });
        // Each batch has its own epoch.
        let write = Write::new(Kind::Together, Term(0), encode_together(linked.len()), done);
        self.propose(shard, Write { linked, ..write });
    }

    fn barrier(&self, shard: ShardId) -> BoxFuture<'static, Result<Position, JournalError>> {
        let replica = self.replica(shard);
        Box::pin(async move { replica?.barrier().await })
    }

    fn confirm(&self, shard: ShardId, epoch: Term) -> BoxFuture<'static, Result<(), JournalError>> {
        let replica = self.replica(shard);
        Box::pin(async move {
            let replica = replica?;
            replica.barrier().await?;
            // Read the epoch after the barrier, so that it reflects every earlier claim.
            let current = replica.log.state().epoch;
            if current == epoch {
                return Ok(());
            }
            Err(JournalError::StaleEpoch { shard, stale: epoch, current })
        })
    }

    fn is_confirmed(&self, shard: ShardId, epoch: Term) -> bool {
        self.replica(shard).is_ok_and(|replica| replica.is_confirmed(epoch))
    }

    fn has_lease(&self, shard: ShardId) -> bool {
        self.registry.replica(shard).is_some_and(|replica| replica.has_lease())
    }

    fn overlap(&self, shard: ShardId) -> std::time::Duration {
        self.registry.replica(shard).map(|replica| replica.overlap()).unwrap_or_default()
    }

    fn rest_after(&self, worked: std::time::Duration) -> std::time::Duration {
        self.log.rest_after(worked)
    }

    fn grace(&self, shard: ShardId, epoch: Term) -> std::time::Duration {
        let replica = self.registry.replica(shard);
        replica.map(|it| it.proposals.grace(epoch, it.whole_grace())).unwrap_or_default()
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.registry.replica(shard).is_some_and(|replica| replica.role() != Role::Outside)
    }

    fn monotonic_read(&self, entity: &EntityId) -> BoxFuture<'static, Result<(), JournalError>> {
        // A single node applies its whole log again while it opens.
        if self.single_node.load(Ordering::Acquire) {
            return Box::pin(std::future::ready(Ok(())));
        }
        self.log.group(self.log.map().of(entity)).monotonic_read(entity.clone())
    }

    fn ownerships(&self) -> Ownerships {
        if self.single_node.load(Ordering::Acquire) {
            // No other node can ever lead, so reads need no confirmation.
            let mine = Ownership::Mine { term: Term(0) };
            let all: Vec<_> = (0..self.shards()).map(|n| (ShardId(n), mine)).collect();
            return stream::iter(all).chain(stream::pending()).boxed();
        }
        self.registry.ownerships()
    }

    fn stopped(&self) -> BoxFuture<'static, JournalError> {
        let log = self.log.clone();
        Box::pin(async move { log.stopped().await })
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        self.with_repair(self.log.replay(entity, range), self.log.map().of(entity))
    }

    fn find_requests(
        &self,
        search: crate::RequestSearch,
    ) -> BoxFuture<'static, Result<Vec<crate::EventRecord>, JournalError>> {
        let (shard, reporter) = (self.log.map().of(&search.entity), self.damage_reporter.clone());
        let found = self.log.find_requests(search);
        Box::pin(async move { found.await.inspect_err(|error| reporter.report(shard, error)) })
    }

    fn finds_requests_quickly(&self) -> bool {
        true
    }

    fn head(&self, entity: &EntityId) -> BoxFuture<'static, Result<Head, JournalError>> {
        self.head_from(entity, Seq::ZERO)
    }

    fn head_from(
        &self,
        entity: &EntityId,
        from: Seq,
    ) -> BoxFuture<'static, Result<Head, JournalError>> {
        let (log, entity, damage_reporter) =
            (self.log.clone(), entity.clone(), self.damage_reporter.clone());
        Box::pin(async move {
            let head = log.head(&entity, from).await;
            head.inspect_err(|error| damage_reporter.report(log.map().of(&entity), error))
        })
    }

    fn delete_to(
        &self,
        entity: &EntityId,
        to: Seq,
        epoch: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        let shard = self.log.map().of(entity);
        let deleted =
            self.propose_and_wait(shard, (Kind::Delete, epoch, encode_delete(entity, to)));
        Box::pin(async move { deleted.await.map(drop) })
    }

    fn deletions(&self, shard: ShardId) -> Deletions {
        if let Err(error) = self.log.check_open().and_then(|()| self.known(shard)) {
            return stream::iter([Err(error)]).boxed();
        }
        let log = self.log.group(shard);
        stream::once(async move { log.deletions().await }).flatten().boxed()
    }

    fn entities(
        &self,
        shard: ShardId,
        after: Option<&EntityId>,
        max: usize,
    ) -> BoxFuture<'static, Result<Vec<EntityId>, JournalError>> {
        self.report_damage(self.log.entities(shard, after, max), shard)
    }

    fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> BoxFuture<'a, Result<Vec<ListedEntity>, JournalError>> {
        Box::pin(async move {
            let found = self.log.entities_with_last_event(shard, kind, after, max).await;
            found.inspect_err(|error| self.damage_reporter.report(shard, error))
        })
    }

    fn few_entities(&self, shard: ShardId, filter: Filter) -> BoxFuture<'_, Option<Vec<EntityId>>> {
        Box::pin(self.log.few_entities(shard, filter))
    }

    fn tail(&self, shard: ShardId, after: Position) -> RecordChunks {
        self.with_repair(self.log.tail(shard, after), shard)
    }

    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        self.with_repair(self.log.follow(shard, filter, after), shard)
    }

    fn end(&self, shard: ShardId) -> BoxFuture<'static, Result<Position, JournalError>> {
        Box::pin(std::future::ready(self.log.end(shard)))
    }

    fn backlog(
        &self,
        shard: ShardId,
        filter: Filter,
        after: Position,
    ) -> BoxFuture<'static, Result<Backlog, JournalError>> {
        self.report_damage(self.log.backlog(shard, filter, after), shard)
    }

    fn skip_to(
        &self,
        entity: &EntityId,
        to: Seq,
        epoch: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        let Some(expected) = to.0.checked_sub(1).map(Seq) else {
            return self.delete_to(entity, to, epoch);
        };
        let placeholder = AppendBatch {
            entity: entity.clone(),
            epoch,
            expected_seq: expected,
            timestamp: Timestamp(0),
            request: None,
            events: vec![NewEvent::new(SKIPPED, 1, Bytes::new())],
        };
        let (done, outcome) = callback();
        let write = Write::new(Kind::Skip, epoch, encode_delete(entity, to), done);
        let linked = vec![placeholder.into()];
        self.propose(self.log.map().of(entity), Write { linked, ..write });
        Box::pin(async move { outcome.await.map(drop) })
    }

    fn hold(&self, shard: ShardId) -> Result<Hold, JournalError> {
        let replica = self.replica(shard)?;
        let (guard, term, in_flight) = self.known(shard)?.hold()?;
        let last = replica.log.state().last.unwrap_or_default().index;
        Ok(Hold::new(guard, async move {
            let lost = || {
                let reason = "its leadership was in doubt while its writes were held".into();
                JournalError::Unavailable { shard, reason }
            };
            let index = match in_flight {
                Some(committed) => committed.await.map_err(|_| lost())?,
                None => last,
            };
            // After a barrier, any entry that a later leader has committed is applied here.
            replica.barrier().await?;
            match replica.log.state().applied {
                Some(applied) if applied.term == term.0 && applied.index >= index => {
                    Ok(Position::new(index, u16::MAX))
                }
                _ => Err(lost()),
            }
        }))
    }

    fn changes(
        &self,
        shard: ShardId,
        after: Position,
        through: Position,
        max_bytes: usize,
    ) -> BoxFuture<'static, Result<Changes, JournalError>> {
        let replica = self.replica(shard);
        let damage_reporter = self.damage_reporter.clone();
        Box::pin(async move {
            let read = replica?.log.changes((after, through), max_bytes).await;
            read.inspect_err(|error| damage_reporter.report(shard, error))
        })
    }

    fn deleted_since(
        &self,
        shard: ShardId,
        since: Position,
        after: Option<&EntityId>,
        max: usize,
    ) -> BoxFuture<'static, Result<Vec<(EntityId, Seq)>, JournalError>> {
        let after = after.cloned();
        let replica = self.replica(shard);
        Box::pin(async move {
            let log = replica?.log.clone();
            let GroupState { applied, epoch, .. } = log.state();
            let mut image = log.image(applied.unwrap_or_default(), epoch).await?;
            let list = move || image.narrow(since, after).and_then(|()| image.next_deleted(max));
            log.env().offload(list).await.unwrap_or(Err(JournalError::Closed))
        })
    }

    fn storage_id(&self) -> Option<u64> {
        Some(self.log_id())
    }

    fn key_usage(&self) -> Vec<KeyUsage> {
        self.log.key_usage()
    }

    fn stats(&self) -> Option<JournalStats> {
        let replicas = (0..self.shards()).filter_map(|shard| self.registry.stats(ShardId(shard)));
        let (index_bytes, cache_bytes) = self.log.memory();
        Some(JournalStats {
            commits: self.proposals.iter().map(|proposals| proposals.commits.read()).sum(),
            fsyncs: self.log.fsyncs(),
            log_bytes: self.log.usage().bytes,
            index_bytes,
            cache_bytes,
            lookup_bytes: self.log.lookup_bytes(),
            replicas: replicas.collect(),
        })
    }

    fn purger(&self) -> Option<&dyn Purger> {
        Some(&self.purger)
    }

    fn tier(&self) -> Option<&dyn crate::tier::Tier> {
        self.log.tier()
    }

    fn directory(&self) -> Option<std::sync::Arc<dyn crate::origin::Directory>> {
        Some(self.log.directory())
    }

    fn scrub_status(&self) -> Option<ScrubStatus> {
        self.scrub.status()
    }

    fn start_scrub(&self) -> bool {
        self.scrub.request()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.registry.close();
        let (supervisor, log) = (self.supervisor.clone(), self.log.clone());
        // Stop accepting writes as of this call, and complete the accepted ones.
        let mut drains = Vec::new();
        for proposals in self.proposals.iter() {
            let proposals = proposals.clone();
            let mut drain = Box::pin(async move { proposals.drain().await });
            // The first poll closes the gate.
            if (&mut drain).now_or_never().is_none() {
                drains.push(drain);
            }
        }
        let proposals = self.proposals.clone();
        Box::pin(async move {
            let drained = futures_util::future::join_all(drains);
            if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
                tracing::warn!("shutdown is abandoning writes that did not reach a quorum");
            }
            proposals.iter().for_each(|proposals| proposals.set_gate(Gate::Ended));
            supervisor.stop_children_and_wait(None, Some(STOP_TIMEOUT)).await;
            // On a full disk, an engine may be waiting for space and cannot stop until the log has.
            log.shutdown().await;
            // The supervisor may have stopped already.
            let _ = supervisor.stop_and_wait(None, None).await;
        })
    }
}

fn unexpected_outcome(shard: ShardId, write: &str) -> JournalError {
    JournalError::OutcomeUnknown { shard, reason: format!("the outcome is not that of {write}") }
}
