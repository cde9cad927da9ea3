//! The list of runs, their timelines, and their metrics.

use duractor::{
    EntityRef,
    workflow::{Run, Signal, Start},
};
use duractor_journal::{Journal, Limits, MemoryJournal, RecordChunks, ReplayRange};
use futures_util::TryStreamExt;

use crate::{
    billing::{Invoice, Subscription, Usage, bill_and_cancel, register},
    prelude::*,
};

const TIMELINE: &str = "/api/v1/entities/subscription/done/workflow";

fn subscription(node: &Node, tenant: &str, key: &str) -> EntityRef<Run<Subscription>> {
    node.tenant(tenant.parse().unwrap()).entity(key).unwrap()
}

async fn subscribe(node: &Node, tenant: &str, key: &str) {
    let start = Start(Subscription { customer: "secret".into(), invoices: 0 });
    subscription(node, tenant, key).ask(start).await.unwrap();
}

/// Follows a list's pages, and returns the key and the status of each run, in order.
async fn list(served: &Served, query: &str) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), Some(String::new()));
    while let Some(cursor) = after {
        let page = served.get(&format!("/api/v1/workflows?{query}&after={cursor}")).await;
        assert_eq!(page["unreachable"], json!([]));
        let text =
            |it: &Value| format!("{} {}", it["entity"]["key"], it["status"]).replace('"', "");
        all.extend(page["runs"].as_array().unwrap().iter().map(text));
        after = page["next"].as_str().map(str::to_owned);
    }
    all.sort();
    all
}

#[tokio::test]
async fn runs_are_listed_by_kind_status_and_tenant_and_are_counted() {
    let served = standalone(&[], register).await;
    let node = &served.node;
    bill_and_cancel(&subscription(node, "default", "done"), "secret").await;
    for (tenant, key) in [("acme", "waits"), ("default", "ended"), ("default", "gone")] {
        subscribe(node, tenant, key).await;
    }
    // More signals than the first read of a run has.
    for _ in 0..10 {
        subscription(node, "default", "early").ask(Signal(Usage { cents: 1 })).await.unwrap();
    }
    for key in ["bad-1", "bad-2", "bad-3"] {
        node.entity::<Run<Invoice>>(key).unwrap().ask(Start(Invoice { net: 0 })).await.unwrap();
    }
    let quarantined = "/api/v1/workflows?status=quarantined";
    let page = served.until(quarantined, |it| it["runs"][2].is_object()).await;
    assert!(page["runs"][0]["quarantine"].as_str().unwrap().contains("secret"));
    let page = served.get_as(Some("viewer-token"), quarantined).await.body;
    assert_eq!(page["runs"][0]["quarantine"], "the workflow panicked");
    let terminate =
        ["subscription/ended", "invoice/bad-3"].map(|it| format!("{it}/workflow/terminate"));
    for change in terminate.into_iter().chain(["subscription/gone/delete".to_owned()]) {
        assert_eq!(served.post(&format!("/api/v1/entities/{change}"), json!({})).await.status, 200);
    }

    let all = [
        "bad-1 quarantined",
        "bad-2 quarantined",
        "bad-3 terminated",
        "done finished",
        "done-1 finished",
        "early not-started",
        "ended terminated",
        "waits running",
    ];
    for limit in [1, 100] {
        assert_eq!(list(&served, &format!("limit={limit}")).await, all);
        for status in ["quarantined", "terminated", "finished", "not-started", "running"] {
            let expected = Vec::from_iter(all.into_iter().filter(|it| it.ends_with(status)));
            assert_eq!(list(&served, &format!("limit={limit}&status={status}")).await, expected);
        }
    }
    assert_eq!(list(&served, "kind=invoice&status=finished").await, ["done-1 finished"]);
    assert_eq!(list(&served, "tenant=acme").await, ["waits running"]);
    assert!(list(&served, "tenant=acme&status=quarantined").await.is_empty());
    let cases = [
        ("workflows?kind=notes", 404),
        ("workflows?status=asleep", 400),
        ("workflows?after=junk", 400),
        ("entities/ledger/revenue/workflow", 404),
        ("entities/subscription/waits/workflow", 404),
        ("entities/subscription/waits/workflow?tenant=acme", 200),
        ("entities/invoice/bad-1/workflow", 200),
    ];
    served.check_statuses(&cases).await;

    let metrics = served.get("/metrics").await;
    for sample in [
        r#"started_total{kind="subscription"} 4"#,
        r#"continued_total{kind="subscription"} 1"#,
        r#"finished_total{kind="subscription"} 1"#,
        r#"terminated_total{kind="subscription"} 2"#,
        r#"terminated_total{kind="invoice"} 1"#,
        r#"quarantined{kind="invoice"} 2"#,
    ] {
        let line = format!("duractor_workflows_{sample}\n");
        assert!(metrics.as_str().unwrap().contains(&line), "{sample}");
    }
    served.node.shutdown().await;
}

