//! Tests of snapshot replication and the event deletion that depends on it.

use crate::common::*;

/// Starts three nodes that share one journal. The first is the leader.
async fn start() -> MockCluster {
    let settings =
        EntitySettings::default().snapshot_every(5).keep_snapshots(2).delete_events(true);
    let app = |node: NodeBuilder, _| node.register(Account { settings: settings.clone() });
    MockCluster::start(3, millis(5), app).await.led().await
}

impl MockCluster {
    async fn add(&self, node: usize, times: usize) {
        for _ in 0..times {
            account(&self.nodes[node], "a").ask(Add { by: 1 }).await.unwrap();
            sleep(millis(5)).await;
        }
    }

    async fn newest(&self, node: usize) -> Option<u64> {
        let id = account(&self.nodes[0], "a").id().clone();
        let newest = self.views[node].snapshots.load(&id, Criteria::ALL).await.unwrap();
        newest.map(|snapshot| snapshot.seq.0)
    }

    async fn deleted_to(&self) -> u64 {
        let id = account(&self.nodes[0], "a").id().clone();
        self.group.memory.head(&id).await.unwrap().deleted_to.0
    }
}

#[tokio::test(start_paused = true)]
async fn snapshots_replicate_to_other_nodes() {
    let three = start().await;
    three.add(0, 12).await;
    for node in 0..3 {
        assert_eq!(three.newest(node).await, Some(10), "node {node}");
    }
    let deleted_to = three.deleted_to().await;
    assert_eq!(deleted_to, 5, "events are deleted up to the older of the two kept snapshots");
    three.elect(1).await;
    three.add(1, 1).await;
    assert_eq!(total(&three.nodes[1], "a").await, 13);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn events_are_kept_until_quorum_has_snapshot() {
    let three = start().await;

    three.cut(0, 1);
    three.cut(0, 2);
    three.add(0, 12).await;
    sleep(secs(30)).await;
    assert_eq!(three.newest(0).await, Some(5), "no new snapshot is taken while one is replicating");
    assert_eq!((three.newest(1).await, three.deleted_to().await), (None, 0));
    three.wires.heal();
    three.add(0, 5).await;
    assert_eq!(three.newest(1).await, three.newest(0).await);
    assert_eq!(three.deleted_to().await, 5);
    three.finish().await;
}

/// A fetched snapshot is used directly, so recovery works even if the local store rejects writes.
#[tokio::test(start_paused = true)]
async fn owner_with_failed_store_recovers_from_peer_snapshot() {
    let three = start().await;
    three.views[2].snapshots.shutdown().await;
    three.add(0, 12).await;
    assert_eq!(three.deleted_to().await, 5);
    three.elect(2).await;
    let get = account(&three.nodes[2], "a").ask(Get {}).timeout(secs(20)).await;
    assert_eq!(get.unwrap(), 12);
    three.finish().await;
}

/// Deletion depends on which snapshots the quorum holds, not on how many acknowledgements arrive.
#[tokio::test(start_paused = true)]
async fn events_needed_by_older_replica_snapshot_are_kept() {
    let three = start().await;

    three.cut(0, 2);
    three.add(0, 5).await;
    assert_eq!((three.newest(1).await, three.newest(2).await), (Some(5), None));
    three.cut(0, 1);
    three.add(0, 5).await;
    assert_eq!(three.newest(0).await, Some(10));
    sleep(secs(30)).await;
    assert_eq!(three.deleted_to().await, 5, "events are deleted only up to the first snapshot");
    three.wires.heal();
    three.cut(0, 2);
    three.add(0, 5).await;
    // This node keeps snapshots 10 and 15, and the second node keeps 5 and 15.
    assert_eq!((three.newest(0).await, three.newest(1).await), (Some(15), Some(15)));
    assert_eq!(three.deleted_to().await, 5);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn owner_fetches_missing_snapshot_from_peer() {
    let three = start().await;

    three.cut(0, 2);
    three.add(0, 12).await;
    assert_eq!((three.newest(2).await, three.deleted_to().await), (None, 5));
    // With no reachable peer it waits, because it cannot determine whether a snapshot exists.
    three.cut(1, 2);
    three.elect(2).await;
    let asked = account(&three.nodes[2], "a").ask(Get {}).timeout(secs(20)).await;
    assert!(matches!(asked, Err(AskError::Timeout { .. })), "{asked:?}");
    three.wires.heal();
    three.cut(0, 2);
    let get = account(&three.nodes[2], "a").ask(Get {}).timeout(secs(20)).await;
    assert_eq!(get.unwrap(), 12);
    assert_eq!(three.newest(2).await, Some(10));
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn entity_without_snapshot_on_any_node_is_quarantined() {
    let three = start().await;
    three.add(0, 12).await;
    let id = account(&three.nodes[0], "a").id().clone();
    for view in &three.views {
        view.snapshots.delete(&id, Criteria::ALL).await.unwrap();
    }
    three.elect(1).await;
    assert_err!(account(&three.nodes[1], "a").ask(Get {}).await, AskError::Quarantined { .. });
    // A snapshot older than the deleted events does not help.
    let old = Snapshot {
        entity: id,
        seq: seq(3),
        timestamp: Timestamp(0),
        schema_version: 1,
        state: Bytes::new(),
    };
    three.views[0].snapshots.save(vec![old], Retention::All).await.unwrap();
    three.elect(2).await;
    assert_err!(account(&three.nodes[2], "a").ask(Get {}).await, AskError::Quarantined { .. });
    three.finish().await;
}
