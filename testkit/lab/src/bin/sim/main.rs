//! Runs the simulated scenarios over many seeds, on all cores.

mod hours;
mod marks;
mod pairs;
mod prelude;
mod report;
mod run;
mod tally;
mod worker;

use std::{io::IsTerminal, path::PathBuf, process::ExitCode};

use clap::Parser;
use duractor_lab::what::{Bug, What};

use self::run::{Run, header, run};

/// Simulations make many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Tests the log, the snapshot store, journal groups, clusters of complete nodes and an application
/// by deterministic simulation.
///
/// For the log and the snapshot store, each seed is one history on a simulated disk: a random load
/// over several process lifetimes, each ending in a power failure at some disk operation, a kill or
/// a graceful shutdown. For journal groups, each seed is a cluster with simulated disks, network
/// and clocks, under load and injected faults. The same holds for complete nodes, with a random
/// choice of features. At the end, everything is read back and compared with what was acknowledged.
/// The application is tested with `sim_test`, as users test theirs. A seed determines its run.
///
/// Exits with status 1 if a violation was found, if a planted bug was not found, if 300 or more
/// seeds of `everything` left a supported pair of features untested (in a cluster, from 1,000
/// seeds), or if `--planted all` skipped bugs that this build cannot plant. Exits with status 2 for
/// invalid flags, such as naming a bug that this build cannot plant.
#[derive(Debug, Parser)]
#[command(version = duractor_admin::build_info::LONG_VERSION)]
#[command(
    after_help = "Examples:\n  sim --scenario all --seeds 20000         run every scenario\n  \
                  sim --hours 8 --report night.md          run overnight and write a report\n  \
                  sim --replay log:17                      run one seed and print every step\n  \
                  sim --scenario journal --seeds 1000 \
                  --twice\n                                           run every seed twice and \
                  compare the traces\n  sim --planted all --seeds 5000 --json    check that the \
                  tests find planted bugs; most are\n                                           \
                  inside the crates and need --features planted"
)]
struct Args {
    /// Scenario to run: log, snapshot, flips (bit flips in closed files), journal (groups on
    /// several nodes), app (an application on complete nodes), everything (random features, faults
    /// and operators' mistakes), its presets cluster (one cluster under frequent faults), backup
    /// (backups and restores) and sites (standbys and multi-site entities), or all.
    #[arg(long, default_value = "all", value_parser = scenarios)]
    scenario: Scenarios,
    /// Number of seeds per scenario.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed, or `random`, which picks and prints one. Use that for long runs.
    #[arg(long, default_value_t = 0, value_parser = first_seed)]
    seed: u64,
    /// Plant this bug, or each bug in turn (all), and stop when it is found.
    #[arg(long, value_name = "NAME", value_parser = bugs)]
    planted: Option<String>,
    /// Run until this many seeds have found the planted bug, and report the median number of seeds
    /// needed.
    #[arg(long, default_value_t = 1)]
    finds: usize,
    /// Print one JSON object per result instead of a table.
    #[arg(long)]
    json: bool,
    /// Print every step to standard error. Runs on one thread.
    #[arg(long)]
    trace: bool,
    /// Run every seed twice and report any difference as a violation.
    #[arg(long)]
    twice: bool,
    /// Print each seed's trace hash, or include it in the JSON.
    #[arg(long)]
    hashes: bool,
    /// Number of worker threads, or of worker processes with --hours. Defaults to one per core.
    #[arg(long)]
    threads: Option<usize>,
    /// Maximum seeds per process. Larger runs use a sequence of processes, so that a seed that
    /// crashes its process affects no more seeds than this. Ignored with --planted or --trace.
    #[arg(long, value_name = "SEEDS", default_value_t = 250, value_parser = clap::value_parser!(u64).range(1..))]
    per_process: u64,
    /// Cycle through the scenarios for this many hours, starting at --seed.
    #[arg(long, value_name = "H", conflicts_with_all = ["seeds", "planted", "trace", "hashes"])]
    hours: Option<f64>,
    /// Append failing seeds to this file. With --hours, defaults to sim-failures.txt.
    #[arg(long, value_name = "FILE")]
    failures: Option<PathBuf>,
    /// File to which --hours writes a Markdown report.
    #[arg(long, value_name = "FILE", requires = "hours")]
    report: Option<PathBuf>,
    /// Replay one seed and print every step.
    #[arg(long, value_name = "SCENARIO:SEED", value_parser = replay, conflicts_with_all = ["hours", "seed", "seeds", "scenario"])]
    replay: Option<(What, u64)>,
}

#[derive(Debug, Clone)]
struct Scenarios(Vec<What>);

fn scenarios(name: &str) -> Result<Scenarios, String> {
    let found: Vec<_> = What::all().filter(|w| name == "all" || w.name() == name).collect();
    if found.is_empty() {
        let names: Vec<_> = What::all().map(What::name).collect();
        return Err(format!("must be one of: all, {}", names.join(", ")));
    }
    Ok(Scenarios(found))
}

fn first_seed(text: &str) -> Result<u64, std::num::ParseIntError> {
    if text != "random" {
        return text.parse();
    }
    let seed = duractor::Env::production().entropy.next_u64() % 1_000_000_000;
    eprintln!("Starting at seed {seed}.");
    Ok(seed)
}

fn replay(text: &str) -> Result<(What, u64), String> {
    let parts = text.split_once(':').ok_or("must be a scenario and a seed, as in journal:17")?;
    let Scenarios(found) = scenarios(parts.0)?;
    let seed = parts.1.parse().map_err(|error| format!("{:?}: {error}", parts.1))?;
    match found[..] {
        [what] => Ok((what, seed)),
        _ => Err("must name a single scenario".into()),
    }
}

