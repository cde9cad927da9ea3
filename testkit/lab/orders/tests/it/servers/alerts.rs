//! The shipped alert rules, evaluated on the metrics of real nodes in each kind of deployment.
//!
//! The nodes are scraped once a second. `promtool` replays those scrapes, and continues the last one
//! for as long as the rules need, so no test waits for a rule's `for`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::UNIX_EPOCH,
};

use super::{
    Cluster, PATIENCE, TOKEN, attempt, eventually, postgres_server::PostgresServer,
    prometheus::shipped, request, until,
};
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
    let mut command = Command::new("promtool");
    let output = command.args(["test", "rules"]).arg(file.path()).kill_on_drop(true).output();
    let output = timeout(PATIENCE, output).await.unwrap().expect("promtool is on PATH");

    // The test expects no alert, so its failure lists those that fired.
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let mut fired = Fired::default();
    for labels in text.split(r#"{alertname="Duractor"#).skip(1) {
        let site = if labels.contains(JOBS[1]) { "-primary" } else { "" };
        let is_critical = labels.contains(r#"severity="critical""#);
        let names = if is_critical { &mut fired.critical } else { &mut fired.warnings };
        names.insert(format!("{}{site}", labels.split('"').next().unwrap()));
    }
    assert_eq!(output.status.success(), fired.is_empty(), "{text}");
    fired
}

/// Starts a cluster with backups, or a standalone node if there is only one on the log.
fn start(
    ports: &[SocketAddr],
    database: Option<&PostgresServer>,
    more: &[(&str, &str)],
) -> Cluster {
    let mut cluster = Cluster::prepare(ports, &[], &[]);
    let (dir, count) = (cluster.dir.path(), cluster.commands.len());
    if count == 1 && database.is_none() {
        let (service, admin) = (cluster.service[0].to_string(), cluster.admin[0].to_string());
        let mut command = process::orders(&["serve", "--listen", &service, "--admin", &admin]);
        command.arg("--data").arg(dir.join("data")).stdout(Stdio::null());
        command.env("DURACTOR_ADMIN_TOKEN", TOKEN);
        cluster.commands[0] = command;
    } else {
        for command in &mut cluster.commands {
            match database {
                Some(database) => command.env("DURACTOR_JOURNAL_URL", database.url()),
                // The first node's command can then be repeated, although it has `--bootstrap`.
                None => command.env("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", count.to_string()),
            };
        }
    }
    for command in &mut cluster.commands {
        command.env("DURACTOR_BACKUP_URL", format!("file://{}/backups", dir.display()));
        command.env("RUST_LOG", "warn,openraft=error,ractor_cluster=error");
        cluster.processes.push(command.envs(more.iter().copied()).spawn().unwrap());
    }
    cluster
}

async fn get(admin: SocketAddr, path: &str) -> Option<Value> {
    let url = format!("http://{admin}{path}");
    let (status, body) = request(Method::GET, &url, &Value::Null).await?;
    status.is_success().then_some(body)
}

/// Returns the findings of `duractor doctor` that do not depend on the machine.
async fn doctor(admin: SocketAddr) -> Vec<Value> {
    let mut command =
        Command::new(Path::new(env!("CARGO_BIN_EXE_orders")).with_file_name("duractor"));
    command.args(["--at", &format!("http://{admin}"), "doctor", "--json"]);
    let output = command.env("DURACTOR_ADMIN_TOKEN", TOKEN).output().await;
    let output = output.expect("`cargo test --workspace` builds the `duractor` binary");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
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
    scrapes: Vec<Scrape>,
    rules: String,
}

impl Deployment {
    /// Checks that the healthy clusters fire no alert, and that a rolling restart fires none.
    async fn check(clusters: Vec<Cluster>, survives: u32) -> Self {
        let rules = fs::read_to_string(shipped("alerts.yml")).unwrap();
        let mut this = Self { clusters, survives, scrapes: Vec::new(), rules };
        this.until_healthy().await;
        this.expect(&[], &[]).await;
        for at in 0..this.clusters[0].processes.len() {
            this.restart(at).await;
        }
        this.scrape().await;
        // A burst stays in a rate for 5 minutes.
        let is_load = |series: &str| series.starts_with("duractor_commands_accepted_total");
        let fired = evaluate(&this.scrapes, (1, 330), is_load).await;
        assert!(fired.is_empty(), "a restart fired {fired:?}");
        this.expect(&[], &[]).await;
        this
    }

