//! The wakeup task of a shard, which runs on the shard's owner and wakes the entities that are due.

use std::{sync::Arc, time::Duration};

use duractor_journal::{JournalError, ReplayRange, Seq, ShardId, Term, Timestamp};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::{ShardWakeups, WakeupQueue, Wakeups, entity::Entries};
use crate::{
    entity::error::AskError,
    runtime::{
        node_context::{NodeContext, OwnershipGuard, Shard},
        system_commands::inspect,
    },
    support::clock_step::{ClockStep, StepDetector},
};

/// The maximum number of concurrent wakeups per shard.
const MAX_CONCURRENT_WAKEUPS: usize = 32;
/// How long one wakeup counts toward the concurrency limit.
const WAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between attempts to read the wakeup index.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The number of the index's newest events that show how far earlier owners' clocks had advanced.
/// One is not enough, because this node may already have added some.
const RECENT_EVENTS: u64 = 64;

/// Returns the ownership epoch if this node owns the shard and its wakeup index has never been
/// written. Called during startup, so that a started node makes no unnecessary reads of its own.
pub(crate) async fn empty_index_epoch(
    shared: &NodeContext,
    wakeups: &Wakeups,
    shard: ShardId,
) -> Option<Term> {
    let epoch = shared.shard(shard)?.hold.epoch().filter(|_| shared.admission.is_active())?;
    let head = shared.journal.head(&wakeups.of(shard)?.wakeup_index).await.ok()?;
    (head.last_seq == Seq::ZERO).then_some(epoch)
}

/// Runs a shard's wakeups whenever this node owns the shard, until the node shuts down.
/// `empty_epoch` is the result of [`empty_index_epoch`].
pub(crate) async fn run_wakeups(
    shared: Arc<NodeContext>,
    wakeups: Arc<Wakeups>,
    shard: ShardId,
    empty_epoch: Option<Term>,
) {
    let Some(Shard { hold, failures, .. }) = shared.shard(shard) else { return };
    let Some(of) = wakeups.of(shard) else { return };
    loop {
        let epoch = tokio::select! {
            biased;
            () = shared.status.closing() => return,
            epoch = hold.until(|| hold.epoch().filter(|_| shared.admission.is_active())) => epoch,
        };
        let _guard = OwnershipGuard::enter(&shared, shard);
        tokio::select! {
            biased;
            () = shared.status.closing() => return,
            () = hold.lost(epoch) => {}
            () = run(&shared, &wakeups, of, empty_epoch == Some(epoch)) => {}
        }
        // The next owner rebuilds the queue from the index.
        *of.book() = WakeupQueue::default();
        failures.lock().clear();
    }
}

async fn run(shared: &Arc<NodeContext>, wakeups: &Wakeups, of: &ShardWakeups, is_empty: bool) {
    let mut steps = StepDetector::default();
    steps.check(&*shared.env.clock);
    let (mut entries, written): (Entries, _) = loop {
        if is_empty {
            break Default::default();
        }
        match read(shared, wakeups, of).await {
            Ok(index) => break index,
            Err(error) => {
                tracing::debug!(wakeup_index = %of.wakeup_index, %error, "failed to read the wakeup index; will retry");
                sleep(READ_RETRY_DELAY).await;
            }
        }
    };
    let map = shared.map.get();
    let shard = map.of(&of.wakeup_index);
    let moved = entries.extract_if(.., |id, _| map.of(id) != shard).collect();
    {
        let mut book = of.book();
        let now = shared.time.millis(Instant::now());
        for (id, entry) in entries {
            if let Some(due) = entry.due.filter(|_| !planted!(ReminderLost)) {
                book.enter(&id, due);
            }
            if entry.remembered && !planted!(RememberedForgotten) {
                book.recheck(&id, now);
            }
        }
        let step = ClockStep::between(written, shared.env.clock.now());
        if let Some(step) = step.filter(ClockStep::is_backward) {
            tracing::warn!(
                shard = shard.0,
                by = ?step.size(),
                "the wall clock stepped back since the shard was last written, or is behind that \
                 of its previous owner"
            );
            book.clock_went_back(step, now);
        }
    }
    let hand_over = super::moved::hand_over(shared, &of.wakeup_index, moved);
    futures_util::future::join(wake(shared, wakeups, of, steps), hand_over).await;
}

