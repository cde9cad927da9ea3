//! Tests that the shared coordinators of cluster level 8 keep opening.

use std::{fs, path::Path};

use duractor::{EntityId, Node, Seq, config::Config};

use super::{
    app::{App, Counter, Increment, Mode, SEGMENT_BYTES, TIMEOUT},
    archive,
};

/// Enough for a snapshot of a coordinator, and events after it.
const TRANSACTIONS: u64 = 300;

/// Increments counters on both shards, and returns their values.
async fn increment(node: &Node) -> Vec<u64> {
    let mut transaction = node.transaction().timeout(TIMEOUT);
    let keys = ["a", "b", "c", "d"]
        .map(|key| transaction.ask(&node.entity::<Counter>(key).unwrap(), Increment(1)));
    let replies = transaction.run().await.unwrap();
    keys.iter().map(|key| replies.reply(key).unwrap()).collect()
}

/// Returns the last and the last deleted event of the one coordinator that is in use.
async fn coordinator(node: &Node) -> (Seq, Seq) {
    for n in 0..16 {
        let id = EntityId::new("duractor.transaction", &format!("shared-0-{n}")).unwrap();
        let head = node.journal().head(&id).await.unwrap();
        if head.last_seq > Seq(0) {
            return (head.last_seq, head.deleted_to);
        }
    }
    panic!("no transaction has used a shared coordinator")
}

pub(super) async fn write(root: &Path) {
    let (app, _activity) = App::new(Mode::Write);
    let mut config = Config::default();
    (config.log.segment_bytes, config.log.unsealed_segments) = (SEGMENT_BYTES, 1);
    let node = app.node(root).storage(&config).start().await.unwrap();
    for _ in 0..TRANSACTIONS {
        increment(&node).await;
    }
    node.shutdown().await;
}

#[tokio::test]
async fn shared_coordinator_recovers_from_its_snapshot() {
    check("coordinators.bin").await;
    check("98f1b5a0-coordinators.bin").await;
}

async fn check(file: &str) {
    let (root, dir) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
    let fixture = fs::read(Path::new(dir).join("it/stored_data").join(file)).unwrap();
    archive::unpack(&fixture, root.path());
    let (app, _activity) = App::new(Mode::Read);
    let node = app.node(root.path()).start().await.unwrap();
    let (last, deleted_to) = coordinator(&node).await;
    assert!(Seq(0) < deleted_to && deleted_to < last, "{deleted_to:?} of {last:?} are deleted");
    assert_eq!(increment(&node).await, [TRANSACTIONS + 1; 4]);
    assert!(coordinator(&node).await.0 > last, "the coordinator was replaced");
    node.shutdown().await;
}
