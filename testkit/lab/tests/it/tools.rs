//! Smoke tests: the tools run and print what they document. Performance is not tested here.

use std::{
    path::Path,
    process::{Command, Output},
};

use serde_json::Value;

const BENCH: &str = env!("CARGO_BIN_EXE_bench");
const CRASH: &str = env!("CARGO_BIN_EXE_crash");
const SIM: &str = env!("CARGO_BIN_EXE_sim");

fn run(program: &str, dir: &Path, line: &str) -> Output {
    Command::new(program).args(line.split(' ')).arg("--dir").arg(dir).output().expect("started")
}

/// Runs a program that must succeed and parses its output as JSON lines.
fn results(program: &str, line: &str) -> Vec<Value> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let output = run(program, dir.path(), line);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {} {errors}", output.status);
    let left: Vec<_> = std::fs::read_dir(dir.path()).expect("the directory is readable").collect();
    assert!(left.is_empty(), "{line} left {left:?}");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

fn bench(line: &str, rows: usize, fields: &str) -> Vec<Value> {
    let results = results(BENCH, &format!("{line} --probe-seconds 0.02 --json"));
    assert_eq!(results.len(), rows, "{line}: {results:?}");
    for result in &results {
        assert_eq!(result["bench"], line.split(' ').next().expect("a word"));
        for field in fields.split(' ').chain(["fdatasync_per_s", "ratio"]) {
            assert!(result[field].is_number(), "{field} of {line}: {result}");
        }
    }
    results
}

/// Runs three trials of `crash` that must find no violation, and returns the result.
fn crash_passes(line: &str) -> Value {
    let mut results = results(CRASH, &format!("{line} --trials 3 --json"));
    assert_eq!((results.len(), &results[0]["trials"]), (1, &3.into()), "{line}: {results:?}");
    for field in ["lost", "duplicated", "other"] {
        assert_eq!(results[0][field], 0, "{line}: {results:?}");
    }
    results.remove(0)
}

/// Runs `crash`, which must count a violation in `field`. Returns the result and the notes.
fn crash_fails(line: &str, field: &str) -> (Value, String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let output = run(CRASH, dir.path(), &format!("{line} --json"));
    assert_eq!(output.status.code(), Some(1), "{line}");
    let result: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert!(result[field].as_u64() > Some(0), "{line}: {result}");
    (result, String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn append_to_journal() {
    let results = bench(
        "append --nodes 1 --writers 1,4 --event-bytes 100 --seconds 0.1 --target journal",
        2,
        "nodes writers events_per_s p50_us p99_us",
    );
    assert_eq!((&results[0]["target"], &results[0]["writers"]), (&"journal".into(), &1.into()));
    assert_eq!(results[1]["writers"], 4);
}

#[test]
fn append_in_batches_to_shared_entities() {
    let line = "append --writers 2 --entities 5 --batch 3 --event-bytes 0 --seconds 0.1";
    let results = bench(line, 1, "events_per_s batch entities");
    assert!(results[0]["events_per_s"].as_f64() > Some(0.0));
}

#[test]
fn append_to_entities() {
    for entities in [1, 20] {
        let line =
            format!("append --writers 8 --seconds 0.1 --target entity --entities {entities}");
        let results = bench(&line, 1, "nodes writers events_per_s p50_us p99_us");
        assert_eq!(results[0]["target"], "entity");
    }
}

#[test]
fn files() {
    bench("files --files 1 --entities 20", 1, "new_per_s cold_per_s kept");
}

#[test]
fn chats() {
    let line = "chats --callers 2 --entities 4 --tokens 3 --backlog 100 --seconds 0.02 --json";
    let row = &results(BENCH, line)[0];
    let fields = "log_bytes_over_silent unstored_over_reads asks_over_writes quiet_wait with_limit";
    for field in fields.split(' ').chain(["rate_over_limit"]) {
        assert!(row[field].is_number(), "{field}: {row}");
    }
}

#[test]
fn requests() {
    bench("requests --ids 100 --commands 20", 1, "commands_per_s over_new_entity rss_mib");
}

#[test]
fn spawn() {
    bench("spawn --entities 200", 1, "entities_per_s bytes_per_entity rss_mib");
}

#[test]
fn bench_admin_compares_watched_and_quiet_windows() {
    let line = "admin --callers 4 --entities 10 --pairs 2 --window-seconds 0.1";
    bench(line, 1, "quiet_per_s watched_per_s kept");
}

#[test]
fn prints_table_without_json() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let line = "append --writers 1,2 --seconds 0.05 --probe-seconds 0.02";
    let output = run(BENCH, dir.path(), line);
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 3, "one heading: {text}");
    assert!(lines[0].contains("fdatasync_per_s") && lines[0].len() == lines[1].len(), "{text}");
}

