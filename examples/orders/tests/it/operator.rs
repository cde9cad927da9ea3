//! Tests of the operator commands, with the real binary and a real node. The demo covers draining
//! in a three-node cluster.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use axum::{Json, routing::get};
use duractor::cluster::BalanceStatus;
use orders::certs;
use tokio::task::JoinHandle;

use crate::prelude::*;

/// Runs the binary to completion and checks its exit code. Returns its stdout and stderr.
async fn run(code: i32, arguments: &[&str]) -> (String, String) {
    // The tests also check the default log output.
    let done = process::orders(arguments).env_remove("RUST_LOG").output().await.unwrap();
    let [output, error] = [done.stdout, done.stderr].map(|it| String::from_utf8(it).unwrap());
    assert_eq!(done.status.code(), Some(code), "{arguments:?}: {error}");
    (output, error)
}

/// Runs the binary, which must exit with this code and name this cause.
async fn fails(code: i32, arguments: &[&str], cause: &str) {
    let (_, error) = run(code, arguments).await;
    assert!(error.contains(cause), "{arguments:?}: {error}");
}

fn change<'a>(what: &'a str, node: &'a str, reason: &'a str, at: &'a str) -> [&'a str; 7] {
    [what, "--node", node, "--reason", reason, "--at", at]
}

/// Starts a single-node cluster and returns the process and its URL.
async fn start(data_dir: &Path) -> (Child, String) {
    start_with(data_dir, &[], "off").await
}

async fn start_with(data_dir: &Path, flags: &[&str], log: &str) -> (Child, String) {
    let dir = data_dir.to_owned();
    let options = certs::Options { dir, cluster: "one".into(), nodes: 1, first_port: 0 };
    let configs = certs::write(&options, &free_addresses(1).unwrap()).unwrap();
    let mut node = process::orders(&["serve", "--bootstrap", "--listen=127.0.0.1:0", "--config"]);
    node.arg(&configs[0]).args(flags).env("RUST_LOG", log);
    process::launch(node.stderr(if log == "off" { Stdio::inherit() } else { Stdio::piped() })).await
}

#[tokio::test]
async fn operator_sees_nodes_and_reasons_for_rejections() {
    let data_dir = tempfile::tempdir().unwrap();
    let (mut node, at) = start(data_dir.path()).await;
    let (shown, _) = run(0, &["nodes", "--at", &at]).await;
    let line = "node 1: up, leads 0, 1, 2\n";
    assert!(shown.starts_with(line), "{shown}");

    let rejected = [
        ("drain", "1", "a new disk", "no node can take over the shards of node 1"),
        ("drain", "9", "a new disk", "the cluster has no node 9"),
        ("resume", "9", "done", "the cluster has no node 9"),
        ("drain", "1", " ", "reason: must not be empty"),
        ("decommission", "1", "sold", "no node can take over the shards of node 1"),
        ("remove", "1", "sold", "node 1 is up: stop it first"),
        ("remove", "9", "sold", "the cluster has no node 9"),
    ];
    for (what, number, reason, cause) in rejected {
        fails(1, &change(what, number, reason, &at), cause).await;
    }
    // The node was not drained, so resuming it does nothing.
    let (output, _) = run(0, &change("resume", "1", "done", &at)).await;
    assert_eq!(output, "node 1 is back in service and will regain its leaderships\n");
    node.kill().await.unwrap();
}

#[tokio::test]
async fn operator_pauses_rebalancing_and_chooses_leaders() {
    let data_dir = tempfile::tempdir().unwrap();
    let (mut node, at) = start(data_dir.path()).await;
    let at = ["--at", at.as_str()];
    let output = async |arguments: &[&str]| run(0, &[arguments, &at[..]].concat()).await.0;
    // The cluster is balanced.
    let (nothing, held) = (": 0 of 3 shards move\n", "are executed: the night\n");
    assert!(output(&["plan"]).await.ends_with(nothing));
    assert!(output(&["pause", "--reason", "the night"]).await.ends_with(held));
    let cancelled = output(&["cancel", "--reason", "again"]).await;
    assert!(cancelled.ends_with(held), "rebalancing is already paused");
    assert!(output(&["plan"]).await.ends_with(held));
    assert!(output(&["unpause", "--reason", "morning"]).await.ends_with(nothing));

    let lead = ["move", "--reason", "it is hot", "--shard"];
    assert!(output(&[&lead[..], &["2", "--node", "1"]].concat()).await.ends_with(nothing));
    let cleared = output(&[&lead[..], &["2"]].concat()).await;
    assert!(cleared.ends_with(nothing), "the preference can be cleared");
    for (shard, number, cause) in
        [("2", "9", "node 9 is not a voter in shard 2"), ("99", "1", "the cluster has no shard 99")]
    {
        let arguments = [&lead[..], &[shard, "--node", number], &at[..]].concat();
        fails(1, &arguments, cause).await;
    }
    node.kill().await.unwrap();
}

