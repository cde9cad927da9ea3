//! Group commit: one task takes the waiting writes of all shards, and commits them in one
//! statement. The next group accumulates meanwhile.

mod plan;
mod queue;

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use duractor_journal::{
    AtomicHistogram, Hold, JournalError, ShardId, check::batch_bytes, wait::until,
};
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Duration, Instant, timeout},
};

pub(crate) use self::{plan::Change, queue::Done};
use self::{
    plan::{Outcome, Owned, Plan},
    queue::{Part, Queue, Write},
};
use crate::{
    database::{Commit, Failure, Progress, Use},
    encryption,
    session::Session,
    split::entity_rows,
};

/// The size of the waiting writes from which appends are rejected.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The number of entity heads that a node caches, if it owns all shards.
const CACHED_HEADS: usize = 1 << 18;
/// How long the writer waits for more writes after a commit.
const GATHER_TIMEOUT: Duration = Duration::from_millis(1);

pub(crate) struct Writer {
    session: Arc<Session>,
    queue: Mutex<Queue>,
    queued_bytes: AtomicUsize,
    changed: Notify,
    pub(crate) commits: AtomicHistogram,
}

/// Ends a hold when dropped.
struct HoldGuard(Option<Arc<()>>, Arc<Writer>);

impl Drop for HoldGuard {
    fn drop(&mut self) {
        self.0 = None;
        self.1.changed.notify_waiters();
    }
}

impl Writer {
    /// Starts the task, which runs until the writer is [closed](Self::close).
    pub(crate) fn start(session: Arc<Session>) -> Arc<Self> {
        let (queue, queued_bytes, changed, commits) = Default::default();
        let writer = Arc::new(Self { session, queue, queued_bytes, changed, commits });
        tokio::spawn(writer.clone().run());
        writer
    }

    pub(crate) fn check_capacity(&self) -> Result<(), JournalError> {
        let queued_bytes = self.queued_bytes.load(Relaxed);
        if queued_bytes < MAX_QUEUED_BYTES {
            Ok(())
        } else {
            Err(JournalError::Busy { queued_bytes })
        }
    }

    pub(crate) fn submit(
        &self,
        shard: ShardId,
        change: Change,
        hold: Option<Weak<()>>,
        done: Done,
    ) {
        let term = match self.session.held(shard) {
            Ok(held) => held.term,
            Err(error) => return done(Err(error)),
        };
        let bytes = change.batches().iter().map(batch_bytes).sum();
        let mut queue = self.queue.lock();
        if queue.is_closed {
            drop(queue);
            return done(Err(JournalError::Closed));
        }
        self.queued_bytes.fetch_add(bytes, Relaxed);
        queue.push(shard, Write { term, change, bytes, hold, done });
        drop(queue);
        self.changed.notify_one();
    }