/// Reads the index's entries and the latest time at which it was recently written, without loading
/// an index that has never been written.
async fn read(
    shared: &NodeContext,
    wakeups: &Wakeups,
    of: &ShardWakeups,
) -> Result<(Entries, Timestamp), AskError> {
    let head = shared.journal.head(&of.wakeup_index).await;
    let head = head.map_err(|error: JournalError| AskError::journal(error))?;
    if head.last_seq == Seq::ZERO {
        return Ok(Default::default());
    }
    let recent = ReplayRange::from(Seq(head.last_seq.0.saturating_sub(RECENT_EVENTS) + 1));
    let mut chunks = shared.journal.replay(&of.wakeup_index, recent);
    let mut written = Timestamp::default();
    // The time is only a hint, so events that cannot be read must not hold up the wakeups.
    while let Some(Ok(chunk)) = chunks.next().await {
        written = chunk.iter().map(|record| record.timestamp).fold(written, Ord::max);
    }
    let kind = wakeups.kind.upgrade().ok_or(AskError::ShuttingDown)?;
    let read = move |entries: &Entries, _| (entries.clone(), written);
    inspect::<super::WakeupIndex, _>(&kind, &of.wakeup_index, read).await
}

/// Wakes entities as they become due. Never returns.
async fn wake(shared: &NodeContext, wakeups: &Wakeups, of: &ShardWakeups, mut steps: StepDetector) {
    let mut waking = FuturesUnordered::new();
    loop {
        let step = steps.check(&*shared.env.clock).filter(ClockStep::is_backward);
        let wall = shared.env.clock.now();
        let now = shared.time.millis(Instant::now());
        let capacity = MAX_CONCURRENT_WAKEUPS - waking.len();
        let (due, wait) = {
            let mut book = of.book();
            if let Some(step) = step {
                book.clock_went_back(step, now);
            }
            (book.take(wall, now, capacity), book.wait(wall, now, shared.time.polling_pause()))
        };
        waking.extend(due.into_iter().map(|id| {
            let woken = start(wakeups, &id);
            woken.map(move |result| (id, result))
        }));
        let full = waking.len() == MAX_CONCURRENT_WAKEUPS;
        tokio::select! {
            biased;
            Some((id, result)) = waking.next(), if !waking.is_empty() => {
                if let Err(error) = &result {
                    tracing::debug!(entity = %id, %error, "failed to wake the entity; will retry");
                }
                let now = shared.time.millis(Instant::now());
                match result {
                    Err(AskError::Erased { .. }) => {
                        of.book().remove(&id);
                        if let Some(shard) = shared.shard(shared.map.of(&id)) {
                            shard.failures.retain(&id, |_| false);
                        }
                    }
                    result => of.book().woken(&id, result.is_ok(), now),
                }
            }
            () = of.changed.notified(), if !full => {}
            () = sleep(wait.unwrap_or(Duration::MAX)), if !full && wait.is_some() => {}
        }
    }
}

/// Loads an entity so that it checks for pending work.
fn start(
    wakeups: &Wakeups,
    id: &duractor_journal::EntityId,
) -> BoxFuture<'static, Result<(), AskError>> {
    let kinds = wakeups.kinds.upgrade();
    let kind = kinds.and_then(|kinds| kinds.iter().find(|it| it.name() == id.kind()).cloned());
    let Some(kind) = kind else {
        let error = AskError::unknown_command(id.kind(), "(wake)");
        return std::future::ready(Err(error)).boxed();
    };
    let (sender, woken) = oneshot::channel();
    kind.wake(id, sender);
    // A slower wakeup, such as of an entity locked by a transaction, continues outside the
    // concurrency limit.
    async move {
        let woken = timeout(WAKE_TIMEOUT, woken).await;
        woken.map_or(Ok(()), |woken| woken.unwrap_or(Err(AskError::ShuttingDown)))
    }
    .boxed()
}
