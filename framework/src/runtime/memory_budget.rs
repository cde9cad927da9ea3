//! The node's memory budget, which passivates entities and then rejects commands.
//!
//! The budget watches the resident memory of the process, so it covers states, request ids, indexes
//! and the application alike. An allocator reuses freed memory but may never return it, so the
//! budget reacts to growth rather than to the level alone. If the application has always used more
//! than half of the limit, the budget applies to twice the remainder.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use duractor_journal::env::{Memory, Offload};

use crate::{entity::error::AskError, support::locks::lock};

/// The longest time between two measurements while the node is in use.
pub(crate) const SAMPLE_INTERVAL_MS: u64 = 50;
/// Measurements are frequent enough that this many bytes per millisecond cannot use the free memory.
const FASTEST_GROWTH: u64 = 16 << 20;
/// How long after the last growth the number of entities may rise again, and commands are accepted.
const CALM_MS: u64 = 2_000;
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
    /// The most memory that has been free at any time.
    most_free: AtomicU64,
    next_sample_ms: AtomicU64,
    next_grow_ms: AtomicU64,
    is_full: AtomicBool,
    /// Set while the memory is short.
    growth: Mutex<Option<Growth>>,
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

    /// Measures the memory if that is due. `now` is in milliseconds.
    pub(crate) fn sample(&self, now: u64, process: &dyn Offload) -> Option<Resize> {
        let is_due = |next| (now >= next).then_some(now + SAMPLE_INTERVAL_MS);
        self.next_sample_ms.fetch_update(Relaxed, Relaxed, is_due).ok()?;
        let Memory { used, limit } = process.memory()?;
        let limit = Some(self.limit.load(Relaxed)).filter(|it| *it > 0).unwrap_or(limit);
        let free = limit.saturating_sub(used);
        let interval = (free / FASTEST_GROWTH).clamp(2, SAMPLE_INTERVAL_MS);
        self.next_sample_ms.store(now + interval, Relaxed);
        let most_free = self.most_free.fetch_max(free, Relaxed).max(free);
        let budget = most_free.saturating_mul(2).clamp(limit / 10, limit);
        let share = used.saturating_sub(limit - budget).saturating_mul(1000) / budget.max(1);
        let is_exhausted = share >= EXHAUSTED;

        // More frequent measurements must not raise the capacity faster.
        let grow =
            || self.next_grow_ms.fetch_update(Relaxed, Relaxed, is_due).ok().map(|_| Resize::Grow);
        let mut growth = lock(&self.growth);
        growth.take_if(|_| share < SHRINK_ABOVE - 10 * STEP);
        if growth.is_none() && share >= SHRINK_ABOVE {
            tracing::warn!(used, limit, "memory is short; passivating entities early");
            *growth = Some(Growth { share: 0, at_ms: now, calm_ms: CALM_MS });
        }
        let Some(last) = &mut *growth else {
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
