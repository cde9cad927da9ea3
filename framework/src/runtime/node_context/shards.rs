//! This node's ownership of shards, and how it reacts to losing one or to losing its journal.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use duractor_journal::{
    EntityId, JournalError, Member, ShardId, Term,
    erasure::{register_of, tenant_digest},
    shard_map::PerShard,
};
use tokio::sync::{mpsc, oneshot};

use super::NodeContext;
use crate::{
    entity::{
        error::{AskError, has_stopped},
        system_state::is_reserved,
    },
    runtime::{
        erased_tenants::ErasedTenants,
        failing_work::{FailingWork, ShardFailures},
    },
    sharding::{
        ownership::{OwnershipEpoch, ShardOwnership},
        singleton_tracker::SingletonTracker,
    },
    support::task::{AbortOnDrop, spawn},
};

/// How long commands wait for this node to claim a shard that it leads.
pub(crate) const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the error for a command that timed out waiting for the claim.
pub(crate) fn not_claimed(shard: ShardId) -> AskError {
    let reason =
        format!("this node leads the shard but could not claim it within {CLAIM_TIMEOUT:?}");
    AskError::Unavailable { shard, reason }
}

/// The state of every shard, and the channel to the watcher that drives it.
pub(crate) struct Shards {
    table: PerShard<Shard>,
    watcher: mpsc::UnboundedSender<OwnershipMessage>,
}

impl Shards {
    /// Returns the shards, and the messages for their watcher.
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<OwnershipMessage>) {
        let (watcher, messages) = mpsc::unbounded_channel();
        (Self { table: PerShard::default(), watcher }, messages)
    }
}

/// This node's ownership state for a shard.
pub(crate) struct Shard {
    pub(crate) hold: ShardOwnership,
    pub(crate) runs: Arc<SingletonTracker>,
    pub(crate) failures: ShardFailures,
    pub(crate) erased_tenants: ErasedTenants,
}

impl Shard {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self {
            hold: ShardOwnership::new(shard),
            runs: Arc::default(),
            failures: ShardFailures::default(),
            erased_tenants: ErasedTenants::default(),
        }
    }
}

/// A message to the node's ownership watcher.
pub(crate) enum OwnershipMessage {
    /// The owner found that its epoch is stale. The shard must be claimed again under this term.
    Fenced { shard: ShardId, term: Term, epoch: Term },
    /// The shard is about to move to another node, so its local work must stop. `done` is notified
    /// when it has.
    Handoff { number: u64, shard: ShardId, to: Member, done: oneshot::Sender<()> },
    /// The handoff has ended, successfully or not.
    HandoffEnded { number: u64, shard: ShardId },
    /// The journal may no longer be waiting for the shard's lapsed lease.
    GraceEnded { shard: ShardId },
}

/// A guard for an activity that runs because this node owns a shard.
pub(crate) struct OwnershipGuard {
    shared: Arc<NodeContext>,
    shard: ShardId,
}

impl OwnershipGuard {
    /// Registers an activity until the guard is dropped.
    pub(crate) fn enter(shared: &Arc<NodeContext>, shard: ShardId) -> Self {
        if let Some(Shard { hold, .. }) = shared.shard(shard) {
            hold.enter();
        }
        Self { shared: shared.clone(), shard }
    }
}

impl Drop for OwnershipGuard {
    fn drop(&mut self) {
        if let Some(Shard { hold, .. }) = self.shared.shard(self.shard) {
            hold.leave();
        }
    }
}

