//! The audit log and its chain.

use axum::routing::post;
use duractor::cluster::ADMIN_AUDIT_FILE;
use duractor_admin::{
    api::{AuditOutcome, AuditPage, PerNode},
    audit::{ChainError, parse, verify},
};

use crate::prelude::*;

async fn pages(served: &Served) -> Vec<AuditPage> {
    let (mut pages, mut from) = (Vec::new(), Some(1));
    while let Some(line) = from {
        let page = served.get(&format!("/api/v1/audit?node=1&limit=3&from={line}")).await;
        let page = serde_json::from_value::<PerNode<AuditPage>>(page).unwrap().nodes.remove(0);
        from = page.next;
        pages.push(page);
    }
    pages
}

#[tokio::test]
async fn changes_are_chained_across_restarts_and_tampering_is_found() {
    let served = standalone(&[], |node| node).await;
    let reason = json!({ "reason": "check the \"new\" disk" });
    let started = served.post_as(Some("operator-token"), "/api/v1/cluster/scrub", reason).await;
    assert_eq!(started.status, 200);
    served.until("/api/v1/cluster/scrub", |scrub| scrub["nodes"][0]["passes"] == 1).await;
    served.node.shutdown().await;

    // A crash can leave a part of a line.
    let path = served.dir.path().join("data").join(ADMIN_AUDIT_FILE);
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + "{\"seq\":3,").unwrap();
    let served = open(served.dir, &[], |node| node).await;
    let drain = served.post("/api/v1/cluster/nodes/1/drain", json!({ "wait_ms": 5 })).await;
    assert_eq!(drain.body["message"], "this needs a cluster, and the node is standalone");

    let log = pages(&served).await;
    assert_eq!(verify(&log).unwrap().unwrap().seq, 4);
    let entries = log.iter().flat_map(|page| &page.entries);
    let entries: Vec<_> = entries
        .map(|it| (&*it.user, &*it.action, &*it.parameters, &*it.reason, it.outcome))
        .collect();
    let scrub = |it| ("operator", "POST /api/v1/cluster/scrub", "", "check the \"new\" disk", it);
    let drain =
        |it| ("admin-token", "POST /api/v1/cluster/nodes/1/drain", "{\"wait_ms\":5}", "", it);
    use AuditOutcome::{Failed, Requested, Succeeded};
    assert_eq!(entries, [scrub(Requested), scrub(Succeeded), drain(Requested), drain(Failed)]);

    let text = std::fs::read_to_string(&path).unwrap();
    let only = |lines: &[usize]| -> String {
        lines.iter().map(|at| format!("{}\n", text.lines().nth(*at).unwrap())).collect()
    };
    let head = log[0].head.clone().unwrap();
    for (tampered, expected) in [
        (text.replacen("operator", "somebody", 1), ChainError::Changed { seq: 1 }),
        (text.replace("failed", "succeeded"), ChainError::Changed { seq: 4 }),
        (text.replacen('{', "{\"note\":1,", 1), ChainError::InvalidLine { line: 1 }),
        (only(&[0, 2, 3]), ChainError::Gap { seq: 3, after: 1 }),
        (only(&[2, 3]), ChainError::Gap { seq: 3, after: 0 }),
        (only(&[0, 1, 2]), ChainError::Truncated { head: head.clone() }),
        (String::new(), ChainError::Truncated { head }),
    ] {
        std::fs::write(&path, tampered).unwrap();
        assert_eq!(verify(&pages(&served).await), Err(expected));
    }

    // A change that cannot be recorded is not made.
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    let reply = served.post("/api/v1/cluster/scrub", json!({})).await;
    assert!(reply.status == 503 && reply.body["message"].as_str().unwrap().contains("audit log"));
    served.node.shutdown().await;
}

#[tokio::test]
async fn application_routes_are_recorded_and_otherwise_unchanged() {
    let served = standalone(&[], |node| node).await;
    let routes = Router::new().route("/echo", post(async |body: String| body));
    let url = format!("http://{}/echo", serve(served.admin.audit("anonymous", routes)).await);
    let echo = async |body: &'static str| {
        send(&served.client, Request::post(&url).body(body.into()).unwrap()).await.body
    };
    assert_eq!(echo(r#"{"reason": "why"}"#).await["reason"], "why");
    assert_eq!(echo("not JSON").await, "not JSON");
    let entries = pages(&served).await.into_iter().flat_map(|page| page.entries);
    let entries: Vec<_> = entries.map(|it| format!("{}: {}", it.user, it.reason)).collect();
    assert_eq!(entries, ["anonymous: why", "anonymous: why", "anonymous: ", "anonymous: "]);

    let path = served.dir.path().join("data").join(ADMIN_AUDIT_FILE);
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    assert_eq!(echo("unrecorded").await, "unrecorded");
    served.node.shutdown().await;
}

/// Stored logs must keep verifying. The hash is `sha256sum` of the JSON array of the other fields.
#[test]
fn format_is_stable() {
    let line = concat!(
        r#"{"seq":1,"at_ms":1700000000000,"node":2,"user":"ann","action":"POST /x","parameters":"","#,
        r#""reason":"why","outcome":"requested","previous":"","#,
        r#""hash":"b635f39bd5a99be0e9f93341a42f9da49cd98b6e1e5814f89bb89450d7b460d0"}"#,
    );
    assert_eq!(verify(&[parse(line.as_bytes())]).unwrap().unwrap().user, "ann");
}
