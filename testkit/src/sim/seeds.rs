//! Running many seeds of a test, and reporting the first failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use futures_util::FutureExt;
use parking_lot::Mutex;

use super::{
    builder::{Passes, Sim},
    excerpt::relevant_lines,
    fault::InjectedFault,
    logs,
    run::{Outcome, Scenario, Script, run_one},
    world::{Check, World},
};
use crate::simulator::rng::mix;

/// Maximum number of runs for minimizing the faults.
const SHRINK_RUNS: usize = 60;
/// Maximum virtual milliseconds for minimizing the faults. A test that never finishes uses its
/// whole time limit in every run.
const SHRINK_MS: u64 = 600_000;
/// Hint for nondeterministic runs, listing easily overlooked causes.
const DIFFERS: &str = "Something is not derived from the seed: a clock, a thread, a `static`, a \
                       `select!` without `biased;`, or, without the `entropy` feature, random \
                       numbers and the order of a `HashMap` or `HashSet`. See \"Rules for what is \
                       simulated\" in docs/guides/testing.md.";
/// Prefix of a violation found by `SIM_TWICE`.
const TWO_DIFFER: &str = "two runs of the seed differ";
/// Maximum number of unchecked entities listed by name.
const NAMED: usize = 10;
/// The value of `SIM_FAULTS` that disables all faults.
const NO_FAULTS: &str = "none";
/// Minimum number of seeds for a `sometimes!` condition that was never true to fail the test.
const MARKS_FROM: u64 = 50;

/// Run options after applying environment variables.
struct RunOptions {
    seeds: Range<u64>,
    /// Whether `SIM_SEED` selected a single seed.
    replay: bool,
    /// The nemesis faults selected by `SIM_FAULTS`. `None` injects all.
    faults: Option<Vec<usize>>,
    threads: usize,
    /// Whether `SIM_TWICE` runs each seed twice.
    twice: bool,
}

fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number, but is {value:?}")))
}

/// Formats these faults as a `SIM_FAULTS` value.
fn listed(faults: &[InjectedFault]) -> String {
    match faults {
        [] => NO_FAULTS.to_owned(),
        faults => faults.iter().map(|it| it.number.to_string()).collect::<Vec<_>>().join(","),
    }
}

fn faults() -> Option<Vec<usize>> {
    let value = std::env::var("SIM_FAULTS").ok()?;
    if value == NO_FAULTS {
        return Some(Vec::new());
    }
    let numbers: Result<Vec<usize>, _> = value.split(',').map(str::parse).collect();
    Some(numbers.unwrap_or_else(|_| {
        panic!(
            "SIM_FAULTS must be a list of numbers such as 3,7, or {NO_FAULTS}, but is \
                {value:?}"
        )
    }))
}

fn wanted(sim: &Sim) -> RunOptions {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = number("SIM_THREADS").map_or(sim.threads.unwrap_or(cores), |n| n as usize);
    let twice = number("SIM_TWICE").is_some_and(|twice| twice > 0);
    if let Some(seed) = number("SIM_SEED") {
        let seeds = seed..seed + 1;
        return RunOptions { seeds, replay: true, faults: faults(), threads: 1, twice };
    }
    let seeds =
        number("SIM_SEEDS").map_or(sim.seeds.clone(), |n| sim.seeds.start..sim.seeds.start + n);
    RunOptions { seeds, replay: false, faults: None, threads: threads.max(1), twice }
}

/// Aggregated results of all seeds.
#[derive(Default)]
struct Totals {
    runs: u64,
    checked: u64,
    /// Entities that were not checked in at least one seed.
    not_checked: BTreeSet<String>,
    virtual_ms: u64,
    faults: BTreeMap<&'static str, u64>,
    marks: BTreeMap<&'static str, u64>,
    counts: BTreeMap<&'static str, u64>,
    /// Order-independent hash of all traces.
    hash: u64,
    failed: Option<Outcome>,
}

impl Totals {
    fn add(&mut self, outcome: Outcome) {
        self.runs += 1;
        self.checked += outcome.checked;
        self.not_checked.extend(outcome.not_checked.iter().cloned());
        self.virtual_ms += outcome.virtual_ms;
        self.hash = self.hash.wrapping_add(mix(outcome.trace_hash ^ mix(outcome.seed)));
        for (sum, part) in [
            (&mut self.faults, &outcome.faults),
            (&mut self.marks, &outcome.marks),
            (&mut self.counts, &outcome.counts),
        ] {
            part.iter().for_each(|(name, count)| *sum.entry(name).or_default() += count);
        }
        let earlier = self.failed.as_ref().is_none_or(|failed| outcome.seed < failed.seed);
        if outcome.violation.is_some() && earlier {
            self.failed = Some(outcome);
        }
    }

