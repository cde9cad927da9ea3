//! Tests of an `Idempotency-Key` that is used again.

use duractor::{RequestId, Seq, TraceContext, entities::Metadata, prelude::*};
use duractor_gateway::{Access, Denied, Gateway};
use serde_json::json;

use crate::common::*;

const KEY: (&str, &str) = ("idempotency-key", "one");
const REUSED: (u16, &str) = (422, "idempotency-key-reused");
const REUSED_OR_RETRIED: (u16, &str, bool, bool) = (422, "idempotency-key-reused", true, false);

async fn authorize(access: Access) -> Result<Metadata, Denied> {
    let user = access.caller.headers.get("user").map(|it| it.to_str().unwrap());
    let trace = access.caller.headers.get("traceparent").map(|it| it.to_str().unwrap());
    let metadata = Metadata::new().with_trace(trace.and_then(TraceContext::parse));
    Ok(user.into_iter().fold(metadata, |it, user| it.with("user", user).unwrap()))
}

fn gateway(node: &Node) -> Gateway {
    let gateway = Gateway::new(node.clone(), authorize).command::<Counter, Add>();
    gateway.command::<Counter, Pad>().command::<Counter, Plant>()
}

// Only the key was compared, so a request with another body got the first one's reply and was
// silently dropped. The key is now stored with a digest of the request.
#[tokio::test]
async fn other_body_is_rejected_even_after_a_restart() {
    let long = |last| format!("{}{last}", "k".repeat(127));
    let keys = ["one".to_owned(), "k".repeat(95), "k".repeat(96), long('a'), long('b')];
    let snapshots = EntitySettings::default().snapshot_every(1);
    for settings in [EntitySettings::default(), snapshots] {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let builder = Node::builder(dir.path()).register(Counter(settings.clone()));
            let node = builder.start().await.unwrap();
            let api = Api::serve(gateway(&node)).await;
            for (key, total) in keys.iter().zip(1..) {
                let key = [("idempotency-key", key.as_str())];
                assert_eq!(api.post("/counter/a/Add", &key, "1").await.json, total);
                assert_eq!(api.post("/counter/a/Add", &key, "2").await.rejection(), REUSED);
            }
            node.shutdown().await;
        }
    }
}

#[tokio::test]
async fn bodies_are_compared_as_json_values() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(gateway(&node)).await;
    let plant = async |body: &str| api.post("/counter/a/Plant", &[KEY], body).await;
    let first =
        r#"{"id":1,"trees":[{"Fruit":{"grams":1,"seeds":99999999999999999991,"name":"a"}}]}"#;
    let same = r#" { "trees": [ {"Fruit": {"name": "\u0061", "seeds": 99999999999999999991,
        "grams": 1}} ], "id": 1 } "#;
    let reply = plant(first).await;
    assert_eq!((reply.status, plant(same).await.json), (200, reply.json));
    assert_eq!(plant(&first.replace("91", "92")).await.rejection(), REUSED);
    assert_eq!(node.entity::<Counter>("a").unwrap().ask(Get).await.unwrap(), 1);
}

#[tokio::test]
async fn callers_do_not_share_a_key_by_default() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(gateway(&node)).await;
    for header in ["user", "authorization", "cookie"] {
        let path = format!("/counter/{header}/Add");
        let add = async |caller: &str| api.post(&path, &[KEY, (header, caller)], "5").await;
        assert_eq!(add("ada").await.json, 5);
        assert_eq!(add("bob").await.problem(), REUSED_OR_RETRIED, "{header}");
        assert_eq!(add("ada").await.json, 5);
    }
}

#[tokio::test]
async fn retry_with_another_token_and_trace_gets_the_reply_if_the_hook_names_the_user() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(gateway(&node)).await;
    for (token, span) in [("old", 1), ("new", 2)] {
        let trace = TraceContext::new(1, span, true).unwrap().traceparent();
        let headers = [KEY, ("user", "ada"), ("authorization", token), ("traceparent", &trace)];
        assert_eq!(api.post("/counter/a/Add", &headers, "5").await.json, 5);
    }
}