fn bugs(name: &str) -> Result<String, String> {
    let bugs: Vec<Bug> = What::all().flat_map(What::bugs).collect();
    let of_name = |bug: &&Bug| name == "all" || bug.name == name;
    if bugs.iter().filter(of_name).any(|bug| bug.is_available) {
        return Ok(name.to_owned());
    }
    if bugs.iter().any(|bug| bug.name == name) {
        return Err("this bug requires a build with --features planted".into());
    }
    let names: std::collections::BTreeSet<_> = bugs.iter().map(|bug| bug.name).collect();
    Err(format!("must be one of: all, {}", names.into_iter().collect::<Vec<_>>().join(", ")))
}

fn main() -> ExitCode {
    let mut args = Args::parse();
    if let Some((what, seed)) = args.replay {
        (args.scenario, args.seed, args.seeds, args.trace) = (Scenarios(vec![what]), seed, 1, true);
    }
    if args.trace {
        tracing_subscriber::fmt()
            .with_ansi(std::io::stderr().is_terminal())
            .with_env_filter(std::env::var("RUST_LOG").unwrap_or_else(|_| {
                "warn,duractor=debug,duractor_journal=debug,duractor_snapshot=debug,duractor_backup=debug,duractor_sinks=debug".into()
            }))
            .without_time()
            .with_writer(std::io::stderr)
            .init();
    }
    if !args.json {
        println!("{}", header());
    }
    if let Some(hours) = args.hours {
        return match hours::run(&args, hours) {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::FAILURE,
            Err(error) => {
                eprintln!("sim: {error}");
                ExitCode::FAILURE
            }
        };
    }
    let Selection { runs: wanted, skipped } = wanted(&args, |bug| bug.is_available);
    if wanted.is_empty() && skipped.is_empty() {
        eprintln!("sim: none of the selected scenarios can find this bug");
        return ExitCode::FAILURE;
    }
    let mut good = skipped.is_empty();
    let mut runs = Vec::new();
    for (what, bug) in wanted {
        let is_clean = bug.is_none();
        let run = run(&args, what, bug);
        good &= run.passed();
        if args.json {
            println!("{}", run.json());
        } else {
            println!("{}", run.row());
            run.hashes().for_each(|line| println!("{line}"));
        }
        if is_clean {
            run.print_violations();
            for pair in run.untested_pairs() {
                eprintln!("untested: {pair} never acted on the same entity");
            }
        }
        if let Some(Err(error)) = args.failures.as_deref().map(|file| run.note(file)) {
            eprintln!("sim: {error}");
            good = false;
        }
        runs.push(run);
    }
    if args.planted.is_some() && args.json {
        println!("{}", planted_summary(&runs, &skipped));
    }
    report_skipped(&args, &skipped);
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the summary of all planted bugs, which is printed as the last line.
fn planted_summary(runs: &[Run], skipped: &[(What, Bug)]) -> serde_json::Value {
    let name = |run: &Run| format!("{}/{}", run.scenario(), run.planted().unwrap_or_default());
    let missed: Vec<_> = runs.iter().filter(|run| run.median().is_none()).map(name).collect();
    let medians = runs.iter().map(|run| (name(run), run.median()));
    let skipped = skipped.iter().map(|(what, bug)| format!("{}/{}", what.name(), bug.name));
    serde_json::json!({
        "planted": runs.len(),
        "found": runs.len() - missed.len(),
        "missed": missed,
        "skipped": skipped.collect::<Vec<_>>(),
        "median_seeds": medians.collect::<std::collections::BTreeMap<_, _>>(),
    })
}

/// Reports the bugs that were skipped, and how to build a binary that can plant them.
fn report_skipped(args: &Args, skipped: &[(What, Bug)]) {
    if skipped.is_empty() {
        return;
    }
    if !args.json {
        for (what, bug) in skipped {
            println!("{:<10}{:<20}  SKIPPED", what.name(), bug.name);
        }
    }
    eprintln!(
        "sim: {} bugs were skipped because they are inside the crates and this build does not \
         include them. To include them, run:\n  cargo run --release -p duractor-lab \
         --features planted --bin sim -- --planted all",
        skipped.len()
    );
}

/// The runs to perform. Each planted bug is paired with the scenarios that can find it.
struct Selection {
    runs: Vec<(What, Option<Bug>)>,
    /// Bugs that this build cannot plant.
    skipped: Vec<(What, Bug)>,
}

fn wanted(args: &Args, available: impl Fn(&Bug) -> bool) -> Selection {
    let scenarios = args.scenario.0.iter().copied();
    let Some(name) = &args.planted else {
        return Selection {
            runs: scenarios.map(|what| (what, None)).collect(),
            skipped: Vec::new(),
        };
    };
    let bugs = scenarios.flat_map(|what| what.bugs().into_iter().map(move |bug| (what, bug)));
    let named = bugs.filter(|(_, bug)| name == "all" || bug.name == name);
    let (plantable, skipped): (Vec<_>, Vec<_>) = named.partition(|(_, bug)| available(bug));
    Selection {
        runs: plantable.into_iter().map(|(what, bug)| (what, Some(bug))).collect(),
        skipped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_bugs_are_reported_as_skipped() {
        let args = Args::parse_from(["sim", "--scenario", "log", "--planted", "all"]);
        let Selection { runs, skipped } = wanted(&args, |bug| bug.name == "no-rewrite");
        assert_eq!(runs.len(), 1);
        let all = planted_summary(&[], &skipped);
        let names = ["log/ack-before-fsync", "log/leftover-tail", "log/no-dir-sync"];
        assert_eq!(all["skipped"], serde_json::json!(names));
    }
}
