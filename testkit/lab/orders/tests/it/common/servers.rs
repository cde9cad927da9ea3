//! Servers with the tests' settings, the other programs, and waiting.

use orders::web;
use orders_lab::client::send;

use crate::prelude::*;

/// The admin token of every server.
pub(crate) const TOKEN: &str = "test-admin-token";
const DEFAULTS: [(&str, &str); 2] =
    [(ADMIN_TOKEN, TOKEN), ("RUST_LOG", "warn,openraft=error,ractor_cluster=error")];

/// Returns this package's binary, which has the commands of `orders`.
pub(crate) fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_orders-lab"))
}

/// Prepares a server that runs in `cwd`.
pub(crate) fn server(cwd: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Server {
    let mut server = Server::new(program(), arguments).unwrap();
    server.set(&DEFAULTS).set(variables).cwd = cwd.to_owned();
    server
}

/// Prepares a standalone node.
pub(crate) fn standalone(variables: &[(&str, &str)]) -> Cluster {
    let mut node = Cluster::standalone(program()).unwrap();
    node[0].set(&DEFAULTS).set(variables);
    node
}

/// Prepares the members of a cluster.
pub(crate) fn members(count: usize, variables: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new(program(), count).unwrap();
    let quick = [("DURACTOR_CLUSTER_SHARDS", "6"), ("DURACTOR_TIMING_SETTLE_MS", "200")];
    cluster.set(&[&DEFAULTS, &quick, variables].concat(), &[]);
    cluster
}

/// Starts a cluster, and waits until it is healthy.
pub(crate) async fn started(mut cluster: Cluster) -> Cluster {
    cluster.spawn().unwrap();
    wait_healthy(&cluster).await;
    cluster
}

/// Waits until every node is ready and every shard has its replicas.
pub(crate) async fn wait_healthy(cluster: &Cluster) {
    let n = cluster.len();
    let check = async || {
        let status = cluster[0].get(STATUS).await;
        let list = |name: &str| status[name].as_array().into_iter().flatten();
        let spare = if status["replication"] == 0 { n - 1 } else { (n.min(3) - 1) / 2 };
        // The free space of this machine's disk does not matter.
        let is_healthy = list("problems")
            .all(|it| it.to_string().contains("the disk is almost full"))
            && list("nodes").filter(|node| node["ready"] == true).count() == n
            && status["health"] != "unavailable"
            && status["failures_survived"] == spare;
        if is_healthy { Ok(()) } else { Err(status) }
    };
    poll(PATIENCE, check).await.expect("the cluster becomes healthy");
}

/// The admin route with the cluster's status.
pub(crate) const STATUS: &str = "/api/v1/cluster/status";

/// Makes sites of clusters. Each is given with its name and that of the site that it follows.
pub(crate) fn connect_sites<const N: usize>(sites: [(&mut Cluster, &str, &str); N]) {
    let peers =
        sites.each_ref().map(|(it, name, _)| format!("{name}=http://{}", it[it.len() - 1].admin));
    for (cluster, name, follow) in sites {
        cluster.set(&[("DURACTOR_SITE_NAME", name), ("DURACTOR_SITE_FOLLOW", follow)], &[]);
        cluster
            .set(&[("DURACTOR_SITE_PEERS", &peers.join(",")), ("DURACTOR_SITE_TOKEN", TOKEN)], &[]);
    }
}

/// Prepares another binary of the workspace, which `cargo test --workspace` builds.
pub(crate) fn sibling(name: &str) -> Command {
    Command::new(program().with_file_name(name))
}

/// Runs a program to its end. Returns whether it succeeded, with its output and then its log.
pub(crate) async fn run(command: &mut Command) -> (bool, String) {
    let process = Process::watch(command).unwrap();
    let status = process.ended(PATIENCE).await.unwrap();
    (status.success(), process.output.all().await + &process.log.all().await)
}

/// Runs the `duractor` command with these arguments.
pub(crate) async fn duractor(cwd: &Path, arguments: &str) -> (bool, String) {
    run(sibling("duractor").args(arguments.split(' ')).env(ADMIN_TOKEN, TOKEN).current_dir(cwd))
        .await
}

/// Prepares the demo, with its files in `dir`. Its servers are killed with it, as its process group.
pub(crate) fn demo(dir: &TempDir, arguments: &str) -> Command {
    let mut demo = Command::new(program());
    demo.arg("demo")
        .args(arguments.split(' '))
        .env_clear()
        .env("TMPDIR", dir.path())
        .process_group(0);
    demo
}

/// Sends a request with the admin token. Returns `None` if there is no response.
pub(crate) async fn request(
    method: Method,
    url: &str,
    body: &Value,
) -> Option<(StatusCode, Value)> {
    let headers = [("authorization", &*format!("Bearer {TOKEN}"))];
    let reply = send(&web::pool(), &method, url, &headers, body, PATIENCE).await.ok()?;
    Some((reply.status, reply.body))
}

/// Sends a request with an idempotency key. Returns `None` if there is no response within `limit`.
pub(crate) async fn attempt(
    method: &Method,
    url: &str,
    key: &str,
    body: &Value,
    limit: Duration,
) -> Option<(StatusCode, Value)> {
    let reply =
        send(&web::pool(), method, url, &[("idempotency-key", key)], body, limit).await.ok()?;
    Some((reply.status, reply.body))
}

/// Returns the body of a request that places an order for 100 cents.
pub(crate) fn order_of(customer: &str) -> Value {
    json!({ "customer": customer, "lines": [{ "sku": "tea", "quantity": 1, "unit_cents": 100 }] })
}

/// Polls until `check` returns a value.
pub(crate) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    poll(PATIENCE, async || check().await.ok_or(what)).await.expect("timed out waiting until")
}

/// Polls until a condition holds.
pub(crate) async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    eventually(what, async || holds().await.then_some(())).await;
}

/// Waits until a server's readiness probe succeeds.
pub(crate) async fn until_ready(server: &Server) {
    until("a node is ready", async || !server.get("/readyz").await.is_null()).await;
}
