//! The cases of the contract.

use std::{collections::BTreeSet, sync::atomic::Ordering::SeqCst};

use duractor::{
    projection::{Batch, Resume, Sink, SinkError},
    storage::Position,
    tenant::Tenant,
};

use super::{Backend, Rig, eventually, id, tally::Totals};

fn assert_unavailable<T: std::fmt::Debug>(result: Result<T, SinkError>) {
    assert!(matches!(result, Err(SinkError::Unavailable(_))), "{result:?}");
}

pub(super) async fn events_apply_once_across_failures(backend: &impl Backend, name: &'static str) {
    let mut rig = Rig::start(backend, name).await;
    for round in 1..=2 {
        rig.probe.loses_reply.store(true, SeqCst);
        rig.add_to_all(round).await;
        rig.verify().await;
        assert!(!rig.probe.loses_reply.load(SeqCst));
        rig.add_to_all(10).await;
        rig.restart(&[1]).await;
    }
    rig.finish().await;
}

pub(super) async fn stale_writes_are_fenced(backend: &impl Backend, name: &'static str) {
    let mut rig = Rig::start(backend, name).await;
    rig.add("a", 1).await;
    rig.verify().await;
    let (_, deposed) = rig.last_batch();
    rig.restart(&[1]).await;
    rig.add("a", 2).await;
    rig.verify().await;

    let (batch, current) = rig.last_batch();
    let position = Resume::After(batch.through);
    let later = Position::from_u64(batch.through.to_u64() + 1);
    let next = Batch::new(batch.shard, batch.through, later, batch.changes.clone());
    let repeated = Batch::new(batch.shard, batch.after, later, batch.changes);
    assert_unavailable(rig.sink.apply(repeated, &current).await);
    // A local sink has one worker per shard, and no tokens.
    if !rig.sink.is_local() {
        assert!(deposed.token() < current.token());
        assert_unavailable(rig.sink.apply(next, &deposed).await);
        assert_unavailable(rig.sink.resume(&deposed).await);
        assert_unavailable(rig.sink.reset(&deposed).await);
        assert_unavailable(rig.sink.activate(&deposed).await);
    }
    assert_eq!(rig.sink.resume(&current).await.unwrap(), position);
    rig.add("a", 3).await;
    rig.finish().await;
}

pub(super) async fn reset_rebuilds_from_the_first_event(
    backend: &impl Backend,
    name: &'static str,
) {
    let mut rig = Rig::start(backend, name).await;
    rig.add_to_all(1).await;
    rig.add_to_all(2).await;
    rig.verify().await;
    let projections = rig.node.projections();
    projections.pause(name).await.unwrap();

    let (_, worker) = rig.last_batch();
    rig.sink.reset(&worker).await.unwrap();
    assert_eq!(rig.sink.resume(&worker).await.unwrap(), Resume::After(Position::ZERO));
    let mut outcomes = BTreeSet::new();
    for (entity, totals) in &rig.expected {
        let is_kept = entity.shard(worker.shards()) != worker.shard();
        assert_eq!(rig.read(entity.key()).await, totals.filter(|_| is_kept), "{entity}");
        outcomes.insert(is_kept);
    }
    assert_eq!(outcomes.len(), 2, "the entities must cover both shards");

    projections.reset(name).await.unwrap();
    for entity in rig.expected.keys() {
        eventually("the row is gone", async || rig.read(entity.key()).await.is_none()).await;
    }
    projections.resume(name).await.unwrap();
    rig.add_to_all(3).await;
    rig.finish().await;
}

pub(super) async fn versions_switch_when_activated(backend: &impl Backend, name: &'static str) {
    let mut rig = Rig::start(backend, name).await;
    rig.add_to_all(1).await;
    rig.verify().await;

    rig.probe.holds_activation.store(true, SeqCst);
    rig.restart(&[1, 2]).await;
    eventually("version 2 has caught up", async || rig.probe.is_activating.load(SeqCst)).await;
    assert_eq!(rig.read("b1").await, Some(Totals { events: 1, sum: 1 }));
    rig.add_to_all(2).await;

    rig.probe.holds_activation.store(false, SeqCst);
    let has_switched = async || {
        assert!(rig.read("a1").await.is_some(), "readers must always see one version");
        rig.read("b1").await.is_none()
    };
    eventually("readers see version 2", has_switched).await;
    rig.restart(&[2]).await;
    rig.add_to_all(3).await;
    let all = rig.expected.clone();
    for (_, totals) in rig.expected.iter_mut().filter(|(id, _)| id.key().starts_with('b')) {
        *totals = None;
    }
    rig.verify().await;

    // Deploying only version 1 again rolls back.
    rig.restart(&[1]).await;
    eventually("readers see version 1", async || rig.read("b1").await.is_some()).await;
    rig.expected = all;
    rig.finish().await;
}

