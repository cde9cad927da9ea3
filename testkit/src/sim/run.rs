//! One run of a seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use duractor::testing::note_seen;
use duractor_journal::NodeId;
use futures_util::FutureExt;
use tokio::time::timeout;

use super::{
    builder::{Passes, Sim},
    fault::InjectedFault,
    formed::formed,
    notes::{begin_marks, take_marks},
    settle,
    thread::on_own_thread,
    world::{Inner, World},
};
use crate::simulator::{
    env::paused_runtime,
    machines::{SavedMachines, Site},
    replaying::Replaying,
    report::{Violation, watched},
    watchdog::{CHECK_INTERVAL, Watchdog, end},
};

/// The result of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Outcome {
    /// The run's seed.
    pub seed: u64,
    /// The violation found, if any. It starts with `panic` or with the invariant's letter: A
    /// (acknowledged writes are stored once), L (linearizability), W (single writer), C (replica
    /// consistency), V (availability after healing) or S (unexpected node errors).
    pub violation: Option<String>,
    /// Number of commands whose replies were checked against a journal.
    pub checked: u64,
    /// Entities whose replies were not checked because they were erased, or their first events were
    /// deleted. Entities with durable state are checked from the oldest retained state.
    pub not_checked: BTreeSet<String>,
    /// Number of injected faults of each kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Other counters, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// The faults that the nemesis injected.
    pub struck: Vec<InjectedFault>,
    /// Each [`sometimes!`](crate::sometimes) condition that was evaluated, with the number of times
    /// it was true.
    pub marks: BTreeMap<&'static str, u64>,
    /// A hash of the trace. It is equal for two runs of a seed.
    pub trace_hash: u64,
    /// The last 4,000 lines of the trace.
    pub trace: Vec<String>,
    /// Duration of the run in virtual milliseconds.
    pub virtual_ms: u64,
}

impl Outcome {
    /// Asserts that the run had no violation.
    ///
    /// # Panics
    ///
    /// Panics with the violation and the trace if there was one.
    pub fn passed(&self) {
        if let Some(what) = &self.violation {
            panic!("seed {}: {what}\n{}", self.seed, self.trace.join("\n"));
        }
    }
}

/// A test's script with its type erased, so that the simulator is not compiled again for each test.
/// The future returns the test's error, if any.
pub(crate) type Script<'a> =
    dyn Fn(World) -> futures_util::future::LocalBoxFuture<'a, Option<String>> + Sync + 'a;

/// The parameters of one run.
#[doc(hidden)]
pub struct Scenario<'a> {
    pub sim: &'a Sim,
    /// The test's name for `cargo test`, if it has one.
    pub name: Option<&'a str>,
    pub seed: u64,
    /// Numbers of the nemesis faults to inject. `None` injects all.
    pub only: Option<Vec<usize>>,
    /// Whether trace lines are kept.
    pub keeps: bool,
}

#[doc(hidden)]
pub fn run_one(scenario: &Scenario<'_>, test: &Script<'_>) -> Outcome {
    // Form the cluster off the run's thread. Only a process's first run forms one, and it would
    // consume more random numbers than later runs.
    let left = formed(&scenario.sim.setup);
    on_own_thread(scenario.seed, || run_here(scenario, left.as_deref(), test))
}

fn run_here(scenario: &Scenario<'_>, left: Option<&SavedMachines>, test: &Script<'_>) -> Outcome {
    let mut outcome = Outcome { seed: scenario.seed, ..Outcome::default() };
    begin_marks();
    note_seen(true);
    let _replaying = Replaying::set(scenario.sim.setup.replays);
    let report = watched(|_| {
        let runtime = paused_runtime()?;
        runtime.block_on(run_scenario(scenario, left, test, &mut outcome));
        outcome.violation.clone().map_or(Ok(()), |what| Err(Violation(what)))
    });
    outcome.marks = take_marks();
    outcome.violation = report.violation.map(|Violation(what)| what);
    outcome
}

