//! Nodes with an admin server, and running the binary.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use duractor::{
    config::{Config, Loader},
    link::dev::free_addresses,
    prelude::*,
};
use duractor_admin::Admin;
use duractor_journal::{Env, LogJournal, NewEvent};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    process::Command as Process,
    time::{Instant, sleep, timeout},
};

pub(crate) use crate::notes::{Noted, Notes, PATIENCE, files_with, is_healthy};
use crate::notes::{TIMING, note, quarantine};

pub(crate) const TOKEN: &str = "planted-token-5f1c";
/// A key that needs encoding in a URL, and escaping on a terminal.
pub(crate) const KEY: &str = "planted-key/../a b?c#%41\u{202e}";
pub(crate) const PAYLOAD: &str = "planted-payload\x1b[2J\u{9b}\x7f\u{2066}";

/// The result of running the binary.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Ran {
    #[track_caller]
    pub(crate) fn exits(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:#?}");
        self
    }

    #[track_caller]
    pub(crate) fn says(self, text: &str) -> Self {
        assert!(self.stdout.contains(text) || self.stderr.contains(text), "{text}: {self:#?}");
        self
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap()
    }

    pub(crate) fn json_lines(&self) -> Vec<Value> {
        self.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

/// Prepares the binary with only the token in its environment. `KEY` stands for [`KEY`].
pub(crate) fn command(dir: &Path, arguments: &str) -> Process {
    // `.ci/compat` sets this to the CLI of an earlier release.
    let released = std::env::var_os("RELEASED_CLI");
    let mut process = Process::new(released.unwrap_or(env!("CARGO_BIN_EXE_duractor").into()));
    process.args(arguments.split_whitespace().map(|word| word.replace("KEY", KEY)));
    // An empty list of system CAs is faster to load.
    process.env_clear().env("DURACTOR_ADMIN_TOKEN", TOKEN).env("SSL_CERT_FILE", "/dev/null");
    process.current_dir(dir).kill_on_drop(true);
    process.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    process
}

/// Runs the binary, and checks that it prints nothing that controls a terminal.
pub(crate) async fn finish(process: &mut Process) -> Ran {
    let child = process.spawn().unwrap();
    let output = timeout(PATIENCE, child.wait_with_output()).await.unwrap().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    let ran = Ran { code: output.status.code().unwrap(), stdout, stderr };
    let is_unsafe = |c: char| (c.is_control() && c != '\n') || "\u{202e}\u{2066}".contains(c);
    assert!(!ran.stdout.contains(is_unsafe) && !ran.stderr.contains(is_unsafe), "{ran:?}");
    ran
}

pub(crate) async fn run(dir: &Path, arguments: &str) -> Ran {
    finish(&mut command(dir, arguments)).await
}

/// Repeats a command until its output contains `text`.
pub(crate) async fn until_says(text: &str, command: impl AsyncFn() -> Ran) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let ran = command().await;
        if ran.stdout.contains(text) || ran.code == 0 && ran.stderr.contains(text) {
            return;
        }
        assert!(Instant::now() < deadline, "{text}: {ran:#?}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// A running node and its admin server.
pub(crate) struct Served {
    pub(crate) node: Node,
    pub(crate) admin: Admin,
    pub(crate) address: String,
    pub(crate) config: Config,
    /// Contains `data`.
    pub(crate) dir: TempDir,
}

pub(crate) fn config(dir: &TempDir, settings: &[(&str, &str)]) -> Config {
    let loader = Loader::new()
        .set("node.data_dir", dir.path().join("data").display().to_string())
        .set("cluster.shards", "4")
        .set("log.segment_bytes", "1048576")
        .set("admin.listen", "127.0.0.1:0")
        .set("admin.token", TOKEN);
    settings.iter().fold(loader, |loader, (key, value)| loader.set(key, *value)).load().unwrap()
}

pub(crate) async fn standalone(settings: &[(&str, &str)]) -> Served {
    standalone_with(settings, |builder| builder).await
}

/// Like [`standalone`], with an addition to the node.
pub(crate) async fn standalone_with(
    settings: &[(&str, &str)],
    add: impl FnOnce(NodeBuilder) -> NodeBuilder,
) -> Served {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, settings);
    // The default segments are too large to compare quickly.
    let journal = LogJournal::open(config.log_config(), Env::production()).await.unwrap();
    let builder = Node::builder(&config.node.data_dir).journal(journal);
    Served::start(dir, config, add(builder)).await
}

/// Starts three nodes with certificates from `duractor certs`, and waits until they are balanced.
/// `third` has further settings for node 3.
pub(crate) async fn cluster(certs: &Path, third: &[(&str, &str)]) -> Vec<Served> {
    cluster_with(certs, third, |builder| builder).await
}

/// Like [`cluster`], with an addition to each node.
pub(crate) async fn cluster_with(
    certs: &Path,
    third: &[(&str, &str)],
    add: impl Fn(NodeBuilder) -> NodeBuilder,
) -> Vec<Served> {
    run(certs, "certs ca --cluster shop --dir .").await.exits(0);
    run(certs, "certs node 1 2 3 --dir . --lifetime 24h").await.exits(0);
    let addresses: Vec<_> = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
    let start = async |at: usize| {
        let (dir, number) = (tempfile::tempdir().unwrap(), (at + 1).to_string());
        let [ca, cert, key] = ["ca.pem", "node-N.pem", "node-N.key"]
            .map(|name| certs.join(name.replace('N', &number)).display().to_string());
        let own = [
            ("cluster.name", "shop"),
            ("node.number", number.as_str()),
            ("net.listen", &addresses[at]),
            ("tls.ca", &ca),
            ("tls.cert", &cert),
            ("tls.key", &key),
            ("discovery.seeds", if at == 0 { "" } else { &addresses[0] }),
        ];
        let config = config(&dir, &[&own[..], TIMING, if at == 2 { third } else { &[] }].concat());
        Served::start(dir, config.clone(), add(Node::clustered(config).bootstrap(at == 0))).await
    };
    let mut nodes = vec![start(0).await];
    nodes.extend(join_all((1..3).map(start)).await);
    let is_settled = |status: &Value| {
        let is_member =
            |node: &Value| node["replicas"] == 4 && node["leads"] != 0 && node["ready"] == true;
        // The health does not matter: one step that had to be retried degrades it for a while.
        let is_idle = ["moves", "waiting"].iter().all(|it| status["rebalance"][it] == json!([]));
        let nodes = status["nodes"].as_array().unwrap();
        is_idle && nodes.len() == 3 && nodes.iter().all(is_member)
    };
    nodes[0].until(is_settled).await;
    nodes
}

impl Served {
    pub(crate) async fn start(dir: TempDir, config: Config, builder: NodeBuilder) -> Self {
        let admin = Admin::new(config.clone()).unwrap();
        let address = admin.listen().await.unwrap().unwrap().to_string();
        let node = builder.register(Notes).start().await.unwrap();
        admin.attach(&node);
        Self { node, admin, address, config, dir }
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(crate) fn command(&self, arguments: &str) -> Process {
        let mut process = command(self.dir.path(), arguments);
        process.env("DURACTOR_AT", &self.address);
        process
    }

    pub(crate) async fn run(&self, arguments: &str) -> Ran {
        finish(&mut self.command(arguments)).await
    }

    /// Like [`run`](Self::run), with a last argument that may have spaces.
    pub(crate) async fn run_with(&self, arguments: &str, last: &str) -> Ran {
        finish(self.command(arguments).arg(last)).await
    }

    /// Runs a query, and returns its rows as arrays.
    pub(crate) async fn rows(&self, query: &str) -> Value {
        let ran = self.run_with("sql --json", query).await.exits(0);
        let row = |line: &str| {
            let row: serde_json::Map<_, _> = serde_json::from_str(line).unwrap();
            let mut cells = Vec::from_iter(row);
            cells.sort_by_key(|(name, _)| line.find(&format!("{}:", json!(name))));
            Value::from_iter(cells.into_iter().map(|(_, value)| value))
        };
        ran.stdout.lines().map(row).collect()
    }

    /// Adds a note, and returns how many the entity has.
    pub(crate) async fn note(&self, key: &str, text: &str) -> usize {
        note(&self.node, key, text).await
    }

    /// Stores an event that the entity cannot read, and starts the entity.
    pub(crate) async fn quarantine(&self, key: &str) {
        quarantine(&self.node, key, NewEvent::new("Unknown", 1, PAYLOAD)).await;
    }

    /// Polls the status until it satisfies a condition.
    pub(crate) async fn until(&self, is_done: impl Fn(&Value) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let status = self.run("status --json").await.exits(0).json();
            if is_done(&status) {
                return;
            }
            assert!(Instant::now() < deadline, "the status is still {status}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    pub(crate) async fn kill(&self) {
        self.node.kill().await;
        if let Some(cluster) = self.node.cluster() {
            cluster.shutdown().await;
        }
    }
}
