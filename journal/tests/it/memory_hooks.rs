//! Tests of the in-memory journal's hooks: held commits, failed appends and lost acknowledgements.

use super::*;

fn entity(key: &str) -> EntityId {
    EntityId::new("hook", key).unwrap()
}

fn batch(key: &str, expected: u64, events: usize) -> AppendBatch {
    new_batch(entity(key), expected, 7, vec![NewEvent::new("e", 1, vec![1u8]); events])
}

async fn journal() -> Arc<MemoryJournal> {
    let journal = MemoryJournal::new(1, Limits::default());
    assert_eq!(journal.claim(ShardId(0)).await.unwrap(), Term(1));
    journal
}

async fn seqs(journal: &MemoryJournal, key: &str) -> Vec<u64> {
    let chunks: Vec<_> = journal.replay(&entity(key), ReplayRange::ALL).collect().await;
    chunks.into_iter().flat_map(|chunk| chunk.unwrap()).map(|record| record.seq.0).collect()
}

fn failure() -> JournalError {
    JournalError::DiskFull { message: "no space left".into() }
}

#[tokio::test]
async fn held_commits_are_invisible_until_released() {
    let journal = journal().await;
    let mut tail = journal.tail(ShardId(0), Default::default());
    journal.hold();
    let first = journal.append(batch("a", 0, 2));
    let second = journal.append(batch("a", 2, 1));
    let claim = journal.claim(ShardId(0));
    let stale = journal.append(batch("b", 0, 1)).await;
    assert!(matches!(stale, Err(JournalError::StaleEpoch { .. })), "{stale:?}");
    assert_eq!(journal.held(), 3);
    assert!(tail.next().now_or_never().is_none());
    assert_eq!(journal.head(&entity("a")).await.unwrap().last_seq, Seq(0));
    assert!(seqs(&journal, "a").await.is_empty());
    journal.release();
    assert_eq!(first.await.unwrap().last_seq, Seq(2));
    assert_eq!(second.await.unwrap().last_seq, Seq(3));
    assert_eq!(claim.await.unwrap(), Term(2));
    assert_eq!(seqs(&journal, "a").await, [1, 2, 3]);
    assert_eq!(tail.next().await.unwrap().unwrap().len(), 3);
}

#[tokio::test]
async fn failed_append_fails_pipelined_appends() {
    let journal = journal().await;
    journal.hold();
    let failing = journal.append(batch("a", 0, 1));
    let behind = journal.append(batch("a", 1, 1));
    let other = journal.append(batch("b", 0, 1));
    journal.fail_appends(1, failure());
    journal.release();
    assert!(matches!(failing.await, Err(JournalError::DiskFull { .. })));
    assert!(matches!(behind.await, Err(JournalError::WrongExpectedSeq { .. })));
    assert!(other.await.is_ok());
    assert!(seqs(&journal, "a").await.is_empty());
    assert!(journal.append(batch("a", 0, 1)).await.is_ok());
}

#[tokio::test]
async fn lost_acknowledgement_keeps_the_events() {
    let journal = journal().await;
    journal.hold();
    let lost = journal.append(batch("a", 0, 1));
    let behind = journal.append(batch("a", 1, 1));
    journal.lose_acks(1, JournalError::FailedUnderWay { cause: "test".into() });
    journal.release();
    assert!(matches!(lost.await, Err(JournalError::FailedUnderWay { .. })));
    assert!(matches!(behind.await, Err(JournalError::WrongExpectedSeq { .. })));
    assert_eq!(seqs(&journal, "a").await, [1]);
    assert!(journal.append(batch("a", 1, 1)).await.is_ok());
}

#[tokio::test]
async fn full_disk_signals_backpressure_and_rejects_appends() {
    let journal = journal().await;
    assert!(journal.append(batch("a", 0, 1)).await.is_ok());
    assert!(journal.shortage(ShardId(0)).is_none());
    journal.set_full(true);
    let short = journal.shortage(ShardId(0)).unwrap();
    assert!(matches!(short.error, JournalError::DiskFull { .. }), "{short:?}");
    let rejected = [
        journal.append(batch("a", 1, 1)).await.map(drop),
        journal.append_all(vec![batch("a", 1, 1)]).await.map(drop),
    ];
    for rejected in rejected {
        assert!(matches!(rejected, Err(JournalError::DiskFull { .. })), "{rejected:?}");
    }
    assert_eq!(seqs(&journal, "a").await, [1], "reads should still succeed");
    journal.set_full(false);
    assert!(journal.append(batch("a", 1, 1)).await.is_ok());
}

#[tokio::test]
async fn reads_fail_on_demand() {
    let journal = journal().await;
    journal.fail_reads(2, failure());
    assert!(journal.head(&entity("a")).await.is_err());
    let first = journal.replay(&entity("a"), ReplayRange::ALL).next().await;
    assert!(matches!(first, Some(Err(JournalError::DiskFull { .. }))));
    assert!(journal.head(&entity("a")).await.is_ok());
}

#[tokio::test]
async fn callbacks_can_submit_and_stay_ordered() {
    let journal = journal().await;
    let completed = Arc::new(Mutex::new(Vec::new()));
    journal.hold();
    for n in 0..3u64 {
        let (completed, again) = (completed.clone(), journal.clone());
        let done = move |result: Result<Appended, JournalError>| {
            completed.lock().unwrap().push(result.unwrap().last_seq.0);
            if n == 0 {
                let done: AppendDone =
                    Box::new(move |it| completed.lock().unwrap().push(it.unwrap().last_seq.0));
                again.submit(batch("a", 3, 1), done);
            }
        };
        journal.submit(batch("a", n, 1), Box::new(done));
    }
    journal.release();
    assert_eq!(*completed.lock().unwrap(), [1, 2, 3, 4]);
}

#[tokio::test]
async fn shutdown_commits_held_writes() {
    let journal = journal().await;
    journal.hold();
    let held = journal.append(batch("a", 0, 1));
    let tail = journal.tail(ShardId(0), Default::default());
    journal.shutdown().await;
    assert_eq!(held.await.unwrap().last_seq, Seq(1));
    assert_eq!(tail.count().await, 1);
    assert!(matches!(journal.append(batch("a", 1, 1)).await, Err(JournalError::Closed)));
}
