//! Tests of crashes at every step, a full disk, failed writes and syncs, and concurrent opens.

use super::*;

/// Returns the number of mutating disk operations needed to create a store.
async fn steps_of_creation() -> u64 {
    let (disk, store) = create().await;
    let steps = disk.operations();
    drop(store);
    steps
}

#[tokio::test]
async fn failed_creation_step_returns_error_and_retry_succeeds() {
    for step in 1..=steps_of_creation().await {
        let disk = CrashDisk::default();
        disk.set_fault(Fault::FailAt(step));
        let Err(error) = open(&disk).await else {
            panic!("step {step}: the failure was not reported")
        };
        assert!(matches!(error, SnapshotError::Io { .. }), "step {step}: {error}");
        let store = open(&disk).await.unwrap_or_else(|e| panic!("step {step}: {e}"));
        store.save(vec![snap("1", 1)], Retention::All).await.expect("saves");
        assert!(!disk.names().iter().any(|name| name.contains("damaged")), "step {step}");
    }
}

/// Saves until the crash and returns the last acknowledged sequence number of each key.
async fn save_until_crash(disk: &CrashDisk, from: u64) -> Vec<u64> {
    let mut acked = vec![0; 5];
    let Ok(store) = open(disk).await else { return acked };
    for seq in from..from + 12 {
        for (key, acked) in acked.iter_mut().enumerate() {
            let save = store.save(vec![snap(&key.to_string(), seq)], Retention::newest(2));
            if save.await.is_ok() {
                *acked = seq;
            }
        }
    }
    store.shutdown().await;
    acked
}

/// Checks that each key has its acknowledged snapshot or a newer one that was submitted.
async fn check_acked(disk: &CrashDisk, acked: &[u64], what: &str) {
    let store = open(disk).await.unwrap_or_else(|e| panic!("{what}: {e}"));
    for (key, acked) in acked.iter().enumerate() {
        let key = key.to_string();
        let found = store.load(&id(&key), Criteria::ALL).await.expect("loads");
        if let Some(found) = &found {
            assert_eq!(*found, snap(&key, found.seq.0), "{what}: wrong state");
        }
        let seq = found.map_or(0, |s| s.seq.0);
        assert!(seq >= *acked, "{what}: {key} is at {seq}, but {acked} was acknowledged");
    }
    assert_eq!(store.damaged(), 0, "{what}: a crash must not cause damage");
    store.shutdown().await;
}

/// Saves large states until the disk is full.
async fn fill(store: &RedbSnapshots, from: u64) -> (u64, SnapshotError) {
    for seq in from.. {
        let mut snapshot = snap("large", seq);
        let mut random = Random(seq);
        snapshot.state = std::iter::repeat_with(|| random.next() as u8).take(50_000).collect();
        if let Err(error) = store.save(vec![snapshot], Retention::All).await {
            return (seq, error);
        }
        assert!(seq < from + 500, "the disk never fills");
    }
    unreachable!("the loop ends by its assertion")
}

/// Checks that the store has the snapshots that [`fill`] saved before it failed at `last`.
async fn check_filled(store: &RedbSnapshots, last: u64, what: &str) {
    for seq in 1..last {
        let found = store.load(&id("large"), Criteria::at(Seq(seq))).await;
        assert!(found.is_ok_and(|s| s.is_some()), "{what}: snapshot {seq} is missing");
    }
}

#[tokio::test]
async fn full_disk_rejects_saves_serves_loads_and_recovers() {
    for extra in (100_000..500_000).step_by(20_011) {
        let (disk, store) = create().await;
        store.save(vec![snap("1", 5)], Retention::All).await.expect("saves");
        disk.set_fault(Fault::Capacity(disk.allocated() + extra));
        let (last, error) = fill(&store, 1).await;
        assert!(matches!(error, SnapshotError::DiskFull { .. }), "{extra}: {error}");
        for _ in 0..3 {
            let error = store.save(vec![snap("1", 6)], Retention::All).await;
            assert!(matches!(error, Err(SnapshotError::DiskFull { .. })), "{extra}: {error:?}");
            assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 5))));
            check_filled(&store, last, &format!("{extra}")).await;
        }
        // Free up disk space.
        disk.set_fault(Fault::None);
        store.save(vec![snap("1", 7)], Retention::All).await.expect("saves");
        assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 7))));
        store.shutdown().await;
        let store = open(&disk).await.expect("opens");
        check_filled(&store, last, &format!("{extra}")).await;
        assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 7))));
        assert_eq!(store.damaged(), 0);
    }
}

#[tokio::test]
async fn crash_on_full_disk_keeps_acknowledged_saves() {
    for seed in 0..60 {
        let mut random = Random(seed);
        let (disk, store) = create().await;
        store.save(vec![snap("1", 5)], Retention::All).await.expect("saves");
        disk.set_fault(Fault::Capacity(disk.allocated() + random.below(500_000) as usize));
        let (last, _) = fill(&store, 1).await;
        let disk = crashed(&disk, &mut random);
        let store = open(&disk).await.expect("opens");
        assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 5))), "{seed}");
        check_filled(&store, last, &format!("seed {seed}")).await;
    }
}

