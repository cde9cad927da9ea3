//! Long runs: one worker process per core cycles through the scenarios until the time is up.

use std::{path::PathBuf, sync::Arc};

use duractor_lab::what::What;

use crate::{
    Args,
    prelude::*,
    report,
    run::note_failures,
    tally::{Tallies, Tally},
    worker::Worker,
};

/// Target duration of a worker process: long enough to amortize its startup, and short enough to
/// show progress.
const SLICE: Duration = Duration::from_secs(20);
/// Timeout for a worker process. A scenario's first seeds, whose speed is unknown, finish well
/// within it, even when run twice in an unoptimized build.
const WORKER_TIMEOUT: Duration = SLICE.saturating_mul(60);
/// Number of seeds for a scenario's first process.
const FIRST_SEEDS: u64 = 50;
/// Interval between progress lines if there is no terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// Number of failed worker processes after which a scenario is no longer scheduled.
const MAX_FAILED_PROCESSES: u32 = 20;
/// Default file for failing seeds.
const FAILURES: &str = "sim-failures.txt";

struct LongRun<'a> {
    args: &'a Args,
    /// The executable that workers run, which is this program.
    program: PathBuf,
    until: Instant,
    tallies: Mutex<Tallies>,
    bar: ProgressBar,
    /// When progress was last printed, if there is no terminal.
    last_printed: Mutex<Instant>,
    /// Set when the user interrupts the run.
    stopped: Arc<AtomicBool>,
}

/// Runs the scenarios for `hours`. Returns `true` if there were no violations.
///
/// # Errors
///
/// Returns an error if a file cannot be written.
pub(crate) fn run(args: &Args, hours: f64) -> Result<bool, String> {
    let begun = Instant::now();
    let tally = |what: &What| (*what, Tally { next: args.seed, ..Tally::default() });
    let long_run = LongRun {
        args,
        program: std::env::current_exe().map_err(|error| error.to_string())?,
        until: begun + Duration::from_secs_f64(hours * 3_600.0),
        tallies: Mutex::new(args.scenario.0.iter().map(tally).collect()),
        bar: progress(),
        last_printed: Mutex::new(begun),
        stopped: stopped(),
    };
    let threads = args.threads.unwrap_or_else(crate::run::cores).max(1);
    let results = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(|| long_run.work())).collect();
        workers.into_iter().map(|worker| worker.join()).collect::<Vec<_>>()
    });
    long_run.bar.finish_and_clear();
    let tallies = long_run.tallies.into_inner();
    for (what, tally) in &tallies {
        if args.json {
            println!("{}", tally.json(*what));
        } else {
            println!("{}", report::row(*what, tally));
        }
    }
    if let Some(file) = &args.report {
        let text = report::page(&tallies, begun.elapsed(), threads);
        std::fs::write(file, text).map_err(|error| format!("{}: {error}", file.display()))?;
    }
    // Check worker errors last, so that the report is written regardless.
    for result in results {
        result.map_err(|_| "a worker thread panicked".to_owned())??;
    }
    Ok(tallies.iter().all(|(_, tally)| tally.violations.is_empty()))
}

/// Returns a flag that is set on Ctrl-C, so that the results so far can still be reported.
#[allow(clippy::disallowed_methods, reason = "nothing is simulated in this process")]
fn stopped() -> Arc<AtomicBool> {
    let stopped = Arc::new(AtomicBool::new(false));
    let flag = stopped.clone();
    std::thread::spawn(move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        if runtime.is_ok_and(|runtime| runtime.block_on(tokio::signal::ctrl_c()).is_ok()) {
            flag.store(true, Ordering::Relaxed);
        }
    });
    stopped
}

fn progress() -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {elapsed_precise} {msg}");
    let bar = ProgressBar::new_spinner();
    bar.enable_steady_tick(Duration::from_millis(200));
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}

