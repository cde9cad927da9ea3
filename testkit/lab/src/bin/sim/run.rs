//! Runs many seeds of one scenario on all cores and formats the results.

use std::{fs::OpenOptions, io::Write as _, sync::atomic::AtomicU64};

use duractor_lab::{
    scenarios::{Violation, everything::Pair},
    what::{Bug, What},
};

use crate::{
    Args,
    marks::Marks,
    pairs,
    prelude::*,
    worker::{self, Worker},
};

/// Number of violations that are printed in full.
const SHOWN: usize = 10;

/// Results of many seeds of one scenario.
pub(crate) struct Run {
    what: What,
    bug: Option<Bug>,
    first: u64,
    seeds: u64,
    seconds: f64,
    sum: Report,
    marks: Marks,
    /// Failing seeds and their violations, in order.
    violations: Vec<(u64, String)>,
    /// Each seed's trace hash, if requested.
    hashes: BTreeMap<u64, u64>,
    /// An order-independent combination of all trace hashes.
    hash: u64,
}

pub(crate) fn run(args: &Args, what: What, bug: Option<Bug>) -> Run {
    let begun = Instant::now();
    let bar = progress(args, what);
    let mut run = Run {
        what,
        bug,
        first: args.seed,
        seeds: 0,
        seconds: 0.0,
        sum: Report::default(),
        marks: Marks::default(),
        violations: Vec::new(),
        hashes: BTreeMap::new(),
        hash: 0,
    };
    let threads = if args.trace { 1 } else { args.threads.unwrap_or_else(cores) };
    let is_long = args.seeds > args.per_process && run.bug.is_none() && !args.trace;
    match std::env::current_exe() {
        Ok(program) if is_long => in_processes(args, (&program, threads), &mut run, &bar),
        _ => in_this_process(args, threads, &mut run, &bar),
    }
    bar.finish_and_clear();
    run.violations.sort();
    run.seconds = begun.elapsed().as_secs_f64();
    run
}

/// Runs the seeds in batches, one worker process after another.
fn in_processes(args: &Args, (program, threads): (&Path, usize), run: &mut Run, bar: &ProgressBar) {
    let mut done = 0;
    while done < args.seeds {
        let (first, seeds) = (args.seed + done, args.per_process.min(args.seeds - done));
        // No timeout is needed, because the watchdog exits a process whose seed hangs.
        let worker = Worker { what: run.what, first, seeds, threads, longest: Duration::MAX };
        let known = run.violations.len();
        match worker.run(program, args) {
            Ok(result) => run.merge_worker_output(&result),
            Err(how) => run.violations.push((first, how)),
        }
        // The report is hours away in a long run.
        for (seed, what) in &run.violations[known..] {
            bar.suspend(|| eprintln!("seed {seed} failed: {what}"));
        }
        done += seeds;
        bar.set_message(run.so_far());
        bar.inc(seeds);
    }
}

/// Runs the seeds in this process.
fn in_this_process(args: &Args, threads: usize, run: &mut Run, bar: &ProgressBar) {
    let (what, bug) = (run.what, run.bug.clone());
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let result = Mutex::new(run);
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= args.seeds {
                break;
            }
            let seed = args.seed + n;
            let report = one(args, what, bug.as_ref(), seed);
            let mut result = result.lock();
            result.take(args, seed, report);
            let enough = bug.is_some() && result.violations.len() >= args.finds;
            stop.fetch_or(enough, Ordering::Relaxed);
            bar.set_message(result.so_far());
            bar.inc(1);
        }
    };
    std::thread::scope(|scope| {
        (0..threads).for_each(|_| drop(scope.spawn(work)));
    });
}

/// Appends failing seeds to a file, each in the format of `--replay` and followed by the first line
/// of its violation.
///
/// # Errors
///
/// Returns an error if the file cannot be written.
pub(crate) fn note_failures(
    file: &Path,
    what: What,
    found: &[(u64, String)],
) -> Result<(), String> {
    if found.is_empty() {
        return Ok(());
    }
    let write = || {
        let mut out = OpenOptions::new().create(true).append(true).open(file)?;
        for (seed, text) in found {
            let text = text.lines().next().unwrap_or_default();
            writeln!(out, "{}:{seed} {text}", what.name())?;
        }
        std::io::Result::Ok(())
    };
    write().map_err(|error| format!("{}: {error}", file.display()))
}