#[tokio::test]
async fn open_cluster_routes_cause_a_warning() {
    for (flags, warns) in [(&[][..], true), (&["--no-cluster-routes"], false)] {
        let data_dir = tempfile::tempdir().unwrap();
        let (mut node, _) = start_with(data_dir.path(), flags, "orders=warn").await;
        node.start_kill().unwrap();
        let log = String::from_utf8(node.wait_with_output().await.unwrap().stderr).unwrap();
        assert_eq!(log.contains("--no-cluster-routes"), warns, "{log}");
    }
}

/// Starts a mock node that serves `routes` until it is aborted, and returns its URL.
async fn mock_node(routes: Router) -> (JoinHandle<()>, String) {
    let (server, address) = serve(routes).await;
    (server, format!("http://{address}"))
}

#[tokio::test]
async fn operator_sees_why_node_leads_nothing() {
    let mut balance = serde_json::to_value(BalanceStatus::default()).unwrap();
    balance["sights"] = json!([{
        "member": "2.1", "reached_by": ["1.1"], "missed_by": [], "log_delay_ms": 3000,
        "sick": "its log is slow",
    }]);
    let status = json!({
        "members": [{ "member": "2.1", "node": 2, "up": true }], "groups": [], "balance": balance,
    });
    let routes = Router::new().route("/cluster", get(move || async move { Json(status) }));
    let (server, at) = mock_node(routes).await;
    let (shown, _) = run(0, &["nodes", "--at", &at]).await;
    server.abort();
    let line = "node 2: up, leads nothing; unhealthy: its log is slow\n";
    assert!(shown.starts_with(line), "{shown}");
}

/// Copying can outlast one request, and never ends if another node is down, so the command logs the
/// reason while it waits.
#[tokio::test]
async fn decommission_waits_until_node_has_no_replicas() {
    let asked = Arc::new(AtomicU32::new(0));
    let count = asked.clone();
    let decommission = async move || {
        let done = count.fetch_add(1, SeqCst) == 2;
        let (keeps, cause) = match done {
            true => (vec![], ""),
            false => (vec![3, 5], "without it, shard 3 would have no quorum"),
        };
        Json(json!({
            "node": 2, "mode": "decommission", "reason": "sold", "leads": [], "keeps": keeps,
            "done": done, "safe_to_stop": done, "why": cause,
        }))
    };
    let routes = Router::new().route("/cluster/nodes/2/decommission", post(decommission));
    let (server, at) = mock_node(routes).await;
    let (output, error) = run(0, &change("decommission", "2", "sold", &at)).await;
    server.abort();
    assert_eq!(output, "node 2 has no replicas left: stop it, then remove it\n");
    assert_eq!(asked.load(SeqCst), 3);
    assert!(error.contains("without it, shard 3 would have no quorum"), "{error}");
}

#[tokio::test]
async fn force_requires_stopped_node_and_confirmation() {
    let data_dir = tempfile::tempdir().unwrap();
    let (mut node, _) = start(data_dir.path()).await;
    let config = data_dir.path().join("node1.toml");
    let force = |confirm| ["force", "--config", config.to_str().unwrap(), "--confirm", confirm];
    fails(1, &force("one/1"), "is in use by another process").await;
    node.kill().await.unwrap();
    fails(1, &force("yes"), "confirm with the text \"one/1\"").await;
    let (output, _) = run(0, &force("one/1")).await;
    assert!(output.starts_with("node 1 is the only member of a new cluster: start it"), "{output}");
    assert!(output.ends_with("or from this node's outdated copy: nothing\n"), "{output}");
}

#[tokio::test]
async fn exit_code_says_whether_command_may_have_taken_effect() {
    let closed_port = format!("http://{}", free_addresses(1).unwrap()[0]);
    fails(1, &change("drain", "1", "a new disk", &closed_port), "cannot be reached").await;

    // A server that accepts the request and then closes the connection.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dying = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        stream.readable().await.unwrap();
    });
    let cause = "the command may still have taken effect";
    fails(3, &change("drain", "1", "a new disk", &dying), cause).await;
    server.abort();

    let cause = "expected a URL such as http://";
    fails(2, &change("drain", "1", "a new disk", "localhost:8081"), cause).await;
}
