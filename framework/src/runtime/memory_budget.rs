//! The node's memory budget, which passivates entities and then rejects commands.
//!
//! The budget watches the resident memory of the process, so it covers states, request ids, indexes
//! and the application alike. An allocator reuses freed memory but may never return it, so the
//! budget reacts to growth rather than to the level alone.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use duractor_journal::env::{Memory, Offload};

use crate::support::locks::lock;

const SAMPLE_INTERVAL_MS: u64 = 50;
/// How long after the last growth the number of entities may rise again, and commands are accepted.
const CALM_MS: u64 = 2_000;
/// The share of the limit in percent above which growth passivates entities.
const SHRINK_ABOVE: u64 = 80;
/// The share below which their number may rise again.
const GROW_BELOW: u64 = 85;
/// The share above which growth rejects commands.
const REJECT_ABOVE: u64 = 90;
/// The share above which commands are rejected in any case.
const EXHAUSTED: u64 = 97;
/// The number of entities that a kind may keep until the memory is exhausted.
const FEW: usize = 64;

/// A change to the number of entities that each kind may have in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resize {
    Grow,
    Shrink,
    Empty,
}

impl Resize {
    /// Returns a kind's next capacity.
    pub(crate) fn apply(self, capacity: usize, active: usize) -> usize {
        match self {
            Self::Grow => capacity.saturating_add(capacity / 64 + FEW / 8),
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
    is_full: AtomicBool,
    /// The share and the time of the last growth, while the memory is short.
    growth: Mutex<Option<(u64, u64)>>,
}

impl MemoryBudget {
    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Relaxed);
    }

    /// Returns whether callers' commands are rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Measures the memory if that is due. `now` is in milliseconds.
    pub(crate) fn sample(&self, now: u64, process: &dyn Offload) -> Option<Resize> {
        let is_due = |next| (now >= next).then_some(now + SAMPLE_INTERVAL_MS);
        self.next_sample_ms.fetch_update(Relaxed, Relaxed, is_due).ok()?;
        let Memory { used, limit } = process.memory()?;
        let limit = Some(self.limit.load(Relaxed)).filter(|it| *it > 0).unwrap_or(limit);
        let share = used.saturating_mul(100) / limit.max(1);

        let mut growth = lock(&self.growth);
        let has_grown = share >= SHRINK_ABOVE && growth.is_none_or(|(before, _)| share > before);
        if has_grown && growth.replace((share, now)).is_none() {
            tracing::warn!(used, limit, "memory is short; passivating entities early");
        }
        // Memory that was returned can grow again.
        *growth = growth.filter(|_| share >= SHRINK_ABOVE - 10);
        if let Some((before, _)) = &mut *growth {
            *before = (*before).min(share + 2);
        }
        let is_calm = growth.is_none_or(|(_, at)| now.saturating_sub(at) >= CALM_MS);
        let is_full = share >= EXHAUSTED || (share >= REJECT_ABOVE && !is_calm);
        if !self.is_full.swap(is_full, Relaxed) && is_full {
            tracing::warn!(used, limit, "memory is nearly exhausted; rejecting commands");
        }
        match share {
            EXHAUSTED.. => Some(Resize::Empty),
            _ if has_grown => Some(Resize::Shrink),
            _ => (is_calm && share < GROW_BELOW).then_some(Resize::Grow),
        }
    }
}
