//! Systematic tests of the check on open: damage to any page or header field either loses nothing
//! or is reported.

use super::*;

const KEYS: u64 = 12;
const PAGE: usize = 4096;
/// The size of redb's header, and of the part of it that no checksum covers.
const HEADER: usize = 320;
const UNCHECKED_HEADER: usize = 32;

/// Returns a store's file after each way of ending its process. The last acknowledged save replaced
/// every key's snapshot with one at sequence number 3.
async fn files() -> [(&'static str, Vec<u8>); 3] {
    let (disk, store) = create().await;
    for seq in 1..=3 {
        let batch = (0..KEYS).map(|k| snap(&k.to_string(), seq)).collect();
        store.save(batch, Retention::newest(1)).await.expect("saves");
    }
    let killed = disk.read(&path());
    store.shutdown().await;
    let closed = disk.read(&path());
    disk.put(&path(), killed.clone());
    let store = open(&disk).await.expect("opens");
    let recovered = disk.read(&path());
    store.shutdown().await;
    [("killed", killed), ("closed", closed), ("killed after recovery", recovered)]
}

fn flipped(bytes: &[u8], at: usize, bit: usize) -> CrashDisk {
    let disk = disk_with(bytes.to_vec());
    disk.change(&path(), |bytes| bytes[at] ^= 1 << bit);
    disk
}

/// Checks that the store has the last acknowledged snapshots and can still be written.
async fn assert_complete(store: &RedbSnapshots, what: &str) {
    for key in (0..KEYS).map(|k| k.to_string()) {
        let found = store.load(&id(&key), Criteria::ALL).await.expect("loads");
        assert_eq!(found.as_ref().map(|found| found.seq), Some(Seq(3)), "{what}: key {key}");
        assert_eq!(found, Some(snap(&key, 3)), "{what}");
    }
    store.save(vec![snap("new", 1)], Retention::All).await.expect("saves");
    store.shutdown().await;
}

/// Damage to the last commit must not silently undo an acknowledged save, although redb treats it
/// as a torn write.
///
/// The damaged pages include redb's free lists, which abort the process if redb uses them
/// unverified.
#[tokio::test]
async fn damaged_page_is_reported_or_loses_nothing() {
    for (name, bytes) in files().await {
        let mut reported = 0;
        let used = bytes.chunks(PAGE).enumerate().skip(1).filter(|(_, page)| page[0] != 0);
        // The page type, the number of entries, and two bytes of the contents.
        for at in used.flat_map(|(n, _)| [0, 2, 15, 40].map(|at| n * PAGE + at)) {
            let what = format!("{name}, byte {at}");
            let disk = flipped(&bytes, at, at % 8);
            let damaged = disk.read(&path());
            let options =
                SnapshotOptions { on_damage: OnDamage::Refuse, ..SnapshotOptions::default() };
            match open_with(&disk, options).await {
                Ok(store) => assert_complete(&store, &what).await,
                Err(SnapshotError::Damaged { reason, .. }) => {
                    assert!(!reason.contains("panicked"), "{what}: {reason}");
                    assert!(disk.read(&path()) == damaged, "{what}: the file was changed");
                    reported += 1;
                }
                Err(error) => panic!("{what}: {error}"),
            }
        }
        assert!(reported > 0, "{name}: no damage was found");
    }
}

mod slow {
    use super::*;

    /// The header names two commits with the same snapshots, so either redb or salvaging finds
    /// them.
    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn bit_flip_in_header_loses_nothing() {
        let every_bit = (0..UNCHECKED_HEADER).flat_map(|at| (0..8).map(move |bit| (at, bit)));
        let sample = (UNCHECKED_HEADER..HEADER).step_by(3).map(|at| (at, at % 8));
        let flips: Vec<_> = every_bit.chain(sample).collect();
        for (name, bytes) in files().await {
            for &(at, bit) in &flips {
                let what = format!("{name}, byte {at}, bit {bit}");
                let store = open(&flipped(&bytes, at, bit)).await;
                let store = store.unwrap_or_else(|error| panic!("{what}: {error}"));
                assert_complete(&store, &what).await;
            }
        }
    }
}
