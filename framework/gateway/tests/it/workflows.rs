//! Tests of workflows.

use duractor::{
    entities::Metadata,
    prelude::*,
    workflow::{Flow, Progress, Run, Workflow},
};
use duractor_gateway::{Access, Denied, Gateway, Limits, Operation};
use serde_json::json;

use crate::common::*;

commands! {
    struct Review { title: String } -> Option<String>;
    struct Approve { by: String } -> ();
}

impl Workflow for Review {
    const KIND: &'static str = "review";
    type Activities = ();
    type Signals = (Approve,);

    async fn run(self, flow: Flow) -> Option<String> {
        flow.set_progress::<Self>(&self.title);
        let Approve { by } = flow.signal().await.ok()?;
        assert_ne!(by, "a secret");
        Some(format!("{by} approved {}", self.title))
    }
}

impl Progress for Review {
    type Value = String;
}

const INPUT: &str = r#"{"title":"it"}"#;

async fn authorize(access: Access) -> Result<Metadata, Denied> {
    let is_denied = access.key == "private" && access.operation == Operation::Status;
    if is_denied { Err(Denied::Forbidden) } else { Ok(Metadata::new()) }
}

async fn reviews(limits: Limits) -> (Api, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).workflow::<Review>().start().await.unwrap();
    let gateway = Gateway::new(node, authorize).workflow::<Review>().signal::<Review, Approve>();
    (Api::serve(gateway.progress::<Review>().limits(limits)).await, dir)
}

#[tokio::test]
async fn workflow_is_started_signalled_cancelled_and_awaited() {
    let (api, _dir) = reviews(Limits::default()).await;
    assert_eq!(api.get("/review/1/progress").await.json, json!(null));
    assert_eq!(api.get("/review/1/status").await.json, "NotStarted");
    for (key, is_new) in [(1, true), (1, false), (2, true)] {
        let started = api.post(&format!("/review/{key}/start"), &[], INPUT).await;
        assert_eq!(started.json, is_new);
    }
    assert_eq!(api.get("/review/1/status?wait_ms=10").await.json, "Running");
    assert_eq!(api.get("/review/1/progress").await.json, "it");

    let approve = async {
        assert_eq!(api.get("/review/1/status?wait_ms=50").await.json, "Running");
        assert_eq!(api.post("/review/1/Approve", &[], r#"{"by":"ada"}"#).await.json, true);
    };
    let (status, ()) = tokio::join!(api.get("/review/1/status?wait_ms=300000"), approve);
    assert_eq!(status.json, json!({ "Finished": "ada approved it" }));

    assert_eq!(api.request("POST", "/review/2/cancel", &[], "".into()).await.json, true);
    assert_eq!(api.get("/review/2/status?wait_ms=300000").await.json, json!({ "Finished": null }));
    let internal = api.post("/review/2/workflow.terminate", &[], r#"{"reason":""}"#).await;
    assert_eq!(internal.rejection(), (404, "not-found"));
}

commands! {
    struct Tally -> ();
    struct Add { by: u64 } -> u64;
}

impl Workflow for Tally {
    const KIND: &'static str = "tally";
    type Activities = ();
    type Signals = (Add,);

    async fn run(self, flow: Flow) {
        let mut total = 0;
        while let Ok((Add { by }, responder)) = flow.update().await {
            total += by;
            responder.reply(total);
        }
    }
}

#[tokio::test]
async fn update_is_answered_once_for_a_bare_or_quoted_key() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).workflow::<Tally>().start().await.unwrap();
    let gateway = Gateway::new(node, authorize).workflow::<Tally>().update::<Tally, Add>();
    let api = Api::serve(gateway).await;
    assert_eq!(api.post("/tally/1/start", &[], "{}").await.json, true);
    let add =
        async |key| api.post("/tally/1/Add", &[("idempotency-key", key)], r#"{"by":2}"#).await;
    for (key, total) in [(r#"a"b"#, 2), (r#""a\"b""#, 2), (r#""c""#, 4), ("c", 4), (r#""c"#, 6)] {
        assert_eq!(add(key).await.json, json!({ "Ok": total }), "{key}");
    }
    assert_eq!(add(r#""""#).await.rejection(), (400, "bad-request"));
    api.request("POST", "/tally/1/cancel", &[], "".into()).await;
    assert_eq!(add("d").await.json, json!({ "Err": "Ended" }));
}

#[tokio::test]
async fn start_can_wait_for_the_output() {
    let (api, _dir) = reviews(Limits::default()).await;
    assert_eq!(api.post("/review/1/start?wait_ms=10", &[], INPUT).await.json, "Running");
    let (status, _) = tokio::join!(
        api.post("/review/2/start?wait_ms=300000", &[], INPUT),
        api.post("/review/2/Approve", &[], r#"{"by":"ada"}"#),
    );
    assert_eq!(status.json, json!({ "Finished": "ada approved it" }));
    assert_eq!(api.post("/review/2/start?wait_ms=0", &[], INPUT).await.json, status.json);
}

#[tokio::test]
async fn repeated_start_does_not_report_a_deleted_run_as_not_started() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).workflow::<Review>().start().await.unwrap();
    let api = Api::serve(Gateway::new(node.clone(), authorize).workflow::<Review>()).await;
    let start = || api.post("/review/1/start?wait_ms=10", &[("idempotency-key", "17")], INPUT);
    assert_eq!(start().await.json, "Running");
    node.entity::<Run<Review>>("1").unwrap().delete().await.unwrap();
    let reply = start().await;
    assert_eq!((reply.status, reply.problem().1), (409, "already-executed"));
}

#[tokio::test]
async fn start_has_no_effect_if_it_cannot_wait() {
    let (api, _dir) = reviews(Limits::default().watches(0)).await;
    for (key, wait_ms, status) in [("private", "0", 403), ("1", "soon", 400), ("2", "1", 503)] {
        let path = format!("/review/{key}/start");
        assert_eq!(api.post(&format!("{path}?wait_ms={wait_ms}"), &[], INPUT).await.status, status);
        assert_eq!(api.post(&path, &[], INPUT).await.json, true);
    }
}

#[tokio::test]
async fn quarantined_run_is_a_problem_without_its_payload() {
    let (api, _dir) = reviews(Limits::default()).await;
    let (waited, _) = tokio::join!(
        api.post("/review/1/start?wait_ms=300000", &[], INPUT),
        api.post("/review/1/Approve", &[], r#"{"by":"a secret"}"#),
    );
    assert_eq!((waited.status, waited.problem().1), (409, "quarantined"));
    for path in ["status", "status?wait_ms=300000", "progress"] {
        let reply = api.get(&format!("/review/1/{path}")).await;
        assert_eq!(reply.rejection(), (409, "quarantined"), "{path}");
        let detail = "the entity is quarantined and needs an operator: the workflow panicked";
        assert_eq!([&reply.json["detail"], &waited.json["detail"]], [detail; 2]);
    }
}
