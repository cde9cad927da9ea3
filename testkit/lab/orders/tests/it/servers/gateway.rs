//! Programs in other languages, against the gateway of a real cluster.

use std::path::PathBuf;

use super::{dashboard::Browser, schemathesis::fuzz};
use crate::prelude::*;

const ID: &str = "0123456789abcdef0123456789abcdef";

/// Returns the index of the process that runs the order.
async fn owner(cluster: &Cluster) -> usize {
    let reply =
        cluster.client().ask(&Method::GET, &format!("/orders/{ID}"), None, &Value::Null).await;
    reply.unwrap().number("served-by").unwrap() - 1
}

fn curl(address: SocketAddr, operation: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--no-buffer", "--noproxy", "*"]);
    curl.arg(format!("http://{address}/api/order/{ID}/{operation}"));
    curl
}

/// Sends a command, with its name as the idempotency key, and returns the reply.
async fn send(address: SocketAddr, command: &str, body: Value) -> Value {
    let mut curl = curl(address, command);
    curl.args(["--retry", "20", "--data", &body.to_string()]);
    curl.args(["-H", "Content-Type: application/json"]);
    let (is_ok, output) = run(curl.args(["-H", &format!("Idempotency-Key: {command}")])).await;
    assert!(is_ok, "{command}: {output}");
    serde_json::from_str(&output).unwrap()
}

/// Checks the next server-sent event that curl prints, and returns its id.
async fn expect(curl: &Process, seq: u64, name: &str) -> String {
    let data: Value = serde_json::from_str(&curl.output.next("data: ").await.unwrap()).unwrap();
    assert!(data["seq"] == seq && data["event"][name].is_object(), "{name}: {data}");
    curl.output.next("id: ").await.unwrap()
}

#[tokio::test]
#[ignore = "needs curl; .ci/servers runs it"]
async fn curl_places_and_watches_an_order_across_a_failover() {
    let cluster = started(members(3, &[])).await;
    let place = json!({ "customer": "ada", "lines": [] });
    let placed = send(cluster[0].service, "Place", place.clone()).await;
    assert_eq!(placed["Ok"]["status"], "open");
    let owner = owner(&cluster).await;
    let survivor = cluster[(owner + 1) % 3].service;
    let at_owner = Process::watch(&mut curl(cluster[owner].service, "events")).unwrap();
    let at_survivor = Process::watch(&mut curl(survivor, "events")).unwrap();
    let last_id = expect(&at_owner, 1, "placed").await;
    expect(&at_survivor, 1, "placed").await;

    cluster[owner].kill().await.unwrap();
    assert_eq!(send(survivor, "Place", place).await, placed);
    let line = json!({ "line": { "sku": "tea", "quantity": 2, "unit_cents": 150 } });
    send(survivor, "AddLine", line).await;
    let paid = send(survivor, "Pay", json!({ "amount_cents": 300 })).await;
    assert_eq!(paid["Ok"]["status"], "paid");

    let mut resume = curl(cluster[(owner + 2) % 3].service, "events");
    resume.args(["--retry", "20", "-H", &format!("Last-Event-ID: {last_id}")]);
    for stream in [at_survivor, Process::watch(&mut resume).unwrap()] {
        expect(&stream, 2, "line-added").await;
        expect(&stream, 3, "paid").await;
    }

    // The gateway's own errors apply below its prefix, and the example's hook limits the IDs.
    for (path, status) in
        [("/api/account/1/Deposit", 404), ("/api/x", 404), ("/api/order/1/Place", 403)]
    {
        let url = format!("http://{survivor}{path}");
        let (_, problem) = request(Method::POST, &url, &json!({})).await.unwrap();
        assert_eq!(problem["status"], status, "{path}: {problem}");
    }
}

#[tokio::test]
#[ignore = "needs curl, chromium and chromedriver; .ci/servers installs them"]
async fn event_source_follows_an_order_across_a_failover() {
    let (cluster, browser) = tokio::join!(started(members(3, &[])), Browser::start());
    send(cluster[0].service, "Place", json!({ "customer": "ada", "lines": [] })).await;
    let owner = owner(&cluster).await;
    let (survivor, third) = (cluster[(owner + 1) % 3].service, (owner + 2) % 3);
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
    cluster[third].freeze().unwrap();
    cluster[owner].kill().await.unwrap();
    browser.until("streams[1].problems > 0").await;
    cluster[third].thaw().unwrap();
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
    let cluster = started(members(3, &[])).await;
    let urls: Vec<_> = cluster.iter().map(|it| format!("http://{}/api", it.service)).collect();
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
    let (input, resume) = std::io::pipe().unwrap();
    let script = Process::watch(python.stdin(input)).unwrap();
    script.output.next("watching").await.unwrap();
    cluster[owner(&cluster).await].kill().await.unwrap();
    drop(resume);
    let events = script.output.next("events: ").await.unwrap();
    assert_eq!(events, "1 placed, 2 line-added, 3 line-added, 4 paid");
}

#[tokio::test]
#[ignore = "needs schemathesis; .ci/servers installs it"]
async fn no_request_causes_a_server_error() {
    let cluster = started(members(3, &[])).await;
    send(cluster[0].service, "Place", json!({ "customer": "ada", "lines": [] })).await;
    // The first run sends requests to an order that exists, and the second to any key.
    for key in [format!("\"path.key\" = \"{ID}\""), String::new()] {
        let settings = format!("[parameters]\n\"query.wait_ms\" = 20\n{key}");
        fuzz(&format!("http://{}/api/openapi.json", cluster[0].service), &settings, &[]).await;
    }
}
