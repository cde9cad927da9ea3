//! One run of a seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use duractor::testing::note_seen;
use duractor_journal::NodeId;
use tokio::time::timeout;

use super::{
    builder::{Passes, Sim},
    fault::Struck,
    formed::formed,
    notes::{begin_marks, take_marks},
    settle,
    thread::on_own_thread,
    world::{Inner, World},
};
use crate::simulator::{
    env::paused_runtime,
    machines::{Left, Site},
    report::{Violation, watched},
    watchdog::{LOOK, Watchdog, end},
};

/// What a run gave.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// What was found to be wrong, if anything was. It begins with the invariant's letter: A (acknowledged,
    /// once), L (order), W (writers), C (replicas), V (everything serves again), S (a node's own errors), or
    /// with `panic`.
    pub violation: Option<String>,
    /// How many commands that were answered were checked against a journal.
    pub checked: u64,
    /// Entities whose answers were not checked, as their first events were deleted. Those with durable state
    /// are checked from the first state that is left.
    pub not_checked: BTreeSet<String>,
    /// How often each kind of fault struck.
    pub faults: BTreeMap<&'static str, u64>,
    /// What else is worth counting, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// What the nemesis did.
    pub struck: Vec<Struck>,
    /// Each mark of [`sometimes!`](crate::sometimes) that was looked at, with how often it was so.
    pub marks: BTreeMap<&'static str, u64>,
    /// A hash of what happened: two runs of a seed have the same.
    pub trace_hash: u64,
    /// What happened, line by line; the newest 4 000.
    pub trace: Vec<String>,
    /// How much virtual time it took, in milliseconds.
    pub virtual_ms: u64,
}

impl Outcome {
    /// Nothing was wrong.
    ///
    /// # Panics
    /// If something was: with its text and the trace.
    pub fn passed(&self) {
        if let Some(what) = &self.violation {
            panic!("seed {}: {what}\n{}", self.seed, self.trace.join("\n"));
        }
    }
}

/// What is run.
pub(super) struct Scenario<'a> {
    pub(super) sim: &'a Sim,
    /// The test's, for `cargo test name`, where it has one.
    pub(super) name: Option<&'a str>,
    pub(super) seed: u64,
    /// The faults of the nemesis that strike, by their numbers; all unless set.
    pub(super) only: Option<Vec<usize>>,
    /// Whether the trace's lines are kept.
    pub(super) keeps: bool,
}

pub(super) fn run_one<T: Passes>(
    scenario: &Scenario<'_>,
    test: &(impl AsyncFn(World) -> T + Sync),
) -> Outcome {
    // Not on the run's thread: only the first run of a process forms a cluster, and would draw more than the others.
    let left = formed(&scenario.sim.setup);
    on_own_thread(scenario.seed, || run_here(scenario, left.as_deref(), test))
}

fn run_here<T: Passes>(
    scenario: &Scenario<'_>,
    left: Option<&Left>,
    test: &impl AsyncFn(World) -> T,
) -> Outcome {
    let mut outcome = Outcome { seed: scenario.seed, ..Outcome::default() };
    begin_marks();
    note_seen(true);
    let report = watched(|_| {
        let runtime = paused_runtime()?;
        runtime.block_on(whole(scenario, left, test, &mut outcome));
        outcome.violation.clone().map_or(Ok(()), |what| Err(Violation(what)))
    });
    outcome.marks = take_marks();
    outcome.violation = report.violation.map(|Violation(what)| what);
    outcome
}

/// The whole run.
async fn whole<T: Passes>(
    scenario: &Scenario<'_>,
    left: Option<&Left>,
    test: &impl AsyncFn(World) -> T,
    outcome: &mut Outcome,
) {
    let Scenario { sim, name, seed, only, keeps } = scenario;
    let inner = Inner::new(sim.setup.clone(), left, *seed, only.clone(), *keeps);
    let _watchdog = watch(&inner, *name);
    // A panic ends the run here, and what is known by then is the outcome.
    let write_up = WriteUp { inner: inner.clone(), outcome };
    for id in inner.machines().nodes.keys() {
        inner.start(*id, left.is_none() && *id == NodeId(1));
    }
    settle::whole(&inner).await;
    if !inner.notes.is_violated() {
        settle::always(&inner);
        script(&inner, test).await;
    }
    if !inner.notes.is_violated() {
        settle::ended(&inner).await;
        match settle::check(&inner).await {
            Ok(checked) => write_up.outcome.checked = checked,
            Err(what) => inner.violated(what),
        }
    }
    drop(write_up);
    drop(inner.take_tasks());
    inner.close().await;
    // It may hold the world, which holds it.
    inner.shared().clear();
}

/// Ends the process where the run hangs: a task that never waits cannot be ended by itself.
fn watch(inner: &Arc<Inner>, name: Option<&str>) -> Watchdog {
    let (seed, inner) = (inner.seed, Arc::downgrade(inner));
    let named = name.unwrap_or("a simulation").to_owned();
    let replay = name.map(|name| format!("replay: SIM_SEED={seed} cargo test {name}\n"));
    Watchdog::new(LOOK, move || {
        let noted = inner.upgrade().map(|inner| inner.notes.write_up());
        let mut text = noted.map(|noted| noted.lines.join("\n")).unwrap_or_default();
        text += &format!("\n{named} hangs with seed {seed}: virtual time stands still. Something ");
        text += "never waits, as a loop that tries again at once, or blocks the thread.\n";
        text += &replay.unwrap_or_default();
        end(&text)
    })
}

/// What the test does, until it is over, something is violated, or its time is up.
async fn script<T: Passes>(inner: &Arc<Inner>, test: &impl AsyncFn(World) -> T) {
    let within = inner.setup.ends_within;
    let result = tokio::select! {
        biased;
        () = inner.over.notified() => return,
        result = timeout(within, test(World { inner: inner.clone() })) => result,
    };
    match result.map(T::wrong) {
        Ok(None) => {}
        Ok(Some(what)) => inner.violated(format!("the test failed: {what}")),
        Err(_) => inner.violated(format!("V: the script does not end within {within:?}")),
    }
}

struct WriteUp<'a> {
    inner: Arc<Inner>,
    outcome: &'a mut Outcome,
}

impl Drop for WriteUp<'_> {
    fn drop(&mut self) {
        let noted = self.inner.notes.write_up();
        let disks = self.inner.machines().nodes.values().map(|place| place.sim());
        let net = self.inner.machines().net.trace_hash();
        let outcome = &mut *self.outcome;
        outcome.violation = noted.violation;
        outcome.faults = noted.faults;
        outcome.counts = noted.counts;
        outcome.not_checked = noted.not_checked;
        outcome.struck = std::mem::take(&mut *self.inner.struck());
        outcome.trace = noted.lines;
        outcome.virtual_ms = self.inner.notes.elapsed().as_millis() as u64;
        outcome.trace_hash = disks.fold(noted.hash ^ net, |sum, sim| {
            crate::simulator::rng::mix(sum ^ sim.disk().trace_hash())
        });
    }
}

impl Sim {
    /// Runs one seed, on a thread of its own.
    pub fn run<T: Passes>(&self, seed: u64, test: impl AsyncFn(World) -> T + Sync) -> Outcome {
        run_one(&Scenario { sim: self, name: None, seed, only: None, keeps: true }, &test)
    }
}