impl NodeContext {
    /// Returns a shard, or `None` before the node has started.
    pub(crate) fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.entities.get()?.shards.table.get_or_grow(shard, || self.map.count(), Shard::new)
    }

    /// Returns the oldest `limit` rejected commands that this node retries, and the number of all.
    pub(crate) fn failing_work(&self, limit: usize) -> (Vec<FailingWork>, usize) {
        let (mut oldest, mut total) = (Vec::new(), 0);
        for shard in (0..self.map.count()).filter_map(|shard| self.shard(ShardId(shard))) {
            let (found, count) = shard.failures.rejected(limit);
            oldest.extend(found);
            total += count;
        }
        oldest.sort_by_key(|it| it.since);
        oldest.truncate(limit);
        (oldest, total)
    }

    /// Calls `start` for every shard, now and whenever a split creates one. Dropping the returned
    /// handles aborts the tasks that it has returned.
    pub(crate) fn for_each_shard(
        &self,
        start: impl Fn(ShardId) -> AbortOnDrop + Send + 'static,
    ) -> Vec<AbortOnDrop> {
        let mut tasks: Vec<_> = self.map.get().shards().map(&start).collect();
        tasks.push(self.for_shards_after(tasks.len() as u16, start));
        tasks
    }

    /// Like [`for_each_shard`](Self::for_each_shard), without the first `count` shards.
    pub(crate) fn for_shards_after(
        &self,
        count: u16,
        start: impl Fn(ShardId) -> AbortOnDrop + Send + 'static,
    ) -> AbortOnDrop {
        let map = self.map.clone();
        AbortOnDrop::new(&spawn(Box::pin(async move {
            let mut tasks = Vec::new();
            for shard in count..=u16::MAX {
                map.grown(shard).await;
                tasks.push(start(ShardId(shard)));
            }
        })))
    }

    /// Returns whether a shard that this node owns has a tenant's tombstone.
    pub(crate) async fn has_tombstone(
        &self,
        shard: ShardId,
        digest: [u8; 32],
    ) -> Result<bool, JournalError> {
        let owned = self.shard(shard).ok_or(JournalError::Closed)?;
        let register = (|| register_of(shard, &self.map), owned.hold.epoch());
        owned.erased_tenants.contains(&*self.journal, register, digest).await
    }

    /// Returns whether an application's entity, whose shard this node owns, is in an erased tenant.
    pub(crate) async fn is_in_erased_tenant(&self, id: &EntityId) -> Result<bool, JournalError> {
        match id.tenant().filter(|_| !is_reserved(id.kind())) {
            Some(name) => Box::pin(self.has_tombstone(self.map.of(id), tenant_digest(name))).await,
            None => Ok(false),
        }
    }

    /// Checks that the node accepts commands for the shard's entities.
    pub(crate) fn check_accepts(&self, shard: ShardId) -> Result<(), AskError> {
        self.status.check_open()?;
        self.shard(shard).ok_or(AskError::ShuttingDown)?.hold.check()
    }

    /// Handles a permanent journal failure.
    pub(crate) fn fail(&self, cause: &str) {
        self.stop("the journal stopped permanently", cause);
    }

    /// Stops accepting commands because of a permanent `problem`, and notifies the root actor.
    pub(crate) fn stop(&self, problem: &str, cause: &str) {
        if self.status.is_closing() {
            // A journal that closes during shutdown has not failed, but no shard can be owned
            // without it.
            return self.release_shards();
        }
        self.status.fail(problem, cause);
    }

    /// Releases all shards, which notifies everything that still runs as a shard's owner.
    pub(crate) fn release_shards(&self) {
        for shard in (0..self.journal.shards()).filter_map(|shard| self.shard(ShardId(shard))) {
            let _ = shard.hold.other(None);
        }
    }

    /// Ends a shard's epoch if the machine has been suspended during it, and claims the shard
    /// again. Another node may have taken over, which the journal reports only at its next
    /// heartbeat.
    pub(crate) fn end_epoch_after_suspend(&self, hold: &ShardOwnership) {
        if let Some(epoch) = hold.epoch()
            && hold.was_suspended(self.env.clock.suspended())
            && let Ok(Some(term)) = hold.fenced(epoch)
        {
            let shard = hold.shard();
            tracing::warn!(shard = shard.0, "the machine was suspended; claiming the shard again");
            self.notify_watcher(OwnershipMessage::Fenced { shard, term, epoch });
        }
    }

    /// Waits until work under this epoch must stop, because another node may run it. Every poll
    /// checks for a suspend, so work that is polled after this future takes no step after one.
    pub(crate) async fn lost(&self, hold: &ShardOwnership, epoch: Term) {
        let check_suspend = poll_fn(|_| {
            self.end_epoch_after_suspend(hold);
            Poll::<()>::Pending
        });
        tokio::select! {
            biased;
            () = check_suspend => {}
            () = hold.until(|| (hold.exclusive_epoch() != Some(epoch)).then_some(())) => {}
            () = self.status.failed() => {}
        }
    }

    /// Waits until reads on this node see everything committed to a shard that it owns.
    pub(crate) async fn confirm(&self, shard: ShardId) -> Result<(), AskError> {
        let hold = &self.shard(shard).ok_or(AskError::ShuttingDown)?.hold;
        let settled = tokio::time::timeout(CLAIM_TIMEOUT, hold.settled_epoch()).await;
        let OwnershipEpoch { epoch, permanent } = settled.map_err(|_| not_claimed(shard))??;
        if permanent {
            return Ok(());
        }
        self.journal.confirm(shard, epoch).await.map_err(|error| self.journal_error(error))
    }

    /// Reacts to a failure of the journal, and returns the error for the caller.
    pub(crate) fn journal_error(&self, error: JournalError) -> AskError {
        self.on_journal_error(&error);
        AskError::journal(error)
    }

    /// Reacts to a journal error that means a permanent stop or a newer owner.
    pub(crate) fn on_journal_error(&self, error: &JournalError) {
        if has_stopped(error) {
            return self.fail(&error.to_string());
        }
        let &JournalError::StaleEpoch { shard, stale, .. } = error else { return };
        let Some(Shard { hold, .. }) = self.shard(shard) else { return };
        match hold.fenced(stale) {
            // Only another node that uses the same journal can have caused this.
            Err(()) => self.fail(&error.to_string()),
            Ok(None) => {}
            Ok(Some(term)) => {
                tracing::warn!(
                    shard = shard.0,
                    stale = stale.0,
                    "shard epoch is stale; another owner has claimed the shard"
                );
                self.notify_watcher(OwnershipMessage::Fenced { shard, term, epoch: stale });
            }
        }
    }

    pub(crate) fn notify_watcher(&self, message: OwnershipMessage) {
        if let Some(entities) = self.entities.get() {
            // This fails only if the node is down.
            let _ = entities.shards.watcher.send(message);
        }
    }
}
