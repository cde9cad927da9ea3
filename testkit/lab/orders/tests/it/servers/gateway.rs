//! Programs in other languages, against the gateway of a real cluster.

use std::path::PathBuf;

use tokio::{io::Lines, process::ChildStdout};

use super::{Cluster, PATIENCE, attempt, dashboard::Browser};
use crate::prelude::*;

const ID: &str = "0123456789abcdef0123456789abcdef";

/// Returns the index of the process that runs the order.
async fn owner(cluster: &Cluster) -> usize {
    let url = format!("http://{}/orders/{ID}", cluster.service[0]);
    let response = orders::web::pool().get(url.parse().unwrap()).await.unwrap();
    response.headers()["served-by"].to_str().unwrap().parse::<usize>().unwrap() - 1
}

fn curl(address: SocketAddr, operation: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--no-buffer", "--noproxy", "*"]);
    curl.arg(format!("http://{address}/api/order/{ID}/{operation}")).kill_on_drop(true);
    curl
}

/// Sends a command, with its name as the idempotency key, and returns the reply.
async fn send(address: SocketAddr, command: &str, body: Value) -> Value {
    let mut curl = curl(address, command);
    curl.args(["--retry", "20", "--data", &body.to_string()]);
    curl.args(["-H", "Content-Type: application/json"]);
    let output = curl.args(["-H", &format!("Idempotency-Key: {command}")]).output().await.unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// A running program's output.
struct Output {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Output {
    fn of(command: &mut Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        Self { lines: BufReader::new(process.stdout.take().unwrap()).lines(), process }
    }

    /// Returns the rest of the next line that has this prefix.
    async fn next(&mut self, prefix: &str) -> String {
        let find = async {
            loop {
                let line = self.lines.next_line().await.unwrap().expect("the output ended");
                if let Some(rest) = line.strip_prefix(prefix) {
                    return rest.to_owned();
                }
            }
        };
        timeout(PATIENCE, find).await.unwrap()
    }

    /// Checks the next server-sent event, and returns its id.
    async fn expect(&mut self, seq: u64, name: &str) -> String {
        let data: Value = serde_json::from_str(&self.next("data: ").await).unwrap();
        assert!(data["seq"] == seq && data["event"][name].is_object(), "{name}: {data}");
        self.next("id: ").await
    }
}

#[tokio::test]
#[ignore = "needs curl; .ci/servers runs it"]
async fn curl_places_and_watches_an_order_across_a_failover() {
    let mut cluster = Cluster::start(3, &[]).await;
    let place = json!({ "customer": "ada", "lines": [] });
    let placed = send(cluster.service[0], "Place", place.clone()).await;
    assert_eq!(placed["Ok"]["status"], "open");
    let owner = owner(&cluster).await;
    let survivor = cluster.service[(owner + 1) % 3];
    let mut at_owner = Output::of(&mut curl(cluster.service[owner], "events"));
    let mut at_survivor = Output::of(&mut curl(survivor, "events"));
    let last_id = at_owner.expect(1, "placed").await;
    at_survivor.expect(1, "placed").await;

    cluster.processes[owner].kill().await.unwrap();
    assert_eq!(send(survivor, "Place", place).await, placed);
    let line = json!({ "line": { "sku": "tea", "quantity": 2, "unit_cents": 150 } });
    send(survivor, "AddLine", line).await;
    let paid = send(survivor, "Pay", json!({ "amount_cents": 300 })).await;
    assert_eq!(paid["Ok"]["status"], "paid");

    let mut resume = curl(cluster.service[(owner + 2) % 3], "events");
    resume.args(["--retry", "20", "-H", &format!("Last-Event-ID: {last_id}")]);
    for mut stream in [at_survivor, Output::of(&mut resume)] {
        stream.expect(2, "line-added").await;
        stream.expect(3, "paid").await;
    }

    // The gateway's own errors apply below its prefix, and the example's hook limits the IDs.
    for (path, status) in
        [("/api/account/1/Deposit", 404), ("/api/x", 404), ("/api/order/1/Place", 403)]
    {
        let url = format!("http://{survivor}{path}");
        let (_, problem) = super::request(Method::POST, &url, &json!({})).await.unwrap();
        assert_eq!(problem["status"], status, "{path}: {problem}");
    }
}

#[tokio::test]
#[ignore = "needs curl, chromium and chromedriver; .ci/servers installs them"]
async fn event_source_follows_an_order_across_a_failover() {
    let (mut cluster, browser) = tokio::join!(Cluster::start(3, &[]), Browser::start());
    send(cluster.service[0], "Place", json!({ "customer": "ada", "lines": [] })).await;
    let owner = owner(&cluster).await;
    let (survivor, third) = (cluster.service[(owner + 1) % 3], (owner + 2) % 3);
    browser.command("url", json!({ "url": format!("http://{survivor}/api/openapi.json") })).await;
    // The first stream stays open, and the second keeps reconnecting.
    let follow = format!(
        "void (window.streams = ['', '?wait_ms=200'].map((query) => {{
            const source = new EventSource('order/{ID}/events' + query);
            const stream = {{ seen: [], problems: 0 }};
            source.onmessage = (message) => stream.seen.push(JSON.parse(message.data).seq);
            source.addEventListener('problem', () => stream.problems++);
            return stream;
        }}))"
    );
    browser.evaluate(&follow).await;
    browser.until("streams.every((it) => it.seen.length > 0)").await;

    // No new owner can be elected until the browser has failed to reconnect.
    cluster.signal(third, "-STOP").await;
    cluster.processes[owner].kill().await.unwrap();
    browser.until("streams[1].problems > 0").await;
    cluster.signal(third, "-CONT").await;
    let line = json!({ "line": { "sku": "tea", "quantity": 2, "unit_cents": 150 } });
    send(survivor, "AddLine", line).await;
    send(survivor, "Pay", json!({ "amount_cents": 300 })).await;
    browser.until("streams.every((it) => it.seen.includes(3))").await;
    let seen = browser.evaluate("streams.map((it) => it.seen)").await;
    assert_eq!(seen, json!([[1, 2, 3], [1, 2, 3]]));

    // The new owner knows the body of the first request.
    let url = format!("http://{survivor}/api/order/{ID}/Place");
    let other = json!({ "customer": "bob", "lines": [] });
    assert_eq!(attempt(&Method::POST, &url, "Place", &other, PATIENCE).await.unwrap().0, 422);
}

