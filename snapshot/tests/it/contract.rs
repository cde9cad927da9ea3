//! Runs the contract suite against both stores.

use super::*;

struct Memory(Arc<MemorySnapshots>);

impl Subject for Memory {
    fn new() -> Self {
        Memory(Arc::default())
    }

    async fn open(&self) -> Arc<dyn SnapshotStore> {
        self.0.reopen();
        self.0.clone()
    }
}

struct Redb(tempfile::TempDir);

impl Subject for Redb {
    fn new() -> Self {
        Redb(tempfile::tempdir().expect("a temporary directory"))
    }

    async fn open(&self) -> Arc<dyn SnapshotStore> {
        let path = self.0.path().join("made/as/needed/snapshots.redb");
        open_file(&path).await.expect("the store opens")
    }
}

#[tokio::test]
async fn entities_are_listed_once_each() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("snapshots.redb");
    let store = open_file(&path).await.expect("the store opens");
    assert_eq!(store.entities(), Ok(vec![]));
    let ids = ["1", "12", "2"].map(|key| EntityId::new("order", key).expect("valid"));
    let snapshot = |entity: &EntityId, seq| Snapshot {
        entity: entity.clone(),
        seq: Seq(seq),
        timestamp: Timestamp(0),
        schema_version: 0,
        state: vec![0].into(),
    };
    let snapshots = ids.iter().flat_map(|id| [1, 2, 300].map(|seq| snapshot(id, seq)));
    store.save(snapshots.collect(), Retention::All).await.expect("saves");
    let mut found = store.entities().expect("a list");
    found.sort();
    assert_eq!(found, ids);
    store.shutdown().await;
    assert_eq!(store.entities(), Err(SnapshotError::Closed));
}

mod memory {
    duractor_snapshot::snapshot_store_contract!(super::Memory);
}

mod redb {
    duractor_snapshot::snapshot_store_contract!(super::Redb);
}
