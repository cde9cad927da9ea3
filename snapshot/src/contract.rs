//! The contract test suite that every implementation of [`SnapshotStore`] must pass.
//!
//! Pass a type that implements [`Subject`] to
//! [`snapshot_store_contract!`](crate::snapshot_store_contract), which generates one test per case.

use std::{future::Future, sync::Arc};

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, Timestamp};

use crate::{
    error::SnapshotError,
    port::{Criteria, MAX_STATE_BYTES, Retention, Saved, Snapshot, SnapshotStore},
};

/// An implementation under test, together with its storage location.
pub trait Subject: Sized {
    /// Creates a new, empty storage location.
    fn new() -> Self;

    /// Opens the store at this location. Called again after the store has been shut down.
    fn open(&self) -> impl Future<Output = Arc<dyn SnapshotStore>>;
}

/// Generates one test per contract case for a type that implements
/// [`Subject`](crate::contract::Subject). The calling crate needs Tokio with its macros.
///
/// An attribute before the type, such as `#[ignore]`, applies to each test.
#[macro_export]
macro_rules! snapshot_store_contract {
    (#[$attribute:meta] $subject:ty) => {
        $crate::snapshot_store_contract!(#[$attribute] $subject:
            none_for_unknown, none_for_too_old_criteria, the_newest, bounded_by_seq,
            bounded_by_timestamp, overwrite_at_the_same_seq, delete_one, delete_a_range,
            a_mismatched_timestamp_deletes_nothing, delete_of_an_unknown_entity,
            retention_keeps_the_newest, retention_reports_oldest_remaining, retention_is_per_entity,
            many_entities_in_one_save, one_entity_twice_in_one_save, an_empty_save,
            states_of_all_sizes, a_state_that_is_too_large, everything_round_trips,
            entities_that_are_alike, the_greatest_sequence_number, concurrent_saves,
            calls_take_effect_in_order, reopened, closed, tenants_are_separate,
            batched_saves_are_saves, a_purge_removes_what_is_rejected,
        );
    };
    (#[$attribute:meta] $subject:ty: $($case:ident),* $(,)?) => {
        $(
            #[tokio::test]
            #[$attribute]
            async fn $case() {
                $crate::contract::$case::<$subject>().await;
            }
        )*
    };
    ($subject:ty $(: $($case:ident),* $(,)?)?) => {
        $crate::snapshot_store_contract!(#[cfg(true)] $subject $(: $($case),*)?);
    };
}

fn id(key: &str) -> EntityId {
    EntityId::new("order", key).expect("a valid id")
}

/// Returns a snapshot whose timestamp is ten times its sequence number.
fn snap(entity: &EntityId, seq: u64) -> Snapshot {
    Snapshot {
        entity: entity.clone(),
        seq: Seq(seq),
        timestamp: Timestamp(seq * 10),
        schema_version: 1,
        state: Bytes::from(format!("{entity} at {seq}")),
    }
}

async fn save(store: &Arc<dyn SnapshotStore>, snapshots: Vec<Snapshot>) -> Vec<Saved> {
    store.save(snapshots, Retention::All).await.expect("save should succeed")
}

async fn empty_store<S: Subject>() -> (S, Arc<dyn SnapshotStore>) {
    let subject = S::new();
    let store = subject.open().await;
    (subject, store)
}

/// Opens a store that holds snapshots of one entity at `seqs`.
async fn store_with<S: Subject>(seqs: &[u64]) -> (S, Arc<dyn SnapshotStore>, EntityId) {
    let (subject, store) = empty_store::<S>().await;
    let entity = id("1");
    save(&store, seqs.iter().map(|seq| snap(&entity, *seq)).collect()).await;
    (subject, store, entity)
}

async fn loaded(store: &Arc<dyn SnapshotStore>, entity: &EntityId, c: Criteria) -> Option<u64> {
    let found = store.load(entity, c).await.expect("load should succeed");
    found.map(|s| {
        assert_eq!(s, snap(entity, s.seq.0), "the loaded snapshot should equal the saved one");
        s.seq.0
    })
}

/// Returns the sequence numbers of all of an entity's snapshots.
async fn seqs(store: &Arc<dyn SnapshotStore>, entity: &EntityId) -> Vec<u64> {
    let mut seqs = Vec::new();
    let mut criteria = Criteria::ALL;
    while let Some(seq) = loaded(store, entity, criteria).await {
        seqs.insert(0, seq);
        let Some(below) = seq.checked_sub(1) else { break };
        criteria = Criteria::up_to(Seq(below));
    }
    seqs
}

/// Loading an unknown entity returns `None`, whether or not the store is empty.
pub async fn none_for_unknown<S: Subject>() {
    let (_subject, store) = empty_store::<S>().await;
    assert_eq!(loaded(&store, &id("1"), Criteria::ALL).await, None);
    save(&store, vec![snap(&id("1"), 5)]).await;
    assert_eq!(loaded(&store, &id("2"), Criteria::ALL).await, None);
}

/// Criteria that are older than every snapshot match nothing.
pub async fn none_for_too_old_criteria<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5, 9]).await;
    assert_eq!(loaded(&store, &entity, Criteria::up_to(Seq(4))).await, None);
    assert_eq!(loaded(&store, &entity, Criteria::ALL.taken_until(Timestamp(49))).await, None);
    assert_eq!(loaded(&store, &entity, Criteria::between(Seq(9), Seq(5))).await, None);
}

