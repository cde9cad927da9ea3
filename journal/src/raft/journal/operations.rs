//! The implementation of [`Journal`] and [`Indexes`] for [`LogJournal`].

use std::{ops::Deref, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};

use super::LogJournal;
use crate::{
    check::{check_batch, check_together_in},
    error::JournalError,
    follow::{Backlog, Filter, Pages},
    id::{EntityId, Position, Seq, ShardId, Term, Timestamp},
    journal::{
        Ack, AppendDone, AtomicAppendCallback, Backpressure, Deletions, Head, Indexes, Journal,
        ListedEntity, OnDisk, Parts, PastEnd, Pending, RecordChunks, ReplayRange,
    },
    log::{
        format::{
            codec::{SKIPPED, encode_batch, encode_delete, encode_together},
            frame::{HEADER_BYTES, Kind},
        },
        group_log::Outcome,
    },
    raft::{
        propose::{Gate, LinkedBatch, Write},
        types::{Callback, callback},
    },
    record::{AppendBatch, Limits, NewEvent},
    shard_map::SharedShardMap,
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
    ) -> Pending<T> {
        let reporter = self.damage_reporter.clone();
        Box::pin(async move { read.await.inspect_err(|error| reporter.report(shard, error)) })
    }
}

/// Gives callers the methods of `dyn Journal`.
impl Deref for LogJournal {
    type Target = dyn Journal;

    fn deref(&self) -> &dyn Journal {
        self
    }
}

impl Journal for LogJournal {
    fn parts(&self) -> Parts<'_> {
        Parts {
            consensus: self,
            archive: Some(self),
            indexes: Some(self),
            purger: Some(&self.purger),
            maintenance: Some(self),
            storage_id: Some(self.log_id()),
        }
    }

    fn limits(&self) -> Limits {
        self.log.config().limits
    }

    fn shard_map(&self) -> SharedShardMap {
        self.log.map().clone()
    }

    fn claim(&self, shard: ShardId) -> Pending<Term> {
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

    fn submit_batch(
        &self,
        batch: AppendBatch,
        ack: Ack,
        on_disk: Option<OnDisk>,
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

    fn delete(&self, entity: &EntityId, to: Seq, epoch: Term, past_end: PastEnd) -> Pending<()> {
        let shard = self.log.map().of(entity);
        let (PastEnd::Skip, Some(expected)) = (past_end, to.0.checked_sub(1).map(Seq)) else {
            let deleted =
                self.propose_and_wait(shard, (Kind::Delete, epoch, encode_delete(entity, to)));
            return Box::pin(async move { deleted.await.map(drop) });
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
        self.propose(shard, Write { linked, ..write });
        Box::pin(async move { outcome.await.map(drop) })
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        self.with_repair(self.log.replay(entity, range), self.log.map().of(entity))
    }

    fn head_from(&self, entity: &EntityId, from: Seq) -> Pending<Head> {
        let (log, entity, damage_reporter) =
            (self.log.clone(), entity.clone(), self.damage_reporter.clone());
        Box::pin(async move {
            let head = log.head(&entity, from).await;
            head.inspect_err(|error| damage_reporter.report(log.map().of(&entity), error))
        })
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
    ) -> Pending<Vec<EntityId>> {
        self.report_damage(self.log.entities(shard, after, max), shard)
    }

    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        self.with_repair(self.log.follow(shard, filter, after), shard)
    }

    fn end(&self, shard: ShardId) -> Pending<Position> {
        Box::pin(std::future::ready(self.log.end(shard)))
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

impl Indexes for LogJournal {
    fn find_requests(&self, search: crate::RequestSearch) -> Pending<Vec<crate::EventRecord>> {
        let (shard, reporter) = (self.log.map().of(&search.entity), self.damage_reporter.clone());
        let found = self.log.find_requests(search);
        Box::pin(async move { found.await.inspect_err(|error| reporter.report(shard, error)) })
    }

    fn finds_requests_quickly(&self) -> bool {
        true
    }

    fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> Option<BoxFuture<'a, Result<Vec<ListedEntity>, JournalError>>> {
        Some(Box::pin(async move {
            let found = self.log.entities_with_last_event(shard, kind, after, max).await;
            found.inspect_err(|error| self.damage_reporter.report(shard, error))
        }))
    }

    fn few_entities(&self, shard: ShardId, filter: Filter) -> BoxFuture<'_, Option<Vec<EntityId>>> {
        Box::pin(self.log.few_entities(shard, filter))
    }

    fn backlog(
        &self,
        shard: ShardId,
        filter: &Filter,
        after: Position,
    ) -> Option<Pending<Backlog>> {
        Some(self.report_damage(self.log.backlog(shard, filter.clone(), after), shard))
    }
}

fn unexpected_outcome(shard: ShardId, write: &str) -> JournalError {
    JournalError::OutcomeUnknown { shard, reason: format!("the outcome is not that of {write}") }
}
