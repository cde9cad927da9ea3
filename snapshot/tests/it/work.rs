//! Tests that count the disk operations of loads and saves.

use futures_util::future::try_join_all;
use tokio::task::yield_now;

use super::*;

#[tokio::test]
async fn large_store_finds_every_snapshot_and_reads_nothing_for_other_entities() {
    let disk = CrashDisk::default();
    let options = || SnapshotOptions {
        cache_bytes: 64 << 10,
        compression: Compression::None,
        ..SnapshotOptions::default()
    };
    let store = open_with(&disk, options()).await.expect("opens");
    let first = (100..600).map(|n| snap(&n.to_string(), 6)).collect();
    store.save(first, Retention::All).await.expect("saves");
    store.shutdown().await;

    // Each save lets the worker scan more keys. The new ones sort before those already scanned.
    let store = open_with(&disk, options()).await.expect("opens");
    let has = async |key: String| store.load(&id(&key), Criteria::ALL).await.unwrap().is_some();
    for n in 0..100 {
        assert!(has((599 - n).to_string()).await, "during the scan");
        store.save(vec![snap(&n.to_string(), 6)], Retention::All).await.expect("saves");
    }
    store.purge(Box::new(|entity, _| *entity != id("7"))).await.expect("purges");
    for n in 0..600 {
        assert_eq!(has(n.to_string()).await, n != 7, "entity {n}");
    }
    let before = disk.reads();
    for n in 10..60 {
        assert!(!has(format!("{n}x")).await);
    }
    assert_eq!(disk.reads() - before, 0);
    store.shutdown().await;
    assert!(matches!(store.load(&id("x"), Criteria::ALL).await, Err(SnapshotError::Closed)));
}

#[tokio::test]
async fn batched_saves_wait_for_each_other() {
    let (disk, store) = create().await;
    let mut fewest = u64::MAX;
    // A round in which the thread is preempted can miss the time in which saves are collected.
    for seq in 1..=20 {
        store.save(vec![snap("first", seq)], Retention::newest(1)).await.expect("saves");
        let (before, mut saves) = (disk.operations(), Vec::new());
        for key in ["a", "b", "c"] {
            saves.push(store.save_batched(vec![snap(key, seq)], Retention::newest(1)));
            yield_now().await;
        }
        fewest = fewest.min(disk.operations() - before);
        saves.push(store.save(vec![snap("urgent", seq)], Retention::newest(1)));
        try_join_all(saves).await.expect("saves");
        assert_eq!(store.load(&id("c"), Criteria::ALL).await.unwrap(), Some(snap("c", seq)));
    }
    assert_eq!(fewest, 0, "the batched saves were committed one by one");
    store.save_batched(vec![snap("alone", 1)], Retention::All).await.expect("saves");
}
