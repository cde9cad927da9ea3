//! An entity, and a server for its gateway.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use axum::{
    Router,
    body::{Body, BodyDataStream, to_bytes},
    http::{HeaderMap, Request, Response},
};
use duractor::{entities::Metadata, prelude::*};
use duractor_gateway::{Access, Denied, Gateway};
use futures_util::StreamExt;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    time::{Instant, timeout, timeout_at},
};

pub(crate) use crate::macros::*;

/// A limit on waiting, so that a broken test fails instead of hanging.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Event)]
pub(crate) struct Added(i64);

commands! {
    pub(crate) struct Add(pub(crate) i64) -> i64;
    pub(crate) struct Get -> i64;
    pub(crate) struct Delete -> ();
    /// Never replies.
    pub(crate) struct Hang -> ();
    pub(crate) struct Echo(Vec<Tree>) -> Vec<Tree>;
    /// Has a field that needs a self-describing format.
    pub(crate) struct Note { details: Value, rank: Option<u8> } -> (Value, Option<u8>);
    /// Adds 1, and replies with a text of this length.
    pub(crate) struct Pad(pub(crate) usize) -> String;
    /// Adds 1. Its `Value` makes all its fields travel as JSON.
    pub(crate) struct Plant { id: u64, trees: Vec<Tree>, details: Option<Value> }
        -> (u64, Vec<Tree>);
}

#[derive(Command)]
#[command(name = "panic now/{x}", reply = ())]
pub(crate) struct Panic;

#[derive(Serialize, Deserialize)]
pub(crate) enum Tree {
    Leaf,
    Branch(Vec<Tree>),
    Fruit { grams: f64, seeds: u128, name: Option<String> },
    Grid(BTreeMap<(u8, u8), char>),
    Host(IpAddr),
}

pub(crate) struct Counter(pub(crate) EntitySettings);

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = i64;
    type Event = Added;
    type Commands = (Add, Get, Delete, Hang, Panic, Echo, Note, Pad, Plant);

    fn apply(total: &mut i64, Added(by): &Added) {
        *total += by;
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Counter, Add, |_, Add(by), _| Self::persist(Added(by)).reply(|total| *total));
handler!(Counter, Get, |total, _, _| Effect::reply(*total));
handler!(Counter, Delete, |_, _, _| Self::persist(Added(0)).delete().no_reply());
handler!(Counter, Hang, |_, hang, _| Effect::stash(hang));
handler!(Counter, Panic, |_, _, _| panic!("a secret"));
handler!(Counter, Echo, |_, Echo(trees), _| Effect::reply(trees));
handler!(Counter, Note, |_, note, _| Effect::reply((note.details, note.rank)));
handler!(Counter, Pad, |_, pad, _| Self::persist(Added(1)).reply(move |_| "x".repeat(pad.0)));
handler!(Counter, Plant, |_, Plant { id, trees, .. }, _| {
    Self::persist(Added(1)).reply(move |_| (id, trees))
});

pub(crate) async fn allow(_: Access) -> Result<Metadata, Denied> {
    Ok(Metadata::new())
}

pub(crate) async fn node(settings: EntitySettings) -> (Node, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Node::builder(dir.path()).register(Counter(settings)).start().await.unwrap(), dir)
}

/// The URL of a gateway that is served until the test ends.
pub(crate) struct Api(String);

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) json: Value,
}

type Headers<'a> = &'a [(&'a str, &'a str)];

impl Api {
    pub(crate) async fn serve(gateway: Gateway) -> Self {
        let routes = Router::new().nest("/api", gateway.into_router().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
        Self(format!("http://{address}/api"))
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: Body,
    ) -> Response<Body> {
        let request = Request::builder().method(method).uri(format!("{}{path}", self.0));
        let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
        let client = Client::builder(TokioExecutor::new()).build_http();
        let response = timeout(PATIENCE, client.request(request.body(body).unwrap())).await;
        response.unwrap().unwrap().map(Body::new)
    }

    pub(crate) async fn request(
        &self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: Body,
    ) -> Reply {
        let (head, body) = self.send(method, path, headers, body).await.into_parts();
        let body = timeout(PATIENCE, to_bytes(body, usize::MAX)).await.unwrap().unwrap();
        let json = serde_json::from_slice(&body).unwrap();
        Reply { status: head.status.as_u16(), headers: head.headers, json }
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        self.request("GET", path, &[], Body::empty()).await
    }

    pub(crate) async fn post(&self, path: &str, headers: Headers<'_>, body: &str) -> Reply {
        let headers = [headers, &[("content-type", "application/json; charset=utf-8")]].concat();
        self.request("POST", path, &headers, body.to_owned().into()).await
    }

    pub(crate) async fn watch(&self, path: &str, headers: Headers<'_>) -> Messages {
        let response = self.send("GET", path, headers, Body::empty()).await;
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let body = response.into_body().into_data_stream();
        Messages { body, text: String::new(), last_id: String::new() }
    }
}

impl Reply {
    /// Returns the status and type of a problem, whether it may have taken effect, and whether it
    /// is retryable.
    pub(crate) fn problem(&self) -> (u16, &str, bool, bool) {
        assert_eq!(self.headers["content-type"], "application/problem+json", "{self:?}");
        assert_eq!(self.json["status"], self.status);
        let name = self.json["type"].as_str().unwrap().strip_prefix("urn:duractor:problem:");
        let flag = |name| self.json[name].as_bool().unwrap();
        assert_eq!(self.headers.contains_key("retry-after"), flag("retryable"));
        (self.status, name.unwrap(), flag("may_have_taken_effect"), flag("retryable"))
    }

    /// Returns the status and type of a final problem without effect.
    pub(crate) fn rejection(&self) -> (u16, &str) {
        let (status, name, false, false) = self.problem() else { panic!("{self:?}") };
        (status, name)
    }
}

/// A stream of server-sent events.
pub(crate) struct Messages {
    body: BodyDataStream,
    text: String,
    pub(crate) last_id: String,
}

impl Messages {
    /// Returns the data of the next message, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let Some(end) = self.text.find("\n\n") else {
                let part = timeout_at(deadline, self.body.next()).await.unwrap()?.unwrap();
                self.text += str::from_utf8(&part).unwrap();
                continue;
            };
            let message: String = self.text.drain(..end + 2).collect();
            let field = |name| message.lines().find_map(|line| line.strip_prefix(name));
            if let Some(id) = field("id: ") {
                self.last_id = id.to_owned();
            }
            if let Some(data) = field("data: ") {
                return Some(serde_json::from_str(data).unwrap());
            }
        }
    }
}
