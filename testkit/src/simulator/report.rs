//! The result of a seed: counts, faults and any violation.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Once,
};

use crate::simulator::{
    disk::{Fault, SimDisk},
    network::SimNetwork,
    rng::{STEP, mix},
};

/// A description of a violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<io::Error> for Violation {
    /// Converts an error from setting up a run. The simulation itself performs no real I/O.
    fn from(error: io::Error) -> Self {
        Self(format!("failed to start the run: {error}"))
    }
}

/// The result of a check. A violation ends the seed.
pub type Checked<T = ()> = Result<T, Violation>;

/// Returns a [`Violation`] with the given text as an error.
pub fn violated<T>(what: impl Into<String>) -> Checked<T> {
    Err(Violation(what.into()))
}

/// The result of one seed, or the sum of many.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of acknowledged batches, snapshot saves and deletions.
    pub acked: u64,
    /// Number of records and snapshots that were read back and compared.
    pub checked: u64,
    /// Number of process lifetimes. For the flips scenario, the number of times that files were
    /// corrupted.
    pub lives: u64,
    /// Number of injected faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Other counters, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// A hash of all operations and responses, which is the same for every run of a seed.
    pub trace: u64,
    /// The violation, if any.
    pub violation: Option<Violation>,
}

impl Report {
    /// Adds another seed's counts.
    pub fn add(&mut self, other: &Report) {
        self.acked += other.acked;
        self.checked += other.checked;
        self.lives += other.lives;
        for (sum, part) in [(&mut self.faults, &other.faults), (&mut self.counts, &other.counts)] {
            for (name, count) in part {
                *sum.entry(name).or_default() += count;
            }
        }
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn fault(&mut self, kind: &'static str, count: u64) {
        if count > 0 {
            *self.faults.entry(kind).or_default() += count;
        }
    }

    /// Adds the faults that were injected into the network.
    pub fn take_network_faults(&mut self, net: &SimNetwork) {
        let counts = net.counts();
        self.fault("frames_lost", counts.lost);
        self.fault("frames_doubled", counts.duplicated);
        self.fault("sessions_lost", counts.sessions_lost);
        self.fault("window_full", counts.full);
    }

    /// Adds a disk's faults, and mixes its operations into the trace hash.
    pub fn take_disk(&mut self, disk: &SimDisk) {
        self.take_faults(disk);
        self.trace = mix(self.trace ^ disk.trace_hash());
    }

    /// Adds the faults that were injected into the disk.
    pub fn take_faults(&mut self, disk: &SimDisk) {
        const KINDS: [(Fault, &str); 8] = [
            (Fault::Eio, "eio"),
            (Fault::Full, "full"),
            (Fault::DropPages, "drop_pages"),
            (Fault::MarkClean, "mark_clean"),
            (Fault::Lie, "lie"),
            (Fault::Misdirect, "misdirect"),
            (Fault::ZeroSector, "zero_sector"),
            (Fault::Crash, "crash_in_operation"),
        ];
        let counts = disk.counts();
        KINDS.iter().for_each(|(fault, kind)| self.fault(kind, counts.faults(*fault)));
        self.fault("bit_flip", counts.flipped());
    }
}

/// Records the steps of a run: always in a hash, and as text when tracing.
#[derive(Debug, Default)]
pub struct Trace {
    pub hash: u64,
    pub print: bool,
}

impl Trace {
    pub fn new(print: bool) -> Self {
        Self { hash: 0, print }
    }

    pub fn mix(&mut self, number: u64) {
        self.hash = mix(self.hash ^ number).wrapping_add(STEP);
    }

    pub fn line(&self, text: impl FnOnce() -> String) {
        if self.print {
            eprintln!("{}", text());
        }
    }
}

thread_local! {
    static WATCHED: Cell<bool> = const { Cell::new(false) };
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Installs a hook that records panics on watched threads instead of printing them. Panics inside
/// redb are ignored, because the snapshot store must contain them.
fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // A panic during unwinding aborts the process, so this is the last chance to print it.
            let fatal = panic.payload_as_str().is_some_and(|text| text.contains("destructor"));
            if !WATCHED.get() || fatal {
                return before(panic);
            }
            if !panic.location().is_some_and(|at| at.file().contains("redb-")) {
                PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
            }
        }));
    });
}

/// Runs a closure whose panics do not count as violations. Returns `None` if it panics.
pub fn unwatched<T>(run: impl FnOnce() -> T) -> Option<T> {
    let before = PANICS.with_borrow(Vec::len);
    let ran = catch_unwind(AssertUnwindSafe(run)).ok();
    PANICS.with_borrow_mut(|panics| panics.truncate(before));
    ran
}

/// Runs a seed and reports any panic as a violation, including panics in tasks.
pub fn watched(seed: impl FnOnce(&mut Report) -> Checked) -> Report {
    watch_panics();
    PANICS.take();
    WATCHED.set(true);
    let mut report = Report::default();
    let run = catch_unwind(AssertUnwindSafe(|| seed(&mut report)));
    WATCHED.set(false);
    let panics = PANICS.take();
    let panicked = format!("panic: {}", panics.join("; "));
    report.violation = match run {
        // Report the panic first, because it may have caused the violation.
        Ok(Err(Violation(what))) if !panics.is_empty() => {
            Some(Violation(format!("{panicked}; then: {what}")))
        }
        Ok(Err(violation)) => Some(violation),
        _ if !panics.is_empty() => Some(Violation(panicked)),
        Err(_) => Some(Violation("panic".into())),
        Ok(Ok(())) => None,
    };
    report
}