    /// Describes work that the test attempted but completed in no seed, which would make it pass
    /// vacuously. `checks` is whether replies are checked.
    fn undone(&self, checks: bool) -> Option<String> {
        let count = |what: &str| self.counts.get(what).copied().unwrap_or(0);
        let (clients, commands) = (count("clients"), count("commands_asked"));
        let transactions = count("transactions_asked");
        if clients > 0 && count("client_calls") == 0 {
            let reason = "no time passed: call `world.advance(..)`";
            return Some(format!("{clients} clients did nothing because {reason}"));
        }
        // Commands from before the end of an upgrade are not checked.
        let undone = if commands > 0 && self.checked == 0 && count("upgrades") == 0 {
            format!("{commands} commands were sent, but no reply was received and checked")
        } else if transactions > 0 && count("transactions_answered") == 0 {
            format!("{transactions} transactions were started, but none was committed or vetoed")
        } else {
            return None;
        };
        let meant = "If this is intended, disable `Check::Linearizable`";
        checks.then(|| format!("{undone}. {meant}"))
    }
}

pub(super) fn run_all(sim: &Sim, name: &str, test: &Script<'_>) {
    let RunOptions { seeds, replay, faults, threads, twice } = wanted(sim);
    assert!(
        !seeds.is_empty(),
        "{name}: the seed range {seeds:?} is empty, so nothing would be tested"
    );
    if replay {
        logs::show();
    }
    let (next, sum) = (AtomicU64::new(seeds.start), Mutex::new(Totals::default()));
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= seeds.end {
            return;
        }
        let only = faults.clone();
        let scenario = Scenario { sim, name: Some(name), seed, only, keeps: replay || twice };
        let mut outcome = run_one(&scenario, test);
        if twice && outcome.violation.is_none() {
            outcome.violation = difference(&outcome, &run_one(&scenario, test));
        }
        if outcome.violation.is_some() {
            next.store(seeds.end, Ordering::Relaxed);
        }
        sum.lock().add(outcome);
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let mut sum = sum.lock();
    match sum.failed.take() {
        Some(failed) if replay => panic!("{}", replayed(name, &failed)),
        Some(failed) => panic!("{}", failure_report(sim, name, test, sum.runs, failed)),
        None => println!(
            "{name}: {} seeds, {} commands checked, {} s of virtual time, faults {:?}, marks {:?}, \
             trace {:016x}",
            sum.runs,
            sum.checked,
            sum.virtual_ms / 1_000,
            sum.faults,
            sum.marks,
            sum.hash
        ),
    }
    if !sum.not_checked.is_empty() {
        let some: Vec<_> = sum.not_checked.iter().take(NAMED).collect();
        let all = sum.not_checked.len();
        println!(
            "{name}: {all} entities were not checked because their events were deleted: {some:?}"
        );
    }
    let undone = sum.undone(sim.setup.checks(Check::Linearizable));
    if let Some(undone) = undone.filter(|_| !replay) {
        panic!("{name}: {undone}");
    }
    let never = sum.marks.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name);
    let never: Vec<_> = never.collect();
    let enough = !replay && sum.runs >= MARKS_FROM;
    assert!(
        never.is_empty() || !enough,
        "{name}: `sometimes!` conditions were never true in {} seeds: {never:?}",
        sum.runs
    );
}

/// Describes how two runs of a seed differ, if they do.
fn difference(one: &Outcome, other: &Outcome) -> Option<String> {
    if one == other {
        return None;
    }
    let lines = one.trace.iter().zip(&other.trace).find(|(one, other)| one != other);
    let lines = lines.map(|(one, other)| format!(", first in\n  {one}\n  {other}\n"));
    Some(format!("{TWO_DIFFER}{}\n{DIFFERS}", lines.unwrap_or_default()))
}

/// Formats the failure report for a seed selected with `SIM_SEED`.
fn replayed(name: &str, failed: &Outcome) -> String {
    let (seed, what) = (failed.seed, failed.violation.as_deref().unwrap_or_default());
    format!("{name} failed with seed {seed}\n\n{}\n\nviolation: {what}\n", failed.trace.join("\n"))
}