impl LongRun<'_> {
    fn work(&self) -> Result<(), String> {
        while Instant::now() < self.until && !self.is_stopped() {
            let Some((at, what, first, seeds)) = self.next() else { break };
            let begun = Instant::now();
            let worker = Worker { what, first, seeds, threads: 1, longest: WORKER_TIMEOUT };
            let result = worker.run(&self.program, self.args);
            if result.is_err() && self.is_stopped() {
                // The worker process received the Ctrl-C too.
                break;
            }
            let mut tallies = self.tallies.lock();
            let tally = &mut tallies[at].1;
            let before = tally.violations.len();
            match result {
                Ok(result) => tally.take(&result, begun.elapsed()),
                Err(how) => {
                    tally.lost += 1;
                    tally.violations.push((first, how));
                }
            }
            let new = tally.violations[before..].to_vec();
            self.print_progress(report::line(&tallies));
            drop(tallies);
            // Write failures immediately, because a long run may be stopped.
            let file = self.args.failures.as_deref().unwrap_or(Path::new(FAILURES));
            note_failures(file, what, &new)?;
        }
        Ok(())
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    fn print_progress(&self, line: String) {
        let mut last_printed = self.last_printed.lock();
        if self.bar.is_hidden() && last_printed.elapsed() >= PROGRESS_INTERVAL {
            *last_printed = Instant::now();
            eprintln!("{line}");
        }
        self.bar.set_message(line);
    }

    /// Picks the scenario with the least running time, and as many seeds as fit in a slice. Returns
    /// `None` if every scenario has too many failed processes.
    fn next(&self) -> Option<(usize, What, u64, u64)> {
        let mut tallies = self.tallies.lock();
        let useful =
            tallies.iter().enumerate().filter(|(_, (_, tally))| tally.lost < MAX_FAILED_PROCESSES);
        let (at, _) = useful.min_by_key(|(_, (_, tally))| {
            // Deprioritize scenarios that another worker just took, and those with failed
            // processes.
            let taken = u32::from(tally.next > self.args.seed + tally.seeds);
            (tally.worked + SLICE * (taken + tally.lost), tally.next)
        })?;
        let (what, tally) = &mut tallies[at];
        let left = self.until.saturating_duration_since(Instant::now()).min(SLICE);
        let fits = (tally.rate() * left.as_secs_f64()) as u64;
        let seeds = if tally.seeds == 0 { FIRST_SEEDS } else { fits.max(1) };
        let first = tally.next;
        tally.next += seeds;
        Some((at, *what, first, seeds))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    /// The seeds of a worker process that dies count as a violation, and the run continues.
    #[test]
    fn failed_worker_processes_are_recorded() {
        let dir = tempfile::tempdir().expect("a directory");
        let failures = dir.path().join("failures.txt");
        let line = ["sim", "--scenario", "log", "--failures", failures.to_str().expect("a name")];
        let args = Args::parse_from(line);
        let long_run = LongRun {
            args: &args,
            program: "false".into(),
            until: Instant::now() + Duration::from_secs(3_600),
            tallies: Mutex::new(vec![(args.scenario.0[0], Tally::default())]),
            bar: ProgressBar::hidden(),
            last_printed: Mutex::new(Instant::now()),
            stopped: Arc::default(),
        };
        long_run.work().expect("the run continues until too many processes have failed");
        let tallies = long_run.tallies.into_inner();
        let found = &tallies[0].1.violations;
        assert_eq!(found.len(), MAX_FAILED_PROCESSES as usize);
        assert_eq!((found[0].0, found[1].0), (0, FIRST_SEEDS));
        assert!(found[0].1.starts_with("seeds 0 to 49: their process"), "{found:?}");
        let noted = std::fs::read_to_string(failures).expect("a file");
        assert_eq!(noted.lines().count(), found.len());
        assert!(noted.starts_with("log:0 seeds 0 to 49: "), "{noted}");
    }
}