/// A retry is not executed if only one of two gateways identifies callers, as during an upgrade.
#[tokio::test]
async fn retry_through_a_gateway_with_other_identities_is_not_executed() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let old = Api::serve(gateway(&node).caller(|_, _| String::new())).await;
    let (new, headers) = (Api::serve(gateway(&node)).await, [KEY, ("user", "ada")]);
    assert_eq!(old.post("/counter/a/Add", &headers, "5").await.json, 5);
    assert_eq!(new.post("/counter/a/Add", &headers, "5").await.problem(), REUSED_OR_RETRIED);
    assert_eq!(new.post("/counter/b/Add", &headers, "5").await.json, 5);
    assert_eq!(old.post("/counter/b/Add", &headers, "5").await.rejection(), REUSED);
    for key in ["a", "b"] {
        assert_eq!(node.entity::<Counter>(key).unwrap().ask(Get).await.unwrap(), 5);
    }
}

#[tokio::test]
async fn only_the_same_caller_gets_the_reply_if_callers_are_identified() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let by_user = gateway(&node).caller(|_, metadata| metadata.get("user").unwrap().to_owned());
    let api = Api::serve(by_user).await;
    for (user, token, status) in [("ada", "old", 200), ("ada", "new", 200), ("bob", "old", 422)] {
        let headers = [KEY, ("user", user), ("authorization", token)];
        assert_eq!(api.post("/counter/a/Add", &headers, "5").await.status, status);
    }
    let counter = node.entity::<Counter>("a").unwrap();
    let history = counter.history_with_metadata(Seq(1), 10).await.unwrap();
    let [(event, metadata)] = &history[..] else { panic!("{} events", history.len()) };
    assert_eq!(metadata.iter().collect::<Vec<_>>(), [("user", "ada")]);
    assert_eq!(event.request_id, RequestId::new("one").ok());
}

/// A Rust caller is another caller, although it may repeat a gateway's request.
#[tokio::test]
async fn key_that_a_rust_caller_uses_too_runs_once() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(gateway(&node)).await;
    let plain = async |key: &str| {
        let counter = node.entity::<Counter>(key).unwrap();
        counter.ask(Add(5)).request_id(RequestId::new("one").unwrap()).await.unwrap()
    };
    assert_eq!(plain("a").await, 5);
    assert_eq!(api.post("/counter/a/Add", &[KEY], "5").await.rejection(), REUSED);
    assert_eq!(api.post("/counter/b/Add", &[KEY], "5").await.json, 5);
    assert_eq!(plain("b").await, 5);
}

#[tokio::test]
async fn other_body_is_rejected_after_the_reply_has_left_memory() {
    // A count of 1 evicts the first request, and the large replies evict its reply.
    for count in [1, 1000] {
        let (node, _dir) = node(EntitySettings::default().dedup_count(count)).await;
        let api = Api::serve(gateway(&node)).await;
        assert_eq!(api.post("/counter/a/Pad", &[KEY], "200").await.json, json!("x".repeat(200)));
        let counter = node.entity::<Counter>("a").unwrap();
        for _ in 0..9 {
            counter.ask(Pad(500_000)).with_generated_request_id().await.unwrap();
        }
        let retry = api.post("/counter/a/Pad", &[KEY], "200").await;
        assert_eq!(retry.json, json!("x".repeat(200)));
        assert_eq!(api.post("/counter/a/Pad", &[KEY], "201").await.rejection(), REUSED);
    }
}

/// Entities store these ids, so they must never change.
#[tokio::test]
async fn stored_request_id_is_stable() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(gateway(&node).caller(|_, _| "ada".to_owned())).await;
    let headers = [KEY];
    assert_eq!(api.post("/counter/a/Add", &headers, "5").await.json, 5);
    let history = node.entity::<Counter>("a").unwrap().history(Seq::ZERO, 1).await.unwrap();
    let stored = history[0].request_id.as_ref().map(RequestId::stored);
    assert_eq!(stored, Some("one\u{1e}c7785d4839140a8011159442d249f612"));
    assert_eq!(api.post("/counter/a/Add", &headers, "6").await.rejection(), REUSED);
}

/// Entities store digests of these identities, so they must never change.
#[tokio::test]
async fn inferred_identities_are_stable() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(gateway(&node)).await;
    for (header, identity) in [("user", "user 3 ada"), ("cookie", "\nada"), ("other", "")] {
        let explicit = Api::serve(gateway(&node).caller(move |_, _| identity.to_owned())).await;
        let path = format!("/counter/{header}/Add");
        assert_eq!(explicit.post(&path, &[KEY], "5").await.json, 5);
        assert_eq!(api.post(&path, &[KEY, (header, "ada")], "5").await.json, 5);
    }
}