/// Returns the available parallelism.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn one(args: &Args, what: What, bug: Option<&Bug>, seed: u64) -> Report {
    let mut report = what.run(seed, bug, args.trace);
    if args.twice && report.violation.is_none() {
        let again = what.run(seed, bug, args.trace);
        if again != report {
            let (one, other) = (report.trace, again.trace);
            let text = format!("two runs of the seed differ: {one:016x} and {other:016x}");
            report.violation = Some(Violation(text));
        }
    }
    report
}

/// Creates a progress bar, which is shown only on a terminal.
fn progress(args: &Args, what: What) -> ProgressBar {
    if args.trace {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template("{prefix:11} {wide_bar} {pos}/{len} {per_sec} {eta} {msg}");
    let bar = ProgressBar::new(args.seeds).with_prefix(what.name());
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

pub(crate) fn header() -> String {
    format!(
        "{:<12}{:<20}{:>8}{:>10}{:>12}{:>10}{:>12}",
        "scenario", "planted", "seeds", "seeds/s", "violations", "acked", "checked"
    )
}

impl Run {
    fn take(&mut self, args: &Args, seed: u64, report: Report) {
        self.seeds += 1;
        self.sum.add(&report);
        self.marks.take(&report);
        // Mix each seed's hash separately and add them, so that thread scheduling does not affect
        // the result.
        let spread = (report.trace ^ seed.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.hash = self.hash.wrapping_add(spread ^ (spread >> 29));
        if args.hashes {
            self.hashes.insert(seed, report.trace);
        }
        if let Some(violation) = report.violation {
            self.violations.push((seed, violation.0));
        }
    }

    /// Merges the [`json`](Self::json) output of a worker process.
    fn merge_worker_output(&mut self, result: &Value) {
        let number = |name: &str| result[name].as_u64().unwrap_or(0);
        let hash = |hex: &Value| u64::from_str_radix(hex.as_str()?, 16).ok();
        self.seeds += number("seeds");
        self.sum.lives += number("lives");
        self.sum.acked += number("acked");
        self.sum.checked += number("checked");
        for (sum, key) in [(&mut self.sum.faults, "faults"), (&mut self.sum.counts, "counts")] {
            for (name, count) in worker::counted(result, key) {
                let known = sum.get_key_value(name).map(|(name, _)| *name);
                // A report needs `'static` names. There are only a few dozen, so leak them.
                let name = known.unwrap_or_else(|| name.to_owned().leak());
                *sum.entry(name).or_default() += count;
            }
        }
        self.marks.add(serde_json::from_value(result["marks"].clone()).unwrap_or_default());
        self.violations.extend(worker::found(result));
        self.hash = self.hash.wrapping_add(hash(&result["hash"]).unwrap_or(0));
        let hashes = result["hashes"].as_object().into_iter().flatten();
        self.hashes
            .extend(hashes.filter_map(|(seed, hex)| seed.parse::<u64>().ok().zip(hash(hex))));
    }

    /// Formats the progress bar message.
    fn so_far(&self) -> String {
        let (acked, faults) = (self.sum.acked, self.sum.faults.values().sum::<u64>());
        format!("{acked} acked, {faults} faults, {} violations", self.violations.len())
    }

    /// Appends the failing seeds to a file.
    pub(crate) fn note(&self, file: &Path) -> Result<(), String> {
        note_failures(file, self.what, &self.violations)
    }

    /// Returns whether the run passed: no violation and no untested pair, or a violation if a bug was
    /// planted.
    pub(crate) fn passed(&self) -> bool {
        self.violations.is_empty() != self.bug.is_some() && self.untested_pairs().is_empty()
    }

    fn has_pairs(&self) -> bool {
        self.what == What::Everything && self.bug.is_none()
    }

    pub(crate) fn untested_pairs(&self) -> Vec<&'static str> {
        if self.has_pairs() { pairs::untested(self.seeds, &self.sum.counts) } else { Vec::new() }
    }

    fn seeds_per_s(&self) -> f64 {
        self.seeds as f64 / self.seconds.max(1e-9)
    }

    pub(crate) fn scenario(&self) -> &'static str {
        self.what.name()
    }

    pub(crate) fn planted(&self) -> Option<&'static str> {
        self.bug.as_ref().map(|bug| bug.name)
    }

    /// Returns the median number of seeds between detections of the bug.
    pub(crate) fn median(&self) -> Option<u64> {
        let before = [self.first.wrapping_sub(1)];
        let seeds = before.into_iter().chain(self.violations.iter().map(|(seed, _)| *seed));
        let seeds: Vec<u64> = seeds.collect();
        let mut steps: Vec<u64> = seeds.windows(2).map(|w| w[1].wrapping_sub(w[0])).collect();
        steps.sort_unstable();
        steps.get(steps.len().saturating_sub(1) / 2).copied()
    }

    pub(crate) fn row(&self) -> String {
        let (planted, rate) = (self.planted().unwrap_or("-"), self.seeds_per_s());
        let (seeds, violations, sum) = (self.seeds, self.violations.len(), &self.sum);
        let (name, acked, checked) = (self.what.name(), sum.acked, sum.checked);
        let mut row = format!(
            "{name:<12}{planted:<20}{seeds:>8}{rate:>10.0}{violations:>12}{acked:>10}{checked:>12}"
        );
        let counts = sum.faults.iter().chain(&sum.counts).filter(|(kind, _)| !pairs::is_pair(kind));
        let counts: Vec<String> = counts.map(|(kind, n)| format!("{kind} {n}")).collect();
        row.push_str(&format!("\n  lives {}, {}", sum.lives, counts.join(", ")));
        if self.has_pairs() {
            row.push_str(&pairs::table(&sum.counts));
        }
        if self.bug.is_some() {
            row.push_str(&match (self.violations.first(), self.median()) {
                (Some((seed, what)), Some(median)) => {
                    format!("\n  found by seed {seed}, median {median} seeds: {what}")
                }
                _ => "\n  NOT FOUND".to_owned(),
            });
        }
        row
    }

    pub(crate) fn json(&self) -> Value {
        // List every failing seed, because consumers such as `--hours` count them.
        let found = self.violations.iter().enumerate().map(|(n, (seed, what))| {
            let what =
                if n < SHOWN { what.as_str() } else { what.lines().next().unwrap_or_default() };
            json!({"seed": seed, "what": what})
        });
        let hex = |hash: u64| format!("{hash:016x}");
        let mut json = json!({
            "scenario": self.what.name(),
            "planted": self.planted(),
            "seeds": self.seeds,
            "seeds_per_s": self.seeds_per_s(),
            "violations": self.violations.len(),
            "found": found.collect::<Vec<_>>(),
            "lives": self.sum.lives,
            "faults": self.sum.faults,
            "counts": self.sum.counts,
            "acked": self.sum.acked,
            "checked": self.sum.checked,
            "hash": hex(self.hash),
        });
        if self.bug.is_some() {
            json["median_seeds"] = json!(self.median());
        } else {
            json["marks"] = json!(self.marks);
        }
        if self.has_pairs() {
            json["pairs"] = pairs::json(Pair::counter, &self.sum.counts);
            json["pairs_in_clusters"] = pairs::json(Pair::cluster_counter, &self.sum.counts);
        }
        if !self.hashes.is_empty() {
            let hashes = self.hashes.iter().map(|(seed, hash)| (seed.to_string(), hex(*hash)));
            json["hashes"] = json!(hashes.collect::<BTreeMap<_, _>>());
        }
        json
    }

    /// Returns one line per seed with its hash.
    pub(crate) fn hashes(&self) -> impl Iterator<Item = String> + '_ {
        self.hashes.iter().map(|(seed, hash)| format!("{} {seed} {hash:016x}", self.what.name()))
    }

    /// Prints the violations and how to reproduce them.
    pub(crate) fn print_violations(&self) {
        for (seed, what) in self.violations.iter().take(SHOWN) {
            let name = self.what.name();
            eprintln!("violation: seed {seed}: {what}");
            eprintln!("  replay: sim --replay {name}:{seed}");
        }
    }
}
