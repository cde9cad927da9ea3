//! An in-process server and a raw TCP client.

pub(crate) mod servers;

use std::future::pending;

use clap::{Args, FromArgMatches};
use duractor::config::Config;
use duractor_sinks::embedded::ReadModel;
use futures_util::FutureExt;
use orders::App;
use tokio::task::JoinHandle;

use crate::prelude::*;

pub(crate) struct Service {
    pub(crate) node: Node,
    dir: TempDir,
    pub(crate) address: SocketAddr,
    server: JoinHandle<()>,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) json: Value,
    head: String,
}

/// Starts the node of `orders serve` in this process, with these flags.
pub(crate) async fn start_app(dir: &Path, flags: &[&str]) -> (App, Node) {
    let command = App::augment_args(clap::Command::new("orders").no_binary_name(true));
    let mut app = App::from_arg_matches(&command.get_matches_from(flags)).unwrap();
    app.list = ReadModel::new().build_timeout(Duration::from_secs(30));
    let node = app.register(Node::builder(dir), &Config::default()).unwrap().start().await;
    (app, node.unwrap())
}

impl Service {
    pub(crate) async fn start() -> Self {
        Self::open(tempfile::tempdir().unwrap()).await
    }

    pub(crate) async fn restart(self) -> Self {
        Self::open(self.stop().await).await
    }

    pub(crate) async fn stop(self) -> TempDir {
        self.server.abort();
        self.node.shutdown().await;
        self.dir
    }

    async fn open(dir: TempDir) -> Self {
        let book = dir.path().join("invoices.txt");
        let (app, node) = start_app(dir.path(), &["--invoices", book.to_str().unwrap()]).await;
        let (server, address) = serve(app.routes(&node, pending().boxed().shared()).unwrap()).await;
        Self { node, dir, address, server }
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        self.send("GET", path, None, "").await
    }

    pub(crate) async fn post(&self, path: &str, key: Option<&str>, body: Value) -> Reply {
        self.send("POST", path, key, &body.to_string()).await
    }

    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        key: Option<&str>,
        body: &str,
    ) -> Reply {
        let key = key.map(|key| format!("idempotency-key: {key}\r\n")).unwrap_or_default();
        self.request(&format!("{method} {path}"), &key, body).await
    }

    /// Sends a JSON request to a target such as `GET /orders`. Each header ends with a line break.
    pub(crate) async fn request(&self, target: &str, headers: &str, body: &str) -> Reply {
        let head = format!("{target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}");
        let content = format!("content-type: application/json\r\ncontent-length: {}", body.len());
        self.raw(&format!("{head}{content}\r\n\r\n{body}")).await
    }

    /// Sends a request verbatim. It must ask the server to close the connection.
    pub(crate) async fn raw(&self, request: &str) -> Reply {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.unwrap();
        let response = String::from_utf8(response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        let dated = |line: &&str| !line.starts_with("date:");
        let head: Vec<_> = head.lines().filter(dated).collect();
        let json = serde_json::from_str(body)
            .unwrap_or_else(|_| panic!("the body is not JSON: {response}"));
        Reply { status, json, head: head.join("\n") }
    }
}

/// A retry's token may differ, because it covers the later writes of the shard too.
impl PartialEq for Reply {
    fn eq(&self, other: &Self) -> bool {
        let is_stable = |line: &&str| !line.starts_with("consistency-token:");
        (self.status, &self.json) == (other.status, &other.json)
            && self.head.lines().filter(is_stable).eq(other.head.lines().filter(is_stable))
    }
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// Returns the status and code of an error response, and asserts that it has a message.
pub(crate) fn code(reply: &Reply) -> (u16, &str) {
    let error = &reply.json["error"];
    assert!(!error["message"].as_str().unwrap().is_empty());
    (reply.status, error["code"].as_str().unwrap())
}

/// Serves routes on a free port until the task is aborted.
pub(crate) async fn serve(routes: Router) -> (JoinHandle<()>, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() }), address)
}
