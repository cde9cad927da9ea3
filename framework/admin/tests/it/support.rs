//! Nodes with an admin server, and a client for it.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Router,
    body::Body,
    http::{HeaderMap, Method, Request, Response, StatusCode, request::Builder},
};
use duractor::{
    config::{Config, Loader},
    link::dev::free_addresses,
    prelude::*,
};
use duractor_admin::{
    Admin,
    http::{self, Client, ClientTls, client},
};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{net::TcpListener, time::timeout};

use crate::notes::TIMING;
pub(crate) use crate::notes::{
    Note, Noted, Notes, PATIENCE, append, files_with, is_healthy, note, quarantine,
};

pub(crate) const STATUS: &str = "/api/v1/cluster/status";

/// The token with all rights.
pub(crate) const ROOT: &str = "root-token";
/// One user for each role, and a viewer who may read payloads. A user's token is `NAME-token`.
pub(crate) const USERS: &str = r#"
[[user]]
name = "viewer"
role = "viewer"
token = "viewer-token"

[[user]]
name = "payloads"
role = "viewer"
payloads = true
token = "payloads-token"

[[user]]
name = "operator"
role = "operator"
token = "operator-token"

[[user]]
name = "admin"
role = "admin"
token = "admin-token"
"#;

/// A response. A body that is not JSON becomes a JSON string.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Value,
}

/// A running node and its admin server.
pub(crate) struct Served {
    pub(crate) node: Node,
    pub(crate) admin: Admin,
    pub(crate) address: SocketAddr,
    /// Contains `users.toml` and `data`.
    pub(crate) dir: TempDir,
    pub(crate) client: Client,
}

/// Returns a configuration with an admin server on a free port, and the users above.
pub(crate) fn config(dir: &TempDir, settings: &[(&str, &str)]) -> Config {
    let path = |name| dir.path().join(name).display().to_string();
    std::fs::write(path("users.toml"), USERS).unwrap();
    let loader = Loader::new()
        .set("node.data_dir", path("data"))
        .set("cluster.shards", "4")
        .set("admin.listen", "127.0.0.1:0")
        .set("admin.token", ROOT)
        .set("admin.users_file", path("users.toml"))
        .set("admin.requests_per_s", "100000");
    settings.iter().fold(loader, |loader, (key, value)| loader.set(key, *value)).load().unwrap()
}

/// Starts a standalone node. `register` can add kinds besides [`Notes`].
pub(crate) async fn standalone(
    settings: &[(&str, &str)],
    register: fn(NodeBuilder) -> NodeBuilder,
) -> Served {
    open(tempfile::tempdir().unwrap(), settings, register).await
}

/// Like [`standalone`], in a directory that may have data.
pub(crate) async fn open(
    dir: TempDir,
    settings: &[(&str, &str)],
    register: fn(NodeBuilder) -> NodeBuilder,
) -> Served {
    let config = config(&dir, settings);
    let builder = Node::builder(&config.node.data_dir).shards(4);
    Served::start(dir, config, register(builder)).await
}

/// Starts a cluster of four shards, and waits until every node has its replicas.
pub(crate) async fn cluster(
    count: usize,
    settings: &[(&str, &str)],
    register: fn(NodeBuilder) -> NodeBuilder,
) -> Vec<Served> {
    let addresses: Vec<_> = free_addresses(count).unwrap().iter().map(|a| a.to_string()).collect();
    let start = async |at: usize| {
        let (dir, number) = (tempfile::tempdir().unwrap(), (at + 1).to_string());
        let own = [
            ("node.number", number.as_str()),
            ("net.listen", &addresses[at]),
            ("net.insecure", "true"),
            ("discovery.seeds", if at == 0 { "" } else { &addresses[0] }),
        ];
        let config = config(&dir, &[&own, TIMING, settings].concat());
        let builder = Node::clustered(config.clone()).bootstrap(at == 0);
        Served::start(dir, config, register(builder)).await
    };
    let mut nodes = vec![start(0).await];
    nodes.extend(join_all((1..count).map(start)).await);
    let voters = |shard: &Value| {
        shard["replicas"].as_array().unwrap().iter().filter(|it| it["voter"] == true).count()
    };
    let is_settled = |status: &Value| {
        let shards = status["shards"].as_array().unwrap();
        let replicas = count.min(status["replication"].as_u64().unwrap() as usize);
        is_healthy(status)
            && status["failures_survived"] == (replicas - 1) / 2
            && shards.iter().all(|shard| voters(shard) == replicas)
            && status["rebalance"]["moves"] == Value::Array(Vec::new())
    };
    nodes[0].until(STATUS, is_settled).await;
    nodes
}

