//! Backward compatibility: a store written by an earlier build must always open.
//!
//! The files are compressed with lz4 because they are mostly zeros.
//!
//! | file in `tests/golden` | written by | state |
//! |---|---|---|
//! | `snapshots-1.redb.lz4` | commit `f09928d1`, redb 4.4.0 | closed cleanly |
//! | `snapshots-1-killed.redb.lz4` | commit `ed55841f`, redb 4.4.0 | killed after a save |
//! | `snapshots-1-torn.redb.lz4` | commit `ed55841f`, redb 4.4.0 | power lost during a save |

use super::*;

const CLOSED: &[u8] = include_bytes!("../golden/snapshots-1.redb.lz4");
const KILLED: &[u8] = include_bytes!("../golden/snapshots-1-killed.redb.lz4");
const TORN: &[u8] = include_bytes!("../golden/snapshots-1-torn.redb.lz4");

/// The files left by a crash hold these sequence numbers for each of `CRASHED_KEYS` keys.
const CRASHED_SEQS: [u64; 2] = [8, 15];
const CRASHED_KEYS: u64 = 40;

fn unpacked(golden: &[u8]) -> CrashDisk {
    disk_with(lz4_flex::block::decompress_size_prepended(golden).expect("unpacks"))
}

#[tokio::test]
async fn format_1_store_opens() {
    let disk = unpacked(CLOSED);
    let store = open(&disk).await.expect("opens");
    for (key, newest) in [("1", 16), ("2", 12), ("ключ", 6)] {
        let found = store.load(&id(key), Criteria::ALL).await;
        assert_eq!(found, Ok(Some(snap(key, newest))), "{key}");
    }
    assert_eq!(store.delete(&id("1"), Criteria::ALL).await, Ok(2));
    assert_eq!(store.damaged(), 0);
    assert_eq!(disk.names(), ["snapshots.redb"], "the file was not set aside");
}

#[tokio::test]
async fn format_1_store_opens_after_crash() {
    for (name, golden) in [("killed", KILLED), ("torn", TORN)] {
        for verify_on_open in [true, false] {
            let disk = unpacked(golden);
            // The second round opens what the first one wrote.
            for round in 1..=2 {
                let what = format!("{name}, verify_on_open: {verify_on_open}, round {round}");
                let options = SnapshotOptions { verify_on_open, ..SnapshotOptions::default() };
                let store = open_with(&disk, options).await.expect("opens");
                for key in (0..CRASHED_KEYS).map(|k| k.to_string()) {
                    let [older, newest] = CRASHED_SEQS.map(|seq| snap(&key, seq));
                    let found = store.load(&id(&key), Criteria::at(older.seq)).await;
                    assert_eq!(found, Ok(Some(older)), "{what}");
                    let found = store.load(&id(&key), Criteria::ALL).await;
                    assert_eq!(found, Ok(Some(newest)), "{what}");
                }
                store.save(vec![snap("new", round)], Retention::All).await.expect("saves");
                assert_eq!(store.damaged(), 0, "{what}");
                store.shutdown().await;
                assert_eq!(disk.names(), ["snapshots.redb"], "{what}");
            }
        }
    }
}

/// Salvaging parses redb's pages itself, so it must understand those of earlier releases.
#[tokio::test]
async fn format_1_store_is_salvaged() {
    let disk = unpacked(KILLED);
    disk.change(&path(), |bytes| bytes[0] ^= 1);
    let store = open(&disk).await.expect("opens");
    assert_eq!(disk.names(), ["snapshots.redb", "snapshots.redb.damaged-1"]);
    for key in (0..CRASHED_KEYS).map(|k| k.to_string()) {
        let found = store.load(&id(&key), Criteria::ALL).await;
        assert_eq!(found, Ok(Some(snap(&key, CRASHED_SEQS[1]))));
    }
}

fn write_golden(name: &str, bytes: &[u8]) {
    let to = format!("{}/tests/golden/{name}.redb.lz4", env!("CARGO_MANIFEST_DIR"));
    std::fs::write(to, lz4_flex::block::compress_prepend_size(bytes)).expect("writes");
}

/// Generates the golden file. Run it only for a new format, and with a new file name.
#[tokio::test]
#[ignore = "writes the golden file"]
async fn make_closed() {
    let (disk, store) = create().await;
    for (key, seq) in [("1", 5), ("1", 16), ("2", 12), ("ключ", 6)] {
        store.save(vec![snap(key, seq)], Retention::All).await.expect("saves");
    }
    store.shutdown().await;
    write_golden("snapshots-1", &disk.read(&path()));
}

/// Generates the files left by a crash. Run it only for a new format, and with new file names.
#[tokio::test]
#[ignore = "writes the golden files"]
async fn make_crashed() {
    let (disk, store) = create().await;
    for seq in CRASHED_SEQS {
        let batch = (0..CRASHED_KEYS).map(|k| snap(&k.to_string(), seq)).collect();
        store.save(batch, Retention::All).await.expect("saves");
    }
    let mut bytes = disk.read(&path());
    write_golden("snapshots-1-killed", &bytes);
    // Of the next commit, only the header reaches the disk.
    store.save(vec![snap("0", 22)], Retention::All).await.expect("saves");
    bytes[..4096].copy_from_slice(&disk.read(&path())[..4096]);
    write_golden("snapshots-1-torn", &bytes);
}
