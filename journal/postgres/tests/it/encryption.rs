//! Encryption of the database: turning it on, rotating its key, and nodes with other keys.

use std::time::Duration;

use duractor::config::backend::SharedStorage;
use duractor_journal::{
    AppendBatch, JournalError, Member, NewEvent, Position, ReplayRange, Request, RequestId, Seq,
    Term, Timestamp, encryption::EncryptionError, follow::Filter,
};
use duractor_snapshot::{Criteria, Retention, Snapshot};
use futures_util::{TryStreamExt, future::try_join_all};
use tokio::time::{sleep, timeout};

use crate::common::{
    SHARD, batch, claim, entity, eventually,
    keys::{KeyFile, key, keyring},
    seqs,
    store::Store,
};

on_both!(
    no_row_reveals_its_contents,
    older_rows_are_encrypted_once_every_node_has_the_key,
    a_rotation_waits_for_all_nodes_and_frees_the_old_key,
);

const SECRET: &str = "secret";

fn snapshot(seq: u64) -> Snapshot {
    let state = SECRET.into();
    Snapshot { entity: entity(), seq: Seq(seq), timestamp: Timestamp(9), schema_version: 2, state }
}

/// Returns a batch that has the secret in every field.
fn secret(epoch: Term, after: u64) -> AppendBatch {
    let mut event = NewEvent::new(SECRET, 3, SECRET);
    event.tags = vec![SECRET.into()];
    event.metadata = [(SECRET.into(), SECRET.into())].into();
    let id = RequestId::new(&format!("{SECRET}-{after}")).unwrap();
    let request = Some(Request { id, reply: SECRET.into() });
    AppendBatch { events: vec![event], request, ..batch(epoch, after) }
}

async fn write(storage: &SharedStorage, epoch: Term, after: u64) {
    storage.journal.append(secret(epoch, after)).await.unwrap();
    storage.snapshots.save(vec![snapshot(after + 1)], Retention::All).await.unwrap();
}

/// Waits until a node reports that the database needs exactly these keys. 0 stands for none.
async fn until_needs(storage: &SharedStorage, numbers: &[u8]) {
    let wanted = || numbers.iter().map(|n| (*n > 0).then(|| key(*n).id()));
    let used = || storage.journal.key_usage().into_iter().map(|usage| usage.key);
    let what = format!("the database needs the keys {numbers:?}");
    eventually(&what, async || used().eq(wanted()).then_some(())).await;
}

async fn key_error(store: &Store, number: Option<u8>) -> EncryptionError {
    match store.open(store.loader(), number.and_then(keyring)).await.err() {
        Some(JournalError::Encryption { error, .. }) => error,
        other => panic!("{other:?}"),
    }
}

async fn no_row_reveals_its_contents(store: &Store) {
    let storage = store.join(1, keyring(1)).await;
    let epoch = claim(&storage).await;
    write(&storage, epoch, 0).await;
    storage.journal.append(batch(epoch, 1)).await.unwrap();
    assert!(!store.reveals(SECRET).await);
    until_needs(&storage, &[1]).await;

    let reader = store.join(2, keyring(1)).await;
    let records = reader.journal.replay(&entity(), ReplayRange::ALL).try_concat().await.unwrap();
    let written = secret(epoch, 0);
    assert_eq!((&records[0].event, &records[0].request), (&written.events[0], &written.request));
    assert_eq!(reader.snapshots.load(&entity(), Criteria::ALL).await, Ok(Some(snapshot(1))));
    // The database cannot see tags and names.
    let [mut by_tag, mut by_name] = [Filter::default(), Filter::default()];
    by_tag.tags = vec![SECRET.into()];
    by_name.kinds = vec!["other".into()];
    by_name.always = vec![SECRET.into()];
    for filter in [by_tag, by_name] {
        let page = reader.journal.follow(SHARD, filter, Position::ZERO).try_next().await;
        assert_eq!(page.unwrap().unwrap().records, records[..1]);
    }
    assert!(matches!(key_error(store, None).await, EncryptionError::MissingKey { .. }));
    assert!(matches!(key_error(store, Some(2)).await, EncryptionError::WrongKey { .. }));
}

