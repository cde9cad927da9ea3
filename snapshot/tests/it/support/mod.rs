//! Test data, and an environment with an in-memory disk that runs everything on the test's thread.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use duractor_journal::{__private::Inline, EntityId, Env, Seq, Timestamp, disk::crash::CrashDisk};
use duractor_snapshot::{RedbSnapshots, Snapshot, SnapshotError, SnapshotOptions};

/// A deterministic random number generator (splitmix64).
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }
}

/// Returns the disk as it is after a crash, with each unsynced change randomly kept or lost.
pub(crate) fn crashed(disk: &CrashDisk, random: &mut Random) -> CrashDisk {
    let keep = random.below(3);
    disk.copy_with(|| keep == 0 || keep == 1 && random.below(2) == 0)
}

pub(crate) fn path() -> PathBuf {
    PathBuf::from("/data/snapshots.redb")
}

pub(crate) async fn open(disk: &CrashDisk) -> Result<Arc<RedbSnapshots>, SnapshotError> {
    open_with(disk, SnapshotOptions { cache_bytes: 1 << 20, ..SnapshotOptions::default() }).await
}

/// Opens a store in the real file system.
pub(crate) async fn open_file(path: &Path) -> Result<Arc<RedbSnapshots>, SnapshotError> {
    RedbSnapshots::open(path, SnapshotOptions::default(), Env::production()).await
}

/// Returns a new disk and an empty store on it.
pub(crate) async fn create() -> (CrashDisk, Arc<RedbSnapshots>) {
    let disk = CrashDisk::default();
    let store = open(&disk).await.expect("opens");
    (disk, store)
}

/// Returns a disk whose store file has these bytes.
pub(crate) fn disk_with(bytes: Vec<u8>) -> CrashDisk {
    let disk = CrashDisk::default();
    disk.put(&path(), bytes);
    disk
}

pub(crate) async fn open_with(
    disk: &CrashDisk,
    options: SnapshotOptions,
) -> Result<Arc<RedbSnapshots>, SnapshotError> {
    RedbSnapshots::open(path(), options, env(disk)).await
}

pub(crate) fn env(disk: &CrashDisk) -> Env {
    Env { disk: Arc::new(disk.clone()), offload: Arc::new(Inline), ..Env::production() }
}

pub(crate) fn id(key: &str) -> EntityId {
    EntityId::new("order", key).expect("a valid id")
}

/// Returns the deterministic test snapshot for an entity and sequence number.
pub(crate) fn snap(key: &str, seq: u64) -> Snapshot {
    let state = format!("{key} at {seq}, ").repeat((seq % 7 * 40) as usize);
    Snapshot {
        entity: id(key),
        seq: Seq(seq),
        timestamp: Timestamp(seq * 10),
        schema_version: 1,
        state: Bytes::from(state),
    }
}