pub(super) async fn deletion_and_erasure_remove_the_entity(
    backend: &impl Backend,
    name: &'static str,
) {
    let mut rig = Rig::start(backend, name).await;
    rig.add_to_all(1).await;
    rig.verify().await;
    rig.delete("a1").await;
    rig.delete("a2").await;
    rig.verify().await;
    rig.add("a2", 5).await;

    // One batch has the events before and after a deletion.
    let projections = rig.node.projections();
    projections.pause(name).await.unwrap();
    rig.add("a3", 2).await;
    rig.delete("a3").await;
    rig.add("a3", 7).await;
    projections.resume(name).await.unwrap();

    rig.node.erase(&id("b1")).await.unwrap();
    eventually("the erased entity is gone", async || rig.read("b1").await.is_none()).await;
    rig.expected.insert(id("b1"), None);
    rig.verify().await;
    assert_eq!(rig.read("a3").await, Some(Totals { events: 1, sum: 7 }));
    projections.reset(name).await.unwrap();
    rig.finish().await;
}

pub(super) async fn parked_events_apply_once_when_retried<B: Backend>(
    backend: &B,
    name: &'static str,
) {
    let mut rig = Rig::start(backend, name).await;
    rig.probe.poison.set(true);
    let projections = rig.node.projections();
    // The failing events share batches with others, which must be rolled back with them.
    projections.pause(name).await.unwrap();
    rig.add_to_all(1).await;
    rig.add("a1", -5).await;
    rig.add("b1", -5).await;
    rig.add_to_all(2).await;
    projections.resume(name).await.unwrap();
    eventually("both are parked", async || rig.parked().await.len() == 2).await;
    assert!(rig.parked().await["a1"].contains("the amount is negative"));
    rig.wait_for(&id("a2")).await;
    assert_eq!(rig.read("a2").await, Some(Totals { events: 2, sum: 3 }));
    assert_eq!(rig.read("a1").await, Some(Totals { events: 1, sum: 1 }));

    rig.restart(&[1]).await;
    let projections = rig.node.projections();
    projections.discard(name, &id("b1")).await.unwrap();
    eventually("one is parked", async || rig.parked().await.len() == 1).await;
    if B::HAS_HANDLER {
        // A cache has the entity's real state instead.
        rig.expected.insert(id("b1"), Some(Totals { events: 2, sum: 3 }));
    }
    rig.probe.poison.set(false);
    rig.probe.loses_reply.store(true, SeqCst);
    assert_eq!(projections.retry(name, None).await.unwrap(), 1);
    eventually("none is parked", async || rig.parked().await.is_empty()).await;
    rig.finish().await;
}

pub(super) async fn keys_are_only_data(backend: &impl Backend, name: &'static str) {
    let mut rig = Rig::start(backend, name).await;
    let longest = "é".repeat(duractor_journal::id::MAX_KEY_BYTES / 2);
    let keys = [
        "'); DROP TABLE totals; --",
        "\"$1\" {a,b} \\",
        "NULL",
        "*",
        "[a-z]?",
        "acme:a",
        ":a",
        "a",
        "A",
        "a ",
        "%61",
        "active",
        "日本 🦀",
        &longest,
    ];
    for (amount, key) in (1..).zip(keys) {
        rig.add(key, amount).await;
    }
    for (amount, (tenant, key)) in (100..).zip([("acme", "a"), ("acme", ":a"), ("a", "a")]) {
        let entity = rig.node.tenant(Tenant::new(tenant).unwrap()).entity(key).unwrap();
        rig.add_to(entity, amount).await;
    }
    rig.verify().await;
    rig.delete("*").await;
    rig.finish().await;
}

pub(super) async fn outage_parks_nothing(backend: &impl Backend, name: &'static str) {
    let mut rig = Rig::start(backend, name).await;
    rig.add_to_all(1).await;
    backend.kill();
    rig.add_to_all(2).await;
    // A node also starts without its store.
    rig.restart(&[1]).await;
    rig.add_to_all(3).await;
    backend.revive().await;
    rig.verify().await;

    backend.kill();
    rig.add_to_all(4).await;
    backend.revive().await;
    rig.finish().await;
}
