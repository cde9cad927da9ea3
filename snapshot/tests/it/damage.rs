//! Tests that corrupt arbitrary parts of the file. The store must never return a wrong state or let
//! a panic escape, and must keep working.

use super::*;

/// Key counts: `KEYS` is small enough to be fast, and `DEEP_KEYS` is large enough for a three-level
/// tree.
const KEYS: u64 = 40;
const DEEP_KEYS: u64 = 2_000;

/// Silences redb's panics on damaged files, which the store catches.
fn silence_redb_panics() {
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !info.location().is_some_and(|at| at.file().contains("redb")) {
            usual(info);
        }
    }));
}

/// Returns the bytes of a store that has a few snapshots for each key.
async fn stored(keys: u64, clean: bool) -> Vec<u8> {
    let (disk, store) = create().await;
    for round in 1..=5 {
        let batch = (0..keys).map(|k| snap(&k.to_string(), round * 3 + k)).collect();
        store.save(batch, Retention::newest(4)).await.expect("saves");
    }
    if clean {
        store.shutdown().await;
    }
    disk.read(&path())
}

/// Loads a sample of the keys and checks that each result matches what was saved. Returns the
/// number found.
async fn check(store: &RedbSnapshots, keys: u64, what: &str) -> u64 {
    let mut found = 0;
    for key in (0..keys).step_by(keys as usize / KEYS as usize).map(|k| k.to_string()) {
        for criteria in [Criteria::ALL, Criteria::up_to(Seq(20))] {
            let mut loaded = store.load(&id(&key), criteria).await;
            if loaded.is_err() {
                // The worker reopens the file before it handles a later call.
                let _ = store.delete(&id("nobody"), Criteria::ALL).await;
                loaded = store.load(&id(&key), criteria).await;
            }
            if let Ok(Some(got)) = loaded {
                assert_eq!(got, snap(&key, got.seq.0), "{what}: wrong state");
                found += 1;
            }
        }
    }
    found
}

/// A kind of file corruption.
#[derive(Debug, Clone, Copy)]
enum Damage {
    Flip,
    /// A write that landed on the wrong page, which can create cycles between pages.
    Misdirected,
    Garbage,
    Zeros,
    Truncated,
}

/// Picks a byte to corrupt: anywhere half of the time, otherwise in a page that holds data.
fn pick_offset(bytes: &[u8], random: &mut Random) -> usize {
    let anywhere = random.below(2) == 0;
    loop {
        let at = random.below(bytes.len() as u64) as usize;
        let page = &bytes[at / 4096 * 4096..];
        if anywhere || page.iter().take(4096).any(|b| *b != 0) {
            return at;
        }
    }
}

fn damage(bytes: &mut Vec<u8>, how: Damage, random: &mut Random) {
    let at = pick_offset(bytes, random);
    let page = at / 4096 * 4096;
    let from = pick_offset(bytes, random) / 4096 * 4096;
    match how {
        Damage::Flip => bytes[at] ^= 1 << random.below(8),
        Damage::Misdirected => bytes.copy_within(from..from + 4096, page),
        Damage::Garbage => bytes[page..page + 512].fill_with(|| random.next() as u8),
        Damage::Zeros => bytes[page..page + 4096].fill(0),
        Damage::Truncated => bytes.truncate(at),
    }
}

async fn damaged_stores(keys: u64, kinds: &[Damage], seeds: std::ops::Range<u64>) {
    silence_redb_panics();
    let files = [stored(keys, true).await, stored(keys, false).await];
    for seed in seeds {
        let mut random = Random(seed);
        let bytes = &files[random.below(2) as usize];
        let how = kinds[random.below(kinds.len() as u64) as usize];
        let while_open = random.below(2) == 0;
        let what = format!("seed {seed}, {how:?}, while open: {while_open}");
        let disk = disk_with(bytes.clone());
        if !while_open {
            disk.change(&path(), |bytes| damage(bytes, how, &mut random));
        }
        let cache_bytes = if random.below(2) == 0 { 0 } else { 1 << 20 };
        let options = || SnapshotOptions { cache_bytes, ..SnapshotOptions::default() };
        let store = open_with(&disk, options()).await;
        let store = store.unwrap_or_else(|error| panic!("{what}: open failed: {error}"));
        if while_open {
            disk.change(&path(), |bytes| damage(bytes, how, &mut random));
        } else if disk.names() == ["snapshots.redb"] {
            let found = store.load(&id("0"), Criteria::ALL).await;
            assert_eq!(found, Ok(Some(snap("0", 15))), "{what}: the last save was silently lost");
        }
        check(&store, keys, &what).await;
        let key = random.below(keys).to_string();
        let saved = store.save(vec![snap(&key, 3_000)], Retention::newest(2)).await;
        let saved = saved.unwrap_or_else(|error| panic!("{what}: save failed: {error}"));
        assert!(saved[0].oldest <= Seq(3_000), "{what}: oldest {}", saved[0].oldest);
        check(&store, keys, &what).await;
        store.shutdown().await;
        let store = open_with(&disk, options()).await;
        let store = store.unwrap_or_else(|error| panic!("{what}: reopen failed: {error}"));
        check(&store, keys, &what).await;
        store.shutdown().await;
    }
}

