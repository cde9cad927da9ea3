//! The trial loop that all scenarios share, and its report.

use std::{fs, process::ExitCode};

use duractor_lab::process::Setup;

use crate::{cli::name, prelude::*, tool::progress_bar};

/// A system under test and its expected contents. It is reused for `--rounds` trials.
pub(crate) trait Fixture: Sized {
    /// The name of the fixture's directory.
    const DIR: &str;

    /// Sets the system up in an empty directory.
    async fn start(args: &Args, dir: &Path, rng: &mut Rng) -> Result<Self>;

    /// Runs trial number `run`. An error counts as a violation.
    async fn trial(
        &mut self,
        args: &Args,
        run: u32,
        rng: &mut Rng,
        results: &mut Results,
    ) -> Result;

    /// Returns the fixture's cluster, if it has one.
    fn cluster(&self) -> Option<&Cluster> {
        None
    }
}

/// The results of all trials so far. Only `findings` applies to a single node.
#[derive(Default)]
pub(crate) struct Results {
    pub findings: Findings,
    /// Number of times that each fault was injected.
    pub faults: BTreeMap<&'static str, u64>,
    /// Longest time from healing until the cluster was available again.
    pub slowest: Duration,
    /// Whether no replicas differed, or `None` if the scenario does not compare them.
    pub replicas_equal: Option<bool>,
}

/// Runs trials until all have passed or one finds a violation, and prints the result.
///
/// The last fixture's directory is left in `dir` for the caller to remove.
pub(crate) async fn run<F: Fixture>(args: &Args, dir: &Path) -> Result<ExitCode> {
    let seed = args.seed.unwrap_or_else(|| Env::production().entropy.next_u64() >> 16);
    if !args.json {
        println!("seed {seed}");
    }
    let template = "{spinner} {pos}/{len} kills [{bar:30}] {elapsed}, {msg}";
    let bar = progress_bar(Some(args.trials), template);
    let dir = dir.join(F::DIR);
    let (began, mut rng, mut results) = (Instant::now(), Rng::new(seed), Results::default());
    let mut trials = 0;
    while trials < args.trials && results.findings.is_clean() {
        if trials > 0 {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir(&dir)?;
        let mut fixture = F::start(args, &dir, &mut rng).await?;
        let end = args.trials.min(trials.saturating_add(args.rounds.max(1)));
        while trials < end && results.findings.is_clean() {
            let outcome = fixture.trial(args, trials as u32, &mut rng, &mut results).await;
            record(trials, outcome, fixture.cluster(), &mut results.findings).await;
            trials += 1;
            bar.set_message(format!("{} acknowledged", results.findings.acked));
            bar.inc(1);
        }
        if let Some(cluster) = fixture.cluster()
            && let Err(failure) = cluster.shutdown().await
        {
            results.findings.other(|| format!("shutting down the cluster: {failure}"));
        }
    }
    bar.finish_and_clear();
    report(args, seed, trials, &results, began.elapsed());
    Ok(if results.findings.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Records a trial's failure, and the nodes that exited on their own during it.
async fn record(trial: u64, outcome: Result, cluster: Option<&Cluster>, findings: &mut Findings) {
    if let Err(failure) = outcome {
        let statuses = match cluster {
            Some(cluster) => cluster.statuses().await,
            None => String::new(),
        };
        findings.other(|| format!("trial {trial}: {failure}{statuses}"));
    }
    if let Some(cluster) = cluster {
        for (node, how) in cluster.fallen().await {
            findings.other(|| format!("trial {trial}: node {node} exited on its own with {how}"));
        }
    }
}

/// Returns the setup of a cluster with a random shard count and random log settings.
pub(crate) fn cluster_setup(args: &Args, dir: &Path, rng: &mut Rng) -> Result<Setup> {
    let mut setup = Setup::new(dir)?;
    setup.nodes = args.nodes;
    setup.shards = 1 + rng.below(6) as u16;
    setup.proxied = true;
    setup.segment_bytes = Some(64 << (10 + 2 * rng.below(4)));
    setup.fan_in = Some(2 + rng.index(3));
    setup.plant = args.plant.map(name);
    Ok(setup)
}

fn report(args: &Args, seed: u64, trials: u64, results: &Results, took: Duration) {
    let Results { findings, faults, slowest, replicas_equal } = results;
    let (is_cluster, slowest_ms) = (args.nodes != 1, slowest.as_millis() as u64);
    let Findings { acked, lost, duplicated, other, notes } = findings;
    let seconds = (took.as_secs_f64() * 10.0).round() / 10.0;
    let target = name(args.target);
    if args.json {
        let mut result = serde_json::json!({
            "target": target, "nodes": args.nodes, "trials": trials, "acked": acked, "lost": lost,
            "duplicated": duplicated, "other": other, "seed": seed, "seconds": seconds,
        });
        if is_cluster {
            result["scenario"] = name(args.scenario).into();
            result["replicas_equal"] = (*replicas_equal).into();
            result["faults"] = serde_json::json!(faults);
            result["slowest_ms"] = slowest_ms.into();
        }
        println!("{result}");
    } else {
        let what = if is_cluster { "trials" } else { "kills" };
        println!(
            "{trials} {what} in {seconds} s: {acked} events acknowledged, {lost} lost, \
             {duplicated} duplicated, {other} other violations"
        );
        if is_cluster {
            let equal = match replicas_equal {
                Some(true) => "equal",
                Some(false) => "NOT EQUAL",
                None => "not compared",
            };
            println!("replicas {equal}; available again after at most {slowest_ms} ms; {faults:?}");
        }
    }
    for note in notes {
        eprintln!("crash: {note}");
    }
    if !findings.is_clean() {
        let scenario = name(args.scenario);
        let (nodes, rounds, trials) = (args.nodes, args.rounds, args.trials);
        let plant = args.plant.map_or(String::new(), |plant| format!(" --plant {}", name(plant)));
        eprintln!(
            "crash: run again with: crash --target {target} --scenario {scenario} --nodes \
             {nodes} --trials {trials} --rounds {rounds} --seed {seed}{plant}"
        );
    }
}
