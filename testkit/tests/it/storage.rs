//! The log and the snapshot store keep what they acknowledged, under single faults of the disk.

use std::sync::Arc;

use duractor_journal::{
    AppendBatch, EntityId, Journal, JournalError, LogConfig, LogJournal, NewEvent, Seq, Term,
    Timestamp,
};
use duractor_snapshot::{
    Criteria, RedbSnapshots, Retention, Snapshot, SnapshotError, SnapshotOptions, SnapshotStore,
};
use duractor_testkit::{Fault, Keep, Op, Rule, SimEnv, run_sim};

fn id() -> EntityId {
    EntityId::new("order", "1").unwrap()
}

async fn open(sim: &SimEnv) -> Result<Arc<LogJournal>, JournalError> {
    let mut config = LogConfig::new("/data/log");
    config.shards = 1;
    config.segment_bytes = 16 << 10;
    LogJournal::open(config, sim.env()).await
}

async fn append(journal: &LogJournal, epoch: Term, after: u64) -> Result<(), JournalError> {
    let batch = AppendBatch {
        entity: id(),
        epoch,
        expected_seq: Seq(after),
        timestamp: Timestamp(0),
        request: None,
        events: vec![NewEvent::new("placed", 1, vec![7; 3_000])],
    };
    journal.append(batch).await.map(drop)
}

async fn claim(journal: &LogJournal) -> Term {
    journal.claim(id().shard(1)).await.unwrap()
}

/// A file whose name a dead process did not sync must survive a later power failure.
#[test]
fn open_syncs_names_left_by_dead_process() {
    for n in 1..8 {
        run_sim(n, async |sim| {
            sim.disk().inject(Rule::on(Op::SyncDir, Fault::Eio).nth(n));
            drop(open(&sim).await);
            sim.kill();
            sim.disk().heal();
            let journal = open(&sim).await.unwrap();
            let epoch = claim(&journal).await;
            append(&journal, epoch, 0).await.unwrap();
            sim.kill();
            sim.disk().crash_keeping(Keep::None);
            let journal = open(&sim).await.unwrap();
            assert_eq!(journal.head(&id()).await.unwrap().last_seq, Seq(1), "sync {n}");
        });
    }
}

/// A repeated deletion must not be acknowledged while the first is still in flight.
#[test]
fn deletion_is_acknowledged_only_when_durable() {
    run_sim(1, async |sim| {
        let journal = open(&sim).await.unwrap();
        let epoch = claim(&journal).await;
        append(&journal, epoch, 0).await.unwrap();
        sim.disk().crash_at(1);
        let first = journal.delete_to(&id(), Seq(1), epoch);
        let second = journal.delete_to(&id(), Seq(1), epoch);
        assert!(first.await.is_err());
        assert!(second.await.is_err());
    });
}

/// A merge whose directory sync fails must not leave a file that overlaps later merges.
#[test]
fn failed_merge_leaves_no_file_behind() {
    for n in 1..12 {
        run_sim(n, async |sim| {
            let journal = open(&sim).await.unwrap();
            let epoch = claim(&journal).await;
            let mut seq = 0;
            for round in 0..4 {
                if round == 2 {
                    sim.disk().inject(Rule::on(Op::SyncDir, Fault::Eio).nth(n));
                    // The log must open even if the file cannot be removed.
                    sim.disk().inject(Rule::on(Op::Remove, Fault::Eio).nth(n));
                }
                for _ in 0..7 {
                    seq += u64::from(append(&journal, epoch, seq).await.is_ok());
                }
                drop(journal.maintain().await);
                sim.disk().heal();
            }
            sim.kill();
            let journal = open(&sim).await.unwrap();
            assert_eq!(journal.head(&id()).await.unwrap().last_seq, Seq(seq), "sync {n}");
        });
    }
}

fn snapshot(seq: u64) -> Snapshot {
    let (timestamp, state) = (Timestamp(seq), vec![seq as u8; 3_000].into());
    Snapshot { entity: id(), seq: Seq(seq), timestamp, schema_version: 1, state }
}

async fn store(sim: &SimEnv) -> Result<Arc<RedbSnapshots>, SnapshotError> {
    let options = SnapshotOptions { cache_bytes: 64 << 10, ..SnapshotOptions::default() };
    RedbSnapshots::open("/data/snapshots.redb", options, sim.env()).await
}

#[test]
fn snapshot_directory_is_durable() {
    run_sim(1, async |sim| {
        let snapshots = store(&sim).await.unwrap();
        snapshots.save(vec![snapshot(1)], Retention::All).await.unwrap();
        sim.kill();
        sim.disk().crash_keeping(Keep::None);
        let snapshots = store(&sim).await.unwrap();
        let found = snapshots.load(&id(), Criteria::ALL).await.unwrap();
        assert_eq!(found, Some(snapshot(1)));
    });
}

/// A page that is unreadable after a crash must not make redb roll back an acknowledged save.
#[test]
fn failed_read_during_open_loses_nothing() {
    for n in 1..60 {
        run_sim(n, async |sim| {
            let snapshots = store(&sim).await.unwrap();
            for seq in 1..=5 {
                snapshots.save(vec![snapshot(seq)], Retention::All).await.unwrap();
            }
            sim.crash();
            sim.disk().inject(Rule::on(Op::Read, Fault::Eio).nth(n));
            let snapshots = store(&sim).await.unwrap();
            sim.disk().heal();
            let found = snapshots.load(&id(), Criteria::ALL).await.unwrap();
            assert_eq!(found, Some(snapshot(5)), "read {n}");
        });
    }
}