const ALL_DAMAGE: [Damage; 5] =
    [Damage::Flip, Damage::Misdirected, Damage::Garbage, Damage::Zeros, Damage::Truncated];

#[tokio::test]
async fn a_little_damage_never_yields_wrong_state() {
    damaged_stores(KEYS, &ALL_DAMAGE, 0..30).await;
}

/// A longer run than the slow tests, for an idle machine. Run it with `-- --ignored`.
#[tokio::test]
#[ignore = "takes minutes"]
async fn any_damage_never_yields_wrong_state_extended() {
    damaged_stores(KEYS, &[Damage::Flip], 10_000..20_000).await;
    damaged_stores(KEYS, &ALL_DAMAGE, 10_000..20_000).await;
    damaged_stores(DEEP_KEYS, &ALL_DAMAGE, 10_000..11_000).await;
}

#[tokio::test]
async fn invalid_file_is_set_aside_and_kept() {
    silence_redb_panics();
    for junk in [Vec::new(), b"junk".to_vec(), vec![0; 1 << 16], vec![0xaa; 1 << 16]] {
        let disk = CrashDisk::default();
        for n in 1..=2 {
            disk.put(&path(), junk.clone());
            let store = open(&disk).await.expect("opens");
            assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(None));
            store.save(vec![snap("1", 5)], Retention::All).await.expect("saves");
            assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 5))));
            store.shutdown().await;
            let aside = path().with_file_name(format!("snapshots.redb.damaged-{n}"));
            assert_eq!(disk.read(&aside), junk);
        }
    }
}

#[tokio::test]
async fn damaged_file_is_rejected_if_configured() {
    silence_redb_panics();
    let disk = disk_with(vec![0xaa; 1 << 16]);
    let options = || SnapshotOptions { on_damage: OnDamage::Refuse, ..SnapshotOptions::default() };
    let rejected = open_with(&disk, options()).await.map(drop);
    assert!(matches!(rejected, Err(SnapshotError::Damaged { .. })), "{rejected:?}");
    assert_eq!(disk.read(&path()), vec![0xaa; 1 << 16], "the file is unchanged");
    assert_eq!(disk.names(), ["snapshots.redb"]);
}

/// A damaged value is skipped, counted, and removed by the next save's retention.
#[tokio::test]
async fn damaged_value_falls_back_to_older_snapshot() {
    let (disk, store) = create().await;
    // These states are non-empty and below the compression threshold.
    for seq in [8, 15] {
        store.save(vec![snap("1", seq)], Retention::All).await.expect("saves");
    }
    store.shutdown().await;
    let (bytes, newest) = (disk.read(&path()), &snap("1", 15).state);
    for at in (0..bytes.len() - newest.len()).filter(|at| bytes[*at..].starts_with(newest)) {
        disk.change(&path(), |bytes| bytes[at] ^= 1);
    }
    let unverified = SnapshotOptions { verify_on_open: false, ..SnapshotOptions::default() };
    let store = open_with(&disk, unverified).await.expect("opens");
    assert_eq!(store.damaged(), 0);
    assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 8))));
    assert_eq!(store.damaged(), 1);
    let saved = store.save(vec![snap("1", 22)], Retention::newest(2)).await.expect("saves");
    assert_eq!(saved[0].oldest, Seq(8), "the damaged snapshot does not count as retained");
    assert_eq!(
        store.delete(&id("1"), Criteria::ALL).await,
        Ok(2),
        "the damaged snapshot was removed"
    );
}

