//! Tests of server-sent events.

use std::time::Duration;

use duractor::prelude::*;
use duractor_gateway::{Denied, Gateway, Limits};
use serde_json::json;
use tokio::sync::oneshot;

use crate::common::*;

fn watcher(node: &Node) -> Gateway {
    Gateway::new(node.clone(), allow).events::<Counter>().state::<Counter>()
}

async fn added(messages: &mut Messages) -> Option<i64> {
    Some(messages.next().await?["event"]["Added"].as_i64().unwrap())
}

#[tokio::test]
async fn stream_resumes_after_the_last_event_id() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(watcher(&node)).await;
    let counter = node.entity::<Counter>("a").unwrap();
    counter.ask(Add(1)).await.unwrap();
    let mut first = api.watch("/counter/a/events?limit=2", &[]).await;
    let mut live = api.watch("/counter/a/events?after=now", &[]).await;
    let mut empty = api.watch("/counter/a/events?after=now&wait_ms=0", &[]).await;
    assert_eq!(added(&mut empty).await, None);
    counter.ask(Add(2)).await.unwrap();
    counter.ask(Add(3)).await.unwrap();
    for expected in [Some(1), Some(2), None] {
        assert_eq!(added(&mut first).await, expected);
    }
    assert_eq!(added(&mut live).await, Some(2));
    for (id, next) in [(first.last_id, 3), (empty.last_id, 2)] {
        let mut resumed = api.watch("/counter/a/events?after=now", &[("last-event-id", &id)]).await;
        assert_eq!(added(&mut resumed).await, Some(next));
    }
}

#[tokio::test]
async fn state_is_streamed_until_the_entity_is_erased() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(watcher(&node)).await;
    let counter = node.entity::<Counter>("a").unwrap();
    let mut states = api.watch("/counter/a/state", &[]).await;
    assert_eq!(states.next().await.unwrap(), json!({ "seq": 0, "deleted": false, "state": 0 }));
    counter.ask(Add(7)).await.unwrap();
    assert_eq!(states.next().await.unwrap(), json!({ "seq": 1, "deleted": false, "state": 7 }));
    counter.ask(Delete).await.unwrap();
    assert_eq!(states.next().await.unwrap()["deleted"], true);
    counter.erase().await.unwrap();
    assert_eq!(states.next().await.unwrap()["type"], "urn:duractor:problem:erased");
    assert_eq!(states.next().await, None);
    assert_eq!(api.get("/counter/a/events").await.rejection(), (410, "erased"));
}

/// A projection, for which the events of deleted counters are kept.
struct Follower;

impl duractor::projection::Projection for Follower {
    const NAME: &'static str = "follower";
    type Entity = Counter;

    async fn project(
        &self,
        _: duractor::projection::Chunk<Added>,
        _: &duractor::Singleton,
    ) -> Result<(), duractor::BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn reused_key_has_no_events_of_the_earlier_entity() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path()).register(Counter(EntitySettings::default()));
    let node = builder.projection(Follower).start().await.unwrap();
    let api = Api::serve(watcher(&node)).await;
    let counter = node.entity::<Counter>("a").unwrap();
    counter.ask(Add(1)).await.unwrap();
    counter.ask(Delete).await.unwrap();
    counter.ask(Add(7)).await.unwrap();
    let mut events = api.watch("/counter/a/events", &[]).await;
    assert_eq!(events.next().await.unwrap()["deleted"], true);
    assert_eq!(added(&mut events).await, Some(7));
    assert_eq!(api.get("/counter/a/events?after=0").await.rejection(), (410, "cannot-resume"));
}

#[tokio::test]
async fn bad_position_is_rejected() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(watcher(&node)).await;
    for query in ["after=x", "limit=0", "wait_ms=-1"] {
        let reply = api.get(&format!("/counter/a/events?{query}")).await;
        assert_eq!(reply.rejection(), (400, "bad-request"), "{query}");
    }
    assert_eq!(api.get("/counter/a/events?after=99").await.rejection(), (410, "cannot-resume"));
}

#[tokio::test]
async fn streams_are_limited_in_number_and_time() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let gateway = watcher(&node).limits(Limits::default().watches(1));
    let api = Api::serve(gateway.shutdown_signal(async { _ = stopped.await })).await;
    let mut open = api.watch("/counter/a/events", &[]).await;
    assert_eq!(api.get("/counter/b/events").await.problem(), (503, "busy", false, true));
    drop(stop);
    assert_eq!(open.next().await, None);
    assert_eq!(api.watch("/counter/b/events", &[]).await.next().await, None);

    let limits = Limits::default().max_wait(Duration::from_millis(10));
    let api = Api::serve(watcher(&node).limits(limits)).await;
    assert_eq!(api.watch("/counter/a/events?wait_ms=3600000", &[]).await.next().await, None);
}

// A browser's `EventSource` stops permanently after a 503, so it gets a stream that ends instead.
#[tokio::test]
async fn event_source_gets_transient_problems_as_messages() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let deny = |denied| Gateway::new(node.clone(), move |_| async move { Err(denied) });
    let full = Api::serve(watcher(&node).limits(Limits::default().watches(0))).await;
    let undecided = Api::serve(deny(Denied::Unavailable).events::<Counter>()).await;
    let forbidden = Api::serve(deny(Denied::Forbidden).events::<Counter>()).await;
    let stopped = Api::serve(watcher(&node)).await;
    node.shutdown().await;
    let browser = [("accept", "text/event-stream"), ("last-event-id", "7")];
    for (api, name) in [(full, "busy"), (undecided, "unavailable"), (stopped, "unavailable")] {
        let mut messages = api.watch("/counter/a/events", &browser).await;
        assert_eq!(messages.next().await.unwrap()["type"], format!("urn:duractor:problem:{name}"));
        assert_eq!((messages.next().await, &*messages.last_id), (None, "7"));
    }
    let last = forbidden.request("GET", "/counter/a/events", &browser, "".into()).await;
    assert_eq!(last.rejection(), (403, "forbidden"));
}

#[tokio::test]
async fn streams_of_busy_tenants_leave_room_for_another() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(watcher(&node).tenants().limits(Limits::default().watches(4))).await;
    let mut open = Vec::new();
    for (tenant, share) in [("a", 4), ("b", 4), ("c", 2), ("d", 1)] {
        let headers = [("x-tenant", tenant)];
        for _ in 0..share {
            open.push(api.watch("/counter/a/events", &headers).await);
        }
        let refused = api.request("GET", "/counter/a/events?wait_ms=1", &headers, "".into()).await;
        assert_eq!(refused.problem(), (503, "busy", false, true), "{tenant}");
    }
}