    /// Places an order at each node of the primary, and scrapes all nodes. Takes a second or more.
    async fn scrape(&mut self) {
        let second = Duration::from_secs(1);
        let (interval, mut scrape) = (sleep(second), Scrape::new());
        let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": 100 });
        let order = json!({ "customer": "ann", "lines": [line] });
        let now = UNIX_EPOCH.elapsed().unwrap();
        let place = async |address| {
            let (url, key) = (format!("http://{address}/orders"), format!("{address}{now:?}"));
            attempt(&Method::POST, &url, &key, &order, second).await
        };
        join_all(self.clusters.last().unwrap().service.iter().map(place)).await;
        for (cluster, job) in self.clusters.iter().zip(JOBS) {
            for admin in &cluster.admin {
                let target = format!(r#"job="{job}",instance="{admin}""#);
                let metrics = get(*admin, "/metrics").await;
                scrape.insert(format!("up{{{target}}}"), metrics.is_some().into());
                let lines = metrics.iter().flat_map(|it| it.as_str().unwrap().lines());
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
        self.scrapes.push(scrape);
        interval.await;
    }

    async fn until_healthy(&mut self) {
        let began = Instant::now();
        loop {
            self.scrape().await;
            let status = get(self.clusters[0].admin[0], "/api/v1/cluster/status").await;
            let status = status.unwrap_or_default();
            let ready = status["nodes"].as_array().into_iter().flatten();
            if ready.filter(|node| node["ready"] == true).count() == self.clusters[0].admin.len()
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
        let (began, admin) = (Instant::now(), self.clusters[0].admin[at]);
        self.clusters[0].signal(at, "-TERM").await;
        while self.clusters[0].processes[at].try_wait().unwrap().is_none() {
            assert!(began.elapsed() < PATIENCE, "the node does not stop");
            self.scrape().await;
        }
        self.scrape().await;
        self.clusters[0].restart(at);
        let examine = async {
            eventually("the node is ready", async || get(admin, "/readyz").await).await;
            doctor(admin).await
        };
        let scrape = async {
            loop {
                self.scrape().await;
            }
        };
        let mut findings =
            tokio::select! { findings = examine => findings, never = scrape => never };
        findings.retain(|it| self.survives > 0 || it["check"] != "failure-tolerance");
        assert!(findings.is_empty(), "{findings:?}");
        self.until_healthy().await;
    }

    async fn kill(&mut self, cluster: usize, at: usize) {
        self.clusters[cluster].processes[at].kill().await.unwrap();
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
            let latest = &self.scrapes[self.scrapes.len() - 2..];
            let fired = evaluate(latest, (120, 210), grows).await;
            let has_warnings = warnings.iter().all(|it| fired.warnings.contains(*it));
            if fired.critical == critical && has_warnings && fired.is_empty() == is_healthy {
                println!("after {:?}: {fired:?}", began.elapsed());
                break;
            }
            assert!(began.elapsed() < PATIENCE, "expected {critical:?}, {warnings:?}: {fired:?}");
        }
        if !is_healthy {
            let fired = evaluate(&self.scrapes, (1, 0), |_| false).await;
            assert!(fired.critical.is_subset(&critical), "{fired:?}");
        }
        self.scrapes.drain(..self.scrapes.len() - 2);
    }
}

fn ports(nodes: usize) -> Vec<SocketAddr> {
    free_addresses(3 * nodes).unwrap()
}

#[tokio::test]
#[ignore = "needs promtool; .ci/servers installs it"]
async fn standalone_node() {
    let mut deployment = Deployment::check(vec![start(&ports(1), None, &[])], 0).await;
    deployment.kill(0, 0).await;
    deployment.expect(&["ClusterDown"], &["NodeDown"]).await;
}

#[tokio::test]
#[ignore = "needs promtool and PostgreSQL; .ci/servers installs them"]
async fn single_node_on_postgres() {
    let mut database = PostgresServer::start().await;
    let mut deployment = Deployment::check(vec![start(&ports(1), Some(&database), &[])], 0).await;
    database.kill();
    deployment.expect(&["ClusterDown", "ShardWithoutLeader"], &["NodeNotReady"]).await;
}

#[tokio::test]
#[ignore = "needs promtool; .ci/servers installs it"]
async fn three_nodes_on_the_log() {
    let mut deployment = Deployment::check(vec![start(&ports(3), None, &[])], 1).await;
    deployment.kill(0, 0).await;
    deployment.expect(&[], &[&ONE_DOWN[..], &["NoFailureSurvived"]].concat()).await;
    deployment.kill(0, 1).await;
    deployment.expect(&["ClusterDown", "QuorumLost", "ShardWithoutLeader"], &ONE_DOWN).await;
}

#[tokio::test]
#[ignore = "needs promtool and PostgreSQL; .ci/servers installs them"]
async fn three_nodes_on_postgres() {
    let mut database = PostgresServer::start().await;
    let mut deployment = Deployment::check(vec![start(&ports(3), Some(&database), &[])], 2).await;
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
    let cluster = start(&ports(2), None, &[("DURACTOR_WITNESS_URL", &url)]);
    let mut deployment = Deployment::check(vec![cluster], 1).await;
    deployment.kill(0, 0).await;
    deployment.expect(&[], &[&ONE_DOWN[..], &["NoFailureSurvived"]].concat()).await;
    deployment.kill(0, 1).await;
    deployment.expect(&["ClusterDown"], &["NodeDown"]).await;
}

/// Checks a standby, whose primary is a standalone node.
async fn check_standby(nodes: usize, database: Option<&PostgresServer>) {
    let ports = ports(1 + nodes);
    let (east, west) = ports.split_at(3);
    let peers = format!("east=http://{},west=http://{}", east[2], west[2 * nodes]);
    let site = |name, follow| {
        [
            ("DURACTOR_SITE_NAME", name),
            ("DURACTOR_SITE_FOLLOW", follow),
            ("DURACTOR_SITE_PEERS", peers.as_str()),
            ("DURACTOR_SITE_TOKEN", TOKEN),
        ]
    };
    let primary = start(east, None, &site("east", ""));
    let standby = start(west, database, &site("west", "east"));
    let mut deployment = Deployment::check(vec![standby, primary], 1).await;
    deployment.kill(1, 0).await;
    deployment.expect(&["ClusterDown-primary"], &["SiteLagging", "SiteFailing"]).await;
    deployment.clusters[1].restart(0);
    let standby = deployment.clusters[0].admin[0];
    let has_recovered =
        async || get(standby, "/api/v1/site").await.unwrap()["problems"] == json!([]);
    until("the standby follows again", has_recovered).await;
    assert_eq!(doctor(standby).await, Vec::<Value>::new());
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