/// Performs the whole run.
async fn run_scenario(
    scenario: &Scenario<'_>,
    left: Option<&SavedMachines>,
    test: &Script<'_>,
    outcome: &mut Outcome,
) {
    let Scenario { sim, name, seed, only, keeps } = scenario;
    let inner = Inner::new(sim.setup.clone(), left, *seed, only.clone(), *keeps);
    let _watchdog = watch(&inner, *name);
    // Fills in the outcome on drop, so that a panic still reports what is known.
    let write_up = OutcomeGuard { inner: inner.clone(), outcome };
    for id in inner.machines().nodes.keys() {
        inner.start(*id, left.is_none() && *id == NodeId(1));
    }
    settle::await_replicated(&inner).await;
    if !inner.recorder.is_violated() {
        settle::always(&inner);
        script(&inner, test).await;
    }
    if !inner.recorder.is_violated() {
        settle::ended(&inner).await;
        match settle::check(&inner).await {
            Ok(checked) => write_up.outcome.checked = checked,
            Err(what) => inner.violated(what),
        }
    }
    drop(write_up);
    drop(inner.take_tasks());
    inner.close().await;
    // Shared values may hold the world, forming a reference cycle.
    inner.shared.lock().clear();
}

/// Exits the process if the run hangs, because a task that never yields cannot be cancelled.
fn watch(inner: &Arc<Inner>, name: Option<&str>) -> Watchdog {
    let (seed, inner) = (inner.seed, Arc::downgrade(inner));
    let named = name.unwrap_or("a simulation").to_owned();
    let replay = name.map(|name| format!("replay: SIM_SEED={seed} cargo test {name}\n"));
    Watchdog::new(CHECK_INTERVAL, move || {
        let mut text =
            inner.upgrade().map(|inner| inner.recorder.lines().join("\n")).unwrap_or_default();
        text +=
            &format!("\n{named} hangs with seed {seed}: virtual time is not advancing. A task ");
        text += "never yields, such as a retry loop without a delay, or blocks the thread.\n";
        text += &replay.unwrap_or_default();
        end(&text)
    })
}

/// Runs the test's script until it returns, a violation is found, or it times out.
async fn script(inner: &Arc<Inner>, test: &Script<'_>) {
    let within = inner.setup.ends_within;
    let result = tokio::select! {
        biased;
        () = inner.recorder.until_violated() => return,
        result = timeout(within, test(World::new(inner))) => result,
    };
    match result {
        Ok(None) => {}
        Ok(Some(what)) => inner.violated(format!("the test failed: {what}")),
        Err(_) => inner.violated(format!("V: the script did not finish within {within:?}")),
    }
}

struct OutcomeGuard<'a> {
    inner: Arc<Inner>,
    outcome: &'a mut Outcome,
}

impl Drop for OutcomeGuard<'_> {
    fn drop(&mut self) {
        let noted = self.inner.recorder.report();
        let disks = self.inner.machines().nodes.values().map(|place| place.sim());
        let net = self.inner.machines().net.trace_hash();
        let outcome = &mut *self.outcome;
        outcome.violation = noted.violation.map(|violation| violation.0);
        outcome.faults = noted.faults;
        outcome.counts = noted.counts;
        outcome.not_checked = self.inner.notes.not_checked.lock().clone();
        outcome.struck = std::mem::take(&mut *self.inner.injected.lock());
        outcome.trace = self.inner.recorder.lines();
        outcome.virtual_ms = self.inner.recorder.elapsed().as_millis() as u64;
        outcome.trace_hash = disks.fold(noted.trace ^ net, |sum, sim| {
            crate::simulator::rng::mix(sum ^ sim.disk().trace_hash())
        });
    }
}

impl Sim {
    /// Runs one seed on its own thread.
    pub fn run<T: Passes>(&self, seed: u64, test: impl AsyncFn(World) -> T + Sync) -> Outcome {
        let scenario = Scenario { sim: self, name: None, seed, only: None, keeps: true };
        run_one(&scenario, &|world| Box::pin(test(world).map(T::wrong)))
    }
}