#[tokio::test]
async fn timeline_has_the_same_entries_in_pages_of_any_size_and_withholds_payloads() {
    let served = standalone(&[], register).await;
    bill_and_cancel(&subscription(&served.node, "default", "done"), "secret").await;
    let whole = served.get(TIMELINE).await;
    assert_eq!(whole["run"]["status"], "finished");
    let entries = whole["entries"].as_array().unwrap();
    let brief = |it| fields(it, &["event", "name", "outcome", "attempts", "input", "result"]);
    let input = |invoices: u32| json!({ "customer": "secret", "invoices": invoices });
    let expected = json!([
        ["started", null, null, 0, input(0), null],
        ["sleep", null, "dropped", 0, null, null],
        ["signal", "Usage", null, 0, { "cents": 4000 }, null],
        ["child", null, "completed", 0, { "net": 4000 }, { "gross": 4800, "tax": 800 }],
        ["call", "Charge", "completed", 3, { "customer": "secret", "cents": 4800 }, "ch_3Nk8"],
        ["command", "Book", "completed", 0, { "cents": 4800 }, 4800],
        ["progress", null, null, 0, null, 1],
        ["continued", null, null, 0, input(1), null],
        ["sleep", null, "dropped", 0, null, null],
        ["cancelled", null, null, 0, null, null],
        ["call", "SendFarewell", "failed", 1, { "to": "secret" }, null],
        ["finished", null, null, 0, null, { "Ok": 1 }],
    ]);
    assert_eq!(entries.iter().map(brief).collect::<Value>(), expected);
    assert_eq!(entries[3]["entity"], json!({ "kind": "invoice", "key": "done-1" }));
    assert_eq!(entries[4]["failures"][1]["error"], "the bank of secret is busy");
    assert!(entries[4]["duration_ms"].is_u64());
    assert_eq!(entries[10]["message"], "the call was rejected: secret has no mailbox");
    let child = served.get("/api/v1/entities/invoice/done-1/workflow").await;
    assert_eq!(column(&child["entries"], "event"), json!(["parent", "started", "finished"]));

    for limit in [1, 7] {
        let (mut paged, mut from) = (Vec::new(), json!(1));
        while !from.is_null() {
            let page = served.get(&format!("{TIMELINE}?limit={limit}&from={from}")).await;
            paged.extend(page["entries"].as_array().unwrap().iter().cloned());
            from = page["next"].clone();
        }
        assert_eq!(&paged, entries, "{limit}");
    }

    let withheld = served.get_as(Some("admin-token"), TIMELINE).await.body;
    assert_eq!(column(&withheld["entries"], "outcome"), column(&whole["entries"], "outcome"));
    assert_eq!(withheld["entries"][10]["message"], "the call was rejected: (withheld)");
    let text = withheld.to_string();
    assert!(!["secret", "input", "result"].iter().any(|it| text.contains(it)), "{text}");

    // The timeout of the first wait is dropped, although it is not due and the run goes on.
    subscribe(&served.node, "default", "stuck").await;
    let outcomes = async || {
        let path = "/api/v1/entities/subscription/stuck/workflow";
        column(&served.get(path).await["entries"], "outcome")
    };
    assert_eq!(outcomes().await, json!([null, "pending"]));
    subscription(&served.node, "default", "stuck").ask(Signal(Usage { cents: 0 })).await.unwrap();
    assert_eq!(outcomes().await, json!([null, "dropped", null, "pending"]));
    served.node.shutdown().await;
}

/// A journal that notes the entity of each event that is read.
struct Counting(Arc<MemoryJournal>, Arc<Mutex<Vec<EntityId>>>);

impl Journal for Counting {
    duractor_journal::forward_journal!(.0 => parts limits shard_map claim shortage submit_batch
        submit_all delete head_from deletions entities follow end shutdown);

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        let read = self.1.clone();
        Box::pin(self.0.replay(entity, range).inspect_ok(move |records| {
            read.lock().unwrap().extend(records.iter().map(|it| it.entity.clone()));
        }))
    }
}

#[tokio::test]
async fn list_reads_only_the_newest_events_of_the_selected_runs() {
    let (dir, read) = (tempfile::tempdir().unwrap(), Arc::<Mutex<Vec<EntityId>>>::default());
    let config = config(&dir, &[]);
    let journal = Arc::new(Counting(MemoryJournal::new(4, Limits::default()), read.clone()));
    let builder = register(Node::builder(&config.node.data_dir).journal(journal));
    let served = Served::start(dir, config, builder).await;
    for key in 0..20 {
        note(&served.node, &key.to_string(), "text").await;
    }
    for (tenant, key) in [("default", "a"), ("default", "b"), ("acme", "c")] {
        bill_and_cancel(&subscription(&served.node, tenant, key), "ada").await;
    }
    for (query, runs) in [
        ("kind=subscription&status=finished", 3),
        ("kind=subscription&status=running", 0),
        ("kind=subscription&tenant=acme", 1),
        ("status=quarantined", 0),
    ] {
        read.lock().unwrap().clear();
        list(&served, query).await;
        let mut read = read.lock().unwrap().clone();
        read.retain(|entity| !entity.kind().starts_with("duractor."));
        assert!(read.iter().all(|entity| entity.kind() == "subscription"), "{query}");
        assert_eq!(read.len(), 8 * runs, "{query}");
    }
    served.node.shutdown().await;
}