#[tokio::test]
async fn failed_sync_or_write_stops_saves_but_not_loads() {
    for fault in [Fault::FailSyncs, Fault::FailAt(1), Fault::FailAt(2)] {
        let (disk, store) = create().await;
        store.save(vec![snap("1", 5)], Retention::All).await.expect("saves");
        disk.set_fault(fault);
        let error =
            store.save(vec![snap("1", 6)], Retention::All).await.expect_err("the save fails");
        assert!(matches!(error, SnapshotError::FailedUnderWay { .. }), "{error}");
        assert_eq!(error.commit_status(), CommitStatus::Unknown);
        // A successful sync after a failed one does not prove that no data was lost.
        disk.set_fault(Fault::None);
        let error = store
            .save(vec![snap("1", 7)], Retention::All)
            .await
            .expect_err("the store has stopped");
        assert!(matches!(error, SnapshotError::Failed { .. }), "{error}");
        assert_eq!(error.commit_status(), CommitStatus::None);
        assert_eq!(disk.operations(), 0, "no further writes");
        let older = store.load(&id("1"), Criteria::at(Seq(5))).await;
        assert_eq!(older, Ok(Some(snap("1", 5))));
        store.shutdown().await;
        assert_eq!(disk.operations(), 0, "no writes on shutdown either");
    }
}

#[tokio::test]
async fn second_open_fails_with_locked() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("snapshots.redb");
    let first = open_file(&path).await.expect("opens");
    let second = open_file(&path).await.map(drop);
    let lock = dir.path().join("snapshots.redb.lock");
    assert_eq!(second, Err(SnapshotError::Locked { path: lock }));
    first.save(vec![snap("1", 5)], Retention::All).await.expect("saves");
    first.shutdown().await;
    let second = open_file(&path).await.expect("opens once the first is closed");
    assert_eq!(second.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 5))));
}

/// A store that is dropped without a shutdown completes its accepted saves and releases its lock.
#[tokio::test]
async fn dropped_store_completes_its_saves() {
    let (disk, store) = create().await;
    let save = store.save(vec![snap("1", 5)], Retention::All);
    drop(store);
    save.await.expect("saves");
    // The worker notices the closed queue the next time it is polled.
    tokio::task::yield_now().await;
    let store = open(&disk).await.expect("opens");
    assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 5))));
}

/// An empty store serves loads without reading the disk.
#[tokio::test]
async fn empty_store_is_not_read() {
    let (disk, store) = create().await;
    disk.set_fault(Fault::FailReads);
    assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(None));
    assert_eq!(store.damaged(), 0);
}

/// Saves that are queued together share a transaction, so they need few syncs.
#[tokio::test]
async fn queued_saves_share_a_sync() {
    let (disk, store) = create().await;
    disk.set_fault(Fault::None);
    store.save(vec![snap("1", 1)], Retention::All).await.expect("saves");
    let one = disk.operations();
    disk.set_fault(Fault::None);
    let saves: Vec<_> =
        (0..100).map(|k| store.save(vec![snap(&k.to_string(), 2)], Retention::All)).collect();
    for save in saves {
        save.await.expect("saves");
    }
    assert!(
        disk.operations() < 10 * one,
        "{} operations, compared with {one} for a single save",
        disk.operations()
    );
}

/// Saves beyond the queue limit are rejected immediately, and later ones are accepted.
#[tokio::test]
async fn saves_beyond_queue_limit_are_rejected() {
    let disk = CrashDisk::default();
    let options = SnapshotOptions { max_queued_bytes: 4096, ..SnapshotOptions::default() };
    let store = open_with(&disk, options).await.expect("opens");
    let saves: Vec<_> =
        (0..10).map(|k| store.save(vec![snap(&k.to_string(), 6)], Retention::All)).collect();
    let mut rejected = 0;
    for save in saves {
        match save.await {
            Ok(_) => {}
            Err(SnapshotError::Busy { .. }) => rejected += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(rejected > 0 && rejected < 10, "{rejected} rejected");
    store.save(vec![snap("11", 6)], Retention::All).await.expect("saves");
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn acknowledged_saves_survive_a_crash_at_any_step() {
        for seed in 0..400 {
            let mut random = Random(seed);
            let disk = CrashDisk::default();
            let step = 1 + random.below(400);
            // In every other run, a single operation fails and the power loss comes afterwards.
            disk.set_fault(if seed % 2 == 0 { Fault::CrashAt(step) } else { Fault::FailAt(step) });
            let acked = save_until_crash(&disk, 1).await;
            let disk = crashed(&disk, &mut random);
            // Crash again during or after recovery.
            disk.set_fault(Fault::CrashAt(1 + random.below(100)));
            let again = save_until_crash(&disk, 13).await;
            let disk = crashed(&disk, &mut random);
            let acked: Vec<_> = acked.iter().zip(&again).map(|(a, b)| *a.max(b)).collect();
            check_acked(&disk, &acked, &format!("seed {seed}")).await;
        }
    }

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn store_opens_after_crash_at_any_creation_step() {
        let steps = steps_of_creation().await;
        assert!(steps > 5, "{steps} steps");
        for step in 1..=steps {
            for seed in 0..20 {
                let disk = CrashDisk::default();
                disk.set_fault(Fault::CrashAt(step));
                let _ = open(&disk).await;
                let disk = crashed(&disk, &mut Random(seed));
                let store = open(&disk).await.unwrap_or_else(|e| panic!("step {step} {seed}: {e}"));
                assert_eq!(
                    disk.names(),
                    ["snapshots.redb"],
                    "step {step} {seed}: no leftover files"
                );
                store.save(vec![snap("1", 1)], Retention::All).await.expect("saves");
                assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(snap("1", 1))));
            }
        }
    }
}