pub(crate) async fn shut_down(nodes: Vec<Served>) {
    for served in &nodes {
        served.node.kill().await;
    }
    for cluster in nodes.iter().filter_map(|served| served.node.cluster()) {
        cluster.shutdown().await;
    }
}

pub(crate) async fn send(client: &Client, request: Request<Body>) -> Reply {
    let response = timeout(PATIENCE, client.request(request)).await.unwrap().unwrap();
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    let text = || String::from_utf8_lossy(&bytes).into();
    let body = serde_json::from_slice(&bytes).unwrap_or_else(|_| text());
    Reply { status: parts.status, headers: parts.headers, body }
}

/// Returns one field of each element of an array.
pub(crate) fn column(array: &Value, field: &str) -> Value {
    array.as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

/// Returns some fields of an object as an array.
pub(crate) fn fields(object: &Value, names: &[&str]) -> Value {
    names.iter().map(|name| object[name].clone()).collect()
}

/// Polls until a condition holds.
pub(crate) async fn until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, wait).await.unwrap();
}

/// Serves an application's routes on a free port.
pub(crate) async fn serve(routes: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(http::serve(listener, routes, Default::default(), std::future::pending()));
    address
}

impl Served {
    pub(crate) async fn start(dir: TempDir, config: Config, builder: NodeBuilder) -> Self {
        let admin = Admin::new(config).unwrap();
        let address = admin.listen().await.unwrap().unwrap();
        let node = builder.register(Notes).start().await.unwrap();
        admin.attach(&node);
        Self { node, admin, address, dir, client: client(&ClientTls::default()).unwrap() }
    }

    pub(crate) fn request(&self, method: Method, path: &str, token: Option<&str>) -> Builder {
        let request =
            Request::builder().method(method).uri(format!("http://{}{path}", self.address));
        let bearer = token.map(|token| format!("Bearer {token}"));
        bearer.into_iter().fold(request, |it, bearer| it.header("authorization", bearer))
    }

    /// Sends a request without a body, and returns once the response's head has arrived.
    pub(crate) async fn open(&self, request: Builder) -> Response<Body> {
        let response = self.client.request(request.body(Body::empty()).unwrap());
        timeout(PATIENCE, response).await.unwrap().unwrap().map(Body::new)
    }

    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Body,
    ) -> Reply {
        send(&self.client, self.request(method, path, token).body(body).unwrap()).await
    }

    pub(crate) async fn get_as(&self, token: Option<&str>, path: &str) -> Reply {
        self.call(Method::GET, path, token, Body::empty()).await
    }

    /// Checks the status of a `GET` with all rights of each path below `/api/v1`.
    pub(crate) async fn check_statuses(&self, cases: &[(&str, u16)]) {
        for (path, status) in cases {
            let reply = self.get_as(Some(ROOT), &format!("/api/v1/{path}")).await;
            assert_eq!(reply.status, *status, "{path}: {}", reply.body);
        }
    }

    /// Returns the body of a successful `GET` with all rights.
    pub(crate) async fn get(&self, path: &str) -> Value {
        let reply = self.get_as(Some(ROOT), path).await;
        assert_eq!(reply.status, StatusCode::OK, "{path}: {}", reply.body);
        reply.body
    }

    pub(crate) async fn post_as(&self, token: Option<&str>, path: &str, body: Value) -> Reply {
        self.call(Method::POST, path, token, body.to_string().into()).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Reply {
        self.post_as(Some(ROOT), path, body).await
    }

    /// Polls a route until its body satisfies a condition, and returns that body.
    pub(crate) async fn until(&self, path: &str, is_done: impl Fn(&Value) -> bool) -> Value {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let Reply { status, body, .. } = self.get_as(Some(ROOT), path).await;
            if status == StatusCode::OK && is_done(&body) {
                return body;
            }
            assert!(tokio::time::Instant::now() < deadline, "{path} is still {body}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
