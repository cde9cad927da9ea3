//! The shipped alert rules, evaluated on the metrics of real nodes in each kind of deployment.
//!
//! The nodes are scraped once a second. `promtool` replays those scrapes, and continues the last one
//! for as long as the rules need, so no test waits for a rule's `for`.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::UNIX_EPOCH,
};

use super::{postgres_server::PostgresServer, prometheus::shipped};
use crate::prelude::*;

/// The alerts that depend on the speed and the free space of the machine that runs the test.
const OF_THE_MACHINE: &str = "DuractorDiskAlmostFull|DuractorSlowCommands|DuractorSlowDisk";
/// The warnings about a cluster that has lost a node.
const ONE_DOWN: [&str; 2] = ["NodeDown", "PeerUnreachable"];
/// The jobs of the cluster under test, and of its primary site if it is a standby.
const JOBS: [&str; 2] = ["duractor", "duractor-primary"];

/// The value of each series at one time.
type Scrape = BTreeMap<String, f64>;

/// The names of alerts, without `Duractor`. Those of a primary site end with `-primary`.
#[derive(Debug, Default)]
struct Fired {
    critical: BTreeSet<String>,
    warnings: BTreeSet<String>,
}

impl Fired {
    fn is_empty(&self) -> bool {
        self.critical.is_empty() && self.warnings.is_empty()
    }
}