#[test]
fn cluster_size_must_be_one_or_at_least_three() {
    for (program, line) in [(BENCH, "append --nodes 2"), (CRASH, "--nodes 2 --trials 1")] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let output = run(program, dir.path(), line);
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && errors.contains("1, or 3 to 7"), "{errors}");
    }
}

#[test]
fn append_to_three_nodes() {
    let line = "append --nodes 3 --writers 4 --seconds 0.2 --shards 3";
    let results =
        bench(line, 1, "nodes writers shards events_per_s p50_us p99_us ratio_per_writer");
    assert_eq!((&results[0]["nodes"], &results[0]["tls"]), (&3.into(), &true.into()));
    assert!(results[0]["events_per_s"].as_f64() > Some(0.0), "{results:?}");
}

#[test]
fn crash_passes_on_one_node() {
    for target in ["journal", "entity"] {
        let result = crash_passes(&format!("--rounds 2 --target {target}"));
        assert!(result["acked"].is_u64(), "{result}");
    }
}

#[test]
fn crash_detects_planted_losses_and_duplicates() {
    for target in ["journal", "entity"] {
        for (plant, field) in [("lose", "lost"), ("duplicate", "duplicated")] {
            // The tool stops at the first trial that shows the bug.
            let line = format!("--trials 100 --target {target} --plant {plant}");
            let (_, notes) = crash_fails(&line, field);
            assert!(notes.contains("again with: crash --target"), "{notes}");
        }
    }
}

/// Runs `sim` and returns its output as JSON lines, and whether it succeeded.
fn sim(line: &str) -> (Vec<Value>, bool) {
    let output = Command::new(SIM).args(line.split(' ')).output().expect("started");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let rows = text.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    (rows, output.status.success())
}

#[test]
fn sim_reports_the_planted_bugs_it_found() {
    let (rows, good) = sim("--scenario log --planted ack-before-fsync --seeds 200 --json");
    let all = rows.last().expect("a summary");
    assert!(good, "{rows:?}");
    assert_eq!((&all["planted"], &all["found"]), (&1.into(), &1.into()), "{all}");
    assert_eq!(all["missed"], serde_json::json!([]), "{all}");
    assert_eq!(all["skipped"], serde_json::json!([]), "{all}");
    assert!(all["median_seeds"]["log/ack-before-fsync"].as_u64() <= Some(10), "{all}");
}

#[test]
fn sim_lists_every_failed_seed() {
    let line = "--scenario log --planted ack-before-fsync --finds 12 --seeds 2000 --json";
    let file = tempfile::NamedTempFile::new().expect("a file");
    let (rows, _) = sim(&format!("{line} --failures {}", file.path().display()));
    let found = rows[0]["found"].as_array().map(Vec::len);
    assert!(found >= Some(12), "{rows:?}");
    assert_eq!(rows[0]["violations"].as_u64(), found.map(|found| found as u64));
    let noted = std::fs::read_to_string(file.path()).expect("a file");
    assert_eq!(Some(noted.lines().filter(|line| line.starts_with("log:")).count()), found);
}

#[test]
fn sim_replays_a_seed() {
    let output = Command::new(SIM).args(["--replay", "log:17"]).output().expect("started");
    assert!(output.status.success());
    assert!(!output.stderr.is_empty(), "every step is printed");
}