    /// Like [`submit`](Self::submit), but returns a future.
    pub(crate) fn write(
        &self,
        shard: ShardId,
        change: Change,
        hold: Option<Weak<()>>,
    ) -> BoxFuture<'static, Result<Outcome, JournalError>> {
        let (sender, outcome) = oneshot::channel();
        self.submit(shard, change, hold, Box::new(move |result| drop(sender.send(result))));
        let lost =
            |_| Err(JournalError::FailedUnderWay { cause: "the runtime has stopped".into() });
        outcome.map(move |sent| sent.unwrap_or_else(lost)).boxed()
    }

    pub(crate) fn hold(self: &Arc<Self>, shard: ShardId) -> Result<Hold, JournalError> {
        self.session.held(shard)?;
        let guard = Arc::new(());
        let outcome = self.write(shard, Change::Append(Vec::new()), Some(Arc::downgrade(&guard)));
        Ok(Hold::new(HoldGuard(Some(guard), self.clone()), outcome.map_ok(|outcome| outcome.end)))
    }

    /// Stops accepting writes.
    pub(crate) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.changed.notify_waiters();
    }

    /// Waits until the writer is closed and the accepted writes have completed.
    pub(crate) async fn done(&self) {
        until(&self.changed, || self.queue.lock().is_done().then_some(())).await;
    }

    async fn run(self: Arc<Self>) {
        let next = || {
            let mut queue = self.queue.lock();
            Some(queue.take()).filter(|parts| !parts.is_empty() || queue.is_done())
        };
        loop {
            let parts = until(&self.changed, next).await;
            if parts.is_empty() {
                return self.changed.notify_waiters();
            }
            let bytes = parts.iter().flat_map(|part| &part.writes).map(|write| write.bytes).sum();
            let count: usize = parts.iter().map(|part| part.writes.len()).sum();
            self.commit(parts).await;
            self.queued_bytes.fetch_sub(bytes, Relaxed);
            self.gather(count).await;
        }
    }

    /// Waits briefly for the callers of the completed writes to send their next ones, because a
    /// commit costs the database far more than a write in it. A single caller is not delayed.
    /// Half of the callers are enough, so that the database works while the others do.
    async fn gather(&self, completed: usize) {
        if completed > 1 {
            let enough = (completed + self.queue.lock().len()) / 2;
            let has_enough = || (self.queue.lock().len() >= enough).then_some(());
            let _ = timeout(GATHER_TIMEOUT, until(&self.changed, has_enough)).await;
        }
        tokio::task::yield_now().await;
    }

    async fn commit(&self, parts: Vec<Part>) {
        let began = Instant::now();
        let mut parts: Vec<_> =
            parts.into_iter().filter_map(|part| self.check_lease(part)).collect();
        if parts.is_empty() {
            return;
        }
        if let Err(failure) = self.load_heads(&mut parts).await {
            for (owned, writes) in parts {
                let error = failure.clone().in_shard(owned.shard);
                writes.into_iter().for_each(|write| (write.done)(Err(error.clone())));
                self.queue.lock().finish(owned.shard, Some(owned));
            }
            return;
        }
        let (mut plans, mut decisions) = (Vec::new(), Vec::new());
        for (owned, writes) in parts {
            let mut plan = Plan::new(owned);
            let decided = writes.into_iter().map(|write| (plan.decide(write.change), write.done));
            decisions.push(decided.collect::<Vec<_>>());
            plans.push(plan);
        }
        let accepted = match plans.iter_mut().map(Plan::take_commit).collect() {
            Ok(commits) => self.store(commits).await,
            Err(failure) => Err(failure),
        };
        self.commits.record(began.elapsed());
        self.session.committed.notify_one();
        for (plan, decisions) in plans.into_iter().zip(decisions) {
            let shard = plan.after.shard;
            let owned = self.settle(plan, &accepted);
            for (decision, done) in decisions {
                done(owned.as_ref().map_err(Clone::clone).and(decision));
            }
            self.queue.lock().finish(shard, owned.ok());
        }
    }

    async fn store(&self, commits: Vec<Commit>) -> Result<Vec<ShardId>, Failure> {
        let session = &*self.session;
        encryption::write(session, |cipher| {
            let encrypt = |mut commit: Commit| {
                commit.events =
                    commit.events.into_iter().map(|it| cipher.encrypt_event(it)).collect();
                commit
            };
            let commits = commits.iter().cloned().map(encrypt).collect();
            session.database.commit(session.caller(), cipher.newest(), commits)
        })
        .await
    }

    /// Fails the writes whose lease has ended, and returns the others with the shard's state.
    fn check_lease(&self, Part { shard, owned, writes }: Part) -> Option<(Owned, Vec<Write>)> {
        let held = self.session.held(shard);
        let is_current = |write: &Write| held.as_ref().is_ok_and(|held| held.term == write.term);
        let (writes, late): (Vec<_>, Vec<_>) = writes.into_iter().partition(is_current);
        for write in late {
            (write.done)(held.clone().and(Err(JournalError::NotLeader { shard, leader: None })));
        }
        let Ok(held) = held else {
            self.queue.lock().finish(shard, None);
            return None;
        };
        let (term, index, registered) = (held.term, held.index, held.registered);
        let new = || Owned {
            shard,
            map: self.session.map.get(),
            term,
            epoch: term,
            index,
            registered,
            heads: HashMap::new(),
        };
        Some((owned.filter(|owned| owned.term == term).unwrap_or_else(new), writes))
    }

    async fn load_heads(&self, parts: &mut [(Owned, Vec<Write>)]) -> Result<(), Failure> {
        let (mut entities, mut owners) = (Vec::new(), Vec::new());
        for (n, (owned, writes)) in parts.iter().enumerate() {
            let needed = writes.iter().flat_map(|write| write.change.entities());
            let missing = needed.filter(|it| !owned.heads.contains_key(it));
            entities.extend(missing.map(|it| (entity_rows(&owned.map, owned.shard), it.clone())));
            owners.resize(entities.len(), n);
        }
        if !entities.is_empty() {
            // All commits of a held shard are replicated: a failed one ends the term, and the
            // renewal that begins the next is acknowledged after it.
            let heads = self.session.database.heads(Use::Commit, entities.clone()).await?;
            for ((n, (_, entity)), (head, _)) in owners.into_iter().zip(entities).zip(heads) {
                parts[n].0.heads.insert(entity, head);
            }
        }
        Ok(())
    }

    /// Returns a shard's state after a commit, or the error for all of its writes.
    fn settle(
        &self,
        plan: Plan,
        accepted: &Result<Vec<ShardId>, Failure>,
    ) -> Result<Owned, JournalError> {
        let mut owned = plan.after;
        let shard = owned.shard;
        let is_accepted = match accepted {
            Ok(shards) => shards.contains(&shard),
            Err(Failure::Unreplicated) => planted!(CancelledWaitAcknowledged),
            Err(_) => false,
        };
        if is_accepted {
            let limit = CACHED_HEADS / usize::from(self.session.map.count());
            if !plan.erased.is_empty() || owned.heads.len() > limit {
                owned.heads.clear();
            }
            self.session
                .advance(shard, Progress { index: owned.index, registered: owned.registered });
            return Ok(owned);
        }
        let error = match accepted {
            Ok(_) => JournalError::NotLeader { shard, leader: None },
            Err(failure) if failure.is_unknown() => {
                JournalError::OutcomeUnknown { shard, reason: failure.to_string() }
            }
            Err(failure) => failure.clone().in_shard(shard),
        };
        // The statement may still be on its way. A new term either waits for it or fences it, so the
        // entities that recover in that term see its final outcome.
        tracing::warn!(shard = shard.0, %error, "a commit failed; the shard needs a new lease");
        self.session.abandon(shard, owned.term);
        Err(error)
    }
}
