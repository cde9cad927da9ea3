//! Tests of encrypted stores.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use super::*;

const KEYS: [&str; 3] = ["MARKER-1", "MARKER-2", "MARKER-3"];

fn key(number: u8) -> MasterKey {
    MasterKey::from_bytes(&(number..number + 32).collect::<Vec<_>>()).unwrap()
}

/// Opens the store with the given master keys, or without encryption if there are none.
async fn open(disk: &CrashDisk, keys: &[u8]) -> Result<Arc<RedbSnapshots>, SnapshotError> {
    let keys: Vec<_> = keys.iter().copied().map(key).collect();
    let keyring = Keyring::new(keys, &Env::production()).ok();
    RedbSnapshots::open_with_keyring(path(), SnapshotOptions::default(), keyring, env(disk)).await
}

/// Returns a store with live snapshots, and a deleted one in its free pages.
async fn sample(keys: &[u8]) -> CrashDisk {
    let disk = CrashDisk::default();
    let store = open(&disk, keys).await.unwrap();
    for key in KEYS.into_iter().chain(["MARKER-deleted"]) {
        store.save(vec![snap(key, 2)], Retention::All).await.unwrap();
    }
    store.delete(&id("MARKER-deleted"), Criteria::ALL).await.unwrap();
    store.shutdown().await;
    disk
}

async fn check(disk: &CrashDisk, keys: &[u8]) {
    let store = open(disk, keys).await.unwrap();
    for key in KEYS {
        assert_eq!(store.load(&id(key), Criteria::ALL).await, Ok(Some(snap(key, 2))));
    }
    store.save(vec![snap("new", 1)], Retention::All).await.unwrap();
    assert_eq!(store.key_usage()[0].key, Some(key(keys[0]).id()));
    store.shutdown().await;
}

fn has_marker(disk: &CrashDisk) -> bool {
    disk.read(&path()).windows(6).any(|bytes| bytes == b"MARKER")
}

#[tokio::test]
async fn enabling_and_rotating_survive_a_crash_at_any_step() {
    for (old, new) in [(&[][..], &[1][..]), (&[1][..], &[2, 1][..])] {
        let base = sample(old).await;
        assert_eq!(has_marker(&base), old.is_empty());
        for step in 1.. {
            let disk = base.copy_with(|| true);
            disk.set_fault(Fault::TearAt(step));
            if let Ok(store) = open(&disk, new).await {
                store.shutdown().await;
            }
            let after = crashed(&disk, &mut Random(step));
            check(&after, new).await;
            assert_eq!(after.names(), ["snapshots.redb"], "step {step}");
            if !disk.is_down() {
                assert!(step > 8 && !has_marker(&after), "step {step}");
                check(&after, &new[..1]).await;
                break;
            }
        }
    }
}

#[tokio::test]
async fn wrong_or_missing_key_leaves_the_file_alone() {
    let disk = sample(&[1]).await;
    let before = disk.read(&path());
    for keys in [&[][..], &[2][..]] {
        let error = open(&disk, keys).await.err().unwrap();
        assert!(
            matches!(&error, SnapshotError::Encryption { error, .. } if error.is_key_problem())
        );
    }
    assert!(disk.names() == ["snapshots.redb"] && disk.read(&path()) == before);
}

#[tokio::test]
async fn damaged_store_is_salvaged_into_an_encrypted_one() {
    let disk = sample(&[1]).await;
    disk.change(&path(), |bytes| {
        // Damage one of the two key records, and redb's magic number after the placeholder.
        bytes[1024..1536].fill(0);
        let base = u64::from_le_bytes(bytes[2056..2064].try_into().unwrap());
        bytes[base as usize] ^= 1;
    });
    check(&disk, &[1]).await;
    assert_eq!(disk.names(), ["snapshots.redb", "snapshots.redb.damaged-1"]);
    assert!(!has_marker(&disk));
}

/// Earlier releases do not look for key records, which is the same as finding none.
#[tokio::test]
async fn earlier_releases_refuse_the_file_instead_of_setting_it_aside() {
    let disk = sample(&[1]).await;
    disk.change(&path(), |bytes| bytes[1024..4096].fill(0));
    let before = disk.read(&path());
    assert!(matches!(open(&disk, &[]).await, Err(SnapshotError::Incompatible { .. })));
    assert!(disk.names() == ["snapshots.redb"] && disk.read(&path()) == before);
}

/// Users have this format on disk.
#[tokio::test]
async fn format_2_store_opens() {
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/snapshots-2.redb.lz4");
    if std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() && !std::fs::exists(golden).unwrap() {
        let bytes = sample(&[1]).await.read(&path());
        std::fs::write(golden, lz4_flex::block::compress_prepend_size(&bytes)).unwrap();
    }
    let (disk, packed) = (CrashDisk::default(), std::fs::read(golden).unwrap());
    disk.put(&path(), lz4_flex::block::decompress_size_prepended(&packed).unwrap());
    check(&disk, &[1]).await;
}
