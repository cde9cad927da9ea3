//! Detection of application code that blocks a runtime thread.
//!
//! A thread records what it is about to run in a slot, without reading a clock. A worker outside
//! the runtime samples the slots and warns if one does not change, so the warning appears while the
//! code is still stuck, even if every runtime thread is. In a simulation the worker is a task on
//! the only thread, and never finds a slot in use.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor_journal::{EntityId, Env};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep},
};
use tracing::{Dispatch, Instrument, instrument::WithSubscriber, subscriber::NoSubscriber};

/// The number of slots. Activities on more threads than this at once are not watched.
const SLOTS: usize = 128;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of consecutive samples after which an activity is reported. Counting samples instead
/// of time keeps a paused process from looking like a blocked thread.
const BLOCKED_SAMPLES: u32 = 4;
/// The minimum time between warnings about the same activity of an entity.
const REPEAT_AFTER: Duration = Duration::from_secs(10);

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The slot that this thread tries first, so that threads rarely share one.
    static FIRST_SLOT: usize = THREADS.fetch_add(1, Relaxed) % SLOTS;
}

/// The application code that a thread runs for an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// The named command's handler, `apply` for its events, and its reply and snapshot.
    Command(&'static str),
    /// One poll of a side effect. The command's name is unknown if it was stashed.
    SideEffect(Option<&'static str>),
    /// `apply` for the events of a committed transaction.
    Transaction,
    /// Decoding a snapshot, or replaying events.
    Recovery,
    /// Encoding or checking a snapshot.
    Snapshot,
}

impl Activity {
    /// Returns a description for the log, and the command's name.
    fn describe(self) -> (&'static str, Option<&'static str>) {
        match self {
            Activity::Command(command) => ("handler or `apply`", Some(command)),
            Activity::SideEffect(command) => ("side effect", command),
            Activity::Transaction => ("`apply` in a transaction", None),
            Activity::Recovery => ("recovery", None),
            Activity::Snapshot => ("snapshot", None),
        }
    }
}

/// The activities that a node's threads are running.
pub(crate) struct Watchdog {
    slots: Vec<Slot>,
    /// Whether the worker waits for the next activity. An idle node is not sampled.
    parked: AtomicBool,
    unpark: Notify,
}

/// A slot, on a cache line of its own.
#[derive(Default)]
#[repr(align(64))]
struct Slot(Mutex<SlotState>);

#[derive(Default)]
struct SlotState {
    /// The number of activities that have used the slot.
    turn: u64,
    running: Option<(EntityId, Activity)>,
}

/// A guard for a running activity. It must not be held across an `await`.
pub(crate) struct Watched<'a>(Option<&'a Slot>);

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.0 {
            slot.0.lock().running = None;
        }
    }
}

/// A handle that stops the worker when it is dropped.
pub(crate) struct WatchdogWorker {
    _stop: oneshot::Sender<()>,
}

impl Default for Watchdog {
    fn default() -> Self {
        let slots = (0..SLOTS).map(|_| Slot::default()).collect();
        Self { slots, parked: AtomicBool::new(false), unpark: Notify::new() }
    }
}

impl Watchdog {
    /// Records that this thread runs an activity until the guard is dropped.
    pub(crate) fn watch(&self, entity: &EntityId, activity: Activity) -> Watched<'_> {
        let first = FIRST_SLOT.with(|first| *first);
        let slot = (first..first + SLOTS).map(|at| &self.slots[at % SLOTS]).find(|slot| {
            let mut state = slot.0.lock();
            let is_free = state.running.is_none();
            if is_free {
                state.turn += 1;
                state.running = Some((entity.clone(), activity));
            }
            is_free
        });
        // The slot's lock orders this after the worker's store, unless the worker sees the
        // activity.
        if self.parked.load(Relaxed) && self.parked.swap(false, Relaxed) {
            self.unpark.notify_one();
        }
        Watched(slot)
    }

    /// Starts the worker. It logs to the caller's subscriber.
    pub(crate) fn start(self: &Arc<Self>, env: &Env) -> WatchdogWorker {
        let (stop, stopped) = oneshot::channel::<()>();
        let watchdog = self.clone();
        let work = async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = watchdog.run() => {}
            }
        }
        .in_current_span();
        let subscriber = tracing::dispatcher::get_default(Dispatch::clone);
        // Without a subscriber, leave the way open for a global one that is installed later.
        match subscriber.is::<NoSubscriber>() {
            true => env.offload.worker("duractor-watchdog", Box::pin(work)),
            false => {
                env.offload.worker("duractor-watchdog", Box::pin(work.with_subscriber(subscriber)));
            }
        }
        WatchdogWorker { _stop: stop }
    }

    async fn run(&self) {
        let mut sampler = Sampler::default();
        loop {
            self.parked.store(true, Relaxed);
            for (entity, activity, blocked) in sampler.sample(self, Instant::now()) {
                let (activity, command) = activity.describe();
                let blocked_ms = blocked.as_millis();
                tracing::warn!(%entity, command, activity, blocked_ms, "an entity is blocking a \
                    runtime thread, which stalls other entities; move slow or blocking work to \
                    another thread");
            }
            match sampler.seen.is_empty() {
                true => self.unpark.notified().await,
                false => self.parked.store(false, Relaxed),
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }
}

/// The worker's record of earlier samples.
#[derive(Default)]
struct Sampler {
    /// The activities of the last sample by slot and turn, each with its number of samples.
    seen: BTreeMap<(usize, u64), u32>,
    /// When activities were last reported.
    reported: BTreeMap<(EntityId, Activity), Instant>,
}

impl Sampler {
    /// Returns the activities to report, each with the least time for which it has been running.
    fn sample(&mut self, watchdog: &Watchdog, now: Instant) -> Vec<(EntityId, Activity, Duration)> {
        self.reported.retain(|_, at| now < *at + REPEAT_AFTER);
        let before = std::mem::take(&mut self.seen);
        let mut blocked = Vec::new();
        for (at, slot) in watchdog.slots.iter().enumerate() {
            let state = slot.0.lock();
            let Some(running) = &state.running else { continue };
            let earlier = before.get(&(at, state.turn)).copied().unwrap_or(0);
            self.seen.insert((at, state.turn), earlier + 1);
            if earlier + 1 >= BLOCKED_SAMPLES && !self.reported.contains_key(running) {
                self.reported.insert(running.clone(), now);
                blocked.push((running.0.clone(), running.1, SAMPLE_INTERVAL * earlier));
            }
        }
        blocked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stuck_activity_is_reported_and_not_too_often() {
        let (watchdog, mut sampler, start) =
            (Watchdog::default(), Sampler::default(), Instant::now());
        let [busy, stuck] = ["busy", "stuck"].map(|key| EntityId::new("k", key).unwrap());
        let _stuck = watchdog.watch(&stuck, Activity::Command("Slow"));
        let mut reported = Vec::new();
        for n in 0..50 {
            let _short = watchdog.watch(&busy, Activity::Command("Fast"));
            reported.extend(sampler.sample(&watchdog, start + SAMPLE_INTERVAL * n));
        }
        let after = |ms| (stuck.clone(), Activity::Command("Slow"), Duration::from_millis(ms));
        assert_eq!(reported, [after(750), after(10_750)]);
    }
}
