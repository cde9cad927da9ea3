//! Tests of workflows.

use duractor::{
    prelude::*,
    workflow::{Flow, Workflow},
};
use duractor_gateway::Gateway;
use serde_json::json;

use crate::common::*;

#[derive(Command)]
#[command(reply = Option<String>)]
struct Review {
    title: String,
}

#[derive(Command)]
#[command(reply = ())]
struct Approve {
    by: String,
}

impl Workflow for Review {
    const KIND: &'static str = "review";
    type Activities = ();
    type Signals = (Approve,);

    async fn run(self, flow: Flow) -> Option<String> {
        let Approve { by } = flow.signal().await.ok()?;
        Some(format!("{by} approved {}", self.title))
    }
}

#[tokio::test]
async fn workflow_is_started_signalled_cancelled_and_awaited() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).workflow::<Review>().start().await.unwrap();
    let gateway = Gateway::new(node, allow).workflow::<Review>().signal::<Review, Approve>();
    let api = Api::serve(gateway).await;
    assert_eq!(api.get("/review/1/status").await.json, "NotStarted");
    for (key, is_new) in [(1, true), (1, false), (2, true)] {
        let started = api.post(&format!("/review/{key}/start"), &[], r#"{"title":"it"}"#).await;
        assert_eq!(started.json, is_new);
    }
    assert_eq!(api.get("/review/1/status?wait_ms=10").await.json, "Running");

    let approve = async {
        assert_eq!(api.get("/review/1/status?wait_ms=50").await.json, "Running");
        assert_eq!(api.post("/review/1/Approve", &[], r#"{"by":"ada"}"#).await.json, true);
    };
    let (status, ()) = tokio::join!(api.get("/review/1/status?wait_ms=300000"), approve);
    assert_eq!(status.json, json!({ "Finished": "ada approved it" }));

    assert_eq!(api.post("/review/2/cancel", &[], "").await.json, true);
    assert_eq!(api.get("/review/2/status?wait_ms=300000").await.json, json!({ "Finished": null }));
    let internal = api.post("/review/2/workflow.terminate", &[], r#"{"reason":""}"#).await;
    assert_eq!(internal.rejection(), (404, "not-found"));
}
