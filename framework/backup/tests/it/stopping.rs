//! Shutting down on a disk that does not outlast the node.

use duractor::Singleton;
use duractor_backup::Backup;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::prelude::*;

/// Starts a node on a new disk.
async fn restored(site: &Site, builder: NodeBuilder) -> (Node, Backup) {
    let restore = site.location().restore(Target::Latest).segment_bytes(SEGMENT_BYTES);
    let node = builder.restore_if_empty(Arc::new(restore)).start().await.unwrap();
    let backup = site.back_up(&node);
    (node, backup)
}

/// A restored node waited to see whether its predecessor ran, and exited without archiving.
#[tokio::test(start_paused = true)]
async fn clean_stop_keeps_every_write_and_spares_the_successor_its_wait() {
    let site = Site::paused();
    let began = Instant::now();
    for round in 0..4 {
        let (node, _) = restored(&site, site.builder(&format!("disk-{round}"))).await;
        assert_eq!(note::<KEPT>(&node, "a", "text").await.len(), round + 1);
        node.try_shutdown().await.unwrap();
    }
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn stop_after_a_crash_waits_for_the_location_or_reports_the_loss() {
    let mut site = Site::paused();
    let (node, backup) = restored(&site, site.builder("crashed")).await;
    note::<KEPT>(&node, "a", "first").await;
    backup.flush().await.unwrap();
    // To the store, this looks like a crash.
    site.link.lock().unwrap().is_down = true;
    site.link = Arc::default();

    let hasty = site.builder("hasty").shutdown_timeout(Duration::from_secs(4));
    let (node, _) = restored(&site, hasty).await;
    note::<KEPT>(&node, "a", "lost").await;
    let error = node.try_shutdown().await.unwrap_err().to_string();
    assert!(error.contains("may lack its latest writes") && error.contains("timeout"), "{error}");

    let (node, _) = restored(&site, site.builder("patient")).await;
    note::<KEPT>(&node, "a", "second").await;
    node.try_shutdown().await.unwrap();
    let (node, _) = restored(&site, site.builder("last")).await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["first", "second"]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn write_during_the_shutdown_is_archived() {
    let mut site = Site::paused();
    site.settings.interval_ms = 3_600_000;
    let last_word = async |run: Singleton| {
        run.ending().await;
        run.entity::<Notes<KEPT>>("a").unwrap().ask(Note("last".into())).await.unwrap();
        Ok(())
    };
    let (node, backup) = restored(&site, site.builder("first").singleton("last", last_word)).await;
    backup.create().await.unwrap();
    node.try_shutdown().await.unwrap();
    let (node, _) = restored(&site, site.builder("second")).await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["last"]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stop_during_an_outage_reports_its_cause() {
    let site = Site::paused();
    let (node, backup) = restored(&site, site.builder("data")).await;
    backup.create().await.unwrap();
    site.link.lock().unwrap().is_down = true;
    note::<KEPT>(&node, "a", "lost").await;
    let (first, second) = tokio::join!(node.try_shutdown(), node.try_shutdown());
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert!(error.to_string().contains("503"), "{error}");
    }
}

/// An empty node served if the store failed, or took five seconds.
#[tokio::test(start_paused = true)]
async fn empty_node_waits_until_the_store_has_answered() {
    let site = Site::paused();
    for (name, has_backup) in [("first", false), ("second", true)] {
        site.link.lock().unwrap().is_down = true;
        let start = site.builder(name).restore_if_empty(site.location().refuse_if_empty()).start();
        let repair = async {
            sleep(Duration::from_secs(600)).await;
            assert!(!site.path(name).exists());
            site.link.lock().unwrap().is_down = false;
        };
        let (started, ()) = tokio::join!(start, repair);
        assert_eq!(started.is_err(), has_backup);
        if let Ok(node) = started {
            site.back_up(&node).create().await.unwrap();
            node.shutdown().await;
        }
    }
}

/// Starts three nodes, and waits for their first backup.
async fn cluster(site: &Site) -> Vec<Node> {
    let addresses = addresses(3);
    let start = async |at: usize| {
        let config = member(&addresses, at, &site.path(at.to_string())).set("cluster.shards", "2");
        Node::clustered(config.load().unwrap()).register(Notes::<KEPT>).start().await.unwrap()
    };
    let nodes = join_all((0..3).map(start)).await;
    let backups = Vec::from_iter(nodes.iter().map(|it| site.back_up(it)));
    eventually(async || backups[0].create().await.is_ok()).await;
    eventually(async || nodes[0].cluster().unwrap().status().failures_survived == 1).await;
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_stops_together_or_node_by_node_keeps_every_write() {
    for is_together in [true, false] {
        let mut site = Site::new();
        site.settings.interval_ms = 3_600_000;
        let nodes = cluster(&site).await;
        let mut written = 0;
        let mut write = async |node: &Node| {
            for key in ["a", "b", "c", "d"] {
                let id = duractor::RequestId::new(&written.to_string()).unwrap();
                let ask = async || ask::<KEPT>(node, key, "text").request_id(id.clone()).await;
                eventually(async || ask().await.is_ok()).await;
            }
            written += 1;
        };
        write(&nodes[0]).await;
        if is_together {
            join_all(nodes.iter().map(Node::try_shutdown))
                .await
                .into_iter()
                .for_each(Result::unwrap);
        } else {
            nodes[0].try_shutdown().await.unwrap();
            write(&nodes[2]).await;
            nodes[1].try_shutdown().await.unwrap();
            nodes[2].try_shutdown().await.unwrap();
        }
        let node = site.restored(Target::Latest, "restored").await;
        for key in ["a", "b", "c", "d"] {
            assert_eq!(note::<KEPT>(&node, key, "").await.len(), written, "{is_together}");
        }
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_stops_node_by_node_under_traffic_keeps_every_write() {
    let mut site = Site::new();
    site.settings.interval_ms = 3_600_000;
    let nodes = cluster(&site).await;
    let acknowledged = Mutex::new(Vec::new());
    let write = async |writer: usize| {
        for number in 0..u64::MAX {
            let key = format!("{writer}-{number}");
            match ask::<KEPT>(&nodes[2], &key, "text").await {
                Ok(_) => acknowledged.lock().unwrap().push(key),
                Err(_) => tokio::task::yield_now().await,
            }
        }
    };
    let stop = async {
        for node in &nodes[..2] {
            let before = acknowledged.lock().unwrap().len();
            eventually(async || acknowledged.lock().unwrap().len() >= before + 20).await;
            node.try_shutdown().await.unwrap();
        }
    };
    tokio::select! {
        _ = join_all((0..4).map(write)) => unreachable!("the writers never end"),
        () = stop => {}
    }
    nodes[2].try_shutdown().await.unwrap();
    let node = site.restored(Target::Latest, "restored").await;
    for key in acknowledged.into_inner().unwrap() {
        assert_eq!(note::<KEPT>(&node, &key, "").await, ["text"], "{key}");
    }
    node.shutdown().await;
}
