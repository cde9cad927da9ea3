//! Leaving memory, restarting, quarantine and shutdown: no command is lost on the way.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::{future::IntoFuture, sync::Arc, time::Duration};

use duractor::{
    AskError, EntityId, EntitySettings, Eviction, Journal, Node, Seq, SnapshotStore, TookEffect,
};
use duractor_journal::{AppendBatch, JournalError, NewEvent, Timestamp};
use duractor_snapshot::{Criteria, MemorySnapshots, Retention, Saved, Snapshot, SnapshotError};
use futures_util::future::BoxFuture;

use crate::common::*;

async fn wait(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

async fn settle() {
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn idle_entities_leave_memory_and_come_back() {
    let world = World::new();
    let settings = EntitySettings::default().idle_timeout(Duration::from_secs(10));
    let node = world.start_with(settings).await;
    let (one, two) = (account(&node, "one"), account(&node, "two"));
    one.ask(Add { by: 1 }).await.unwrap();
    two.ask(Add { by: 2 }).await.unwrap();
    assert_eq!(node.active::<Account>().unwrap(), 2);
    wait(7_000).await;
    two.ask(Get {}).await.unwrap();
    wait(5_000).await;
    assert_eq!(node.active::<Account>().unwrap(), 1, "two was used in between");
    wait(20_000).await;
    assert_eq!(node.active::<Account>().unwrap(), 0);
    assert_eq!(one.ask(Get {}).await.unwrap(), 1);
    assert_eq!(two.ask(Add { by: 1 }).await.unwrap(), 3);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn entities_with_timers_or_stashed_commands_are_not_idle() {
    let world = World::new();
    let settings = EntitySettings::default()
        .idle_timeout(Duration::from_secs(1))
        .ask_timeout(Duration::from_secs(3600));
    let node = world.start_with(settings).await;
    let (one, two) = (account(&node, "one"), account(&node, "two"));
    one.ask(AddLater { name: "a".into(), after_ms: 60_000, by: 5 }).await.unwrap();
    let stashed = tokio::spawn(two.ask(WhenPositive {}).into_future());
    wait(50_000).await;
    assert_eq!(node.active::<Account>().unwrap(), 2);
    two.ask(Add { by: 1 }).await.unwrap();
    assert_eq!(stashed.await.unwrap().unwrap(), 1);
    wait(15_000).await;
    assert_eq!(node.active::<Account>().unwrap(), 0);
    assert_eq!(one.ask(Get {}).await.unwrap(), 5, "the timer fired before it left");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn entities_with_work_under_way_are_not_idle() {
    let world = World::new();
    let settings = EntitySettings::default()
        .idle_timeout(Duration::from_secs(1))
        .ask_timeout(Duration::from_secs(3600));
    let node = world.start_with(settings).await;
    let (one, two) = (account(&node, "one"), account(&node, "two"));
    world.journal.hold();
    let forward = tokio::spawn(one.ask(Forward { key: "two".into(), by: 5 }).into_future());
    wait(10_000).await;
    assert_eq!(node.active::<Account>().unwrap(), 1, "its commit is under way");
    assert!(!forward.is_finished());
    // The first commit comes through; what its side effect asks for does not.
    world.journal.release();
    world.journal.hold();
    forward.await.unwrap().unwrap();
    wait(10_000).await;
    assert_eq!(world.journal.held(), 1);
    assert_eq!(node.active::<Account>().unwrap(), 2, "its side effect is under way");
    world.journal.release();
    wait(10_000).await;
    assert_eq!(node.active::<Account>().unwrap(), 0);
    assert_eq!((one.ask(Get {}).await.unwrap(), two.ask(Get {}).await.unwrap()), (-5, 5));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn the_active_limit_throws_out_the_longest_idle() {
    let world = World::new();
    let node = world.start_with(EntitySettings::default().active_limit(3)).await;
    for key in ["a", "b", "c"] {
        account(&node, key).ask(Add { by: 1 }).await.unwrap();
        wait(10).await;
    }
    account(&node, "a").ask(Get {}).await.unwrap();
    wait(10).await;
    let recovered = |key: &'static str| {
        let node = node.clone();
        async move {
            // A stashed command would keep it; a revision tells nothing; so look at the count.
            let before = node.active::<Account>().unwrap();
            account(&node, key).ask(Get {}).await.unwrap();
            settle().await;
            (before, node.active::<Account>().unwrap())
        }
    };
    assert_eq!(recovered("d").await, (3, 3), "one came, one left");
    assert_eq!(recovered("a").await, (3, 3));
    for n in 0..100 {
        account(&node, &format!("k{n}")).ask(Add { by: 1 }).await.unwrap();
    }
    settle().await;
    assert_eq!(node.active::<Account>().unwrap(), 3);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn the_least_recently_used_leaves_first() {
    let world = World::new();
    let node = world.start_with(EntitySettings::default().active_limit(2)).await;
    let (a, b, c) = (account(&node, "a"), account(&node, "b"), account(&node, "c"));
    // Timers are forgotten when an entity leaves: that shows who did. They are long over an idle
    // entity's time, so they are started by those that stay.
    a.ask(Get {}).await.unwrap();
    wait(10).await;
    b.ask(Get {}).await.unwrap();
    wait(10).await;
    a.ask(Get {}).await.unwrap();
    wait(10).await;
    world.journal.fail_reads(0, JournalError::Closed);
    c.ask(Get {}).await.unwrap();
    settle().await;
    // `a` is still in memory: it needs no read to answer. `b` does.
    world.journal.fail_reads(
        1,
        JournalError::Corrupt(duractor_journal::Corruption {
            file: "planted".into(),
            offset: 0,
            what: "planted".into(),
        }),
    );
    assert_eq!(a.ask(Get {}).await.unwrap(), 0);
    assert!(matches!(b.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn by_frequency_a_rush_of_new_entities_does_not_drive_out_one_that_is_used_much() {
    for (eviction, stays) in
        [(Eviction::LeastFrequentlyUsed, true), (Eviction::LeastRecentlyUsed, false)]
    {
        let settings = EntitySettings::default().active_limit(3).eviction(eviction);
        let node = World::new().start_with(settings).await;
        for key in ["hot"; 10].into_iter().chain(["a", "b", "c", "d", "e"]) {
            account(&node, key).ask(Get {}).await.unwrap();
            wait(10).await;
        }
        assert_eq!(duractor::testing::is_active(&account(&node, "hot")), stays, "{eviction:?}");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_passivation_loses_no_command() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    let mut asks = Vec::new();
    for n in 0..500 {
        let leave = n % 7 == 0;
        asks.push(tokio::spawn(if leave {
            one.ask(AddAndLeave { by: 1 }).into_future()
        } else {
            one.ask(Add { by: 1 }).into_future()
        }));
        if n % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }
    for (n, ask) in (1..).zip(asks) {
        assert_eq!(ask.await.unwrap().unwrap(), n, "in order, through all incarnations");
    }
    assert_eq!(one.ask(Revision {}).await.unwrap(), 500);
    one.ask(Leave {}).await.unwrap();
    settle().await;
    assert_eq!(node.active::<Account>().unwrap(), 0);
    finish(node).await;
}

/// Real threads: commands arrive at every moment of leaving and coming back.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn commands_that_race_with_passivation_are_not_lost() {
    let world = World::new();
    let settings = EntitySettings::default().idle_timeout(Duration::ZERO).mailbox(10_000);
    let node = world.start_with(settings).await;
    let callers: Vec<_> = (0..8)
        .map(|caller| {
            let node = node.clone();
            tokio::spawn(async move {
                for n in 0..400 {
                    let entity = account(&node, &format!("k{}", (caller + n) % 5));
                    if n % 3 == 0 {
                        entity.ask(Leave {}).await.unwrap();
                    } else {
                        entity.ask(Add { by: 1 }).await.unwrap();
                    }
                }
            })
        })
        .collect();
    for caller in callers {
        caller.await.unwrap();
    }
    let mut total = 0;
    for n in 0..5 {
        total += account(&node, &format!("k{n}")).ask(Get {}).await.unwrap();
    }
    assert_eq!(total, 8 * (400 - 134));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_fails_one_command_and_the_rest_goes_on() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    one.ask(Add { by: 1 }).await.unwrap();
    let mut asks = Vec::new();
    for n in 0..40 {
        if n % 10 == 5 {
            asks.push(tokio::spawn(async { Ok(0) }));
            let error = one.ask(Panic {}).into_future();
            let error = tokio::spawn(error).await.unwrap().unwrap_err();
            assert!(matches!(&error, AskError::Crashed { reason, .. } if reason == "as told"));
            assert_eq!(error.effect(), TookEffect::None);
        } else {
            asks.push(tokio::spawn(one.ask(Add { by: 1 }).into_future()));
        }
    }
    let mut added = 0;
    for ask in asks {
        added += i64::from(ask.await.unwrap().unwrap() > 0);
    }
    assert_eq!(added, 36);
    assert_eq!(one.ask(Get {}).await.unwrap(), 37);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_apply_writes_nothing() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    world.journal.hold();
    let before = tokio::spawn(one.ask(Add { by: 1 }).into_future());
    let crash = tokio::spawn(one.ask(PanicInApply {}).into_future());
    let after = tokio::spawn(one.ask(Add { by: 1 }).into_future());
    settle().await;
    assert!(!before.is_finished(), "it is not committed");
    assert!(matches!(crash.await.unwrap(), Err(AskError::Crashed { .. })));
    world.journal.release();
    assert_eq!(before.await.unwrap().unwrap(), 1, "what was under way is finished first");
    assert_eq!(after.await.unwrap().unwrap(), 2, "and what waited goes to the next incarnation");
    assert_eq!(one.ask(Revision {}).await.unwrap(), 2);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn restarts_back_off() {
    let world = World::new();
    let settings = EntitySettings::default()
        .restart_backoff(Duration::from_secs(1), Duration::from_secs(8))
        .ask_timeout(Duration::from_secs(1000));
    let node = world.start_with(settings).await;
    let one = account(&node, "one");
    let failure = JournalError::Read { path: "x".into(), message: "planted".into() };
    world.journal.fail_reads(6, failure);
    let begun = tokio::time::Instant::now();
    assert_eq!(one.ask(Get {}).await.unwrap(), 0, "it waits in the mailbox meanwhile");
    let took = begun.elapsed().as_millis();
    // Six delays of 1, 2, 4, 8, 8 and 8 seconds, each half to one and a half of that, at most 8.
    assert!((15_500..=34_600).contains(&took), "{took}");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn commands_through_a_loop_of_crashes_are_not_lost() {
    let world = World::new();
    let settings = EntitySettings::default()
        .restart_backoff(Duration::from_millis(10), Duration::from_millis(50))
        .ask_timeout(Duration::from_secs(1000));
    let node = world.start_with(settings).await;
    let one = account(&node, "one");
    let mut asks = Vec::new();
    for n in 0..300u64 {
        if n % 20 == 19 {
            world.journal.fail_appends(1, JournalError::DiskFull { message: "planted".into() });
        }
        if n % 31 == 30 {
            one.tell(Panic {}).unwrap();
        }
        asks.push(tokio::spawn(one.ask(Add { by: 1 }).into_future()));
        if n % 3 == 0 {
            wait(1).await;
        }
    }
    let (mut done, mut refused) = (0, 0);
    for ask in asks {
        match ask.await.unwrap() {
            Ok(_) => done += 1,
            Err(error) => {
                assert_eq!(error.effect(), TookEffect::None, "{error}");
                refused += 1;
            }
        }
    }
    assert!(refused > 0, "the faults were met");
    assert_eq!(one.ask(Get {}).await.unwrap(), done, "answered with success and carried out");
    assert_eq!(done + refused, 300);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_mailbox_is_busy_and_late_commands_expire() {
    let world = World::new();
    let settings = EntitySettings::default().mailbox(10).max_in_flight(1);
    let node = world.start_with(settings).await;
    let one = account(&node, "one");
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> = (0..10)
        .map(|_| one.ask(Add { by: 1 }).timeout(Duration::from_millis(100)).into_future())
        .map(tokio::spawn)
        .collect();
    settle().await;
    let busy = one.ask(Add { by: 1 }).await.unwrap_err();
    assert!(matches!(busy, AskError::Busy { waiting: 10, .. }), "{busy}");
    assert_eq!(busy.effect(), TookEffect::None);
    wait(200).await;
    world.journal.release();
    settle().await;
    for ask in asks {
        let error = ask.await.unwrap().unwrap_err();
        assert!(matches!(error, AskError::Timeout { .. }), "{error}");
        assert_eq!(error.effect(), TookEffect::Unknown);
    }
    assert_eq!(one.ask(Get {}).await.unwrap(), 1, "the one that was under way, and no other");
    finish(node).await;
}

/// Writes a record that this release does not know.
async fn plant(world: &World, key: &str, name: &str) -> EntityId {
    let entity = EntityId::new("account", key).unwrap();
    let epoch = world.journal.claim(entity.shard(world.journal.shards())).await.unwrap();
    let expected_seq = world.journal.head(&entity).await.unwrap().last_seq;
    let events = vec![NewEvent::new(name, 1, vec![2u8])];
    let batch = AppendBatch {
        entity: entity.clone(),
        epoch,
        expected_seq,
        timestamp: Timestamp(0),
        request: None,
        events,
    };
    world.journal.append(batch).await.unwrap();
    entity
}

#[tokio::test(start_paused = true)]
async fn an_unknown_event_quarantines_its_entity_alone() {
    let world = World::new();
    plant(&world, "bad", "from-the-future").await;
    plant(&world, "poisoned", "Poison").await;
    let node = world.start().await;
    let bad = account(&node, "bad");
    let asks: Vec<_> = (0..3).map(|_| tokio::spawn(bad.ask(Get {}).into_future())).collect();
    for ask in asks {
        let error = ask.await.unwrap().unwrap_err();
        let AskError::Quarantined { reason, .. } = &error else { panic!("{error}") };
        assert!(reason.contains("from-the-future"), "{reason}");
        assert_eq!(error.effect(), TookEffect::None);
    }
    assert!(matches!(bad.ask(Get {}).await, Err(AskError::Quarantined { .. })), "it stays so");
    assert_eq!(account(&node, "good").ask(Add { by: 1 }).await.unwrap(), 1);
    assert_eq!(node.active::<Account>().unwrap(), 1, "no actor is kept for it");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_replay_and_missing_events_quarantine_too() {
    let world = World::new();
    // A payload that decodes as the variant without fields, and so does `apply` get it.
    let entity = EntityId::new("account", "poisoned").unwrap();
    let epoch = world.journal.claim(entity.shard(4)).await.unwrap();
    let batch = AppendBatch {
        entity: entity.clone(),
        epoch,
        expected_seq: Seq::ZERO,
        timestamp: Timestamp(0),
        request: None,
        events: vec![NewEvent::new("Poison", 1, vec![])],
    };
    world.journal.append(batch).await.unwrap();
    let node = world.start().await;
    account(&node, "holed").ask(AddMany { each: vec![1; 5] }).await.unwrap().unwrap();
    account(&node, "emptied").ask(AddMany { each: vec![1; 5] }).await.unwrap().unwrap();
    node.kill().await;
    for (key, to) in [("holed", 2), ("emptied", 5)] {
        let entity = EntityId::new("account", key).unwrap();
        let epoch = world.journal.claim(entity.shard(4)).await.unwrap();
        world.journal.delete_to(&entity, seq(to), epoch).await.unwrap();
    }
    let node = world.start().await;
    for (key, what) in [("poisoned", "poison"), ("holed", "missing"), ("emptied", "deleted")] {
        let error = account(&node, key).ask(Get {}).await.unwrap_err();
        let AskError::Quarantined { reason, .. } = &error else { panic!("{key}: {error}") };
        assert!(reason.contains(what), "{key}: {reason}");
    }
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn a_quarantine_ends_when_it_is_released() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    let corrupt =
        duractor_journal::Corruption { file: "planted".into(), offset: 0, what: "planted".into() };
    world.journal.fail_reads(1, JournalError::Corrupt(corrupt));
    assert!(matches!(one.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    assert!(matches!(one.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    assert!(one.release().await.unwrap());
    assert!(!one.release().await.unwrap());
    assert_eq!(one.ask(Get {}).await.unwrap(), 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_finishes_what_was_accepted() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    world.journal.hold();
    let asks: Vec<_> =
        (0..20).map(|_| tokio::spawn(one.ask(Add { by: 1 }).into_future())).collect();
    let stashed = tokio::spawn(account(&node, "two").ask(WhenPositive {}).into_future());
    settle().await;
    let shutdown = tokio::spawn({
        let node = node.clone();
        async move { node.shutdown().await }
    });
    settle().await;
    assert!(!shutdown.is_finished(), "it waits for the commits");
    let late = one.ask(Add { by: 1 }).await.unwrap_err();
    assert!(matches!(late, AskError::ShuttingDown), "{late}");
    world.journal.release();
    for ask in asks {
        ask.await.unwrap().unwrap();
    }
    let stashed = stashed.await.unwrap();
    assert!(matches!(stashed, Err(AskError::ShuttingDown)), "{stashed:?}");
    shutdown.await.unwrap();
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_that_takes_too_long_refuses_the_rest() {
    let world = World::new();
    let node = world
        .builder()
        .register(Account { settings: EntitySettings::default().max_in_flight(1) })
        .shutdown_timeout(Duration::from_secs(1))
        .start()
        .await
        .unwrap();
    let one = account(&node, "one");
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let ask = || tokio::spawn(one.ask(Add { by: 1 }).into_future());
    let (under_way, waiting) = (ask(), ask());
    settle().await;
    node.shutdown().await;
    let error = under_way.await.unwrap().unwrap_err();
    assert_eq!(error.effect(), TookEffect::Unknown, "{error}");
    let error = waiting.await.unwrap().unwrap_err();
    assert_eq!(error.effect(), TookEffect::None, "{error}");
    finish(node).await;
    drop(one);
    wait(1000).await;
    assert_eq!(Arc::strong_count(&world.snapshots), 1, "nothing is left of the node");
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_side_effects() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    // The side effect asks an entity that cannot answer until the journal goes on, and then finds
    // the node closing: it ends all the same, and is waited for.
    one.ask(Forward { key: "two".into(), by: 1 }).await.unwrap();
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn recoveries_at_once_are_limited() {
    let world = World::new();
    let node = world.builder().register(Account::default()).recoveries(1).start().await.unwrap();
    let asks: Vec<_> = (0..100)
        .map(|n| tokio::spawn(account(&node, &format!("k{n}")).ask(Add { by: n }).into_future()))
        .collect();
    for (n, ask) in (0..).zip(asks) {
        assert_eq!(ask.await.unwrap().unwrap(), n);
    }
    finish(node).await;
}

/// It takes a second to read an account.
struct Slow(Arc<MemorySnapshots>);

impl SnapshotStore for Slow {
    fn save(
        &self,
        snapshots: Vec<Snapshot>,
        retention: Retention,
    ) -> BoxFuture<'static, Result<Vec<Saved>, SnapshotError>> {
        self.0.save(snapshots, retention)
    }

    fn load(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<Option<Snapshot>, SnapshotError>> {
        let (found, is_account) = (self.0.load(entity, criteria), entity.kind() == "account");
        Box::pin(async move {
            if is_account {
                wait(1_000).await;
            }
            found.await
        })
    }

    fn delete(
        &self,
        entity: &EntityId,
        criteria: Criteria,
    ) -> BoxFuture<'static, Result<u64, SnapshotError>> {
        self.0.delete(entity, criteria)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.0.shutdown()
    }
}

/// A node on which one account recovers a second.
async fn start_slow(world: &World, settings: EntitySettings) -> Node {
    let builder = world.builder().snapshots(Arc::new(Slow(world.snapshots.clone())));
    builder.register(Account { settings }).recoveries(1).start().await.unwrap()
}

/// Cause: an entity waited for its turn to recover for as long as it took, also where its callers had gone.
/// Consequence: after a rush for more entities than could be read, others were not read for minutes, and once
/// too many commands waited the node refused all. Fix: who had no turn in time refuses what waits.
#[tokio::test(start_paused = true)]
async fn a_rush_that_is_over_holds_nobody_up() {
    let node = start_slow(&World::new(), EntitySettings::default()).await;
    let rush: Vec<_> = (0..100)
        .map(|n| tokio::spawn(account(&node, &format!("k{n}")).ask(Get {}).into_future()))
        .collect();
    wait(6_000).await;
    assert_eq!(account(&node, "late").ask(Get {}).await.unwrap(), 0);
    for ask in rush {
        let answer = ask.await.unwrap();
        assert!(matches!(answer, Ok(0) | Err(AskError::Unavailable { .. })), "{answer:?}");
    }
    finish(node).await;
}

/// Cause: who had no turn to recover within half of the kind's time was refused, also where its caller waits for
/// longer. Consequence: on one node a command failed long before the time that was given to it.
#[tokio::test(start_paused = true)]
async fn a_caller_who_waits_for_longer_is_answered_after_a_rush() {
    let node = start_slow(&World::new(), EntitySettings::default()).await;
    let patient = |n: u32| {
        let ask = account(&node, &format!("k{n}")).ask(Get {});
        tokio::spawn(ask.timeout(Duration::from_secs(60)).into_future())
    };
    for ask in (0..20).map(patient).collect::<Vec<_>>() {
        assert_eq!(ask.await.unwrap().unwrap(), 0);
    }
    finish(node).await;
}

/// Cause: who had no turn to recover in time left memory, also where it had been woken to do something.
/// Consequence: whoever had woken it took it for awake, and looked again after half a minute. Fix: it is
/// woken again at once.
#[tokio::test(start_paused = true)]
async fn who_was_woken_and_had_no_turn_is_woken_again() {
    let (world, settings) = (World::new(), EntitySettings::default().remember(true));
    let node = world.start_with(settings.clone()).await;
    for n in 0..20 {
        account(&node, &format!("k{n}")).ask(Get {}).await.unwrap();
    }
    node.kill().await;
    let node = start_slow(&world, settings).await;
    wait(25_000).await;
    assert_eq!(node.active::<Account>().unwrap(), 20);
    node.shutdown().await;
}

/// Cause: the framework's entities waited for their turn behind those of users. Consequence: under a rush
/// locks were lost and transactions failed. Fix: they do not wait.
#[tokio::test(start_paused = true)]
async fn a_lock_does_not_wait_for_users_entities() {
    let node = start_slow(&World::new(), EntitySettings::default()).await;
    let rush: Vec<_> = (0..20)
        .map(|n| tokio::spawn(account(&node, &format!("k{n}")).ask(Get {}).into_future()))
        .collect();
    settle().await;
    let less_than_one = Duration::from_millis(900);
    let guard = node.lock("x").unwrap().try_acquire(less_than_one).await.unwrap();
    guard.release().await.unwrap();
    rush.iter().for_each(|ask| ask.abort());
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn open_commands_are_bounded_over_the_node() {
    let world = World::new();
    let node = world.builder().register(Account::default()).max_open(3).start().await.unwrap();
    world.journal.hold();
    let asks: Vec<_> = (0..3)
        .map(|n| tokio::spawn(account(&node, &format!("k{n}")).ask(Add { by: 1 }).into_future()))
        .collect();
    settle().await;
    let error = account(&node, "other").ask(Get {}).await.unwrap_err();
    assert!(matches!(error, AskError::NodeBusy { open: 3 }), "{error}");
    world.journal.release();
    for ask in asks {
        ask.await.unwrap().unwrap();
    }
    assert_eq!(account(&node, "other").ask(Get {}).await.unwrap(), 0);
    finish(node).await;
}

/// Cause: commands whose callers had given up were looked at only when the entity took them. Consequence: entities
/// that could not be read for long filled the node, and it refused everybody. Fix: they are dropped while they wait.
#[tokio::test(start_paused = true)]
async fn callers_that_gave_up_do_not_fill_the_node() {
    let world = World::new();
    let node = world.builder().register(Account::default()).max_open(3).start().await.unwrap();
    let well = account(&node, "well");
    well.ask(Get {}).await.unwrap();
    let failure = JournalError::Read { path: "x".into(), message: "planted".into() };
    world.journal.fail_reads(1000, failure);
    for n in 0..3 {
        let ask =
            account(&node, &format!("k{n}")).ask(Add { by: 1 }).timeout(Duration::from_secs(1));
        assert!(matches!(ask.await, Err(AskError::Timeout { .. })));
    }
    wait(20_000).await;
    assert_eq!(well.ask(Get {}).await.unwrap(), 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn stashed_commands_outlive_a_crash() {
    let node = World::new().start().await;
    let one = account(&node, "one");
    let stashed = tokio::spawn(one.ask(WhenPositive {}).into_future());
    settle().await;
    assert!(matches!(one.ask(Panic {}).await, Err(AskError::Crashed { .. })));
    one.ask(Add { by: 3 }).await.unwrap();
    assert_eq!(stashed.await.unwrap().unwrap(), 3);
    finish(node).await;
}

/// Cause: the task that waits for the journal to fail did not end with its node. Consequence: it
/// kept the stores of every node that was ever started. Fix: it ends with the node's actor.
#[tokio::test(start_paused = true)]
async fn a_node_that_is_shut_down_holds_on_to_nothing() {
    let world = World::new();
    let before = Arc::strong_count(&world.journal);
    let node = world.start().await;
    account(&node, "one").ask(Add { by: 1 }).await.unwrap();
    assert!(Arc::strong_count(&world.journal) > before);
    finish(node).await;
    settle().await;
    assert_eq!(Arc::strong_count(&world.journal), before);
}

#[tokio::test(start_paused = true)]
async fn the_ledger_and_what_is_in_memory_are_metrics() {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};
    let recorder = DebuggingRecorder::new();
    let told = recorder.snapshotter();
    let _installed = metrics::set_default_local_recorder(&recorder);
    // All that was told since the last look, as numbers.
    let look = || {
        let all = told.snapshot().into_vec().into_iter().map(|(key, _, _, value)| {
            let labels = key.key().labels().map(metrics::Label::value);
            let name = std::iter::once(key.key().name()).chain(labels).collect::<Vec<_>>();
            let number = match value {
                DebugValue::Counter(n) => n,
                DebugValue::Gauge(n) => n.into_inner() as u64,
                DebugValue::Histogram(_) => panic!("there is none"),
            };
            (name.join(" ").replace("duractor_", ""), number)
        });
        all.collect::<std::collections::BTreeMap<_, _>>()
    };
    let world = World::new();
    let node = world.start().await;
    account(&node, "one").ask(Add { by: 1 }).await.unwrap();
    let waiting = tokio::spawn(account(&node, "two").ask(WhenPositive {}).into_future());
    wait(2_000).await;
    let seen = look();
    assert_eq!((seen["commands_accepted_total"], seen["commands_replied_total"]), (2, 1));
    assert_eq!((seen["commands_open"], seen["entities_active account"]), (1, 2));
    assert_eq!(seen["disk_full"], 0);
    world.journal.set_full(true);
    wait(2_000).await;
    assert_eq!(look()["disk_full"], 1);
    world.journal.set_full(false);
    let one = account(&node, "one");
    for _ in 0..100 {
        one.ask(Get {}).await.unwrap();
    }
    wait(2_000).await;
    let shard = format!("shard_commands_per_second {}", one.id().shard(4).0);
    assert!(look()[shard.as_str()] > 0);
    waiting.abort();
    finish(node).await;
    let seen = look();
    let ended = ["replied", "rejected", "dead_lettered"].map(|end| format!("commands_{end}_total"));
    assert_eq!(ended.iter().map(|end| seen[end]).sum::<u64>(), seen["commands_accepted_total"]);
    assert_eq!((seen["commands_open"], seen["entities_active account"]), (0, 0));
}

/// Cause: a stashed command stayed where its caller had given up. Consequence: after 256 of them nobody could
/// wait, and neither the entity nor its commands ever left memory. Fix: those that nobody waits for are dropped.
#[tokio::test(start_paused = true)]
async fn stashed_commands_are_dropped_when_their_callers_gave_up() {
    let world = World::new();
    let settings = EntitySettings::default().stash(2).idle_timeout(Duration::from_secs(1));
    let node = world.start_with(settings).await;
    let one = account(&node, "one");
    for _ in 0..5 {
        let asked = one.ask(WhenPositive {}).timeout(Duration::from_millis(100)).await;
        assert!(matches!(asked, Err(AskError::Timeout { .. })), "{asked:?}");
    }
    wait(5_000).await;
    assert_eq!((node.active::<Account>().unwrap(), node.ledger().open()), (0, 0));
    finish(node).await;
}

/// Cause: stashed commands count as being in the mailbox, and could fill it. Consequence: the command that would
/// have ended their wait was refused as `Busy`. Fix: there is always room for one.
#[tokio::test(start_paused = true)]
async fn stashed_commands_leave_room_for_the_one_they_wait_for() {
    let world = World::new();
    let node = world.start_with(EntitySettings::default().mailbox(2)).await;
    let one = account(&node, "one");
    let waiting = tokio::spawn(one.ask(WhenPositive {}).into_future());
    settle().await;
    let full = one.ask(WhenPositive {}).await.unwrap_err();
    assert!(matches!(full, AskError::LimitReached { limit: 1, .. }), "{full}");
    one.ask(Add { by: 1 }).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    finish(node).await;
}

/// Cause: a timer's command was offered once, and dropped where the mailbox was full. Consequence: an entity that
/// sets its timer again when it fires stood still after a burst. Fix: it is offered again.
#[tokio::test(start_paused = true)]
async fn a_timer_that_meets_a_full_mailbox_is_not_lost() {
    let world = World::new();
    let node = world.start_with(EntitySettings::default().mailbox(10).max_in_flight(1)).await;
    let one = account(&node, "one");
    one.ask(AddLater { name: "a".into(), after_ms: 100, by: 5 }).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> =
        (0..10).map(|_| tokio::spawn(one.ask(Add { by: 1 }).into_future())).collect();
    wait(200).await;
    world.journal.release();
    for ask in asks {
        ask.await.unwrap().unwrap();
    }
    wait(1_000).await;
    assert_eq!(one.ask(Get {}).await.unwrap(), 15);
    finish(node).await;
}

/// Cause: a stashed delivery was dropped at its try's time limit, as a caller's command. Consequence: it lost its
/// place, and on an entity that many wait for it was never carried out. Fix: it waits, as its sender does.
#[tokio::test(start_paused = true)]
async fn a_stashed_delivery_keeps_its_place() {
    let world = World::new();
    let node = world.start().await;
    let (one, two) = (account(&node, "one"), account(&node, "two"));
    two.ask(DeliverWhen { key: "one".into() }).await.unwrap();
    wait(61_000).await;
    one.ask(Add { by: 1 }).await.unwrap();
    settle().await;
    assert_eq!(one.ask(Revision {}).await.unwrap(), 2, "that it came is written down at once");
    wait(11_000).await;
    assert!(two.follow_ups().await.unwrap().deliveries.is_empty());
    finish(node).await;
}

/// Cause: the reply of a command with a request id was to be kept although it was stashed and had none.
/// Consequence: the entity crashed whenever such a command left a reminder. Fix: it is kept when there is one.
#[tokio::test(start_paused = true)]
async fn a_stashed_command_with_a_request_id_may_leave_a_reminder() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    let asked = one.ask(WhenPositiveSoon {}).request_id(request("r")).into_future();
    let waiting = tokio::spawn(asked);
    settle().await;
    one.ask(Add { by: 1 }).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    finish(node).await;
}

/// Cause: that a delivery is too large was seen only after the state had changed. Consequence: the entity started
/// again, without its timers. Fix: it is refused, and nothing happens.
#[tokio::test(start_paused = true)]
async fn a_delivery_that_is_too_large_is_refused() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    one.ask(AddLater { name: "a".into(), after_ms: 100, by: 5 }).await.unwrap();
    let refused = one.ask(DeliverLarge { bytes: 2 << 20 }).await.unwrap_err();
    assert!(matches!(refused, AskError::Journal(JournalError::TooLarge { .. })), "{refused}");
    wait(200).await;
    assert_eq!(one.ask(Get {}).await.unwrap(), 5, "the timer is still there");
    finish(node).await;
}

/// Cause: the entities of a node that was killed stayed in their kind's directory, and each holds its kind.
/// Consequence: the node's memory was never given back, its journal's neither: 2 MB for each seed of a simulated
/// cluster. Fix: they are forgotten.
#[tokio::test(start_paused = true)]
async fn nothing_is_left_of_a_node_that_was_killed() {
    let world = World::new();
    let node = world.start().await;
    account(&node, "a").ask(Add { by: 1 }).await.unwrap();
    node.kill().await;
    drop(node);
    wait(1000).await;
    assert_eq!(Arc::strong_count(&world.snapshots), 1);
}
