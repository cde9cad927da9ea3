//! Runs every scenario for a few seeds without a bug. The slow tests run more seeds, and check that
//! each scenario finds its planted bugs.
//!
//! `SIM_SEED_OFFSET` sets the first seed of the longer runs. `SIM_WRITE_SEEDS=1` replaces the
//! seeds in `planted-bug-medians.txt` that no longer find their bug. The `sim` binary runs any
//! number of seeds.

use std::{
    collections::BTreeMap,
    env, fs,
    io::Write,
    ops::Range,
    sync::{Arc, Mutex, OnceLock},
};

use duractor_lab::{
    scenarios::{Report, Violation, storage::Scenario, unplanted},
    what::{Bug, What},
};

/// Declares the tests of each scenario, with the numbers of seeds in its short and longer runs.
macro_rules! scenarios {
    ($($name:ident: $what:expr, $few:literal, $more:literal;)*) => {
        $(mod $name {
            use super::*;

            #[test]
            fn invariants_hold() {
                run_clean($what, 0..$few);
            }

            mod slow {
                use super::*;

                #[test]
                #[ignore = "slow; .ci/full runs it"]
                fn invariants_hold_from_the_offset() {
                    run_clean($what, from_the_offset($more));
                }

                #[test]
                #[ignore = "slow; .ci/full runs it"]
                fn stored_seeds_find_the_planted_bugs() {
                    find_all($what, replay_or_search);
                }

                #[test]
                #[ignore = "slow; .ci/full runs it"]
                fn every_planted_bug_is_found() {
                    find_all($what, search);
                }
            }
        })*

        #[test]
        fn every_scenario_is_tested() {
            assert_eq!(What::all().collect::<Vec<_>>(), [$($what),*]);
        }
    };
}

scenarios! {
    log: What::Store(Scenario::Log), 3, 20;
    snapshot: What::Store(Scenario::Snapshot), 3, 20;
    flips: What::Store(Scenario::Flips), 3, 20;
    journal: What::Journal, 2, 20;
    cluster: What::Cluster, 1, 8;
    app: What::App, 1, 8;
    backup: What::Backup, 1, 2;
    sites: What::Sites, 1, 1;
    everything: What::Everything, 2, 4;
}

/// Mistakes that few random plans include, although their timing and variants matter.
mod slow {
    use super::*;