/// Without bounds, the newest snapshot is loaded, regardless of save order.
pub async fn the_newest<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5, 300, 9]).await;
    assert_eq!(loaded(&store, &entity, Criteria::ALL).await, Some(300));
}

/// The newest snapshot within inclusive sequence number bounds is loaded.
pub async fn bounded_by_seq<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5, 9, 300]).await;
    assert_eq!(loaded(&store, &entity, Criteria::up_to(Seq(299))).await, Some(9));
    assert_eq!(loaded(&store, &entity, Criteria::up_to(Seq(9))).await, Some(9));
    assert_eq!(loaded(&store, &entity, Criteria::up_to(Seq(8))).await, Some(5));
    assert_eq!(loaded(&store, &entity, Criteria::at(Seq(5))).await, Some(5));
    assert_eq!(loaded(&store, &entity, Criteria::between(Seq(10), Seq(299))).await, None);
}

/// The newest snapshot within inclusive timestamp bounds is loaded.
pub async fn bounded_by_timestamp<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5, 9, 300]).await;
    let until = |time| Criteria::ALL.taken_until(Timestamp(time));
    assert_eq!(loaded(&store, &entity, until(2999)).await, Some(9));
    assert_eq!(loaded(&store, &entity, until(90)).await, Some(9));
    assert_eq!(loaded(&store, &entity, until(89)).await, Some(5));
    assert_eq!(loaded(&store, &entity, until(2999).taken_from(Timestamp(91))).await, None);
}

/// A save at an existing sequence number replaces that snapshot.
pub async fn overwrite_at_the_same_seq<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5]).await;
    let newer = Snapshot { timestamp: Timestamp(7), schema_version: 2, ..snap(&entity, 5) };
    save(&store, vec![newer.clone()]).await;
    assert_eq!(store.load(&entity, Criteria::ALL).await, Ok(Some(newer)));
    assert_eq!(store.delete(&entity, Criteria::ALL).await, Ok(1));
}

/// Deleting one snapshot leaves the others.
pub async fn delete_one<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5, 9, 300]).await;
    assert_eq!(store.delete(&entity, Criteria::at(Seq(9))).await, Ok(1));
    assert_eq!(store.delete(&entity, Criteria::at(Seq(9))).await, Ok(0));
    assert_eq!(seqs(&store, &entity).await, [5, 300]);
}

/// Deleting a range includes both bounds.
pub async fn delete_a_range<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1, 5, 9, 300]).await;
    assert_eq!(store.delete(&entity, Criteria::between(Seq(5), Seq(299))).await, Ok(2));
    assert_eq!(seqs(&store, &entity).await, [1, 300]);
    assert_eq!(store.delete(&entity, Criteria::between(Seq(300), Seq(1))).await, Ok(0));
    let old = Criteria::ALL.taken_until(Timestamp(10));
    assert_eq!(store.delete(&entity, old).await, Ok(1));
    assert_eq!(seqs(&store, &entity).await, [300]);
}

/// A snapshot is deleted only if it matches all criteria.
pub async fn a_mismatched_timestamp_deletes_nothing<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5, 9]).await;
    let wrong = Criteria::at(Seq(9)).taken_until(Timestamp(89));
    assert_eq!(store.delete(&entity, wrong).await, Ok(0));
    let wrong = Criteria::at(Seq(9)).taken_from(Timestamp(91));
    assert_eq!(store.delete(&entity, wrong).await, Ok(0));
    assert_eq!(seqs(&store, &entity).await, [5, 9]);
}

