//! Snapshot backfill on a current or proposed voter. The node scans the deletions in its replica of
//! the log, and fetches each missing covering snapshot from the current voters.
//!
//! The group's leader requests it in [`complete`](super::voter_sync).

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, Member, Seq, ShardId, transport::Priority};
use duractor_snapshot::Criteria;
use futures_util::{StreamExt, future::BoxFuture, stream};
use tokio::time::sleep;

use super::{Fetched, MAX_CONCURRENCY, Response, SnapshotReplicator, wire::Frame};
use crate::support::task::{AbortOnDrop, spawn};

/// The delay between retries of a transient failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The number of attempts before the problem is reported to the requester.
const ATTEMPTS: usize = 20;

/// A running or finished backfill over all deletions of a shard.
pub(super) struct Backfill {
    /// The requesting member and the request's id.
    request: (Member, u64),
    /// Whether the backfill has finished with nothing missing.
    complete: bool,
    task: AbortOnDrop,
}

impl SnapshotReplicator {
    /// Starts a backfill, and responds to the request once no snapshot of the shard is missing. The
    /// request may come from this node. A repeated request continues the running backfill, or gets
    /// an immediate response if that has finished.
    ///
    /// A different request aborts the previous backfill, because more events may have been deleted
    /// in between. Snapshots already fetched are kept.
    pub(super) fn backfill(self: &Arc<Self>, request: (Member, u64), shard: ShardId) {
        let mut inner = self.lock();
        let last = inner.backfills.get(&shard).filter(|last| last.request == request);
        if last.is_some_and(|last| last.complete) {
            drop(inner);
            return self.completed(request, None);
        }
        if last.is_some_and(|last| !last.task.is_finished()) {
            return;
        }
        // Use a separate task: the backfill waits for response frames and must not block their
        // processing.
        let replicas = self.clone();
        let task = spawn(Box::pin(async move {
            let problem = replicas.complete(shard).await.err();
            replicas.finish_backfill(request, shard, problem);
        }));
        let backfill = Backfill { request, complete: false, task: AbortOnDrop::new(&task) };
        let last = inner.backfills.insert(shard, backfill);
        drop(inner);
        drop(last);
    }

    /// Forgets a shard's backfill, because its snapshots are about to be removed.
    pub(crate) fn forget_backfill(&self, shard: ShardId) {
        let forgotten = self.lock().backfills.remove(&shard);
        drop(forgotten);
    }

    fn finish_backfill(&self, request: (Member, u64), shard: ShardId, problem: Option<String>) {
        if let Some(backfill) = self.lock().backfills.get_mut(&shard)
            && backfill.request == request
        {
            backfill.complete = problem.is_none();
        }
        self.completed(request, problem);
    }

    fn completed(&self, (from, id): (Member, u64), problem: Option<String>) {
        if from == self.transport.me() {
            self.response(from, id, Response::Completed(problem));
        } else {
            self.send(from, Priority::Control, &Frame::Completed { id, problem });
        }
    }

    /// Fetches the snapshots of a shard that this node is missing.
    ///
    /// # Errors
    ///
    /// Returns the reason why some may still be missing.
    async fn complete(&self, shard: ShardId) -> Result<(), String> {
        let mut problem = String::new();
        for _ in 0..ATTEMPTS {
            match self.journal.barrier(shard).await {
                Ok(_) => return self.ensure_all_snapshots(shard).await,
                Err(error) => problem = error.to_string(),
            }
            sleep(RETRY_DELAY).await;
        }
        Err(problem)
    }

    async fn ensure_all_snapshots(&self, shard: ShardId) -> Result<(), String> {
        let mut pieces = self.journal.deletions(shard);
        while let Some(piece) = pieces.next().await {
            let piece = piece.map_err(|error| error.to_string())?;
            let each =
                stream::iter(piece).map(|(entity, to)| self.ensure_snapshot(shard, entity, to));
            let mut results = each.buffered(MAX_CONCURRENCY);
            while let Some(results) = results.next().await {
                results?;
            }
        }
        Ok(())
    }

    /// Ensures that a local snapshot covers the events up to `to`. Retries happen here, because
    /// restarting the whole scan on each failure would never finish with many entities.
    fn ensure_snapshot(
        &self,
        shard: ShardId,
        entity: EntityId,
        to: Seq,
    ) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let mut problem = String::new();
            for _ in 0..ATTEMPTS {
                match self.try_ensure_snapshot(shard, &entity, to).await {
                    Ok(()) => return Ok(()),
                    Err(error) => problem = error,
                }
                sleep(RETRY_DELAY).await;
            }
            Err(problem)
        })
    }

    async fn try_ensure_snapshot(
        &self,
        shard: ShardId,
        entity: &EntityId,
        to: Seq,
    ) -> Result<(), String> {
        let wanted = Criteria { min_seq: to, ..Criteria::ALL };
        if self.snapshots.load(entity, wanted).await.map_err(|error| error.to_string())?.is_some() {
            return Ok(());
        }
        match self.fetch(shard, entity, to, usize::MAX).await {
            Fetched::Found(snapshot) => self.save(snapshot, usize::MAX).await,
            Fetched::Nothing => {
                // The entity is already lost, and its owner reports that. Changing the voters makes
                // it no worse.
                tracing::error!(%entity, %to, "no voter has a snapshot of an entity with deleted events");
                Ok(())
            }
            Fetched::Unknown => {
                Err(format!("not all voters reported whether they have a snapshot of {entity}"))
            }
        }
    }
}