async fn older_rows_are_encrypted_once_every_node_has_the_key(store: &Store) {
    // More than one step of events, in a shard that is not the first to be encrypted.
    const COUNT: u64 = 1100;
    let shards = (2..).find(|count| entity().shard(*count) == SHARD).unwrap();
    let loader = || store.loader().set("cluster.shards", shards.to_string());
    let plain = || loader().set("journal.allow_plaintext", "true");
    let unwilling = store.try_join(plain(), 2, keyring(1)).await.unwrap();
    let owner = store.try_join(loader(), 1, keyring(1)).await.unwrap();
    unwilling.leases.transfer(SHARD, Member::new(1, 1)).await.unwrap();
    let epoch = claim(&owner).await;
    try_join_all((0..COUNT).map(|after| owner.journal.append(secret(epoch, after)))).await.unwrap();
    write(&owner, epoch, COUNT).await;
    until_needs(&owner, &[0]).await;
    assert!(store.reveals(SECRET).await && unwilling.journal.key_usage().is_empty());
    let replay = async |of: &SharedStorage| {
        of.journal.replay(&entity(), ReplayRange::ALL).try_concat().await.unwrap()
    };
    let before = replay(&owner).await;

    unwilling.journal.shutdown().await;
    let other = store.try_join(loader(), 2, keyring(1)).await.unwrap();
    write(&owner, epoch, COUNT + 1).await;
    until_needs(&other, &[1]).await;
    assert!(!store.reveals(SECRET).await);
    // The setting cannot turn encryption off.
    let last = store.try_join(plain(), 3, keyring(1)).await.unwrap();
    assert_eq!(replay(&last).await[..before.len()], before);
    let oldest = last.snapshots.load(&entity(), Criteria::at(Seq(COUNT + 1))).await;
    assert_eq!(oldest, Ok(Some(snapshot(COUNT + 1))));
    last.snapshots.save(vec![snapshot(1)], Retention::All).await.unwrap();
    assert!(!store.reveals(SECRET).await);
}

async fn a_rotation_waits_for_all_nodes_and_frees_the_old_key(store: &Store) {
    let [(first_file, first_keys), (second_file, second_keys)] = [1, 1].map(KeyFile::with);
    let first = store.join(1, Some(first_keys.clone())).await;
    let second = store.join(2, Some(second_keys.clone())).await;
    let epoch = claim(&first).await;
    first_file.add(2);
    first_keys.reload().unwrap();
    // A starting node would rotate the key at once if it could.
    let starting = store.open(store.loader(), Some(first_keys)).await.unwrap();
    until_needs(&starting, &[1]).await;
    starting.journal.shutdown().await;
    write(&first, epoch, 0).await;
    assert_eq!(seqs(&second).await.unwrap(), [1]);

    second_file.add(2);
    second_keys.reload().unwrap();
    until_needs(&second, &[2]).await;
    write(&first, epoch, 1).await;
    assert!(matches!(key_error(store, Some(1)).await, EncryptionError::WrongKey { .. }));
    let third = store.join(3, keyring(2)).await;
    assert_eq!(seqs(&third).await.unwrap(), [1, 2]);
    assert_eq!(third.snapshots.load(&entity(), Criteria::at(Seq(1))).await, Ok(Some(snapshot(1))));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_without_the_key_stops() {
    let store = Store::simulated();
    let database = store.as_simulated();
    let keyless = store.try_join(store.loader().set("journal.lease_ms", "3000"), 1, None).await;
    let keyless = keyless.unwrap();
    claim(&keyless).await;
    database.set_reachable(1, false);
    sleep(Duration::from_secs(4)).await;
    store.open(store.loader().set("node.number", "2"), keyring(1)).await.unwrap();
    database.set_reachable(1, true);
    let has_lease = async || keyless.leases.lease(SHARD).owner;
    let reason = timeout(Duration::from_secs(60), async {
        eventually("the node has its lease again", has_lease).await;
        keyless.journal.append(secret(Term(u64::MAX), 0)).await.unwrap_err();
        keyless.journal.stopped().await
    });
    let reason = reason.await.unwrap();
    assert!(reason.to_string().contains("no encryption key is configured"), "{reason}");
    assert!(!store.reveals(SECRET).await);
}

/// A restore that loses no commit does not stop the nodes, but can take back their newest key.
#[tokio::test(start_paused = true)]
async fn no_row_is_written_with_a_key_that_the_database_has_lost() {
    let store = Store::simulated();
    let database = store.as_simulated();
    let (file, keys) = KeyFile::with(1);
    let storage = store.join(1, Some(keys.clone())).await;
    let epoch = claim(&storage).await;
    let image = database.dump();
    file.add(2);
    keys.reload().unwrap();
    until_needs(&storage, &[2]).await;
    database.restore(&image);
    sleep(Duration::from_millis(300)).await;
    write(&storage, epoch, 0).await;
    assert_eq!(seqs(&store.join(2, Some(keys)).await).await.unwrap(), [1]);
}
