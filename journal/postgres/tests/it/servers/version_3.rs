//! Version 3 of the schema, and the releases that cannot read it.

use duractor_journal::{EntityId, ShardId};
use duractor_snapshot::{Criteria, Retention, Snapshot};

use super::*;
use crate::common::{keys::keyring, store::Store};

const VERSION_3: &str = "tests/golden/schema-3.sql";

/// The statements with which a release of version 1 registers, renews and reads a shard.
const REGISTER: &str = "INSERT INTO duractor.nodes AS n
    VALUES (9, 9, 99, 'old', false, clock_timestamp() + interval '1 hour')
    ON CONFLICT (node) DO UPDATE SET member = 9, session = 99, address = 'old',
        is_preferred = false, expires_at = excluded.expires_at
    WHERE n.expires_at <= clock_timestamp() RETURNING node";
const RENEW: &str = "SELECT duractor.renew(99, false, 3600000, '{}', '{}')";
const PAGE: &str = "SELECT duractor.page(0, 0, 1000000, '{}', '{}', '{}', 0, 1000000)";

fn snapshot(entity: EntityId) -> Snapshot {
    let state = vec![4].into();
    Snapshot { entity, seq: Seq(1), timestamp: Timestamp(9), schema_version: 2, state }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn version_1_is_raised_once_its_nodes_have_stopped() {
    let store = Store::server().await;
    let server = store.as_server();
    execute(server, include_str!("../../golden/schema-1.sql")).await;
    execute(server, REGISTER).await;
    let loader = || loader(&server.url()).set("cluster.name", "duractor");
    let error = store.try_join(loader(), 1, keyring(1)).await.err().unwrap();
    assert!(error.to_string().contains("node 9 runs an older release; stop all"), "{error}");
    assert_eq!(count(server, "duractor.migrations").await, 1);
    execute(server, &format!("{RENEW}; {PAGE}")).await;

    execute(server, "UPDATE duractor.nodes SET expires_at = now() WHERE node = 9").await;
    execute(server, "UPDATE duractor.shards SET lease_until = now()").await;
    let storage = store.try_join(loader(), 1, keyring(1)).await.unwrap();
    let is_done = || storage.journal.key_usage().iter().all(|usage| usage.key.is_some());
    eventually("all rows are encrypted", async || is_done().then_some(())).await;
    assert!(!store.reveals("Zo").await);
    assert!(storage.snapshots.load(&entity(), Criteria::ALL).await.unwrap().is_some());
    let epoch = claim(&storage).await;
    assert_eq!(storage.leases.split(SHARD, epoch, Vec::new()).await.unwrap().count(), 2);
    assert_eq!(seqs(&storage).await.unwrap(), [2, 3]);
    let client = server.client().await;
    for (sql, cause) in [(RENEW, "taken over"), (REGISTER, "version 3"), (PAGE, "version 3")] {
        let error = client.batch_execute(sql).await.unwrap_err();
        assert!(error.as_db_error().unwrap().message().contains(cause), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn damaged_rows_stay_damaged_when_they_are_encrypted() {
    let store = Store::server().await;
    let plain = store.join(1, None).await;
    let epoch = claim(&plain).await;
    for after in 0..3 {
        plain.journal.append(batch(epoch, after)).await.unwrap();
    }
    plain.snapshots.save(vec![snapshot(entity())], Retention::All).await.unwrap();
    plain.journal.shutdown().await;
    let server = store.as_server();
    execute(server, "UPDATE duractor.events SET payload = 'x' WHERE seq = 1").await;
    execute(server, "UPDATE duractor.snapshots SET state = 'x'").await;
    let storage = store.join(1, keyring(1)).await;
    let is_done = async || (count(server, "duractor.plaintext").await == 0).then_some(());
    eventually("all rows are encrypted", is_done).await;
    assert_eq!(count(server, "duractor.events WHERE header = ''").await, 3);
    assert_eq!(storage.snapshots.load(&entity(), Criteria::ALL).await, Ok(None));

    let read = async |seq| {
        let range = ReplayRange { max: 1, ..ReplayRange::from(Seq(seq)) };
        storage.journal.replay(&entity(), range).try_concat().await
    };
    assert!(matches!(read(1).await, Err(JournalError::Corrupt(_))));
    read(2).await.unwrap();
    let copy = "(SELECT payload FROM duractor.events WHERE seq = 3)";
    execute(server, &format!("UPDATE duractor.events SET payload = {copy} WHERE seq = 2")).await;
    let error = read(2).await.unwrap_err();
    assert!(error.to_string().contains("fails authentication"), "{error}");
}

fn orders() -> impl Iterator<Item = EntityId> {
    (0..4).map(|n| EntityId::new("order", &n.to_string()).unwrap())
}

/// Writes an encrypted event of each order before a split, and another one after it.
async fn write_fixture() {
    let store = Store::server().await;
    let storage = store.join(1, keyring(1)).await;
    let append = async |after| {
        for entity in orders() {
            let shard = storage.journal.shard_map().of(&entity);
            let epoch =
                eventually("a claim", async || storage.journal.claim(shard).await.ok()).await;
            storage.journal.append(AppendBatch { entity, ..batch(epoch, after) }).await.unwrap();
        }
    };
    append(0).await;
    storage.snapshots.save(orders().map(snapshot).collect(), Retention::All).await.unwrap();
    storage.leases.split(SHARD, claim(&storage).await, Vec::new()).await.unwrap();
    append(1).await;
    storage.journal.shutdown().await;
    std::fs::write(VERSION_3, dump_of(store.as_server())).unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn version_3_opens() {
    if std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
        write_fixture().await;
    }
    let store = Store::server().await;
    execute(store.as_server(), &std::fs::read_to_string(VERSION_3).unwrap()).await;
    let storage = store.join(1, keyring(1)).await;
    // A loaded dump begins a lineage, whose event is encrypted too.
    assert_eq!(count(store.as_server(), "duractor.events WHERE header = ''").await, 9);
    for shard in [SHARD, ShardId(1)] {
        let own: Vec<_> =
            orders().filter(|it| storage.journal.shard_map().of(it) == shard).collect();
        let mut chunks = storage.journal.tail(shard, Position::ZERO);
        let mut records = Vec::new();
        while records.len() < 2 * own.len() {
            records.extend(chunks.try_next().await.unwrap().unwrap());
        }
        let read: Vec<_> = records.iter().map(|it| it.entity.clone()).collect();
        assert!(!own.is_empty() && read == [&own[..], &own].concat(), "{read:?}");
        assert!(records.iter().all(|it| it.event == batch(Term(0), 0).events[0]));
        let loaded = storage.snapshots.load(&own[0], Criteria::ALL).await;
        assert_eq!(loaded, Ok(Some(snapshot(own[0].clone()))));
    }
}