/// Returns the `--help` output of `bench`.
fn help(of: &[&str]) -> String {
    let output = Command::new(BENCH).args(of).arg("--help").output().expect("started");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn benchmarking_page_lists_all_benchmarks_and_flags() {
    let page = include_str!("../../../../docs/internals/benchmarking.md");
    let help_of_all = help(&[]);
    let commands = help_of_all.lines().skip_while(|line| *line != "Commands:").skip(1);
    let names = commands.take_while(|line| !line.is_empty()).filter_map(|line| {
        // Continuation lines are indented further.
        line.strip_prefix("  ")?.split(' ').next().filter(|name| !["", "help"].contains(name))
    });
    let mut missing = Vec::new();
    for name in names {
        // A benchmark's rows are its own row and the following ones with an empty first cell.
        let rows = page.lines().skip_while(|line| !line.starts_with(&format!("| `{name}` | ")));
        let more = rows.clone().skip(1).take_while(|line| line.starts_with("| | "));
        let rows: String = rows.take(1).chain(more).collect();
        let help = help(&[name]);
        let flags = help.lines().map(str::trim).filter(|line| line.starts_with("--"));
        let flags = flags.filter_map(|line| line.split([' ', '[']).next());
        let common = ["--dir", "--json", "--probe-seconds", "--record"];
        for flag in flags.filter(|flag| !common.contains(flag)).chain([""]) {
            if rows.is_empty() || !rows.contains(&format!("`{flag}")) {
                missing.push(format!("{name} {flag}"));
            }
        }
    }
    assert!(missing.is_empty(), "docs/internals/benchmarking.md lacks {missing:?}");
}

#[test]
fn charts_match_recorded_results() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/performance");
    let files = |dir: &Path, ending: &str| {
        let files = std::fs::read_dir(dir)
            .expect("the directory is readable")
            .map(|file| file.expect("a file").path());
        let mut files: Vec<_> =
            files.filter(|file| file.extension().is_some_and(|it| it == ending)).collect();
        files.sort();
        files
    };
    let drawn = tempfile::tempdir().expect("a temporary directory");
    let mut chart = Command::new(BENCH);
    chart.arg("chart").args(files(&dir, "jsonl")).arg("--out").arg(drawn.path());
    let output = chart.output().expect("started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let pictures = |dir: &Path| -> Vec<_> {
        let read = |file: &std::path::PathBuf| std::fs::read_to_string(file).expect("a file");
        let named =
            |file: std::path::PathBuf| (file.file_name().map(ToOwned::to_owned), read(&file));
        files(dir, "svg").into_iter().map(named).collect()
    };
    let (there, now) = (pictures(&dir), pictures(drawn.path()));
    assert!(!now.is_empty());
    assert!(
        there == now,
        "the charts are out of date; run `bench chart docs/performance/*.jsonl --out \
         docs/performance`"
    );
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn sim_runs_for_given_duration() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (report, failures) = (dir.path().join("report.md"), dir.path().join("failures.txt"));
        let line = format!(
            "--scenario snapshot --hours 0.0003 --threads 2 --json --report {} --failures {}",
            report.display(),
            failures.display()
        );
        let (rows, good) = sim(&line);
        assert!(good && rows.len() == 1, "{rows:?}");
        assert!(
            rows[0]["seeds"].as_u64() >= Some(100),
            "each process runs its first seeds: {rows:?}"
        );
        assert!(rows[0]["acked"].as_u64() > Some(0), "{rows:?}");
        let all = "(all seeds)";
        assert_eq!(
            rows[0]["marks"][all][all], rows[0]["seeds"],
            "worker processes report their marks: {rows:?}"
        );
        let page = std::fs::read_to_string(report).expect("a report");
        assert!(page.contains("**0 violations**") && page.contains("\n| snapshot | "), "{page}");
        assert!(!failures.exists(), "nothing failed");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn crash_detects_planted_bugs_on_three_nodes() {
        for (plant, field) in [("lose", "lost"), ("duplicate", "duplicated"), ("differ", "other")] {
            let (result, _) = crash_fails(&format!("--nodes 3 --trials 2 --plant {plant}"), field);
            assert_eq!(result["replicas_equal"], plant != "differ", "{plant}: {result}");
        }
    }

    /// A seed produces the same run in any process and when run twice, and several processes
    /// together report the same as one.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn sim_results_are_independent_of_process_count() {
        let [one, several] = ["--twice", "--per-process 2"].map(|how| {
            let (mut rows, good) = sim(&format!("--seed 5 --seeds 3 --hashes --json {how}"));
            assert!(good && rows.len() == duractor_lab::what::What::all().count(), "{rows:?}");
            rows.iter_mut().for_each(|row| drop(row["seeds_per_s"].take()));
            rows
        });
        assert!(one.iter().all(|row| row["seeds"] == 3), "{one:?}");
        assert_eq!(one, several);
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn bench_backup_compares_setups_and_restores() {
        let line = "backup --callers 4 --rounds 2 --window-seconds 0.05 --events 2000";
        let rows = results(BENCH, &format!("{line} --probe-seconds 0.02 --json"));
        let [plain, archived, encrypted, restore] = &rows[..] else { panic!("{rows:?}") };
        assert_eq!(plain["kept"].as_f64(), Some(1.0));
        for value in [&archived["kept"], &encrypted["kept"], &restore["restored_per_s"]] {
            assert!(value.as_f64() > Some(0.0), "{rows:?}");
        }
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn failover() {
        let line = "failover --trials 2 --graceful 1 --shards 3";
        let fields = "trials p50_ms p99_ms worst_ms graceful_worst_ms events_per_s";
        let results = bench(line, 1, fields);
        assert_eq!(results[0]["trials"], 2, "{results:?}");
        assert!(results[0]["p50_ms"].as_f64() > Some(0.0), "{results:?}");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn handoff() {
        let line = "handoff --moves 3 --callers 2 --entities 20 --shards 3 --deadline-s 30";
        let fields = "moves gap_p50_ms gap_p99_ms worst_ms errors asks_per_s";
        let results = bench(line, 1, fields);
        assert_eq!(results[0]["errors"], 0, "{results:?}");
        assert!(results[0]["asks_per_s"].as_f64() > Some(0.0), "{results:?}");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn commands() {
        let line = "commands --entities 200 --callers 4 --keys zipf --features all --seconds 0.2 \
                    --during compaction,split,full-backup";
        for result in bench(line, 4, "commands_per_s p999_ms elections catch_up_ms") {
            assert!(result["commands_per_s"].as_f64() > Some(0.0), "{result}");
        }
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn steady() {
        let line = "steady --seconds 3 --window-seconds 0.5 --entities 50 --callers 6";
        let results = results(BENCH, &format!("{line} --probe-seconds 0.02 --json"));
        let has = |row: &Value, field: &str| row[field].as_f64() > Some(0.0);
        assert!(results[..6].iter().all(|row| has(row, "rss_mb")), "{results:?}");
        assert!(has(&results[results.len() - 1], "last_over_first"), "{results:?}");
        let writer = results.iter().find(|row| row["thread"] == "duractor-log");
        let is_counted = writer.is_some_and(|row| has(row, "written_bytes"));
        assert_eq!(is_counted, cfg!(target_os = "linux"), "{results:?}");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn watchers() {
        let line = "commands --entities 200 --callers 4 --watchers 30 --seconds 0.2";
        let results = bench(line, 4, "nodes");
        assert!(results[3]["kept"].as_f64() > Some(0.0), "{results:?}");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn idle() {
        bench("idle --shards 1,3 --seconds 0.2 --insecure", 2, "cpu_percent us_per_group");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn crash_transfers_conserve_money() {
        let result = crash_passes("--nodes 3 --scenario transfer");
        assert!(result["nodes"] == 3 && result["acked"].as_u64() > Some(0), "{result}");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn crash_detects_planted_transfer_bugs() {
        for (plant, says) in [("lose", "is lost"), ("duplicate", "transfer")] {
            let line = format!("--nodes 3 --scenario transfer --trials 4 --plant {plant}");
            let (_, notes) = crash_fails(&line, "other");
            assert!(notes.contains(says), "{line}: {notes}");
        }
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn crash_passes_on_three_nodes() {
        let result = crash_passes("--nodes 3");
        assert!(result["nodes"] == 3 && result["acked"].as_u64() > Some(0), "{result}");
        assert_eq!(result["replicas_equal"], true, "{result}");
    }
}
