//! Tests that snapshots are taken and used, and are never trusted more than the events.

use crate::common::*;

async fn wait() {
    sleep(millis(10)).await;
}

fn every_five() -> EntitySettings {
    EntitySettings::default().snapshot_every(5)
}

async fn add(account: &EntityRef<Account>, times: usize) {
    for _ in 0..times {
        account.ask(Add { by: 1 }).await.unwrap();
    }
}

/// Like [`add`], but lets the snapshots finish after each command.
async fn add_slowly(account: &EntityRef<Account>, times: usize) {
    for _ in 0..times {
        add(account, 1).await;
        wait().await;
    }
}

async fn newest(world: &World, key: &str) -> Option<u64> {
    let id = EntityId::new("account", key).unwrap();
    world.snapshots.load(&id, Criteria::ALL).await.unwrap().map(|s| s.seq.0)
}

#[tokio::test(start_paused = true)]
async fn snapshots_are_taken_after_commit_and_used_for_recovery() {
    let (world, node, one) = one_account_with(every_five()).await;
    add(&one, 4).await;
    wait().await;
    assert_eq!(newest(&world, "one").await, None);
    world.journal.hold();
    let add = spawn_ask(one.ask(Add { by: 1 }));
    wait().await;
    assert_eq!(newest(&world, "one").await, None, "the fifth event is not committed");
    world.journal.release();
    add.await.unwrap().unwrap();
    wait().await;
    assert_eq!(newest(&world, "one").await, Some(5));
    one.ask(AddMany { each: vec![1; 7] }).await.unwrap().unwrap();
    wait().await;
    let taken_at = newest(&world, "one").await;
    assert_eq!(taken_at, Some(12), "the snapshot is taken at the end of the batch");
    one.ask(Add { by: 1 }).await.unwrap();
    node.kill().await;

    // Only events after the snapshot are replayed, so earlier ones may be deleted.
    world.delete_to(one.id(), 12).await;
    let node = world.start_with(every_five()).await;
    let one = account(&node, "one");
    assert_eq!(one.ask(Get {}).await.unwrap(), 13);
    assert_eq!(one.ask(Revision {}).await.unwrap(), 13);
    finish(node).await;
}