/// Returns the alerts that fire at any time, if the scrapes are `step_s` seconds apart and the last
/// one is repeated `more` times. The series that `grows` selects keep their latest rate meanwhile.
async fn evaluate(
    scrapes: &[Scrape],
    (step_s, more): (usize, usize),
    grows: impl Fn(&str) -> bool,
) -> Fired {
    let input = |series: &String| {
        let values = Vec::from_iter(scrapes.iter().map(|scrape| scrape.get(series)));
        let show = |value: &Option<&f64>| value.map_or("stale".to_owned(), f64::to_string);
        let mut text = Vec::from_iter(values.iter().map(show)).join(" ");
        if let [.., Some(before), Some(last)] = values[..] {
            let growth = if grows(series) { last - before } else { 0.0 };
            text += &format!("{growth:+}x{more}");
        }
        json!({ "series": series, "values": text })
    };
    let all: BTreeSet<_> = scrapes.iter().flat_map(Scrape::keys).collect();
    let firing = format!(r#"ALERTS{{alertstate="firing", alertname!~"{OF_THE_MACHINE}"}}"#);
    let query = json!({
        "expr": format!("count by (alertname, job, severity) (last_over_time({firing}[1d]))"),
        "eval_time": format!("{}s", step_s * (scrapes.len() - 1 + more)),
    });
    let (step, input) = (format!("{step_s}s"), Vec::from_iter(all.into_iter().map(input)));
    let test = json!({ "interval": step, "input_series": input, "promql_expr_test": [query] });
    let rules = shipped("alerts.yml");
    let file = tempfile::NamedTempFile::new().unwrap();
    let tests = json!({ "rule_files": [rules], "evaluation_interval": step, "tests": [test] });
    fs::write(&file, tests.to_string()).unwrap();
    let (is_ok, text) =
        run(Command::new("promtool").args(["test", "rules"]).arg(file.path())).await;

    // The test expects no alert, so its failure lists those that fired.
    let mut fired = Fired::default();
    for labels in text.split(r#"{alertname="Duractor"#).skip(1) {
        let site = if labels.contains(JOBS[1]) { "-primary" } else { "" };
        let is_critical = labels.contains(r#"severity="critical""#);
        let names = if is_critical { &mut fired.critical } else { &mut fired.warnings };
        names.insert(format!("{}{site}", labels.split('"').next().unwrap()));
    }
    assert_eq!(is_ok, fired.is_empty(), "{text}");
    fired
}

/// Prepares a cluster with backups, or a standalone node if there is only one on the log.
fn prepare(count: usize, database: Option<&PostgresServer>) -> Cluster {
    let mut cluster = match database {
        Some(database) => members(count, &[("DURACTOR_JOURNAL_URL", &database.url())]),
        None if count == 1 => standalone(&[]),
        // The first node's command can then be repeated, although it has `--bootstrap`.
        None => members(count, &[("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", &count.to_string())]),
    };
    let backups = format!("file://{}/backups", cluster.dir.path().display());
    cluster.set(&[("DURACTOR_BACKUP_URL", &backups)], &[]);
    cluster
}

/// Returns the findings of `duractor doctor` that do not depend on the machine.
async fn doctor(admin: SocketAddr) -> Vec<Value> {
    let (_, text) = duractor(".".as_ref(), &format!("--at http://{admin} doctor --json")).await;
    let report: Value =
        serde_json::Deserializer::from_str(&text).into_iter().next().unwrap().expect(&text);
    let mut findings = report["findings"].as_array().unwrap().clone();
    let of_the_machine = ["disk-space", "file-limit", "fsync-speed", "machines"];
    findings.retain(|it| !of_the_machine.iter().any(|check| it["check"] == *check));
    findings
}

/// The clusters of [`JOBS`], and their scrapes.
struct Deployment {
    clusters: Vec<Cluster>,
    /// The failures that the first cluster survives while it is healthy.
    survives: u32,
    scrapes: RefCell<Vec<Scrape>>,
    rules: String,
}

impl Deployment {
    /// Starts the clusters, and checks that neither they nor a rolling restart fire an alert.
    async fn check(mut clusters: Vec<Cluster>, survives: u32) -> Self {
        clusters.iter_mut().rev().for_each(|cluster| cluster.spawn().unwrap());
        let rules = fs::read_to_string(shipped("alerts.yml")).unwrap();
        let mut this = Self { clusters, survives, scrapes: RefCell::default(), rules };
        this.until_healthy().await;
        this.expect(&[], &[]).await;
        for at in 0..this.clusters[0].len() {
            this.restart(at).await;
        }
        this.scrape().await;
        // A burst stays in a rate for 5 minutes.
        let is_load = |series: &str| series.starts_with("duractor_commands_accepted_total");
        let fired = evaluate(this.scrapes.get_mut(), (1, 330), is_load).await;
        assert!(fired.is_empty(), "a restart fired {fired:?}");
        this.expect(&[], &[]).await;
        this
    }

    /// Places an order at each node of the primary, and scrapes all nodes. Takes a second or more.
    async fn scrape(&self) {
        let second = Duration::from_secs(1);
        let (interval, mut scrape) = (sleep(second), Scrape::new());
        let order = order_of("ann");
        let now = UNIX_EPOCH.elapsed().unwrap();
        let place = async |&Server { service: address, .. }: &Server| {
            let (url, key) = (format!("http://{address}/orders"), format!("{address}{now:?}"));
            attempt(&Method::POST, &url, &key, &order, second).await
        };
        join_all(self.clusters.last().unwrap().iter().map(place)).await;
        for (cluster, job) in self.clusters.iter().zip(JOBS) {
            for node in cluster.iter() {
                let target = format!(r#"job="{job}",instance="{}""#, node.admin);
                let metrics = node.get("/metrics").await;
                scrape.insert(format!("up{{{target}}}"), metrics.is_string().into());
                let lines = metrics.as_str().unwrap_or_default().lines();
                for line in lines.filter(|line| line.starts_with("duractor_")) {
                    let (series, value) = line.rsplit_once(' ').unwrap();
                    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                    // The time in `promtool` starts at 0.
                    let start =
                        if name.ends_with("_timestamp_seconds") { now.as_secs() } else { 0 };
                    if self.rules.contains(name) {
                        let value = value.parse::<f64>().unwrap() - start as f64;
                        scrape.insert(format!("{name}{{{target},{labels}"), value);
                    }
                }
            }
        }
        self.scrapes.borrow_mut().push(scrape);
        interval.await;
    }

    async fn until_healthy(&self) {
        let began = Instant::now();
        loop {
            self.scrape().await;
            let status = self.clusters[0][0].get(STATUS).await;
            let ready = status["nodes"].as_array().into_iter().flatten();
            if ready.filter(|node| node["ready"] == true).count() == self.clusters[0].len()
                && status["health"] == "healthy"
                && status["failures_survived"] == self.survives
            {
                return;
            }
            assert!(began.elapsed() < PATIENCE, "the cluster is not healthy: {status}");
        }
    }

    /// Restarts a node, and checks that `duractor doctor` has no complaint as soon as it is ready.
    async fn restart(&mut self, at: usize) {
        let scrape_forever = async |this: &Self| loop {
            this.scrape().await;
        };
        tokio::select! {
            biased;
            stopped = self.clusters[0][at].terminate() => stopped.unwrap(),
            () = scrape_forever(self) => {}
        }
        self.scrape().await;
        self.clusters[0][at].spawn().unwrap();
        let node = &self.clusters[0][at];
        let mut findings = tokio::select! {
            biased;
            findings = async { until_ready(node).await; doctor(node.admin).await } => findings,
            () = scrape_forever(self) => unreachable!(),
        };
        findings.retain(|it| self.survives > 0 || it["check"] != "failure-tolerance");
        assert!(findings.is_empty(), "{findings:?}");
        self.until_healthy().await;
    }

    async fn kill(&self, cluster: usize, at: usize) {
        self.clusters[cluster][at].kill().await.unwrap();
    }

    /// Waits for a state that, if it lasted for 7 hours, would fire exactly these critical alerts
    /// and at least these warnings. Without any, it must fire nothing. No other critical alert may
    /// fire on the way there.
    async fn expect(&mut self, critical: &[&str], warnings: &[&str]) {
        let critical = BTreeSet::from_iter(critical.iter().map(ToString::to_string));
        let is_healthy = critical.is_empty() && warnings.is_empty();
        let grows = |series: &str| {
            let is_lag = !is_healthy && series.starts_with("duractor_site_lag_seconds");
            is_lag || series.contains("_total{")
        };
        let began = Instant::now();
        loop {
            self.scrape().await;
            self.scrape().await;
            let latest = self.scrapes.get_mut().last_chunk::<2>().unwrap();
            let fired = evaluate(latest, (120, 210), grows).await;
            let has_warnings = warnings.iter().all(|it| fired.warnings.contains(*it));
            if fired.critical == critical && has_warnings && fired.is_empty() == is_healthy {
                println!("after {:?}: {fired:?}", began.elapsed());
                break;
            }
            assert!(began.elapsed() < PATIENCE, "expected {critical:?}, {warnings:?}: {fired:?}");
        }
        if !is_healthy {
            let fired = evaluate(self.scrapes.get_mut(), (1, 0), |_| false).await;
            assert!(fired.critical.is_subset(&critical), "{fired:?}");
        }
        let scrapes = self.scrapes.get_mut();
        scrapes.drain(..scrapes.len() - 2);
    }
}

#[tokio::test]
#[ignore = "needs promtool; .ci/servers installs it"]
async fn standalone_node() {
    let mut deployment = Deployment::check(vec![prepare(1, None)], 0).await;
    deployment.kill(0, 0).await;
    deployment.expect(&["ClusterDown"], &["NodeDown"]).await;
}

#[tokio::test]
#[ignore = "needs promtool and PostgreSQL; .ci/servers installs them"]
async fn single_node_on_postgres() {
    let mut database = PostgresServer::start().await;
    let mut deployment = Deployment::check(vec![prepare(1, Some(&database))], 0).await;
    database.kill();
    deployment.expect(&["ClusterDown", "ShardWithoutLeader"], &["NodeNotReady"]).await;
}

#[tokio::test]
#[ignore = "needs promtool; .ci/servers installs it"]
async fn three_nodes_on_the_log() {
    let mut deployment = Deployment::check(vec![prepare(3, None)], 1).await;
    deployment.kill(0, 0).await;
    deployment.expect(&[], &[&ONE_DOWN[..], &["NoFailureSurvived"]].concat()).await;
    deployment.kill(0, 1).await;
    deployment.expect(&["ClusterDown", "QuorumLost", "ShardWithoutLeader"], &ONE_DOWN).await;
}

#[tokio::test]
#[ignore = "needs promtool and PostgreSQL; .ci/servers installs them"]
async fn three_nodes_on_postgres() {
    let mut database = PostgresServer::start().await;
    let mut deployment = Deployment::check(vec![prepare(3, Some(&database))], 2).await;
    deployment.kill(0, 0).await;
    deployment.kill(0, 1).await;
    deployment.expect(&[], &[&ONE_DOWN[..], &["NoFailureSurvived"]].concat()).await;
    database.kill();
    deployment.expect(&["ClusterDown", "ShardWithoutLeader"], &["NodeNotReady"]).await;
}

#[tokio::test]
#[ignore = "needs promtool; .ci/servers installs it"]
async fn two_nodes_with_a_witness() {
    let witness = tempfile::tempdir().unwrap();
    let url = format!("file://{}", witness.path().display());
    let mut cluster = prepare(2, None);
    cluster.set(&[("DURACTOR_WITNESS_URL", &url)], &[]);
    let mut deployment = Deployment::check(vec![cluster], 1).await;
    deployment.kill(0, 0).await;
    deployment.expect(&[], &[&ONE_DOWN[..], &["NoFailureSurvived"]].concat()).await;
    deployment.kill(0, 1).await;
    deployment.expect(&["ClusterDown"], &["NodeDown"]).await;
}

/// Checks a standby, whose primary is a standalone node.
async fn check_standby(nodes: usize, database: Option<&PostgresServer>) {
    let (mut primary, mut standby) = (prepare(1, None), prepare(nodes, database));
    connect_sites([(&mut primary, "east", ""), (&mut standby, "west", "east")]);
    let mut deployment = Deployment::check(vec![standby, primary], 1).await;
    deployment.kill(1, 0).await;
    deployment.expect(&["ClusterDown-primary"], &["SiteLagging", "SiteFailing"]).await;
    deployment.clusters[1][0].spawn().unwrap();
    let standby = &deployment.clusters[0][0];
    let has_recovered = async || standby.get("/api/v1/site").await["problems"] == json!([]);
    until("the standby follows again", has_recovered).await;
    assert_eq!(doctor(standby.admin).await, Vec::<Value>::new());
}

#[tokio::test]
#[ignore = "needs promtool; .ci/servers installs it"]
async fn standby_on_the_log() {
    check_standby(3, None).await;
}

#[tokio::test]
#[ignore = "needs promtool and PostgreSQL; .ci/servers installs them"]
async fn standby_on_postgres() {
    check_standby(2, Some(&PostgresServer::start().await)).await;
}