/// Deleting snapshots of an unknown entity is not an error.
pub async fn delete_of_an_unknown_entity<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[5]).await;
    assert_eq!(store.delete(&id("2"), Criteria::ALL).await, Ok(0));
    assert_eq!(seqs(&store, &entity).await, [5]);
}

/// Retention removes the oldest snapshots in the same call.
pub async fn retention_keeps_the_newest<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1, 5, 9]).await;
    store.save(vec![snap(&entity, 300)], Retention::newest(2)).await.expect("save should succeed");
    assert_eq!(seqs(&store, &entity).await, [9, 300]);
    store.save(vec![snap(&entity, 301)], Retention::newest(1)).await.expect("save should succeed");
    assert_eq!(seqs(&store, &entity).await, [301]);
    store.save(vec![snap(&entity, 302)], Retention::newest(0)).await.expect("save should succeed");
    assert_eq!(seqs(&store, &entity).await, [301, 302], "a retention of 0 keeps all snapshots");
}

/// A save returns the oldest remaining snapshot.
pub async fn retention_reports_oldest_remaining<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1, 5]).await;
    let saved = store.save(vec![snap(&entity, 9)], Retention::All).await;
    assert_eq!(saved, Ok(vec![Saved { oldest: Seq(1) }]));
    let saved = store.save(vec![snap(&entity, 300)], Retention::newest(2)).await;
    assert_eq!(saved, Ok(vec![Saved { oldest: Seq(9) }]));
}

/// Retention does not affect other entities' snapshots.
pub async fn retention_is_per_entity<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1, 5]).await;
    store.save(vec![snap(&id("2"), 9)], Retention::newest(1)).await.expect("save should succeed");
    assert_eq!(seqs(&store, &entity).await, [1, 5]);
}

/// One save can cover many entities, and returns one result per snapshot, in order.
pub async fn many_entities_in_one_save<S: Subject>() {
    let (_subject, store) = empty_store::<S>().await;
    let ids: Vec<_> = (0..500).map(|i| id(&i.to_string())).collect();
    let all = ids.iter().zip(1..).map(|(id, seq)| snap(id, seq)).collect();
    let saved = save(&store, all).await;
    let expected: Vec<_> = (1..=500).map(|seq| Saved { oldest: Seq(seq) }).collect();
    assert_eq!(saved, expected);
    for (id, seq) in ids.iter().zip(1..) {
        assert_eq!(loaded(&store, id, Criteria::ALL).await, Some(seq));
    }
}

/// Retention is applied after all of a save's snapshots are inserted.
pub async fn one_entity_twice_in_one_save<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1]).await;
    let two = vec![snap(&entity, 9), snap(&entity, 5)];
    let saved = store.save(two, Retention::newest(2)).await;
    assert_eq!(saved, Ok(vec![Saved { oldest: Seq(5) }; 2]));
    assert_eq!(seqs(&store, &entity).await, [5, 9]);
}

/// An empty save is not an error.
pub async fn an_empty_save<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1]).await;
    assert_eq!(save(&store, Vec::new()).await, []);
    assert_eq!(seqs(&store, &entity).await, [1]);
}

/// States round-trip at 0 bytes, around the compression and page size thresholds, and at 1 MiB,
/// whether or not they compress.
pub async fn states_of_all_sizes<S: Subject>() {
    let (_subject, store) = empty_store::<S>().await;
    let mut random = 0x9e37_79b9_7f4a_7c15_u64;
    for size in [0, 1, 1023, 1024, 1025, 4096, 70_000, 1 << 20] {
        let noise = std::iter::repeat_with(|| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 56) as u8
        });
        let noise: Vec<u8> = noise.take(size).collect();
        for (key, state) in [("flat", vec![7; size]), ("noise", noise)] {
            let saved = Snapshot { state: state.into(), ..snap(&id(key), size as u64) };
            save(&store, vec![saved.clone()]).await;
            assert_eq!(store.load(&id(key), Criteria::ALL).await, Ok(Some(saved)), "{key} {size}");
        }
    }
}

