//! Backward compatibility: a store written by an earlier build must always open.

use duractor_journal::disk::crash::CrashDisk;
use duractor_snapshot::{Criteria, Retention, SnapshotStore};

use crate::support::{id, open, path, snap};

/// A file in format 1, compressed with lz4 because it is mostly zeros.
const GOLDEN: &[u8] = include_bytes!("../golden/snapshots-1.redb.lz4");

#[tokio::test]
async fn format_1_store_opens() {
    let disk = CrashDisk::default();
    disk.put(&path(), lz4_flex::block::decompress_size_prepended(GOLDEN).expect("unpacks"));
    let store = open(&disk).await.expect("opens");
    for (key, newest) in [("1", 16), ("2", 12), ("ключ", 6)] {
        let found = store.load(&id(key), Criteria::ALL).await;
        assert_eq!(found, Ok(Some(snap(key, newest))), "{key}");
    }
    assert_eq!(store.delete(&id("1"), Criteria::ALL).await, Ok(2));
    assert_eq!(store.damaged(), 0);
    assert_eq!(disk.names(), ["snapshots.redb"], "the file was not set aside");
}

/// Generates the golden file. Run it only for a new format, and with a new file name.
#[tokio::test]
#[ignore = "writes the golden file"]
async fn make() {
    let disk = CrashDisk::default();
    let store = open(&disk).await.expect("opens");
    for (key, seq) in [("1", 5), ("1", 16), ("2", 12), ("ключ", 6)] {
        store.save(vec![snap(key, seq)], Retention::All).await.expect("saves");
    }
    store.shutdown().await;
    let packed = lz4_flex::block::compress_prepend_size(&disk.read(&path()));
    let to = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/snapshots-1.redb.lz4");
    std::fs::write(to, packed).expect("writes");
}
