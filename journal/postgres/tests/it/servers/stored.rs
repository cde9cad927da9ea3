//! The schema's versions, damaged rows, and the removal of deleted and erased events.

use duractor_journal::{
    Head, Request, RequestId,
    erasure::{self, Erasure},
};
use duractor_snapshot::{Criteria, Retention, Snapshot};
use futures_util::future::try_join_all;

use super::*;

fn snapshot(seq: u64) -> Snapshot {
    let (seq, state) = (Seq(seq), vec![4, 5].into());
    Snapshot { entity: entity(), seq, timestamp: Timestamp(9), schema_version: 2, state }
}

/// Returns the batch of the fixture, which uses every field.
fn rich(epoch: Term) -> AppendBatch {
    let mut event = NewEvent::new("no\0ted", 3, vec![0, 255]);
    (event.tags, event.metadata) = (vec!["eu".into()], [("by".into(), "Zoë".into())].into());
    let request = Some(Request { id: RequestId::new("r").unwrap(), reply: vec![8].into() });
    AppendBatch { events: vec![event; 3], request, ..batch(epoch, 0) }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn version_1_opens() {
    let server = PostgresServer::start().await;
    execute(&server, include_str!("../../golden/schema-1.sql")).await;
    let storage = join(loader(&server.url()).set("cluster.name", "duractor"), 1).await;
    assert_eq!(count(&server, "duractor.migrations WHERE version = 3").await, 1);
    assert_eq!(seqs(&storage).await.unwrap(), [2, 3]);
    let mut tail = storage.journal.tail(SHARD, Position::ZERO);
    let (last, written) = (tail.try_next().await.unwrap().unwrap().remove(1), rich(Term(2)));
    assert_eq!((&last.event, last.request), (&written.events[2], written.request));
    assert_eq!((last.epoch, last.timestamp), (written.epoch, written.timestamp));
    assert_eq!(storage.snapshots.load(&entity(), Criteria::ALL).await, Ok(Some(snapshot(2))));
    storage.journal.append(batch(claim(&storage).await, 3)).await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn nodes_that_start_together_create_one_cluster() {
    let server = PostgresServer::start().await;
    let with_shards =
        |shards: u16| open(loader(&server.url()).set("cluster.shards", shards.to_string()));
    let all = try_join_all((1..=8).map(with_shards)).await.unwrap();
    let first = (all[0].cluster_id, all[0].journal.shards());
    assert!(all.iter().all(|it| (it.cluster_id, it.journal.shards()) == first));
    assert_eq!(count(&server, "duractor.shards").await, i64::from(first.1));

    let error = open(loader(&server.url()).set("cluster.name", "other")).await.err().unwrap();
    assert!(error.to_string().contains("belongs to cluster \"shop\""), "{error}");
    execute(&server, "INSERT INTO duractor.migrations VALUES (99)").await;
    let error = with_shards(1).await.err().unwrap();
    assert!(error.to_string().contains("it has version 99"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn damaged_rows_are_never_returned() {
    let (server, storage) = one_node(loader).await;
    storage.journal.append(rich(claim(&storage).await)).await.unwrap();
    for damage in ["UPDATE duractor.events SET payload = 'x'", "DELETE FROM duractor.events"] {
        execute(&server, &format!("{damage} WHERE seq = 2")).await;
        assert!(matches!(seqs(&storage).await, Err(JournalError::Corrupt(_))), "{damage}");
    }
    storage.snapshots.save(vec![snapshot(1), snapshot(2)], Retention::All).await.unwrap();
    execute(&server, "UPDATE duractor.snapshots SET state = 'x' WHERE seq = 2").await;
    assert_eq!(storage.snapshots.load(&entity(), Criteria::ALL).await, Ok(Some(snapshot(1))));
    assert_eq!(storage.snapshots.damaged(), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn deleted_events_stay_for_replays_and_backups_until_they_are_compacted() {
    let (server, storage) = one_node(loader).await;
    let (journal, epoch) = (&storage.journal, claim(&storage).await);
    let appended =
        try_join_all((0..6000).map(|after| journal.append(batch(epoch, after)))).await.unwrap();
    let mut replay = journal.replay(&entity(), ReplayRange::ALL);
    let first = replay.try_next().await.unwrap().unwrap().len();
    journal.delete_to(&entity(), Seq(5999), epoch).await.unwrap();
    journal.purger().unwrap().purge(Vec::new()).await.unwrap();
    assert_eq!(first + replay.try_concat().await.unwrap().len(), 6000);

    let end = journal.end(SHARD).await.unwrap();
    let changes =
        async || journal.changes(SHARD, appended[5997].position, end, 1 << 20).await.unwrap();
    let before = changes().await;
    assert_eq!((before.records.len(), before.compacted), (2, false));
    assert_eq!(before.deleted, [(entity(), Seq(5999))]);
    journal.purger().unwrap().purge(before.deleted).await.unwrap();
    assert!(changes().await.compacted);
    assert_eq!(count(&server, "duractor.events").await, 1);
}

/// A skip looked like a deletion of events that readers already had. Backups and standbys therefore
/// ignored the snapshot that stood in for them.
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn skipped_events_are_reported_as_missing() {
    let (_server, storage) = one_node(loader).await;
    let (journal, epoch) = (&storage.journal, claim(&storage).await);
    journal.append(batch(epoch, 0)).await.unwrap();
    for (to, is_missing) in [(1, false), (5, true)] {
        let before = journal.end(SHARD).await.unwrap();
        journal.skip_to(&entity(), Seq(to), epoch).await.unwrap();
        let end = journal.end(SHARD).await.unwrap();
        let changes = journal.changes(SHARD, before, end, 1 << 20).await.unwrap();
        assert_eq!((changes.deleted, changes.compacted), (vec![(entity(), Seq(to))], is_missing));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_hold_separates_earlier_writes_from_later_ones() {
    let (_server, storage) = one_node(loader).await;
    let (journal, epoch) = (&storage.journal, claim(&storage).await);
    let (earlier, hold) = (journal.append(batch(epoch, 0)), journal.hold(SHARD).unwrap());
    let (later, earlier) = (journal.append(batch(epoch, 1)), earlier.await.unwrap());
    assert_eq!(seqs(&storage).await.unwrap(), [1]);
    let cut = hold.release().await.unwrap();
    assert!(earlier.position <= cut && cut < later.await.unwrap().position);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn an_erased_entity_leaves_no_row_with_its_key() {
    let (server, storage) = one_node(loader).await;
    let (journal, epoch) = (&storage.journal, claim(&storage).await);
    journal.append(rich(epoch)).await.unwrap();
    journal.delete_to(&entity(), Seq(1), epoch).await.unwrap();
    erasure::record(&**journal, Erasure::of(&entity(), 1), epoch, Timestamp(8)).await.unwrap();
    assert_eq!(journal.head(&entity()).await.unwrap(), Head::ERASED);
    assert!(seqs(&storage).await.unwrap().is_empty());
    let end = journal.end(SHARD).await.unwrap();
    let changes = journal.changes(SHARD, Position::ZERO, end, 1 << 20).await.unwrap();
    assert_eq!((changes.records.len(), changes.deleted.len()), (1, 0));
    journal.append(batch(epoch, 3)).await.unwrap_err();
    journal.delete_to(&entity(), Seq(2), epoch).await.unwrap();
    storage.snapshots.save(vec![snapshot(3)], Retention::All).await.unwrap();
    journal.purger().unwrap().purge(Vec::new()).await.unwrap();
    for table in ["events", "entities", "deletions", "snapshots"] {
        assert_eq!(count(&server, &format!("duractor.{table} WHERE kind = 'order'")).await, 0);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn polls_and_commits_are_not_compiled_in_a_new_or_an_existing_schema() {
    let (server, _first) = one_node(loader).await;
    let functions =
        "pg_proc WHERE proname IN ('poll', 'group_commit') AND 'jit=off' = ANY (proconfig)";
    assert_eq!(count(&server, functions).await, 2);
    execute(&server, "ALTER FUNCTION duractor.poll RESET jit").await;
    let _second = join(loader(&server.url()), 2).await;
    assert_eq!(count(&server, functions).await, 2);
}