/// A state over the size limit is rejected before any part of the save is written.
pub async fn a_state_that_is_too_large<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1]).await;
    let state = Bytes::from(vec![0; MAX_STATE_BYTES + 1]);
    let large = Snapshot { state, ..snap(&id("2"), 5) };
    let rejected = store.save(vec![snap(&entity, 5), large], Retention::All).await;
    assert!(matches!(rejected, Err(SnapshotError::TooLarge { .. })), "{rejected:?}");
    assert_eq!(seqs(&store, &entity).await, [1]);
}

/// Every field round-trips, including extreme values.
pub async fn everything_round_trips<S: Subject>() {
    let (_subject, store) = empty_store::<S>().await;
    for (seq, timestamp, schema_version) in [(0, 0, 0), (1, u64::MAX, u16::MAX)] {
        let saved = Snapshot {
            timestamp: Timestamp(timestamp),
            schema_version,
            state: Bytes::from_static(b"\0\xff state"),
            ..snap(&id("日本/заказ 🦀"), seq)
        };
        save(&store, vec![saved.clone()]).await;
        assert_eq!(store.load(&saved.entity, Criteria::at(Seq(seq))).await, Ok(Some(saved)));
    }
}

/// Entities do not see each other's snapshots, even if their kinds and keys are prefixes of each
/// other or have the maximum length.
pub async fn entities_that_are_alike<S: Subject>() {
    let (_subject, store) = empty_store::<S>().await;
    let (kind, key) = ("k".repeat(64), "ключ".repeat(32)[..254].to_owned());
    let names = [
        ("a", "b"),
        ("a", "bc"),
        ("a", "b/"),
        ("a", "a/b"),
        ("ab", "b"),
        ("ab", "c"),
        ("a", "c"),
        (&kind, "b"),
        (&kind[..63], "kb"),
        ("a", &key),
        (&kind, &key),
        (&kind, &key[..252]),
    ];
    let ids: Vec<_> = names.iter().map(|(k, n)| EntityId::new(k, n).expect("valid")).collect();
    for (id, seq) in ids.iter().zip((1..).step_by(7)) {
        save(&store, vec![snap(id, seq), snap(id, seq + 1)]).await;
    }
    for (id, seq) in ids.iter().zip((1..).step_by(7)) {
        assert_eq!(seqs(&store, id).await, [seq, seq + 1], "{id}");
    }
    for (id, seq) in ids.iter().zip((1..).step_by(7)) {
        assert_eq!(store.delete(id, Criteria::up_to(Seq(seq))).await, Ok(1), "{id}");
    }
    for (id, seq) in ids.iter().zip((1..).step_by(7)) {
        assert_eq!(seqs(&store, id).await, [seq + 1], "{id}");
    }
}

/// Sequence numbers at both ends of their range work.
pub async fn the_greatest_sequence_number<S: Subject>() {
    let (_subject, store) = empty_store::<S>().await;
    let at = |seq| Snapshot { seq: Seq(seq), ..snap(&id("1"), 0) };
    save(&store, vec![at(u64::MAX), at(0)]).await;
    assert_eq!(store.load(&id("1"), Criteria::ALL).await, Ok(Some(at(u64::MAX))));
    let below = Criteria::up_to(Seq(u64::MAX - 1));
    assert_eq!(store.load(&id("1"), below).await, Ok(Some(at(0))));
}

/// Concurrent saves all take effect.
pub async fn concurrent_saves<S: Subject>() {
    let (_subject, store) = empty_store::<S>().await;
    let ids: Vec<_> = (0..40).map(|i| id(&i.to_string())).collect();
    let mut in_flight = Vec::new();
    for seq in 1..=10 {
        for id in &ids {
            in_flight.push(store.save(vec![snap(id, seq)], Retention::newest(3)));
        }
    }
    for save in in_flight {
        save.await.expect("save should succeed");
    }
    for id in &ids {
        assert_eq!(seqs(&store, id).await, [8, 9, 10]);
    }
}

/// Calls take effect in the order in which they were made, regardless of the order in which they
/// are awaited.
pub async fn calls_take_effect_in_order<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1]).await;
    let first = store.save(vec![snap(&entity, 5)], Retention::All);
    let second = store.delete(&entity, Criteria::ALL);
    let third = store.save(vec![snap(&entity, 3)], Retention::All);
    assert_eq!(third.await, Ok(vec![Saved { oldest: Seq(3) }]));
    assert_eq!(second.await, Ok(2));
    assert_eq!(first.await, Ok(vec![Saved { oldest: Seq(1) }]));
    assert_eq!(seqs(&store, &entity).await, [3]);
}

