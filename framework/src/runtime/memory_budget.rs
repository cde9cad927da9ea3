//! The node's memory budget, which passivates entities and then rejects commands.
//!
//! The budget watches the memory of the whole process, so it covers states, request ids, indexes
//! and the application alike. An allocator reuses freed memory but may never return it, so the
//! budget reacts to growth rather than to the level alone. If the application has always used more
//! than half of the limit, the budget applies to twice the remainder.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use duractor_journal::env::{Memory, Offload};
use parking_lot::Mutex;

use crate::{entity::error::AskError, support::stream_budget::StreamBudget};

/// The longest time between two measurements while the node is in use.
pub(crate) const SAMPLE_INTERVAL_MS: u64 = 50;
/// Measurements are frequent enough that this many bytes per millisecond cannot use the free memory.
const FASTEST_GROWTH: u64 = 16 << 20;
/// How long after the last growth the number of entities may rise again, and commands are accepted.
const CALM_MS: u64 = 2_000;
/// How long the status reports a shortage after rejections end. Under a steady load, rejections
/// stop and start every few seconds.
const REPORT_MS: u64 = 30_000;
/// The share of the limit, in thousandths, above which growth passivates entities.
const SHRINK_ABOVE: u64 = 800;
/// The share below which their number may rise again.
const GROW_BELOW: u64 = 850;
/// The share above which growth rejects commands.
const REJECT_ABOVE: u64 = 900;
/// The share above which any growth passivates all entities, and doubles the time of rejections.
const EXHAUSTED: u64 = 970;
/// The rise in the share that counts as growth below that.
const STEP: u64 = 10;
/// The number of entities that a kind may keep while commands are accepted.
const FEW: usize = 64;

/// A change to the number of entities that each kind may have in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resize {
    /// Allow a few more.
    Grow,
    /// Allow as many as now, and at least a few.
    Keep,
    /// Passivate a quarter.
    Shrink,
    /// Passivate all.
    Empty,
}

impl Resize {
    /// Returns a kind's next capacity.
    pub(crate) fn apply(self, capacity: usize, active: usize) -> usize {
        match self {
            Self::Grow => capacity.saturating_add(capacity / 64 + FEW / 8),
            Self::Keep => FEW.max(capacity),
            Self::Shrink => FEW.max(capacity.min(active) / 4 * 3),
            Self::Empty => 0,
        }
    }
}

#[derive(Default)]
pub(crate) struct MemoryBudget {
    /// The configured limit, or 0 for that of the process.
    limit: AtomicU64,
    next_sample_ms: AtomicU64,
    next_grow_ms: AtomicU64,
    is_full: AtomicBool,
    /// Until when the status reports that commands were rejected.
    report_until_ms: AtomicU64,
    learned: Mutex<Option<Learned>>,
    pub(crate) streams: Arc<StreamBudget>,
}

/// What the measurements have shown.
struct Learned {
    /// The limit at the last measurement.
    limit: u64,
    /// The least memory that has been in use at any time, which passivation cannot free.
    least_used: u64,
    /// Set while the memory is short under this limit.
    growth: Option<Growth>,
}

/// The last growth of the memory.
struct Growth {
    share: u64,
    at_ms: u64,
    calm_ms: u64,
}