    fn run_plan_of(bug: &str) {
        let what = What::Everything;
        let bug = what.bugs().into_iter().find(|it| it.name == bug).unwrap();
        for seed in from_the_offset(16) {
            let report = unplanted(|| what.run(seed, Some(&bug), false)).unwrap();
            assert_eq!(report.violation, None, "seed {seed}");
        }
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn nodes_without_lasting_disks_archive_every_write() {
        run_plan_of("stop-skips-archive");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn witness_that_goes_back_lets_one_node_continue() {
        run_plan_of("old-record-accepted");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn node_that_was_away_does_not_trust_a_restored_witness() {
        run_plan_of("seat-never-expires");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn old_copy_of_a_sole_voter_rejoins_without_stopping_the_other() {
        run_plan_of("old-claim-accepted");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn copies_and_clones_leave_their_original_intact() {
        run_plan_of("copy-owns-objects");
    }
}

fn from_the_offset(seeds: u64) -> Range<u64> {
    let first = env::var("SIM_SEED_OFFSET").map_or(0, |it| it.parse().unwrap());
    first..first + seeds
}

/// Runs seeds without a bug, asserts that none has a violation, and returns their sum.
pub(crate) fn run_clean(what: What, seeds: Range<u64>) -> Report {
    let mut sum = Report::default();
    for seed in seeds {
        let report = what.run(seed, None, false);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nsim --replay {}:{seed}", what.name());
        }
        sum.add(&report);
    }
    println!("{}: {sum:?}", what.name());
    sum
}

/// Asserts that `find` returns a seed for each of a scenario's bugs.
fn find_all(what: What, find: fn(What, &Bug) -> Option<u64>) {
    let mut missed = Vec::new();
    for bug in what.bugs() {
        assert!(bug.is_available, "the tests need the `planted` feature");
        match find(what, &bug) {
            Some(seed) => println!("{}: found by seed {seed}", bug.name),
            None => missed.push(bug.name),
        }
    }
    assert!(missed.is_empty(), "{} did not find {missed:?}", what.name());
}

/// Replays a bug's stored seed. Seeds drift as the code changes, so a miss starts a search.
fn replay_or_search(what: What, bug: &Bug) -> Option<u64> {
    let row = Row::read(what, bug);
    if detects(what, bug, row.seed) {
        return Some(row.seed);
    }
    let seed = search(what, bug)?;
    let Row { median, expected, .. } = &row;
    let line = format!("{:<21} {:<11} {median:<6} {seed:<4} {expected}", bug.name, what.name());
    if env::var("SIM_WRITE_SEEDS").is_ok_and(|it| it == "1") {
        row.replace(&line);
    } else {
        // The test harness hides `eprintln!` output of a test that passes.
        let text = format!("a stored seed missed; put this into {TABLE}:\n{line}\n");
        std::io::stderr().write_all(text.as_bytes()).unwrap();
    }
    Some(seed)
}

/// Returns the first seed that finds a bug, if it is found about as quickly as its median suggests.
fn search(what: What, bug: &Bug) -> Option<u64> {
    // The margin is wide because the median of a few samples is imprecise: `leftover-tail` has a
    // median of 52, but is first detected after 600 seeds.
    let budget = (20 * Row::read(what, bug).median + 50).min(max_seeds(what, bug));
    (0..budget).find(|seed| detects(what, bug, *seed))
}

/// Returns whether a seed violates the expected invariant with a bug. Panics if it also fails
/// without the bug.
fn detects(what: What, bug: &Bug, seed: u64) -> bool {
    /// The replay of a stored seed and the searches share their runs.
    static RUNS: Mutex<BTreeMap<String, Arc<OnceLock<bool>>>> = Mutex::new(BTreeMap::new());
    let key = format!("{} in {}:{seed}", bug.name, what.name());
    let run = RUNS.lock().unwrap().entry(key.clone()).or_default().clone();
    *run.get_or_init(|| {
        let with_bug = || what.run(seed, Some(bug), false);
        let Some(Violation(found)) = with_bug().violation else { return false };
        if !Row::read(what, bug).expected.split(" | ").any(|text| found.contains(text)) {
            println!("{key} causes an unexpected violation: {found}");
            return false;
        }
        let control = unplanted(with_bug).unwrap_or_else(|| what.run(seed, None, false));
        assert_eq!(control.violation, None, "the plan of {key} fails without the bug");
        true
    })
}

/// Returns the maximum number of seeds for a bug, regardless of its median.
fn max_seeds(what: What, bug: &Bug) -> u64 {
    match (what, bug.name) {
        (What::Store(_), "leftover-tail") => 1_500,
        (What::Store(_), "no-rewrite" | "unbound-frames" | "cut-at-damage") => 400,
        (What::Store(_), "scrub-skips-index" | "digest-ignores-cut") => u64::MAX,
        (What::Store(_), _) => 100,
        (What::Journal, "ack-before-fsync" | "skip-epoch-check" | "skip-seq-check") => 40,
        (What::Journal, _) => 600,
        _ => u64::MAX,
    }
}

/// The table is read at run time, so that a change to it does not rebuild the tests.
const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/planted-bug-medians.txt");
/// Held while a test reads or rewrites the table.
static TABLE_LOCK: Mutex<()> = Mutex::new(());

/// The table's row for one bug in one scenario.
struct Row {
    line_index: usize,
    median: u64,
    seed: u64,
    /// The texts of which a violation must contain one, separated by ` | `.
    expected: String,
}

impl Row {
    fn read(what: What, bug: &Bug) -> Self {
        let table = TABLE_LOCK.lock().map(|_held| fs::read_to_string(TABLE).unwrap()).unwrap();
        for (line_index, line) in table.lines().enumerate() {
            if let [name, scenario, median, seed, ref expected @ ..] =
                line.split_whitespace().collect::<Vec<_>>()[..]
                && name == bug.name
                && scenario == what.name()
            {
                assert!(!expected.is_empty(), "{line}");
                let (median, seed) = (median.parse().unwrap(), seed.parse().unwrap());
                return Self { line_index, median, seed, expected: expected.join(" ") };
            }
        }
        panic!("{TABLE} lacks {} in {}", bug.name, what.name());
    }

    fn replace(&self, line: &str) {
        let _held = TABLE_LOCK.lock().unwrap();
        let table = fs::read_to_string(TABLE).unwrap();
        let mut lines: Vec<_> = table.lines().collect();
        lines[self.line_index] = line;
        fs::write(TABLE, lines.join("\n") + "\n").unwrap();
    }
}