/// A snapshot that is due is taken after the replay, even if the entity is only read.
#[tokio::test(start_paused = true)]
async fn snapshot_is_taken_after_long_replay() {
    let world = World::new();
    let node = world.start().await;
    for (key, events) in [("long", 7), ("short", 4)] {
        account(&node, key).ask(AddMany { each: vec![1; events] }).await.unwrap().unwrap();
    }
    let node = world.restart_with(&node, every_five().delete_events(true)).await;
    for (key, total, snapshot) in [("long", 7, Some(7)), ("short", 4, None)] {
        assert_eq!(account(&node, key).ask(Get {}).await.unwrap(), total);
        wait().await;
        assert_eq!(newest(&world, key).await, snapshot, "{key}");
    }
    let node = world.restart_with(&node, every_five()).await;
    assert_eq!(account(&node, "long").ask(Add { by: 1 }).await.unwrap(), 8);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_requested_by_replayed_event_is_taken() {
    let world = World::new();
    let node = world.builder().register(Session).start().await.unwrap();
    world.snapshots.shutdown().await;
    node.entity::<Session>("s").unwrap().ask(Close { leave: false }).await.unwrap();
    wait().await;
    node.kill().await;
    world.snapshots.reopen();
    let node = world.builder().register(Session).start().await.unwrap();
    let session = node.entity::<Session>("s").unwrap();
    let newest = async || world.snapshots.load(session.id(), Criteria::ALL).await.unwrap();
    assert_eq!(newest().await, None);
    session.pending_work().await.unwrap();
    wait().await;
    assert_eq!(newest().await.unwrap().seq, seq(1));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_rejected_batch_is_discarded() {
    let (world, node, one) = one_account_with(every_five()).await;
    add(&one, 4).await;
    world.journal.fail_appends(1, disk_full());
    one.ask(Add { by: 100 }).await.unwrap_err();
    wait().await;
    assert_eq!(newest(&world, "one").await, None);
    assert_eq!(one.ask(Get {}).await.unwrap(), 4);
    assert_eq!(one.ask(Add { by: 1 }).await.unwrap(), 5);
    wait().await;
    assert_eq!(newest(&world, "one").await, Some(5));
    let node = world.restart_with(&node, every_five()).await;
    assert_eq!(total(&node, "one").await, 5);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn undecodable_snapshot_falls_back_to_older_one() {
    let (world, node, one) = one_account_with(every_five()).await;
    add_slowly(&one, 11).await;
    node.kill().await;
    let damage = |seq, state: &'static [u8]| {
        let entity = one.id().clone();
        let state = state.into();
        let bad = Snapshot { entity, seq, timestamp: Timestamp(0), schema_version: 1, state };
        world.snapshots.save(vec![bad], Retention::All)
    };
    damage(seq(10), &[1, 0, 1, 2, 3, 4, 5, 6]).await.unwrap();
    let node = world.start_with(every_five()).await;
    assert_eq!(total(&node, "one").await, 11);
    node.kill().await;
    damage(seq(5), &[]).await.unwrap();
    let node = world.start_with(every_five()).await;
    assert_eq!(total(&node, "one").await, 11, "the entity recovers from the events alone");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn events_are_deleted_below_oldest_kept_snapshot() {
    let settings = every_five().keep_snapshots(2).delete_events(true);
    let (world, node, one) = one_account_with(settings.clone()).await;
    let mut deleted = Vec::new();
    for _ in 0..16 {
        one.ask(Add { by: 1 }).await.unwrap();
        wait().await;
        deleted.push(world.journal.head(one.id()).await.unwrap().deleted_to.0);
    }
    assert_eq!(deleted, [0, 0, 0, 0, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 10, 10]);
    let node = world.restart_with(&node, settings.clone()).await;
    assert_eq!(total(&node, "one").await, 16);
    node.kill().await;

    // With all snapshots and the first ten events lost, the state cannot be rebuilt.
    world.snapshots.delete(one.id(), Criteria::ALL).await.unwrap();
    let node = world.start_with(settings).await;
    assert_err!(account(&node, "one").ask(Get {}).await, AskError::Quarantined { .. });
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn gap_right_after_snapshot_is_detected() {
    let (world, node, one) = one_account_with(every_five()).await;
    add(&one, 7).await;
    wait().await;
    assert_eq!(newest(&world, "one").await, Some(5));
    node.kill().await;
    world.delete_to(one.id(), 6).await;
    let node = world.start_with(every_five()).await;
    assert_err!(account(&node, "one").ask(Get {}).await, AskError::Quarantined { .. });
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn no_event_is_deleted_if_snapshot_was_not_saved() {
    let settings = every_five().keep_snapshots(1).delete_events(true);
    let (world, node, one) = one_account_with(settings).await;
    world.snapshots.shutdown().await;
    add_slowly(&one, 7).await;
    assert_eq!(world.journal.head(one.id()).await.unwrap().deleted_to, seq(0));
    world.snapshots.reopen();
    add_slowly(&one, 5).await;
    assert_eq!(world.journal.head(one.id()).await.unwrap().deleted_to, seq(10));
    finish(node).await;
}

/// A store whose saves complete only during a load, after the lookup and before its result is
/// returned.
fn slow(world: &World, read: Arc<Notify>) -> Arc<SlowSnapshots> {
    let store = world.snapshots.clone();
    let load_time = |entity: &EntityId| (entity.kind() != "duractor.cursor").then_some(millis(10));
    Arc::new(SlowSnapshots { store, load_time, read: Some(read) })
}

/// An entity that is reactivated during a save looks for a snapshot again if it finds its events
/// deleted.
#[tokio::test(start_paused = true)]
async fn entity_can_recover_while_its_snapshot_is_being_saved() {
    let world = World::new();

    let settings = EntitySettings::default().snapshot_every(1).keep_snapshots(1);
    let account_kind = Account { settings: settings.delete_events(true) };
    let builder = world.builder().snapshots(slow(&world, Arc::default())).register(account_kind);
    let node = builder.start().await.unwrap();
    let one = account(&node, "one");
    let deleted = async || world.journal.head(one.id()).await.unwrap().deleted_to.0;
    for (before, total) in (0..3).zip(1..) {
        assert_eq!(one.ask(AddAndLeave { by: 1 }).await.unwrap(), total);
        wait().await;
        assert_eq!(active::<Account>(&node), 0);
        assert_eq!(deleted().await, before, "the snapshot is not saved yet");
        assert_eq!(one.ask(Get {}).await.unwrap(), total);
        assert_eq!(deleted().await, before + 1, "the snapshot was saved during recovery");
    }
    finish(node).await;
}

/// An entity that requests a snapshot whenever its state is empty.
struct Session;

commands! {
    struct Close { leave: bool } -> ();
}

impl DurableState for Session {
    const KIND: &'static str = "session";
    type State = String;
    type Commands = (Close,);

    fn wants_snapshot(&self, state: &String) -> bool {
        state.is_empty()
    }
}

handler!(Session, Close, |_, close, _| {
    let effect = Self::replace(String::new()).no_reply();
    if close.leave { effect.passivate() } else { effect }
});

/// The snapshot is taken after the other save or at passivation, even if no event follows.
#[tokio::test(start_paused = true)]
async fn snapshot_requested_during_save_is_taken_later() {
    let world = World::new();
    let read = Arc::new(Notify::new());

    let builder = world.builder().snapshots(slow(&world, read.clone())).register(Session);
    let node = builder.start().await.unwrap();
    for (key, leave) in [("stays", false), ("leaves", true)] {
        let session = node.entity::<Session>(key).unwrap();
        session.ask(Close { leave: false }).await.unwrap();
        wait().await;
        session.ask(Close { leave }).await.unwrap();
        wait().await;
        assert_eq!(world.journal.head(session.id()).await.unwrap().deleted_to, seq(0), "{key}");
        for _ in 0..2 {
            read.notify_waiters();
            wait().await;
        }
        assert_eq!(world.journal.head(session.id()).await.unwrap().deleted_to, seq(1), "{key}");
    }
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_other_state_version_is_not_decoded_as_current() {
    let (world, node, one) = one_account_with(every_five()).await;
    add(&one, 5).await;
    wait().await;
    node.kill().await;
    // `upgrade_state` accepts nothing here, so the entity must recover from its events.
    let node = world.start_with(every_five().state_version(2)).await;
    assert_eq!(total(&node, "one").await, 5);
    finish(node).await;
}

/// A snapshot that is ahead of a replica's log serves as its newest state for stale reads.
#[tokio::test(start_paused = true)]
async fn lagging_replica_serves_reads_from_snapshot() {
    let world = World::new();
    let node = world.start_with(every_five()).await;
    account(&node, "one").ask(AddMany { each: vec![1; 5] }).await.unwrap().unwrap();
    wait().await;
    assert_eq!(newest(&world, "one").await, Some(5));
    node.kill().await;
    let lags = World { snapshots: world.snapshots.clone(), ..World::new() };
    let node = lags.start_with(every_five()).await;
    let one = account(&node, "one");
    for _ in 0..2 {
        let read_result = one.ask(Get {}).stale().await.unwrap();
        assert_eq!((read_result.reply, read_result.revision), (5, seq(5)));
    }
    let error = one.ask(Get {}).expected_revision(seq(4)).stale().await.unwrap_err();
    assert!(matches!(error, AskError::RevisionMismatch { .. }), "{error}");
    // An owner must have all events.
    assert_err!(one.ask(Get {}).await, AskError::Quarantined { .. });
    node.kill().await;
}
