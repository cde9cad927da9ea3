//! Tests that need another program, such as Prometheus or Chromium. They are ignored by default.
//! `.ci/servers` installs the programs and runs them, and they fail if a program is missing.

mod alerts;
mod assistant;
mod backups;
#[path = "../../../../../framework/admin/tests/it/billing.rs"]
mod billing;
mod dashboard;
mod gateway;
mod journal;
mod memory;
mod migration;
mod postgres;
#[path = "../../../../../framework/sinks/tests/it/servers/postgres_server.rs"]
mod postgres_server;
mod prometheus;
mod released;
mod s3;
mod schemathesis;
mod witness;

use std::path::PathBuf;

use axum::http::{Request, request::Builder};
use orders::{certs, web};

use crate::prelude::*;

/// The admin token of every [`Cluster`].
pub(crate) const TOKEN: &str = "test-admin-token";
/// A limit on waiting, so that a broken test fails instead of hanging.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

/// A cluster of `orders` processes with mutual TLS. They are killed when it is dropped.
pub(crate) struct Cluster {
    /// The processes of nodes 1 and up.
    pub(crate) processes: Vec<Child>,
    /// Each node's address for orders.
    pub(crate) service: Vec<SocketAddr>,
    /// Each node's admin address.
    pub(crate) admin: Vec<SocketAddr>,
    pub(crate) dir: TempDir,
    commands: Vec<Command>,
}

impl Cluster {
    /// Starts the nodes with these additional variables, and waits until every shard has its
    /// replicas.
    pub(crate) async fn start(count: u16, variables: &[(&str, &str)]) -> Self {
        Self::start_with(count, variables, &[]).await
    }

    /// Like [`start`](Self::start), with additional arguments.
    pub(crate) async fn start_with(count: u16, variables: &[(&str, &str)], more: &[&str]) -> Self {
        Self::start_at(&free_addresses(3 * usize::from(count)).unwrap(), variables, more).await
    }

    /// Like [`start_with`](Self::start_with), with the nodes' link, service and admin addresses.
    pub(crate) async fn start_at(
        ports: &[SocketAddr],
        variables: &[(&str, &str)],
        more: &[&str],
    ) -> Self {
        let mut cluster = Self::prepare(ports, variables, more);
        cluster.processes = cluster.commands.iter_mut().map(|it| it.spawn().unwrap()).collect();
        cluster.wait_healthy().await;
        cluster
    }

    /// Writes the nodes' files, and starts no process.
    fn prepare(ports: &[SocketAddr], variables: &[(&str, &str)], more: &[&str]) -> Self {
        let (dir, n) = (tempfile::tempdir().unwrap(), ports.len() / 3);
        let (service, admin) = (ports[n..2 * n].to_vec(), ports[2 * n..].to_vec());
        let (path, cluster) = (dir.path().to_owned(), "orders".to_owned());
        let options = certs::Options { dir: path, cluster, nodes: n as u16, first_port: 0 };
        let command = |(at, config): (usize, &PathBuf)| {
            let mut command = process::orders(&["serve", "--listen", &service[at].to_string()]);
            command
                .args(["--admin", &admin[at].to_string()])
                .args((at == 0).then_some("--bootstrap"))
                .arg("--config")
                .arg(config)
                .args(more)
                .env("RUST_LOG", "error,openraft=off,ractor_cluster=off")
                .env("DURACTOR_ADMIN_TOKEN", TOKEN)
                .env("DURACTOR_CLUSTER_SHARDS", "6")
                .env("DURACTOR_TIMING_SETTLE_MS", "200")
                .envs(variables.iter().copied())
                .stdout(Stdio::null());
            command
        };
        let configs = certs::write(&options, &ports[..n]).unwrap();
        let commands = configs.iter().enumerate().map(command).collect();
        Self { processes: Vec::new(), service, admin, dir, commands }
    }

    /// Starts the process at this index again, after it has exited.
    pub(crate) fn restart(&mut self, at: usize) {
        self.processes[at] = self.commands[at].spawn().unwrap();
    }

    /// Sends a signal, such as `-STOP`, to the process at this index.
    pub(crate) async fn signal(&self, at: usize, signal: &str) {
        process::signal(&self.processes[at], signal).await;
    }

    /// Waits until every node is ready and every shard has its replicas.
    pub(crate) async fn wait_healthy(&self) {
        let n = self.processes.len();
        let began = Instant::now();
        let is_complete = async || {
            let reply = self.ask_admin(Method::GET, "/api/v1/cluster/status").await;
            assert!(began.elapsed() < PATIENCE, "the cluster is not healthy: {reply:?}");
            let (_, status) = reply?;
            let ready = status["nodes"].as_array()?.iter().filter(|node| node["ready"] == true);
            let spare = if status["replication"] == 0 { n - 1 } else { (n.min(3) - 1) / 2 };
            let is_replicated = status["failures_survived"] == spare;
            // The free space of this machine's disk does not matter.
            let is_about_disk = |it: &Value| it.to_string().contains("the disk is almost full");
            let is_healthy = status["health"] != "unavailable"
                && status["problems"].as_array()?.iter().all(is_about_disk);
            (is_healthy && ready.count() == n && is_replicated).then_some(())
        };
        eventually("the cluster is healthy", is_complete).await;
    }

    /// Sends a request without a body to node 1's admin API.
    pub(crate) async fn ask_admin(
        &self,
        method: Method,
        path: &str,
    ) -> Option<(StatusCode, Value)> {
        request(method, &format!("http://{}{path}", self.admin[0]), &Value::Null).await
    }
}

/// Sends a request with the admin token, and with a JSON body unless that is null. Returns `None`
/// if there is no response. A response that is not JSON becomes a JSON string.
pub(crate) async fn request(
    method: Method,
    url: &str,
    body: &Value,
) -> Option<(StatusCode, Value)> {
    let request = Request::builder().method(method).uri(url);
    let request = request.header("authorization", format!("Bearer {TOKEN}"));
    let (status, bytes) = exchange(request, body, PATIENCE).await?;
    let text = || String::from_utf8_lossy(&bytes).into();
    Some((status, serde_json::from_slice(&bytes).unwrap_or_else(|_| text())))
}

/// Sends a request with an idempotency key to the service. Returns `None` if there is no response
/// within `limit`.
pub(crate) async fn attempt(
    method: &Method,
    url: &str,
    key: &str,
    body: &Value,
    limit: Duration,
) -> Option<(StatusCode, Value)> {
    let request = Request::builder().method(method).uri(url).header("idempotency-key", key);
    let (status, bytes) = exchange(request, body, limit).await?;
    Some((status, serde_json::from_slice(&bytes).unwrap()))
}

async fn exchange(request: Builder, body: &Value, limit: Duration) -> Option<(StatusCode, Bytes)> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let request = request.header("content-type", "application/json").body(body.into()).unwrap();
    web::exchange_within(limit, &web::pool(), request).await.ok()
}

/// Polls until `check` returns a value.
pub(crate) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Polls until a condition holds.
pub(crate) async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    eventually(what, async || holds().await.then_some(())).await;
}