impl MemoryBudget {
    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Relaxed);
    }

    /// Fails while callers' commands are rejected.
    pub(crate) fn admit(&self) -> Result<(), AskError> {
        if self.is_full() { Err(AskError::NodeBusy { open: 0 }) } else { Ok(()) }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Returns the limit that applies, and the memory that counts against it.
    pub(crate) fn measure(&self, process: &dyn Offload) -> Option<Memory> {
        match self.limit.load(Relaxed) {
            0 => process.memory(),
            limit => Some(Memory { used: process.own_memory()?, limit }),
        }
    }

    /// Describes the shortage, if commands are being rejected or recently were.
    pub(crate) fn problem(&self, now: u64, process: &dyn Offload) -> Option<String> {
        let is_recent = now < self.report_until_ms.load(Relaxed);
        let Memory { used, limit } = is_recent.then(|| self.measure(process))??;
        Some(format!(
            "memory is short, so commands are being rejected: {} of {} MiB are in use; give the \
             node more memory, or lower `active_limit`",
            used >> 20,
            limit >> 20
        ))
    }

    /// Measures the memory if that is due. `now` is in milliseconds.
    pub(crate) fn sample(&self, now: u64, process: &dyn Offload) -> Option<Resize> {
        let is_due = |next| (now >= next).then_some(now + SAMPLE_INTERVAL_MS);
        self.next_sample_ms.try_update(Relaxed, Relaxed, is_due).ok()?;
        let Memory { used, limit } = self.measure(process)?;
        self.streams.fit(limit);
        let mut learned = self.learned.lock();
        let Learned { limit: last_limit, least_used, growth } = learned.get_or_insert_with(|| {
            tracing::info!(used, limit, "memory limit determined");
            Learned { limit, least_used: used, growth: None }
        });
        if *last_limit != limit {
            tracing::info!(used, limit, previous = *last_limit, "memory limit changed");
            (*last_limit, *growth) = (limit, None);
        }
        *least_used = used.min(*least_used);
        let free = limit.saturating_sub(used);
        let interval = (free / FASTEST_GROWTH).clamp(2, SAMPLE_INTERVAL_MS);
        self.next_sample_ms.store(now + interval, Relaxed);
        let most_free = limit.saturating_sub(*least_used);
        let budget = most_free.saturating_mul(2).clamp(limit / 10, limit);
        let share = used.saturating_sub(limit - budget).saturating_mul(1000) / budget.max(1);
        let is_exhausted = share >= EXHAUSTED;

        // More frequent measurements must not raise the capacity faster.
        let grow =
            || self.next_grow_ms.try_update(Relaxed, Relaxed, is_due).ok().map(|_| Resize::Grow);
        growth.take_if(|_| share < SHRINK_ABOVE - 10 * STEP);
        if growth.is_none() && share >= SHRINK_ABOVE {
            tracing::warn!(used, limit, "memory is short; passivating entities early");
            *growth = Some(Growth { share: 0, at_ms: now, calm_ms: CALM_MS });
        }
        let Some(last) = growth else {
            self.is_full.store(false, Relaxed);
            return grow();
        };
        let step = if is_exhausted { 1 } else { STEP };
        let has_grown = share >= SHRINK_ABOVE.max(last.share + step);
        // Memory that was returned can grow again.
        last.share = if has_grown { share } else { last.share.min(share + 2 * STEP) };
        if has_grown {
            let factor = if self.is_full() { 1 } else { 2 };
            last.calm_ms = if is_exhausted { last.calm_ms.saturating_mul(factor) } else { CALM_MS };
            last.at_ms = now;
        }
        let is_calm = now.saturating_sub(last.at_ms) >= last.calm_ms;
        let is_full = share >= REJECT_ABOVE && !is_calm;
        if is_full {
            self.report_until_ms.store(now + REPORT_MS, Relaxed);
        }
        if !self.is_full.swap(is_full, Relaxed) && is_full {
            tracing::warn!(used, limit, "memory is nearly exhausted; rejecting commands");
        }
        match (has_grown, is_calm) {
            (true, _) => Some(if is_exhausted { Resize::Empty } else { Resize::Shrink }),
            (_, true) if share < GROW_BELOW => grow(),
            (_, true) => Some(Resize::Keep),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;

    /// A process with 100 bytes of its own.
    struct Process(Memory);

    impl Offload for Process {
        fn run(&self, _: Box<dyn FnOnce() + Send>) {}

        fn worker(&self, _: &str, _: BoxFuture<'static, ()>) {}

        fn memory(&self) -> Option<Memory> {
            Some(self.0)
        }

        fn own_memory(&self) -> Option<u64> {
            Some(100)
        }
    }

    fn rejects(budget: &MemoryBudget, now: u64, used: u64, limit: u64) -> bool {
        budget.sample(now, &Process(Memory { used, limit }));
        budget.is_full()
    }

    #[test]
    fn new_limit_applies_at_once_and_ends_the_backoff_of_the_old_one() {
        let budget = MemoryBudget::default();
        assert!(!rejects(&budget, 0, 100, 2000) && !rejects(&budget, 100, 980, 2000));
        assert!(rejects(&budget, 200, 980, 1000), "the entities are not the application's memory");
        assert!(!rejects(&budget, 5_000, 980, 1000) && rejects(&budget, 5_100, 990, 1000));
        assert!(rejects(&budget, 8_000, 990, 1050));
        assert!(!rejects(&budget, 8_000 + CALM_MS, 990, 1050));
    }

    #[test]
    fn configured_limit_ignores_other_processes() {
        let budget = MemoryBudget::default();
        budget.set_limit(500);
        assert!(!rejects(&budget, 0, 100, 9000) && !rejects(&budget, 100, 5000, 9000));
    }
}
