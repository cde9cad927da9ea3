//! The commands for work that a restore or an import has paused.

use duractor::{
    Env, Timestamp,
    restore::{RestorePlan, RestoreTarget},
};

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn paused_work_is_shown_until_it_is_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, &[]);
    let data = config.node.data_dir.clone();
    let mut plan = RestorePlan::new("test", 2, Timestamp(1_700_000_000_000));
    (plan.paused, plan.segment_bytes) = (true, 1 << 20);
    let target = RestoreTarget::open(&data, Env::production(), plan).await.unwrap();
    let number = target.finish().await.unwrap().number();
    let served = Served::start(dir, config, Node::builder(data)).await;

    let shown = format!("{number} (restored to 2023-11-14");
    served.run("status").await.exits(0).says(&shown).says("paused");
    served.run("doctor").await.exits(7).says("run `duractor work resume`");
    served.run("metrics").await.says("duractor_work_paused 1");
    assert_eq!(served.run("work --json").await.json()["number"], number);

    served.run("work resume --reason checked").await.exits(0).says("are resumed");
    served.run("work resume").await.exits(0).says("were not paused");
    served.run("work status").await.exits(0).says("running");
    served.run("doctor").await.says("ok       paused-work").says("skipped  backups");
    served.run("audit list").await.says("checked");
    served.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_work_is_shown_until_it_is_resumed() {
    let served = standalone(&[]).await;
    // A reminder that is due in the year 3000.
    let call = json!({ "command": "Note", "version": 1, "payload": [] });
    let due = 32_503_680_000_000_u64;
    let payload = json!({ "name": "n", "id": 1, "due": due, "every_ms": 0, "call": call });
    let line =
        json!({ "kind": "notes", "key": "a", "name": "duractor.remind", "payload": payload });
    fs::write(served.dir.path().join("lines"), line.to_string()).unwrap();
    served.run("import lines").await.exits(0).says("are paused: 1. Run `duractor work resume`");
    served.run("status").await.exits(0).says("paused in imported entities");
    served.run("doctor").await.exits(7).says("run `duractor work resume`");
    served.run("metrics").await.says("duractor_work_paused 1");
    served.run("work resume").await.exits(0).says("are resumed");
    served.run("work status").await.exits(0).says("running");
    served.node.shutdown().await;
}
