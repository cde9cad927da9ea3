//! Cluster events in Rust, as server-sent events, and through the webhook.

use std::collections::VecDeque;

use axum::{Json, http::HeaderMap, routing::post};
use duractor::NodeEventKind;
use duractor_journal::{Limits, MemoryJournal};
use tokio::sync::mpsc;

use crate::{prelude::*, support};

const PATH: &str = "/api/v1/events";

/// A client's end of a stream.
struct Stream {
    body: Body,
    text: String,
    seen: Vec<Value>,
}

impl Stream {
    async fn open(served: &Served, token: &str, last: Option<&str>) -> Result<Self, StatusCode> {
        let request = served.request(Method::GET, PATH, Some(token));
        let request = last.iter().fold(request, |it, id| it.header("last-event-id", *id));
        let response = served.open(request).await;
        if response.status() != StatusCode::OK {
            return Err(response.status());
        }
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Ok(Self { body: response.into_body(), text: String::new(), seen: Vec::new() })
    }

    /// Returns the next event, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<Value> {
        let read = async {
            loop {
                while let Some(end) = self.text.find("\n\n") {
                    let block: String = self.text.drain(..end + 2).collect();
                    if let Some(data) = block.lines().find_map(|it| it.strip_prefix("data: ")) {
                        let event: Value = serde_json::from_str(data).unwrap();
                        let id = event["id"].as_str().unwrap();
                        assert!(block.contains(&format!("id: {id}\n")));
                        return Some(event);
                    }
                }
                let data = self.body.frame().await?.unwrap().into_data().unwrap();
                self.text.push_str(str::from_utf8(&data).unwrap());
            }
        };
        timeout(PATIENCE, read).await.unwrap()
    }

    /// Reads until a matching event has been seen, by this call or an earlier one.
    async fn until(&mut self, matches: impl Fn(&Value) -> bool) {
        while !self.seen.iter().any(&matches) {
            let event = self.next().await.unwrap();
            self.seen.push(event);
        }
    }
}

/// Starts a webhook that responds with `statuses` and then with 200. Returns its URL and requests.
async fn webhook(statuses: &[u16]) -> (String, mpsc::UnboundedReceiver<(HeaderMap, Value)>) {
    let (sender, requests) = mpsc::unbounded_channel();
    let statuses = Arc::new(Mutex::new(VecDeque::from(statuses.to_vec())));
    let receive = async move |headers: HeaderMap, Json(event): Json<Value>| {
        let _ = sender.send((headers, event));
        StatusCode::from_u16(statuses.lock().unwrap().pop_front().unwrap_or(200)).unwrap()
    };
    let address = serve(Router::new().route("/hook", post(receive))).await;
    (format!("http://{address}/hook"), requests)
}

/// Starts a standalone node whose disk the test can fill.
async fn in_memory(settings: &[(&str, &str)]) -> (Served, Arc<MemoryJournal>) {
    let (dir, journal) = (tempfile::tempdir().unwrap(), MemoryJournal::new(4, Limits::default()));
    let config = support::config(&dir, settings);
    let builder = Node::builder(&config.node.data_dir).journal(journal.clone());
    (Served::start(dir, config, builder).await, journal)
}

/// Quarantines an entity with an event whose name and payload must not be revealed.
async fn quarantine(node: &Node, key: &str) {
    support::quarantine(node, key, NewEvent::new("confidential", 1, &b"confidential"[..])).await;
}

#[tokio::test]
async fn standalone_node_streams_resumes_and_ends() {
    let (served, journal) = in_memory(&[]).await;
    let mut typed = served.node.events();
    let mut stream = Stream::open(&served, "viewer-token", None).await.unwrap();
    quarantine(&served.node, "<b>").await;
    let first = stream.next().await.unwrap();
    let found = fields(&first, &["type", "node", "kind", "key"]);
    assert_eq!(found, json!(["entity-quarantined", 1, "notes", "<b>"]));
    assert!(!first.to_string().contains("confidential"), "{first}");
    let entity = EntityId::new("notes", "<b>").unwrap();
    assert_eq!(typed.recv().await.unwrap().kind, NodeEventKind::EntityQuarantined { entity });
    let degraded = stream.next().await.unwrap();
    assert_eq!(degraded["health"], "degraded");

    journal.set_full(true);
    assert_eq!(stream.next().await.unwrap()["type"], "disk-full");
    journal.set_full(false);
    assert_eq!(stream.next().await.unwrap()["type"], "disk-recovered");

    let mut resumed = Stream::open(&served, ROOT, first["id"].as_str()).await.unwrap();
    assert_eq!(resumed.next().await.unwrap(), degraded);
    let mut foreign = Stream::open(&served, ROOT, Some("2-1-1")).await.unwrap();
    assert_eq!(foreign.next().await.unwrap()["type"], "missed");
    let invalid = Stream::open(&served, ROOT, Some("latest")).await.err();
    assert_eq!(invalid, Some(StatusCode::BAD_REQUEST));

    served.node.shutdown().await;
    while stream.next().await.is_some() {}
    while timeout(PATIENCE, typed.recv()).await.unwrap().is_some() {}
}