/// The damaged file is kept unchanged, and the contents of its intact pages are copied to the new
/// file.
#[tokio::test]
async fn valid_snapshots_are_salvaged_from_damaged_file() {
    silence_redb_panics();
    let (disk, store) = create().await;
    for seq in [8, 15] {
        let batch = (0..KEYS).map(|k| snap(&k.to_string(), seq)).collect();
        store.save(batch, Retention::All).await.expect("saves");
    }
    store.shutdown().await;
    let (bytes, newest) = (disk.read(&path()), snap("7", 15).state);
    for at in (0..bytes.len() - newest.len()).filter(|at| bytes[*at..].starts_with(&newest)) {
        disk.change(&path(), |bytes| bytes[at] ^= 1);
    }
    let damaged = disk.read(&path());
    let store = open(&disk).await.expect("opens");
    // All snapshots on the damaged page are lost, because there is no way to determine which are
    // intact.
    let lost = store.damaged();
    assert!((1..=16).contains(&lost), "{lost}");
    let mut older = Vec::new();
    for key in (0..KEYS).map(|k| k.to_string()) {
        let found = store.load(&id(&key), Criteria::ALL).await.expect("loads");
        if found != Some(snap(&key, 15)) {
            assert!(found.is_none() || found == Some(snap(&key, 8)), "{found:?}");
            older.push(key);
        }
    }
    assert!(older.contains(&"7".to_owned()) && older.len() as u64 <= lost, "{older:?}");
    let aside = path().with_file_name("snapshots.redb.damaged-1");
    assert_eq!(disk.read(&aside), damaged, "the damaged file is kept unchanged");
    store.shutdown().await;
    assert_eq!(open(&disk).await.expect("opens").damaged(), 0);
}

/// A load that hits an unreadable page returns an error, and the file is reopened to clear redb's
/// cache.
#[tokio::test]
async fn failed_reads_return_errors_and_recover() {
    silence_redb_panics();
    let disk = CrashDisk::default();
    for cache_bytes in [0, 64 << 20] {
        // After a repair, redb's cache is empty.
        disk.put(&path(), stored(KEYS, false).await);
        let options = SnapshotOptions { cache_bytes, ..SnapshotOptions::default() };
        let store = open_with(&disk, options).await.expect("opens");
        disk.set_fault(Fault::FailReads);
        let failed = store.load(&id("0"), Criteria::ALL).await;
        assert!(matches!(failed, Err(SnapshotError::Io { .. })), "{failed:?}");
        assert!(store.damaged() > 0);
        assert_eq!(check(&store, KEYS, "while reads fail").await, 0);
        disk.set_fault(Fault::None);
        assert!(check(&store, KEYS, "after").await > KEYS);
        store.shutdown().await;
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn bit_flip_never_yields_wrong_state() {
        damaged_stores(KEYS, &[Damage::Flip], 0..2_000).await;
    }

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn any_damage_never_yields_wrong_state() {
        damaged_stores(KEYS, &ALL_DAMAGE, 0..500).await;
        damaged_stores(DEEP_KEYS, &ALL_DAMAGE, 0..30).await;
    }

    /// The copy of a damaged store stops at the first part that does not fit, instead of filling
    /// memory.
    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn salvage_stops_immediately_on_full_disk() {
        silence_redb_panics();
        let mut tried = Vec::new();
        for keys in [8, 24] {
            let options =
                || SnapshotOptions { compression: Compression::None, ..SnapshotOptions::default() };
            let disk = CrashDisk::default();
            let store = open_with(&disk, options()).await.expect("opens");
            for key in 0..keys {
                let state = vec![if key == 0 { 8 } else { 7 }; 1 << 20].into();
                let large = Snapshot { state, ..snap(&format!("{key:02}"), 1) };
                store.save(vec![large], Retention::All).await.expect("saves");
            }
            store.shutdown().await;
            disk.change(&path(), |bytes| {
                let of_first = |page: &&mut [u8]| page.iter().all(|byte| *byte == 8);
                bytes.chunks_mut(4096).filter(of_first).for_each(|page| page[0] = 9);
            });
            disk.set_fault(Fault::Capacity(disk.allocated() + (2 << 20)));
            let error = open_with(&disk, options()).await.map(drop).expect_err("the disk is full");
            let SnapshotError::DiskFull { message } = &error else { panic!("{error}") };
            assert!(
                message.starts_with("not enough disk space for a copy of the damaged /data/"),
                "{message}"
            );
            tried.push(disk.operations());
        }
        assert_eq!(tried[0], tried[1], "the copy stops equally early with more data to copy");
    }
}