/// Saves and deletes persist after the store is shut down and reopened.
pub async fn reopened<S: Subject>() {
    let (subject, store, entity) = store_with::<S>(&[1, 5, 9]).await;
    store.delete(&entity, Criteria::at(Seq(5))).await.expect("delete should succeed");
    store.shutdown().await;
    drop(store);
    let store = subject.open().await;
    assert_eq!(seqs(&store, &entity).await, [1, 9]);
    save(&store, vec![snap(&entity, 10)]).await;
    assert_eq!(seqs(&store, &entity).await, [1, 9, 10]);
    assert_eq!(store.damaged(), 0);
}

/// A store that was shut down rejects calls, and a second shutdown is not an error.
pub async fn closed<S: Subject>() {
    let (_subject, store, entity) = store_with::<S>(&[1]).await;
    let in_flight = store.save(vec![snap(&entity, 2)], Retention::All);
    store.shutdown().await;
    assert!(in_flight.await.is_ok(), "an accepted save should be finished");
    store.shutdown().await;
    assert_eq!(store.load(&entity, Criteria::ALL).await, Err(SnapshotError::Closed));
    assert_eq!(store.delete(&entity, Criteria::ALL).await, Err(SnapshotError::Closed));
    let rejected = store.save(vec![snap(&entity, 5)], Retention::All).await;
    assert_eq!(rejected, Err(SnapshotError::Closed));
}

/// Tenants that use the same kind and key do not load, replace, trim or delete each other's
/// snapshots.
pub async fn tenants_are_separate<S: Subject>() {
    let (_subject, store, default) = store_with::<S>(&[1, 5]).await;
    let [acme, other] =
        ["acme", "other"].map(|tenant| EntityId::in_tenant(tenant, "order", "1").expect("valid"));
    assert_eq!(loaded(&store, &acme, Criteria::ALL).await, None);
    let saved = store.save(vec![snap(&acme, 5), snap(&other, 9)], Retention::newest(1)).await;
    assert_eq!(saved, Ok(vec![Saved { oldest: Seq(5) }, Saved { oldest: Seq(9) }]));
    assert_eq!(store.delete(&other, Criteria::ALL).await, Ok(1));
    assert_eq!(seqs(&store, &acme).await, [5]);
    assert_eq!(seqs(&store, &default).await, [1, 5]);
}

/// A batched save applies its retention, is ordered among the other calls, and is finished by a
/// shutdown even if its future is dropped.
pub async fn batched_saves_are_saves<S: Subject>() {
    let (subject, store, entity) = store_with::<S>(&[1, 5]).await;
    let first = store.save_batched(vec![snap(&entity, 9)], Retention::newest(2));
    assert_eq!(store.delete(&entity, Criteria::at(Seq(9))).await, Ok(1));
    assert_eq!(first.await, Ok(vec![Saved { oldest: Seq(5) }]));
    drop(store.save_batched(vec![snap(&entity, 10)], Retention::All));
    store.shutdown().await;
    drop(store);
    assert_eq!(seqs(&subject.open().await, &entity).await, [5, 10]);
}

/// A purge durably removes exactly the snapshots that its predicate rejects, including those of an
/// unfinished save. An erasure cannot complete without it.
pub async fn a_purge_removes_what_is_rejected<S: Subject>() {
    let (subject, store, kept) = store_with::<S>(&[1, 5, 9]).await;
    let erased = EntityId::in_tenant("acme", "order", "1").expect("valid");
    let saving = store.save_batched(vec![snap(&erased, 9)], Retention::All);
    let purging = store.purge(Box::new(|entity, seq| entity.tenant().is_none() && seq > Seq(1)));
    let later = store.save(vec![snap(&kept, 0)], Retention::All);
    purging.await.expect("erasure needs `SnapshotStore::purge`");
    saving.await.and(later.await).expect("save should succeed");
    assert_eq!(loaded(&store, &erased, Criteria::ALL).await, None);
    store.shutdown().await;
    drop(store);
    let store = subject.open().await;
    assert_eq!(loaded(&store, &erased, Criteria::ALL).await, None);
    assert_eq!(seqs(&store, &kept).await, [0, 5, 9]);
}
