//! The recorded trace and counters of one run.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use duractor::testing::replace_marks;
use duractor_journal::EntityId;
use tokio::time::Instant;

use super::logs;
use crate::simulator::{
    report::{Trace, unwatched},
    rng::Rng,
};

/// Maximum number of trace lines kept. The oldest are dropped.
const LINES: usize = 4_000;

/// The recorded trace and counters of a run.
pub(super) struct Notes {
    inner: Mutex<Inner>,
    begun: Instant,
}

struct Inner {
    trace: Trace,
    /// Whether trace lines are kept.
    keeps: bool,
    lines: std::collections::VecDeque<String>,
    rng: Rng,
    clock: u64,
    faults: BTreeMap<&'static str, u64>,
    counts: BTreeMap<&'static str, u64>,
    not_checked: BTreeSet<String>,
    violation: Option<String>,
}

impl Notes {
    pub(super) fn new(rng: Rng, keeps: bool) -> Self {
        let inner = Inner {
            trace: Trace::new(false),
            keeps,
            lines: std::collections::VecDeque::new(),
            rng,
            clock: 0,
            faults: BTreeMap::new(),
            counts: BTreeMap::new(),
            not_checked: BTreeSet::new(),
            violation: None,
        };
        let begun = Instant::now();
        logs::begin(begun);
        Self { inner: Mutex::new(inner), begun }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the virtual time since the start of the run.
    pub(super) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Returns a strictly increasing logical time.
    pub(super) fn tick(&self) -> u64 {
        let mut inner = self.lock();
        inner.clock += 1;
        inner.clock
    }

    pub(super) fn fork_rng(&self) -> Rng {
        self.lock().rng.fork()
    }

    /// Records a trace event: always in the hash, and as text if lines are kept.
    pub(super) fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        let now = self.elapsed();
        let mut inner = self.lock();
        inner.trace.mix(mark ^ (now.as_millis() as u64) << 32);
        if inner.keeps {
            let line = format!("{:>8.3} s  {}", now.as_secs_f64(), text());
            if inner.lines.len() == LINES {
                inner.lines.pop_front();
            }
            inner.lines.push_back(line);
        }
    }

    pub(super) fn fault(&self, kind: &'static str) {
        *self.lock().faults.entry(kind).or_default() += 1;
    }

    pub(super) fn count(&self, what: &'static str, by: u64) {
        *self.lock().counts.entry(what).or_default() += by;
    }

    /// Records that an entity's replies cannot be checked against its journal.
    pub(super) fn not_checked(&self, entity: &EntityId) {
        self.lock().not_checked.insert(entity.to_string());
    }

    /// Records a violation. Only the first one is reported.
    pub(super) fn violated(&self, what: String) {
        self.log_step(1, || format!("VIOLATION {}", what.lines().next().unwrap_or_default()));
        self.lock().violation.get_or_insert(what);
    }

    pub(super) fn is_violated(&self) -> bool {
        self.lock().violation.is_some()
    }

    pub(super) fn summary(&self) -> RunSummary {
        let inner = self.lock();
        RunSummary {
            hash: inner.trace.hash,
            lines: inner.lines.iter().cloned().collect(),
            faults: inner.faults.clone(),
            counts: inner.counts.clone(),
            not_checked: inner.not_checked.clone(),
            violation: inner.violation.clone(),
        }
    }
}

/// A snapshot of a run's records.
pub(super) struct RunSummary {
    pub(super) hash: u64,
    pub(super) lines: Vec<String>,
    pub(super) faults: BTreeMap<&'static str, u64>,
    pub(super) counts: BTreeMap<&'static str, u64>,
    pub(super) not_checked: BTreeSet<String>,
    pub(super) violation: Option<String>,
}

/// Starts recording coverage marks on this thread.
pub(super) fn begin_marks() {
    replace_marks(Some(BTreeMap::new()));
}

/// Stops recording and returns each mark with the number of times it was true.
pub(super) fn take_marks() -> BTreeMap<&'static str, u64> {
    replace_marks(None).unwrap_or_default()
}

/// Runs a closure without recording its marks or treating a panic as a violation. Returns `None` if
/// it panics.
pub(super) fn isolated<T>(run: impl FnOnce() -> T) -> Option<T> {
    let marks = replace_marks(None);
    let ran = unwatched(run);
    replace_marks(marks);
    ran
}
