//! One activity on one node: its function, the calls that wait for it, and its metrics.

use std::{
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor_journal::{ShardId, Timestamp};
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::sleep};

use super::{
    api::{ActivityError, ActivitySettings, Attempt},
    checkpoint::keep_saving,
    drain::Drain,
    lane::Lane,
    queue::Queue,
    signals::{EndOnDrop, Interruption},
};
use crate::{
    codec::command::{Command, encode_reply},
    entity::{
        activity_result::{ActivityFailure, RawResult},
        erased_effect::panic_text,
        system_state::Call,
    },
    runtime::{
        actor::work::CallWork,
        live::EndOutput,
        metrics::{collect::Collected, names, series::Value},
        node_context::NodeContext,
    },
    sharding::singleton_tracker::SingletonTracker,
};

/// The interval at which parked entities are woken.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

/// A call needs an operator once it is this old, and has failed this often.
const STUCK_AFTER: (Duration, u32) = (Duration::from_secs(60), 3);

type Attempted = Result<RawResult, ActivityError>;
type Function = dyn Fn(&Call, Attempt) -> BoxFuture<'static, Attempted> + Send + Sync;

pub(super) struct Runner {
    pub(super) settings: ActivitySettings,
    pub(super) drain: Drain,
    function: Box<Function>,
    pub(super) queue: Mutex<Queue>,
    /// Notified when a call has arrived or left, if the activity has limits across the cluster.
    pub(super) changed: Notify,
    has_parked: Notify,
    attempts: AtomicU64,
    failures: AtomicU64,
    oldest_failing: Mutex<Option<Failing>>,
}

/// A call whose last attempt has failed.
#[derive(Clone, Copy)]
struct Failing {
    shard: ShardId,
    /// When the call was made.
    since: Timestamp,
    failures: u32,
    /// The time by which it will have failed again.
    until: Timestamp,
}

/// A guard for a call's place in the queue, and then for its turn.
pub(super) struct Ticket<'a>(&'a Runner, Lane, u64);

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.0.change_queue(|queue| queue.remove(&self.1, self.2));
    }
}

impl Runner {
    pub(super) fn new<A: Command, F>(
        settings: ActivitySettings,
        run: impl Fn(A, Attempt) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<A::Reply, ActivityError>> + Send + 'static,
    {
        let function = move |input: &Call, attempt| {
            let running = A::decode(input.version, &input.payload).map(|it| run(it, attempt));
            async move { Ok(encode_reply::<A>(&running?.await?).map_err(ActivityFailure::reply_lost)) }.boxed()
        };
        Self {
            settings,
            drain: Drain::default(),
            function: Box::new(function),
            queue: Mutex::default(),
            changed: Notify::new(),
            has_parked: Notify::new(),
            attempts: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            oldest_failing: Mutex::default(),
        }
    }

    /// Waits until an attempt may run. Returns `None` if the entity is parked instead.
    pub(super) async fn admit(
        &self,
        CallWork { mailbox, call, .. }: &CallWork,
    ) -> Option<Ticket<'_>> {
        let lane = Lane::of(&mailbox.id, call.options().place, self.settings.has_keys());
        let (number, turn) = self.change_queue(|queue| queue.push(&lane, &mailbox.id));
        let ticket = Ticket(self, lane, number);
        turn.await.ok().map(|()| ticket)
    }

