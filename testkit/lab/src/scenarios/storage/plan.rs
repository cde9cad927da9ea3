//! The plan for one process lifetime: its faults, its crash point and how it ends.

use duractor_testkit::disk::{Fault, Op, Rule};

use crate::scenarios::prelude::*;

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The power fails.
    Crash,
    /// Only the process dies, so its writes remain in the page cache.
    Kill,
    /// A graceful shutdown followed by a power failure.
    ShutdownThenCrash,
    /// A graceful shutdown.
    Shutdown,
}

/// The plan for one process lifetime.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) rules: Vec<Rule>,
    /// The one-based index of the mutating disk operation during which the power fails.
    pub(super) crash_at: Option<u64>,
    /// Whether `crash_at` counts from before the store is opened rather than after.
    pub(super) early: bool,
    /// Free disk space at the start of the lifetime, in bytes. The limit is lifted later.
    pub(super) free_bytes: Option<u64>,
    pub(super) steps: u64,
    pub(super) end: End,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let crash_at = rng.chance(0.55).then(|| 1 + log_below(rng, 400));
        Self {
            rules: rules(rng),
            crash_at,
            early: rng.chance(0.5),
            free_bytes: rng.chance(0.2).then(|| rng.below(150 << 10)),
            steps: 1 + log_below(rng, 60),
            end: match rng.below(10) {
                0..4 => End::Crash,
                4..8 => End::Kill,
                8 => End::ShutdownThenCrash,
                _ => End::Shutdown,
            },
        }
    }

    /// Returns a plan without faults, under which every operation must succeed.
    pub(super) fn fault_free() -> Self {
        let end = End::Shutdown;
        Self { rules: Vec::new(), crash_at: None, early: false, free_bytes: None, steps: 5, end }
    }

    /// Returns whether individual disk operations can fail.
    pub(super) fn failing(&self) -> bool {
        !self.rules.is_empty()
    }

    /// Applies the faults to the disk. Call this before opening the store.
    pub(super) fn begin(&self, disk: &SimDisk) {
        disk.heal();
        disk.set_capacity(self.free_bytes.map(|free_bytes| disk.used_bytes() + free_bytes));
        self.rules.iter().for_each(|rule| disk.inject(rule.clone()));
        if let (Some(n), true) = (self.crash_at, self.early) {
            disk.crash_at(n);
        }
    }

    /// Schedules a late crash. Call this once the store is open.
    pub(super) fn opened(&self, disk: &SimDisk) {
        if let (Some(n), false) = (self.crash_at, self.early) {
            disk.crash_at(n);
        }
    }
}

/// Stops the process abruptly. This is a crash if the power has already failed.
pub(super) fn finish(sim: &SimEnv, end: End) {
    match end {
        End::Kill | End::Shutdown if !sim.disk().is_down() => sim.kill(),
        _ => sim.crash(),
    }
}

fn rules(rng: &mut Rng) -> Vec<Rule> {
    let chance = [0.004, 0.02, 0.1][rng.index(3)];
    let on = |op, fault| Rule::on(op, fault).chance(chance);
    match rng.below(10) {
        0..4 => Vec::new(),
        4..6 => vec![on(Op::Sync, Fault::MarkClean)],
        6 => vec![on(Op::Sync, Fault::DropPages), on(Op::Sync, Fault::Full)],
        7 => vec![on(Op::Read, Fault::Eio), on(Op::List, Fault::Eio), on(Op::Open, Fault::Eio)],
        8 => vec![on(Op::Write, Fault::Eio), on(Op::Write, Fault::Full)],
        _ => [Op::SyncDir, Op::Rename, Op::Remove, Op::Create, Op::SetLen, Op::Len]
            .map(|op| on(op, Fault::Eio))
            .to_vec(),
    }
}

/// Returns a number in `0..end`, log-distributed so that all magnitudes are equally likely.
fn log_below(rng: &mut Rng, end: u64) -> u64 {
    let bits = u64::from(u64::BITS - end.leading_zeros());
    let bits = rng.below(bits + 1);
    rng.below(1 << bits).min(end - 1)
}
