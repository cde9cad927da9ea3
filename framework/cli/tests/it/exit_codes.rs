//! Exit codes and errors, for failures that a healthy node does not produce.

use axum::{Json, Router, http::StatusCode, routing::post};

use crate::prelude::*;

#[tokio::test]
async fn usage_errors_say_what_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "status").await.exits(2).says("--at URL or set DURACTOR_AT");
    run(dir.path(), "drain KEY").await.exits(2);
    let ran = run(dir.path(), "statsu --json").await.exits(2);
    assert_eq!(serde_json::from_str::<Value>(&ran.stderr).unwrap()["code"], "usage");
    run(dir.path(), "completions bash").await.exits(0).says("force-new-cluster");
}

#[tokio::test]
async fn change_that_may_have_arrived_has_an_unknown_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let closed = free_addresses(1).unwrap()[0];
    run(dir.path(), &format!("resume 1 --at {closed}")).await.exits(4).says("cannot reach");

    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let flags = format!("--at {} --timeout 200ms", silent.local_addr().unwrap());
    run(dir.path(), &format!("resume 1 {flags}")).await.exits(6).says("may have been made");
    run(dir.path(), &format!("split 0 --yes {flags}")).await.exits(6).says("split the shard again");
    run(dir.path(), &format!("status {flags}")).await.exits(4).says("timed out");
}

#[tokio::test]
async fn stuck_drain_and_hostile_error_are_reported() {
    let progress = async || {
        Json(
            json!({ "node": 1, "mode": "leaderships", "reason": PAYLOAD, "leads": [0], "keeps": [],
            "done": false, "safe_to_stop": false, "why": "it leads" }),
        )
    };
    let error =
        async || (StatusCode::CONFLICT, Json(json!({ "code": "rejected", "message": PAYLOAD })));
    let app = Router::new().route("/api/v1/cluster/nodes/1/drain", post(progress).get(progress));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (at, dir) = (listener.local_addr().unwrap(), tempfile::tempdir().unwrap());
    tokio::spawn(axum::serve(listener, app.fallback(error)).into_future());

    let run = async |arguments: &str| run(dir.path(), &format!("--at {at} {arguments}")).await;
    run("drain 1 --wait 300ms").await.exits(6).says("continues");
    run("drain 1 --no-wait").await.exits(0).says("draining");
    run("status").await.exits(5).says(r"\u{1b}[2J");
    let error: Value = serde_json::from_str(&run("status --json").await.exits(5).stderr).unwrap();
    assert_eq!(error, json!({ "code": "rejected", "message": PAYLOAD }));
}
