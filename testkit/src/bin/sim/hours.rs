//! Long runs: worker processes, one for each core, take turns with the scenarios until the time is over.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use tokio::{runtime, time::Instant};

use crate::{
    Args,
    marks::Marks,
    report,
    run::note_failures,
    tally::{Tallies, Tally},
    what::What,
    worker::{self, Worker},
};

/// How long one worker process is to take: long enough that its start does not count, short enough that
/// progress is seen.
const SLICE: Duration = Duration::from_secs(20);
/// How long it may take at most. The first seeds of a scenario, of which nobody knows how long they take, are done long
/// before that, also twice and where nothing is optimised.
const LONGEST: Duration = SLICE.saturating_mul(60);
/// How many seeds the first process of a scenario gets.
const FIRST_SEEDS: u64 = 50;
/// How often progress is said where there is no terminal.
const SAY: Duration = Duration::from_secs(60);
/// Once so many processes of a scenario came to nothing, more of them tell nothing new.
const MOST_LOST: u32 = 20;
/// Where seeds that failed are noted, unless it is said.
const FAILURES: &str = "sim-failures.txt";

struct Hunt<'a> {
    args: &'a Args,
    /// What workers run: this program.
    program: PathBuf,
    until: Instant,
    tallies: Mutex<Tallies>,
    bar: ProgressBar,
    /// When progress was said last, where there is no terminal.
    said: Mutex<Instant>,
    /// Somebody wants it to end now.
    stopped: Arc<AtomicBool>,
}

/// Runs for so long. Whether nothing was violated.
///
/// # Errors
/// A file cannot be written.
pub(crate) fn run(args: &Args, hours: f64) -> Result<bool, String> {
    let begun = Instant::now();
    let tally = |what: &What| (*what, Tally { next: args.seed, ..Tally::default() });
    let hunt = Hunt {
        args,
        program: std::env::current_exe().map_err(|error| error.to_string())?,
        until: begun + Duration::from_secs_f64(hours * 3_600.0),
        tallies: Mutex::new(args.scenario.0.iter().map(tally).collect()),
        bar: progress(),
        said: Mutex::new(begun),
        stopped: stopped(),
    };
    let threads = args.threads.unwrap_or_else(crate::run::cores).max(1);
    let results = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(|| hunt.work())).collect();
        workers.into_iter().map(|worker| worker.join()).collect::<Vec<_>>()
    });
    hunt.bar.finish_and_clear();
    let tallies = hunt.tallies.into_inner().unwrap_or_else(PoisonError::into_inner);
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
    // Last, for they must not cost the report.
    for result in results {
        result.map_err(|_| "a worker thread ended by a panic".to_owned())??;
    }
    Ok(tallies.iter().all(|(_, tally)| tally.violations.is_empty()))
}

/// Becomes true with Ctrl-C: what was found until then is reported all the same.
#[allow(clippy::disallowed_methods, reason = "nothing is simulated in this process")]
fn stopped() -> Arc<AtomicBool> {
    let stopped = Arc::new(AtomicBool::new(false));
    let told = stopped.clone();
    std::thread::spawn(move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        if runtime.is_ok_and(|runtime| runtime.block_on(tokio::signal::ctrl_c()).is_ok()) {
            told.store(true, Ordering::Relaxed);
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

impl Hunt<'_> {
    fn work(&self) -> Result<(), String> {
        while Instant::now() < self.until && !self.is_stopped() {
            let Some((at, what, first, seeds)) = self.next() else { break };
            let begun = Instant::now();
            let worker = Worker { what, first, seeds, threads: 1, longest: LONGEST };
            let result = worker.run(&self.program, self.args);
            if result.is_err() && self.is_stopped() {
                // Its process heard of it, too.
                break;
            }
            let mut tallies = self.tallies.lock().unwrap_or_else(PoisonError::into_inner);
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
            self.say(report::line(&tallies));
            drop(tallies);
            // At once: a long run may be stopped.
            let file = self.args.failures.as_deref().unwrap_or(Path::new(FAILURES));
            note_failures(file, what, &new)?;
        }
        Ok(())
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    fn say(&self, line: String) {
        let mut said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        if self.bar.is_hidden() && said.elapsed() >= SAY {
            *said = Instant::now();
            eprintln!("{line}");
        }
        self.bar.set_message(line);
    }

    /// What has been worked on least is next, with as many seeds as fit into a slice. `None` where nothing is of use.
    fn next(&self) -> Option<(usize, What, u64, u64)> {
        let mut tallies = self.tallies.lock().unwrap_or_else(PoisonError::into_inner);
        let useful = tallies.iter().enumerate().filter(|(_, (_, tally))| tally.lost < MOST_LOST);
        let (at, _) = useful.min_by_key(|(_, (_, tally))| {
            // Those that others just took come later, and so do those whose processes are lost.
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

    /// Cause: a worker process that died was an error of the whole run. Consequence: a night's report was lost for
    /// one process that had no memory left. Fix: its seeds are noted as a violation, and the run goes on.
    #[test]
    fn processes_that_die_are_noted() {
        let dir = tempfile::tempdir().expect("a folder");
        let failures = dir.path().join("failures.txt");
        let line = ["sim", "--scenario", "log", "--failures", failures.to_str().expect("a name")];
        let args = Args::parse_from(line);
        let hunt = Hunt {
            args: &args,
            program: "false".into(),
            until: Instant::now() + Duration::from_secs(3_600),
            tallies: Mutex::new(vec![(args.scenario.0[0], Tally::default())]),
            bar: ProgressBar::hidden(),
            said: Mutex::new(Instant::now()),
            stopped: Arc::default(),
        };
        hunt.work().expect("it goes on until it is of no use");
        let tallies = hunt.tallies.into_inner().expect("not poisoned");
        let found = &tallies[0].1.violations;
        assert_eq!(found.len(), MOST_LOST as usize);
        assert_eq!((found[0].0, found[1].0), (0, FIRST_SEEDS));
        assert!(found[0].1.starts_with("seeds 0 to 49: their process"), "{found:?}");
        let noted = std::fs::read_to_string(failures).expect("a file");
        assert_eq!(noted.lines().count(), found.len());
        assert!(noted.starts_with("log:0 seeds 0 to 49: "), "{noted}");
    }
}