/// Formats the failure report for a seed, after minimizing its faults.
fn failure_report(sim: &Sim, name: &str, test: &Script<'_>, runs: u64, failed: Outcome) -> String {
    let (seed, all) = (failed.seed, failed.struck.len());
    let differs = failed.violation.as_ref().is_some_and(|what| what.starts_with(TWO_DIFFER));
    // Nondeterminism is not caused by a fault, so do not minimize.
    let small = if differs { failed } else { shrink(sim, name, test, failed) };
    let what = small.violation.as_deref().unwrap_or_default();
    let mut text = format!("{name} failed with seed {seed}, the first failure in {runs} runs\n\n");
    // Writing to a `String` cannot fail.
    let _ = writeln!(text, "violation: {what}\n");
    if all > 0 {
        let left = small.struck.len();
        let _ = writeln!(text, "{left} of the {all} injected faults are enough to reproduce it:");
        for injected in &small.struck {
            let _ = writeln!(text, "  {injected}");
        }
    }
    let lines = relevant_lines(what, &small.trace);
    let _ = writeln!(text, "\n{} of the {} trace lines:", lines.len(), small.trace.len());
    for line in lines {
        let _ = writeln!(text, "  {line}");
    }
    let faults = match small.struck.len() {
        left if left < all => format!("SIM_FAULTS={} ", listed(&small.struck)),
        _ => String::new(),
    };
    let twice = if differs { "SIM_TWICE=1 " } else { "" };
    let _ = writeln!(text, "\nreplay: SIM_SEED={seed} {faults}{twice}cargo test {name}");
    text
}

/// Minimizes the faults by omitting ever smaller groups of them while the seed still fails in the
/// same way.
fn shrink(sim: &Sim, name: &str, test: &Script<'_>, failed: Outcome) -> Outcome {
    let seed = failed.seed;
    let run = |only| run_one(&Scenario { sim, name: Some(name), seed, only, keeps: true }, test);
    let kind = |outcome: &Outcome| {
        let text = outcome.violation.as_deref()?;
        // A panic's first line gives its location, so a different assertion counts as a different
        // failure.
        let end = if text.starts_with("panic") { '\n' } else { ':' };
        Some(text.split(end).next().unwrap_or_default().to_owned())
    };
    let (wanted, mut runs) = (kind(&failed), 1);
    let mut best = run(None);
    if kind(&best) != wanted {
        // The seed is nondeterministic, which is itself worth reporting.
        let differs = format!(
            "{:?}; a second run of the seed differs: {:?}\n{DIFFERS}",
            failed.violation, best.violation
        );
        return Outcome { violation: Some(differs), ..best };
    }
    let (mut at_once, mut took_ms) = (best.struck.len(), best.virtual_ms);
    while at_once > 0 {
        let numbers: Vec<usize> = best.struck.iter().map(|injected| injected.number).collect();
        let smaller = numbers.chunks(at_once).find_map(|out| {
            runs += 1;
            let only = numbers.iter().copied().filter(|number| !out.contains(number)).collect();
            let enough = runs > SHRINK_RUNS || took_ms >= SHRINK_MS;
            let outcome = (!enough).then(|| run(Some(only)))?;
            took_ms += outcome.virtual_ms;
            (kind(&outcome) == wanted).then_some(outcome)
        });
        match smaller {
            Some(smaller) => best = smaller,
            None => at_once /= 2,
        }
        at_once = at_once.min(best.struck.len());
    }
    best
}

impl Sim {
    /// Runs all seeds in parallel. `name` is the test's name, as passed to `cargo test`.
    ///
    /// These environment variables change what is run:
    ///
    /// - `SIM_SEED` runs only that seed and prints its trace, and the nodes' logs if `RUST_LOG` is
    ///   set.
    /// - `SIM_FAULTS` restricts that seed to the listed nemesis faults.
    /// - `SIM_SEEDS` overrides the number of seeds.
    /// - `SIM_THREADS` overrides the number of threads.
    /// - `SIM_TWICE=1` runs each seed twice and compares the runs.
    ///
    /// # Panics
    ///
    /// Panics if a seed has a violation. The message gives the seed, a replay command, a minimized
    /// set of faults, and the end of the trace.
    ///
    /// Also panics if a [`sometimes!`](crate::sometimes) condition was never true, or if the test
    /// did nothing: no command got a reply, no transaction completed, or no client started.
    pub fn test<T: Passes>(&self, name: &str, test: impl AsyncFn(World) -> T + Sync) {
        run_all(self, name, &|world| Box::pin(test(world).map(T::wrong)));
    }
}
