//! Faults that a standalone node's status and readiness must not hide.

use duractor_journal::{Limits, MemoryJournal};

use crate::prelude::*;

#[tokio::test]
async fn full_disk_degrades_a_node_that_alone_can_serve_reads() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, &[]);
    let journal = MemoryJournal::new(4, Limits::default());
    let builder = Node::builder(&config.node.data_dir).journal(journal.clone());
    let served = Served::start(dir, config, builder).await;
    assert_eq!(served.get("/readyz").await, "ok\n");
    journal.set_full(true);
    assert!(
        served.get("/readyz").await.as_str().unwrap().starts_with("degraded: the disk is full")
    );
    let status = served.get(STATUS).await;
    assert_eq!([&status["health"], &status["nodes"][0]["disk"]], ["degraded", "full"]);
    served.node.shutdown().await;
}

#[tokio::test]
async fn site_whose_replication_did_not_start_is_not_ready() {
    let served = standalone(&[("site.name", "east")], |node| node).await;
    let reply = served.get_as(None, "/readyz").await;
    assert!(reply.status == 503 && reply.body.as_str().unwrap().contains("site.name"), "{reply:?}");
    let status = served.get(STATUS).await;
    assert_eq!(status["health"], "degraded");
    assert!(status["problems"].to_string().contains("Admin::prepare"), "{status}");
    served.node.shutdown().await;
}

#[tokio::test]
async fn attached_components_keep_a_node_ready() {
    let dir = tempfile::tempdir().unwrap();
    let location = format!("file://{}/backups", dir.path().display());
    let config = config(&dir, &[("backup.url", &location), ("site.name", "east")]);
    let builder = Node::builder(&config.node.data_dir).storage(&config);
    let served = Served::start(dir, config, builder).await;
    assert_eq!(served.node.readiness(), Ok(()));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    assert_eq!(served.node.readiness(), Ok(()));
    served.node.shutdown().await;
}

#[tokio::test]
async fn node_becomes_ready_when_a_missing_component_starts() {
    let dir = tempfile::tempdir().unwrap();
    let location = format!("file://{}/backups", dir.path().display());
    let config = config(&dir, &[("backup.url", &location), ("site.name", "east")]);
    let node = Node::builder(&config.node.data_dir).storage(&config).start().await.unwrap();
    assert_eq!(node.readiness(), Ok(()));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    assert!(matches!(node.readiness(), Err(duractor::cluster::NotReady::MissingComponent { .. })));
    Admin::new(config).unwrap().attach(&node);
    assert_eq!(node.readiness(), Ok(()));
    node.shutdown().await;
}