    /// Changes the queue, and sees to the turns and wakeups that may follow.
    fn change_queue<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = change(&mut queue);
        match self.settings.has_limits() {
            true => self.changed.notify_one(),
            false => queue.fill(self.settings.concurrency),
        }
        if queue.has_parked() {
            self.has_parked.notify_one();
        }
        result
    }

    /// Wakes the parked entities as there is room for their calls. Never returns.
    pub(super) async fn wake_parked(self: Arc<Self>, shared: Arc<NodeContext>) {
        loop {
            self.has_parked.notified().await;
            sleep(WAKE_INTERVAL).await;
            let woken = self.queue.lock().unpark();
            for entity in woken {
                let shard = shared.map.of(&entity);
                let is_owner = shared.shard(shard).is_some_and(|it| it.hold.epoch().is_some());
                // A shard's next owner wakes its entities by itself.
                if let Some(scheduler) = shared.wakeups().filter(|_| is_owner) {
                    scheduler.recheck(&entity, shard, Duration::ZERO);
                }
            }
            if self.queue.lock().has_parked() {
                self.has_parked.notify_one();
            }
        }
    }

    /// Runs the function once. A panic or a timeout is an error that can be retried.
    pub(super) async fn attempt(
        &self,
        work: &CallWork,
        attempt: Attempt,
        handoffs: &SingletonTracker,
    ) -> Attempted {
        self.attempts.fetch_add(1, Relaxed);
        let ActivitySettings { timeout: limit, heartbeat_timeout, .. } =
            self.settings.of(&work.call);
        let (input, signals) = (&work.call.input, attempt.signals.clone());
        let _ending = (EndOutput(attempt.output.clone()), EndOnDrop(&signals));
        let interrupt = async {
            signals.interrupt(tokio::select! {
                biased;
                () = work.control.stopped() => Interruption::Cancelled,
                () = self.drain.closed() => Interruption::ShuttingDown,
                () = handoffs.ending() => Interruption::Moving,
            });
            std::future::pending::<Attempted>().await
        };
        let run = AssertUnwindSafe(async { (self.function)(input, attempt).await }).catch_unwind();
        let retry = |error: String| Err(ActivityError::retry(error));
        let result = tokio::select! {
            biased;
            never = interrupt => never,
            result = run => result.unwrap_or_else(|panic| {
                retry(format!("the activity panicked: {}", panic_text(&*panic)))
            }),
            never = keep_saving(work, &signals) => never,
            () = sleep(limit) => retry(format!("the attempt timed out after {limit:?}")),
            silence = signals.silence(heartbeat_timeout) => {
                retry(format!("the attempt sent no heartbeat for {silence:?}"))
            }
        };
        self.failures.fetch_add((!matches!(result, Ok(Ok(_)))).into(), Relaxed);
        result
    }

    /// Records that a call with this many failures will be retried after a delay, or has ended.
    pub(super) fn note(&self, work: &CallWork, failures: u32, delay: Option<Duration>) {
        let CallWork { mailbox, call, .. } = work;
        let shared = &mailbox.kind.shared;
        let (since, mut oldest) = (call.since, self.oldest_failing(shared));
        oldest.take_if(|known| known.since == since);
        if let Some(delay) = delay.filter(|_| oldest.is_none_or(|known| since < known.since)) {
            let retry_at = shared.env.clock.now().plus(delay);
            let until = retry_at.plus(self.settings.of(call).timeout.saturating_mul(2));
            *oldest = Some(Failing { shard: mailbox.shard(), since, failures, until });
        }
    }

    /// Locks the oldest failing call, after forgetting one that this node no longer attempts.
    fn oldest_failing(&self, shared: &NodeContext) -> MutexGuard<'_, Option<Failing>> {
        let owns = |shard| shared.shard(shard).is_some_and(|it| it.hold.epoch().is_some());
        let mut oldest = self.oldest_failing.lock();
        oldest.take_if(|it| it.until < shared.env.clock.now() || !owns(it.shard));
        oldest
    }

    /// Returns whether a call keeps failing.
    pub(super) fn is_stuck(&self, shared: &NodeContext) -> bool {
        let ((age, failures), now) = (STUCK_AFTER, shared.env.clock.now());
        let oldest = self.oldest_failing(shared);
        oldest.is_some_and(|it| now.since(it.since) >= age && it.failures >= failures)
    }

    pub(super) fn collect(&self, out: &mut Collected, shared: &NodeContext) {
        out.counter(names::ACTIVITY_ATTEMPTS, self.attempts.load(Relaxed));
        out.counter(names::ACTIVITY_FAILURES, self.failures.load(Relaxed));
        out.gauge(names::ACTIVITY_RUNNING, self.queue.lock().running.len() as u64);
        out.gauge(names::ACTIVITY_WAITING, self.queue.lock().backlog() as u64);
        let age = self.oldest_failing(shared).map(|it| shared.env.clock.now().since(it.since));
        out.add(names::ACTIVITY_FAILING_AGE, Value::Gauge(age.unwrap_or_default().as_secs_f64()));
    }
}
