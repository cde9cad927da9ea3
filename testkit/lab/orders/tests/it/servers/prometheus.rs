//! A real Prometheus with the files in `examples/deploy/monitoring`.

use std::{collections::BTreeSet, path::PathBuf};

use crate::prelude::*;

/// The alerts that depend on the speed and the free space of the machine that runs the test.
const OF_THE_MACHINE: [&str; 4] = [
    "DuractorDiskAlmostFull",
    "DuractorFrequentLeaderChanges",
    "DuractorSlowCommands",
    "DuractorSlowDisk",
];

pub(super) fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/deploy/monitoring").join(name)
}

fn read(name: &str) -> String {
    fs::read_to_string(shipped(name)).unwrap()
}

async fn promtool(args: &[&str], dir: &Path, input: Stdio) {
    let (is_ok, text) =
        run(Command::new("promtool").args(args).current_dir(dir).stdin(input)).await;
    assert!(is_ok, "promtool {args:?}: {text}");
}

/// Replaces the value of each line of YAML that has one of these keys.
fn with_values(yaml: &str, values: &[(&str, &str)]) -> String {
    let replace = |line: &str| {
        let key = line.split(':').next().unwrap_or_default();
        match values.iter().find(|(wanted, _)| key.trim() == *wanted) {
            Some((_, value)) => format!("{key}: {value}\n"),
            None => format!("{line}\n"),
        }
    };
    yaml.lines().map(replace).collect()
}

struct Prometheus {
    address: SocketAddr,
    _process: Process,
}

impl Prometheus {
    /// Starts Prometheus with the shipped files, changing only the targets and the durations.
    async fn start(cluster: &Cluster) -> Self {
        let (dir, address) = (cluster.dir.path(), free_addresses(1).unwrap()[0]);
        let targets = Value::from_iter(cluster.iter().map(|it| it.admin.to_string())).to_string();
        let values =
            [("scrape_interval", "2s"), ("evaluation_interval", "1s"), ("- targets", &targets)];
        let config = with_values(&read("prometheus.yml"), &values);
        fs::write(dir.join("prometheus.yml"), config).unwrap();
        fs::write(dir.join("alerts.yml"), with_values(&read("alerts.yml"), &[("for", "1s")]))
            .unwrap();
        fs::write(dir.join("token"), TOKEN).unwrap();
        promtool(&["check", "config", "prometheus.yml"], dir, Stdio::null()).await;
        let mut command = Command::new("prometheus");
        command.args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            "--log.level=error",
        ]);
        command.arg(format!("--web.listen-address={address}")).current_dir(dir);
        Self { address, _process: Process::spawn(&mut command).unwrap() }
    }

    /// Returns the series that a query yields, or `None` if Prometheus is still starting.
    async fn query(&self, query: &str) -> Option<Vec<Value>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let url = format!("http://{}/api/v1/query?query={encoded}", self.address);
        let (status, body) = request(Method::GET, &url, &Value::Null).await?;
        assert!(!status.is_client_error(), "{query}: {body}");
        body["data"]["result"].as_array().cloned()
    }

    /// Waits until a query yields a series.
    async fn expect(&self, query: &str) {
        eventually(query, async || self.query(query).await?.pop()).await;
    }

    async fn firing(&self) -> Option<BTreeSet<String>> {
        let alerts = self.query(r#"ALERTS{alertstate="firing"}"#).await?;
        let names = alerts.iter().filter_map(|alert| alert["metric"]["alertname"].as_str());
        Some(names.filter(|name| !OF_THE_MACHINE.contains(name)).map(str::to_owned).collect())
    }
}

/// Returns the queries of the Grafana dashboard, with values for its variables.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read("grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let fill = |target: &Value| {
        let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
        query.replace("$job", "duractor").replace("$instance", ".*")
    };
    targets.map(fill).collect()
}

#[tokio::test]
#[ignore = "needs promtool; .ci/servers installs it"]
async fn alert_rules_pass_their_unit_tests() {
    promtool(&["check", "rules", "alerts.yml"], &shipped(""), Stdio::null()).await;
    promtool(&["test", "rules", "alerts.test.yml"], &shipped(""), Stdio::null()).await;
}

#[tokio::test]
#[ignore = "needs prometheus and promtool; .ci/servers installs them"]
async fn killing_two_of_three_nodes_fires_the_alerts() {
    let backups = tempfile::tempdir().unwrap();
    let location = format!("file://{}", backups.path().display());
    let variables = [("DURACTOR_BACKUP_URL", &*location), ("DURACTOR_SITE_NAME", "east")];
    let cluster = started(members(3, &variables)).await;
    let prometheus = Prometheus::start(&cluster).await;
    cluster[0].client().post("/orders", "key", &order_of("ada")).await.unwrap();
    prometheus.expect("sum(up) == 3 and sum(duractor_command_duration_seconds_count) > 0").await;

    let dir = cluster.dir.path();
    let metrics = cluster[0].get("/metrics").await;
    fs::write(dir.join("metrics"), metrics.as_str().unwrap()).unwrap();
    promtool(&["check", "metrics"], dir, fs::File::open(dir.join("metrics")).unwrap().into()).await;
    let rules = read("alerts.yml");
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    // Only nodes with a witness or a tier have these metrics, and their own tests check them.
    let words = words
        .filter(|word| !["duractor_witness_reachable", "duractor_tier_problems"].contains(word));
    // This service has no workflow and no source.
    let is_absent =
        |word: &str| ["_workflows_", "_source_"].iter().any(|group| word.contains(group));
    let words = words.filter(|word| !is_absent(word));
    for metric in words.filter(|word| word.starts_with("duractor_")) {
        prometheus.expect(metric).await;
    }
    let queries = dashboard_queries();
    assert!(queries.len() > 20);
    for query in queries {
        prometheus.expect(&query).await;
    }
    eventually("no alert fires", async || prometheus.firing().await.filter(BTreeSet::is_empty))
        .await;

    for process in &cluster[1..] {
        process.kill().await.unwrap();
    }
    for alert in ["NodeDown", "PeerUnreachable", "QuorumLost", "ShardWithoutLeader"] {
        let name = format!("Duractor{alert}");
        eventually(&name, async || prometheus.firing().await?.take(&name)).await;
    }
    cluster[0].kill().await.unwrap();
    prometheus.expect(r#"sum(up) == 0 and on () ALERTS{alertname="DuractorClusterDown"}"#).await;
}