#[tokio::test]
async fn health_follows_the_problems_of_backups_and_of_the_admin_api() {
    let dir = tempfile::tempdir().unwrap();
    let (share, away) = (dir.path().join("share"), dir.path().join("away"));
    let url = format!("file://{}", share.display());
    let served = open(dir, &[("backup.url", &url)], |builder| builder).await;
    let backup = served.admin.backup().unwrap();
    backup.create().await.unwrap();
    let mut stream = Stream::open(&served, ROOT, None).await.unwrap();
    let mut expect = async |health: &str| {
        let event = timeout(PATIENCE / 2, stream.next()).await.ok().flatten().unwrap_or_default();
        assert_eq!(event["health"], health, "{}", served.get(STATUS).await["problems"]);
    };

    std::fs::rename(&share, &away).unwrap();
    backup.request_full(None).await.unwrap();
    expect("degraded").await;
    let problems = served.get(STATUS).await["problems"].to_string();
    assert!(problems.contains("may not be mounted"), "{problems}");
    assert!(!problems.contains("cannot be restored") && !share.exists(), "{problems}");
    std::fs::rename(&away, &share).unwrap();
    expect("healthy").await;
    backup.create().await.unwrap();

    std::fs::write(served.dir.path().join("users.toml"), "not TOML").unwrap();
    expect("degraded").await;
    served.node.shutdown().await;
}

#[tokio::test]
async fn streams_are_limited_and_end_when_the_token_is_revoked() {
    let served = support::standalone(&[], |builder| builder).await;
    let mut streams = Vec::new();
    for _ in 0..64 {
        streams.push(Stream::open(&served, "viewer-token", None).await.unwrap());
    }
    let rejected = Stream::open(&served, ROOT, None).await.err();
    assert_eq!(rejected, Some(StatusCode::SERVICE_UNAVAILABLE));
    let users = support::USERS.replace("viewer-token", "another-token");
    std::fs::write(served.dir.path().join("users.toml"), users).unwrap();
    for mut stream in streams {
        assert_eq!(stream.next().await, None);
    }
    let mut stream = Stream::open(&served, ROOT, None).await.unwrap();
    served.admin.announce_stop();
    assert_eq!(stream.next().await, None);
    served.node.shutdown().await;
}

#[tokio::test]
async fn webhook_retries_server_errors_but_not_rejections() {
    let (url, mut requests) = webhook(&[503, 200, 400]).await;
    let settings = [("admin.webhook_url", url.as_str()), ("admin.webhook_token", "hook-token")];
    let (served, _) = in_memory(&settings).await;
    for key in ["a", "b", "c"] {
        quarantine(&served.node, key).await;
    }
    let mut received = Vec::new();
    for key in ["a", "a", "b", "c"] {
        let (headers, event) = timeout(PATIENCE, requests.recv()).await.unwrap().unwrap();
        assert_eq!(headers["authorization"], "Bearer hook-token");
        assert_eq!(event["key"], key);
        received.push(event);
    }
    assert_eq!(received[0], received[1]);
    served.node.shutdown().await;
}

#[tokio::test]
async fn webhook_learns_the_state_after_it_rejected_an_event() {
    let (url, mut requests) = webhook(&[404]).await;
    let (served, journal) = in_memory(&[("admin.webhook_url", &url)]).await;
    journal.set_full(true);
    for _ in 0..2 {
        while timeout(PATIENCE, requests.recv()).await.unwrap().unwrap().1["type"] != "disk-full" {}
    }
    journal.set_full(false);
    served.node.shutdown().await;
}

#[tokio::test]
async fn invalid_webhook_url_is_rejected_without_being_shown() {
    for url in ["127.0.0.1/hidden", "ftp://127.0.0.1/hidden", "http://me:hidden@127.0.0.1/"] {
        let dir = tempfile::tempdir().unwrap();
        // Set by the program, because the loader rejects some of these itself.
        let mut config = support::config(&dir, &[]);
        config.admin.webhook_url = url.into();
        let error = Admin::new(config).err().unwrap().to_string();
        assert!(error.starts_with("admin.webhook_url") && !error.contains("hidden"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_posts_each_event_once_even_without_a_quorum() {
    let (url, mut requests) = webhook(&[]).await;
    let mut nodes = support::cluster(3, &[("admin.webhook_url", &url)], |builder| builder).await;
    let mut stream = Stream::open(&nodes[2], "viewer-token", None).await.unwrap();
    let mut next_down = async || loop {
        let (_, event) = timeout(PATIENCE, requests.recv()).await.unwrap().unwrap();
        if event["type"] == "node-down" {
            break event;
        }
    };

    // Node 1 started first, so it has been the one that posts.
    let led = nodes[0].get("/api/v1/cluster/nodes").await[0]["leads"] != 0;
    shut_down(vec![nodes.remove(0)]).await;
    stream.until(|it| it["type"] == "node-down" && it["node"] == 1).await;
    assert_eq!(next_down().await["node"], 1);
    if led {
        stream.until(|it| it["type"] == "leader-changed" && it["previous_leader"] == 1).await;
    }
    // If both survivors had posted the first failure, the duplicate would come next.
    shut_down(vec![nodes.remove(0)]).await;
    let second = next_down().await;
    assert_eq!([&second["node"], &second["observer"]], [2, 3]);
    stream.until(|it| it["health"] == "unavailable").await;
    shut_down(nodes).await;
}