/// Returns the directory of the virtual environment that has the generator and its libraries.
fn python_programs() -> PathBuf {
    let path = std::env::var_os("PATH").unwrap();
    let mut found = std::env::split_paths(&path).map(|dir| dir.join("openapi-python-client"));
    let found = found.find_map(|file| file.canonicalize().ok());
    found.expect("openapi-python-client must be on PATH").parent().unwrap().to_owned()
}

#[tokio::test]
#[ignore = "needs openapi-python-client; .ci/servers installs it"]
async fn generated_client_places_and_watches_an_order_across_a_failover() {
    let programs = python_programs();
    let mut cluster = Cluster::start(3, &[]).await;
    let urls: Vec<_> = cluster.service.iter().map(|it| format!("http://{it}/api")).collect();
    let dir = cluster.dir.path().to_owned();
    fs::write(dir.join("generator.yaml"), "post_hooks: []").unwrap();
    let generated = Command::new(programs.join("openapi-python-client"))
        .current_dir(&dir)
        .args(["generate", "--url", &format!("{}/openapi.json", urls[0])])
        .args(["--config", "generator.yaml", "--meta", "none", "--fail-on-warning"])
        .kill_on_drop(true)
        .status();
    assert!(generated.await.unwrap().success());

    let mut python = Command::new(programs.join("python"));
    python.current_dir(&dir).args(["-uc", include_str!("gateway.py"), ID]).args(&urls);
    let mut script = Output::of(python.stdin(Stdio::piped()));
    script.next("watching").await;
    let owner = owner(&cluster).await;
    cluster.processes[owner].kill().await.unwrap();
    drop(script.process.stdin.take());
    assert_eq!(script.next("events: ").await, "1 placed, 2 line-added, 3 line-added, 4 paid");
}

#[tokio::test]
#[ignore = "needs schemathesis; .ci/servers installs it"]
async fn no_request_causes_a_server_error() {
    let cluster = Cluster::start(3, &[]).await;
    send(cluster.service[0], "Place", json!({ "customer": "ada", "lines": [] })).await;
    let checks = "not_a_server_error,response_schema_conformance,content_type_conformance";
    // The first run sends requests to an order that exists, and the second to any key.
    for key in [format!("\"path.key\" = \"{ID}\""), String::new()] {
        let settings = format!("[parameters]\n\"query.wait_ms\" = 20\n{key}");
        fs::write(cluster.dir.path().join("schemathesis.toml"), settings).unwrap();
        let status = Command::new("schemathesis")
            .current_dir(cluster.dir.path())
            .args(["run", &format!("http://{}/api/openapi.json", cluster.service[0])])
            .args(["--checks", checks, "--phases", "coverage,fuzzing"])
            .args(["--max-examples", "20", "--seed", "1"])
            .args(["--suppress-health-check", "all", "--request-timeout", "60"])
            .kill_on_drop(true)
            .status();
        assert!(status.await.expect("schemathesis must be on PATH").success());
    }
}
