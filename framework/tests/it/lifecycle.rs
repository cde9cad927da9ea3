//! Tests that no command is lost through passivation, restarts, quarantine or shutdown.

use std::sync::atomic::{AtomicU64, Ordering};

use duractor::{Env, entities::Eviction};
use duractor_journal::env::{Memory, Offload};

use crate::common::*;

async fn wait(ms: u64) {
    sleep(millis(ms)).await;
}

#[tokio::test(start_paused = true)]
async fn idle_entities_are_passivated_and_recover() {
    let settings = EntitySettings::default().idle_timeout(secs(10));
    let (_, node, one) = one_account_with(settings).await;
    let two = account(&node, "two");
    one.ask(Add { by: 1 }).await.unwrap();
    two.ask(Add { by: 2 }).await.unwrap();
    assert_eq!(active::<Account>(&node), 2);
    wait(7_000).await;
    two.ask(Get {}).await.unwrap();
    wait(5_000).await;
    assert_eq!(active::<Account>(&node), 1, "entity two was used in between");
    wait(20_000).await;
    assert_eq!(active::<Account>(&node), 0);
    assert_eq!(one.ask(Get {}).await.unwrap(), 1);
    assert_eq!(two.ask(Add { by: 1 }).await.unwrap(), 3);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn entities_with_timers_or_stashed_commands_are_not_idle() {
    let settings = EntitySettings::default().idle_timeout(secs(1)).ask_timeout(secs(3600));
    let (_, node, one) = one_account_with(settings).await;
    let two = account(&node, "two");
    one.ask(AddLater { name: "a".into(), after_ms: 60_000, by: 5 }).await.unwrap();
    let stashed = spawn_ask(two.ask(WhenPositive {}));
    wait(50_000).await;
    assert_eq!(active::<Account>(&node), 2);
    two.ask(Add { by: 1 }).await.unwrap();
    assert_eq!(stashed.await.unwrap().unwrap(), 1);
    wait(15_000).await;
    assert_eq!(active::<Account>(&node), 0);
    assert_eq!(one.ask(Get {}).await.unwrap(), 5, "the timer fired before passivation");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn entities_with_work_in_flight_are_not_idle() {
    let settings = EntitySettings::default().idle_timeout(secs(1)).ask_timeout(secs(3600));
    let (world, node, one) = one_account_with(settings).await;
    let two = account(&node, "two");
    world.journal.hold();
    let forward = spawn_ask(one.ask(Forward { key: "two".into(), by: 5 }));
    wait(10_000).await;
    assert_eq!(active::<Account>(&node), 1, "its commit is in flight");
    assert!(!forward.is_finished());
    // Let the first commit through, but hold the one that its side effect causes.
    world.journal.release();
    world.journal.hold();
    forward.await.unwrap().unwrap();
    wait(10_000).await;
    assert_eq!(world.journal.held(), 1);
    assert_eq!(active::<Account>(&node), 2, "its side effect is in flight");
    world.journal.release();
    wait(10_000).await;
    assert_eq!(active::<Account>(&node), 0);
    assert_eq!((one.ask(Get {}).await.unwrap(), two.ask(Get {}).await.unwrap()), (-5, 5));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn active_limit_evicts_longest_idle_entity() {
    let node = World::new().start_with(EntitySettings::default().active_limit(3)).await;
    for key in ["a", "b", "c"] {
        account(&node, key).ask(Add { by: 1 }).await.unwrap();
        wait(10).await;
    }
    total(&node, "a").await;
    wait(10).await;
    let recovered = |key: &'static str| {
        let node = node.clone();
        async move {
            // Check the active count: a stashed command would keep the entity in memory, and the
            // revision does not reveal an eviction.
            let before = active::<Account>(&node);
            total(&node, key).await;
            run_ready_tasks().await;
            (before, active::<Account>(&node))
        }
    };
    assert_eq!(recovered("d").await, (3, 3), "one entity was activated and one evicted");
    assert_eq!(recovered("a").await, (3, 3));
    for n in 0..100 {
        account(&node, &format!("k{n}")).ask(Add { by: 1 }).await.unwrap();
    }
    run_ready_tasks().await;
    assert_eq!(active::<Account>(&node), 3);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn least_recently_used_entity_is_evicted_first() {
    let world = World::new();
    let node = world.start_with(EntitySettings::default().active_limit(2)).await;
    let (a, b, c) = (account(&node, "a"), account(&node, "b"), account(&node, "c"));
    // Use `a` again after `b`, so that `b` is the least recently used when `c` is activated.
    a.ask(Get {}).await.unwrap();
    wait(10).await;
    b.ask(Get {}).await.unwrap();
    wait(10).await;
    a.ask(Get {}).await.unwrap();
    wait(10).await;
    world.journal.fail_reads(0, JournalError::Closed);
    c.ask(Get {}).await.unwrap();
    run_ready_tasks().await;
    // `a` is still in memory and replies without a journal read. `b` needs one.
    world.journal.fail_reads(1, corruption());
    assert_eq!(a.ask(Get {}).await.unwrap(), 0);
    assert!(matches!(b.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn lfu_keeps_hot_entity_during_burst_of_new_entities() {
    for (eviction, stays) in
        [(Eviction::LeastFrequentlyUsed, true), (Eviction::LeastRecentlyUsed, false)]
    {
        let settings = EntitySettings::default().active_limit(3).eviction(eviction);
        let node = World::new().start_with(settings).await;
        for key in ["hot"; 10].into_iter().chain(["a", "b", "c", "d", "e"]) {
            total(&node, key).await;
            wait(10).await;
        }
        assert_eq!(duractor::testing::is_active(&account(&node, "hot")), stays, "{eviction:?}");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn explicit_passivation_loses_no_command() {
    let (_, node, one) = one_account().await;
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
        assert_eq!(ask.await.unwrap().unwrap(), n, "commands run in order across incarnations");
    }
    assert_eq!(one.ask(Revision {}).await.unwrap(), 500);
    one.ask(Leave {}).await.unwrap();
    run_ready_tasks().await;
    assert_eq!(active::<Account>(&node), 0);
    finish(node).await;
}

/// Uses real threads, so that commands arrive at every point of passivation and recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn commands_that_race_with_passivation_are_not_lost() {
    let settings = EntitySettings::default().idle_timeout(Duration::ZERO).mailbox(10_000);
    let node = World::new().start_with(settings).await;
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
async fn panic_fails_only_one_command() {
    let (_, node, one) = one_account().await;
    one.ask(Add { by: 1 }).await.unwrap();
    let mut asks = Vec::new();
    for n in 0..40 {
        if n % 10 == 5 {
            asks.push(tokio::spawn(async { Ok(0) }));
            let result = spawn_ask(one.ask(Panic {})).await.unwrap();
            let error =
                assert_err!(result, AskError::Crashed { reason, .. } if reason == "injected panic");
            assert_eq!(error.commit_status(), CommitStatus::None);
        } else {
            asks.push(spawn_ask(one.ask(Add { by: 1 })));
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
async fn panic_in_apply_writes_nothing() {
    let (world, node, one) = one_account().await;
    world.journal.hold();
    let before = spawn_ask(one.ask(Add { by: 1 }));
    let crash = spawn_ask(one.ask(PanicInApply {}));
    let after = spawn_ask(one.ask(Add { by: 1 }));
    run_ready_tasks().await;
    assert!(!before.is_finished(), "the first command is not committed yet");
    assert!(matches!(crash.await.unwrap(), Err(AskError::Crashed { .. })));
    world.journal.release();
    assert_eq!(before.await.unwrap().unwrap(), 1, "in-flight commands finish first");
    assert_eq!(after.await.unwrap().unwrap(), 2, "queued commands go to the next incarnation");
    assert_eq!(one.ask(Revision {}).await.unwrap(), 2);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn restarts_back_off() {
    let settings =
        EntitySettings::default().restart_backoff(secs(1), secs(8)).ask_timeout(secs(1000));
    let (world, node, one) = one_account_with(settings).await;
    let failure = JournalError::Read { path: "x".into(), message: "planted".into() };
    world.journal.fail_reads(6, failure);
    let begun = Instant::now();
    let total = one.ask(Get {}).await.unwrap();
    assert_eq!(total, 0, "the command waits in the mailbox during the restarts");
    let took = begun.elapsed().as_millis();
    // Six delays of 1, 2, 4, 8, 8 and 8 seconds, each jittered by a factor of 0.5 to 1.5 and capped
    // at 8 seconds.
    assert!((15_500..=34_600).contains(&took), "{took}");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn commands_are_not_lost_in_crash_loop() {
    let settings =
        EntitySettings::default().restart_backoff(millis(10), millis(50)).ask_timeout(secs(1000));
    let (world, node, one) = one_account_with(settings).await;
    let mut asks = Vec::new();
    for n in 0..300u64 {
        if n % 20 == 19 {
            world.journal.fail_appends(1, disk_full());
        }
        if n % 31 == 30 {
            one.tell(Panic {}).unwrap();
        }
        asks.push(spawn_ask(one.ask(Add { by: 1 })));
        if n % 3 == 0 {
            wait(1).await;
        }
    }
    let (mut done, mut rejected) = (0, 0);
    for ask in asks {
        match ask.await.unwrap() {
            Ok(_) => done += 1,
            Err(error) => {
                assert_eq!(error.commit_status(), CommitStatus::None, "{error}");
                rejected += 1;
            }
        }
    }
    assert!(rejected > 0, "some commands hit the injected faults");
    let total = one.ask(Get {}).await.unwrap();
    assert_eq!(total, done, "exactly the acknowledged commands were executed");
    assert_eq!(done + rejected, 300);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn full_mailbox_returns_busy_and_late_commands_expire() {
    let settings = EntitySettings::default().mailbox(10).max_in_flight(1);
    let (world, node, one) = one_account_with(settings).await;
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> =
        (0..10).map(|_| spawn_ask(one.ask(Add { by: 1 }).timeout(millis(100)))).collect();
    run_ready_tasks().await;
    let busy = assert_err!(one.ask(Add { by: 1 }).await, AskError::Busy { waiting: 10, .. });
    assert_eq!(busy.commit_status(), CommitStatus::None);
    wait(200).await;
    world.journal.release();
    run_ready_tasks().await;
    for ask in asks {
        let error = assert_err!(ask.await.unwrap(), AskError::Timeout { .. });
        assert_eq!(error.commit_status(), CommitStatus::Unknown);
    }
    assert_eq!(one.ask(Get {}).await.unwrap(), 1, "only the in-flight command was executed");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn unknown_event_quarantines_only_its_entity() {
    let world = World::new();
    world.write("account", "bad", NewEvent::new("from-the-future", 1, vec![2u8])).await;
    world.write("account", "poisoned", NewEvent::new("Poison", 1, vec![2u8])).await;
    let node = world.start().await;
    let bad = account(&node, "bad");
    let asks: Vec<_> = (0..3).map(|_| spawn_ask(bad.ask(Get {}))).collect();
    for ask in asks {
        let error = ask.await.unwrap().unwrap_err();
        let AskError::Quarantined { reason, .. } = &error else { panic!("{error}") };
        assert!(reason.contains("from-the-future"), "{reason}");
        assert_eq!(error.commit_status(), CommitStatus::None);
    }
    let again = bad.ask(Get {}).await;
    assert!(matches!(again, Err(AskError::Quarantined { .. })), "the entity stays quarantined");
    assert_eq!(account(&node, "good").ask(Add { by: 1 }).await.unwrap(), 1);
    assert_eq!(active::<Account>(&node), 1, "a quarantined entity has no actor");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn replay_panic_and_missing_events_cause_quarantine() {
    let world = World::new();
    // An empty payload decodes as the unit variant, so it reaches `apply`.
    world.write("account", "poisoned", NewEvent::new("Poison", 1, vec![])).await;
    let node = world.start().await;
    account(&node, "holed").ask(AddMany { each: vec![1; 5] }).await.unwrap().unwrap();
    account(&node, "emptied").ask(AddMany { each: vec![1; 5] }).await.unwrap().unwrap();
    node.kill().await;
    for (key, to) in [("holed", 2), ("emptied", 5)] {
        world.delete_to(&EntityId::new("account", key).unwrap(), to).await;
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
async fn quarantine_can_be_cleared() {
    let (world, node, one) = one_account().await;
    world.journal.fail_reads(1, corruption());
    assert!(matches!(one.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    assert!(matches!(one.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    assert!(one.clear_quarantine().await.unwrap());
    assert!(!one.clear_quarantine().await.unwrap());
    assert_eq!(one.ask(Get {}).await.unwrap(), 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_finishes_accepted_commands() {
    let (world, node, one) = one_account().await;
    world.journal.hold();
    let asks: Vec<_> = (0..20).map(|_| spawn_ask(one.ask(Add { by: 1 }))).collect();
    let stashed = spawn_ask(account(&node, "two").ask(WhenPositive {}));
    run_ready_tasks().await;
    let shutdown = tokio::spawn({
        let node = node.clone();
        async move { node.shutdown().await }
    });
    run_ready_tasks().await;
    assert!(!shutdown.is_finished(), "shutdown waits for the commits");
    assert_err!(one.ask(Add { by: 1 }).await, AskError::ShuttingDown);
    world.journal.release();
    all_succeed(asks).await;
    let stashed = stashed.await.unwrap();
    assert!(matches!(stashed, Err(AskError::ShuttingDown)), "{stashed:?}");
    shutdown.await.unwrap();
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_timeout_rejects_remaining_commands() {
    let world = World::new();
    let settings = EntitySettings::default().max_in_flight(1);
    let builder = world.builder().register(Account { settings }).shutdown_timeout(secs(1));
    let node = builder.start().await.unwrap();
    let one = account(&node, "one");
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let ask = || spawn_ask(one.ask(Add { by: 1 }));
    let (in_flight, waiting) = (ask(), ask());
    run_ready_tasks().await;
    node.shutdown().await;
    assert_commit_status!(in_flight.await.unwrap(), Unknown);
    assert_commit_status!(waiting.await.unwrap(), None);
    finish(node).await;
    drop(one);
    wait(1000).await;
    assert_eq!(Arc::strong_count(&world.snapshots), 1, "the node was fully dropped");
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_side_effects() {
    let (_, node, one) = one_account().await;
    // The side effect asks another entity and may find the node shutting down. It still ends, and
    // shutdown waits for it.
    one.ask(Forward { key: "two".into(), by: 1 }).await.unwrap();
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_recoveries_are_limited() {
    let builder = World::new().builder().register(Account::default());
    let node = builder.max_concurrent_recoveries(1).start().await.unwrap();
    let asks: Vec<_> =
        (0..100).map(|n| spawn_ask(account(&node, &format!("k{n}")).ask(Add { by: n }))).collect();
    for (n, ask) in (0..).zip(asks) {
        assert_eq!(ask.await.unwrap().unwrap(), n);
    }
    finish(node).await;
}

fn read_accounts(node: &Node, count: u32) -> Vec<JoinHandle<Result<i64, AskError>>> {
    (0..count).map(|n| spawn_ask(account(node, &format!("k{n}")).ask(Get {}))).collect()
}

/// Starts a node that recovers one account per second.
/// Starts a node whose snapshot store takes one second to load an account.
async fn start_slow(world: &World, settings: EntitySettings) -> Node {
    let load_time = |id: &EntityId| (id.kind() == "account").then_some(SECOND);
    let slow = SlowSnapshots { store: world.snapshots.clone(), load_time, read: None };
    let builder = world.builder().snapshots(Arc::new(slow));
    builder.register(Account { settings }).max_concurrent_recoveries(1).start().await.unwrap()
}

/// An entity that gets no recovery permit in time rejects its queued commands.
#[tokio::test(start_paused = true)]
async fn past_recovery_burst_does_not_delay_new_commands() {
    let node = start_slow(&World::new(), EntitySettings::default()).await;
    let burst = read_accounts(&node, 100);
    wait(6_000).await;
    assert_eq!(total(&node, "late").await, 0);
    for ask in burst {
        let result = ask.await.unwrap();
        assert!(matches!(result, Ok(0) | Err(AskError::Unavailable { .. })), "{result:?}");
    }
    finish(node).await;
}

/// A caller's timeout, if longer than the kind's, extends the entity's wait for a recovery permit.
#[tokio::test(start_paused = true)]
async fn caller_with_long_timeout_gets_reply_after_recovery_burst() {
    let node = start_slow(&World::new(), EntitySettings::default()).await;
    let ask_with_long_timeout = |n: u32| {
        let ask = account(&node, &format!("k{n}")).ask(Get {});
        spawn_ask(ask.timeout(secs(60)))
    };
    for ask in (0..20).map(ask_with_long_timeout).collect::<Vec<_>>() {
        assert_eq!(ask.await.unwrap().unwrap(), 0);
    }
    finish(node).await;
}

/// An entity that is woken for background work but gets no recovery permit in time is woken again
/// immediately.
#[tokio::test(start_paused = true)]
async fn woken_entity_without_recovery_permit_is_woken_again() {
    let (world, settings) = (World::new(), EntitySettings::default().remember(true));
    let node = world.start_with(settings.clone()).await;
    for n in 0..20 {
        total(&node, &format!("k{n}")).await;
    }
    node.kill().await;
    let node = start_slow(&world, settings).await;
    wait(25_000).await;
    assert_eq!(active::<Account>(&node), 20);
    node.shutdown().await;
}

/// Framework entities do not queue for recovery permits.
#[tokio::test(start_paused = true)]
async fn lock_does_not_wait_for_user_entity_recoveries() {
    let node = start_slow(&World::new(), EntitySettings::default()).await;
    let burst = read_accounts(&node, 20);
    run_ready_tasks().await;
    let less_than_one = millis(900);
    let guard = node.lock("x").unwrap().try_acquire(less_than_one).await.unwrap();
    guard.release().await.unwrap();
    burst.iter().for_each(|ask| ask.abort());
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn pending_commands_are_bounded_per_node() {
    let world = World::new();
    let node =
        world.builder().register(Account::default()).max_pending_commands(3).start().await.unwrap();
    world.journal.hold();
    let asks: Vec<_> =
        (0..3).map(|n| spawn_ask(account(&node, &format!("k{n}")).ask(Add { by: 1 }))).collect();
    run_ready_tasks().await;
    assert_err!(account(&node, "other").ask(Get {}).await, AskError::NodeBusy { open: 3 });
    world.journal.release();
    all_succeed(asks).await;
    assert_eq!(total(&node, "other").await, 0);
    finish(node).await;
}

/// Expired commands are dropped while queued, even if their entity cannot be loaded.
#[tokio::test(start_paused = true)]
async fn expired_commands_do_not_fill_the_node() {
    let world = World::new();
    let node =
        world.builder().register(Account::default()).max_pending_commands(3).start().await.unwrap();
    let healthy = account(&node, "well");
    healthy.ask(Get {}).await.unwrap();
    let failure = JournalError::Read { path: "x".into(), message: "planted".into() };
    world.journal.fail_reads(1000, failure);
    for n in 0..3 {
        let ask = account(&node, &format!("k{n}")).ask(Add { by: 1 }).timeout(secs(1));
        assert!(matches!(ask.await, Err(AskError::Timeout { .. })));
    }
    wait(20_000).await;
    assert_eq!(healthy.ask(Get {}).await.unwrap(), 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn stashed_commands_survive_a_crash() {
    let (_, node, one) = one_account().await;
    let stashed = spawn_ask(one.ask(WhenPositive {}));
    run_ready_tasks().await;
    assert!(matches!(one.ask(Panic {}).await, Err(AskError::Crashed { .. })));
    one.ask(Add { by: 3 }).await.unwrap();
    assert_eq!(stashed.await.unwrap().unwrap(), 3);
    finish(node).await;
}

/// No task, including the one that watches for journal failure, keeps the stores alive after a
/// shutdown.
#[tokio::test(start_paused = true)]
async fn shutdown_releases_the_stores() {
    let world = World::new();
    let before = Arc::strong_count(&world.journal);
    let node = world.start().await;
    account(&node, "one").ask(Add { by: 1 }).await.unwrap();
    assert!(Arc::strong_count(&world.journal) > before);
    finish(node).await;
    run_ready_tasks().await;
    assert_eq!(Arc::strong_count(&world.journal), before);
}

#[tokio::test(start_paused = true)]
async fn command_and_entity_counts_are_exported_as_metrics() {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};
    let recorder = DebuggingRecorder::new();
    let metric_source = recorder.snapshotter();
    let _installed = metrics::set_default_local_recorder(&recorder);
    // Returns the metric values recorded since the previous call.
    let read_metrics = || {
        let all = metric_source.snapshot().into_vec().into_iter().map(|(key, _, _, value)| {
            let labels = key.key().labels().map(metrics::Label::value);
            let name = std::iter::once(key.key().name()).chain(labels).collect::<Vec<_>>();
            let number = match value {
                DebugValue::Counter(n) => n,
                DebugValue::Gauge(n) => n.into_inner() as u64,
                DebugValue::Histogram(_) => panic!("unexpected histogram"),
            };
            (name.join(" ").replace("duractor_", ""), number)
        });
        all.collect::<BTreeMap<_, _>>()
    };
    let world = World::new();
    let node = world.start().await;
    account(&node, "one").ask(Add { by: 1 }).await.unwrap();
    let waiting = spawn_ask(account(&node, "two").ask(WhenPositive {}));
    wait(2_000).await;
    let seen = read_metrics();
    assert_eq!((seen["commands_accepted_total"], seen["commands_replied_total"]), (2, 1));
    assert_eq!((seen["commands_open"], seen["entities_active account"]), (1, 2));
    assert_eq!(seen["disk_full"], 0);
    world.journal.set_full(true);
    wait(2_000).await;
    assert_eq!(read_metrics()["disk_full"], 1);
    world.journal.set_full(false);
    let one = account(&node, "one");
    for _ in 0..100 {
        one.ask(Get {}).await.unwrap();
    }
    wait(2_000).await;
    let shard = format!("shard_commands_per_second {}", one.id().shard(4).0);
    assert!(read_metrics()[shard.as_str()] > 0);
    waiting.abort();
    finish(node).await;
    let seen = read_metrics();
    let ended = ["replied", "rejected", "dead_lettered"].map(|end| format!("commands_{end}_total"));
    assert_eq!(ended.iter().map(|end| seen[end]).sum::<u64>(), seen["commands_accepted_total"]);
    assert_eq!((seen["commands_open"], seen["entities_active account"]), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn stashed_commands_are_dropped_after_caller_timeout() {
    let settings = EntitySettings::default().stash(2).idle_timeout(secs(1));
    let (_, node, one) = one_account_with(settings).await;
    for _ in 0..5 {
        assert_err!(one.ask(WhenPositive {}).timeout(millis(100)).await, AskError::Timeout { .. });
    }
    wait(5_000).await;
    assert_eq!((active::<Account>(&node), node.command_stats().open()), (0, 0));
    finish(node).await;
}

/// Capacity for one command always stays free, so the command that unstashes the others is
/// admitted.
#[tokio::test(start_paused = true)]
async fn stashed_commands_cannot_fill_the_mailbox() {
    let (_, node, one) = one_account_with(EntitySettings::default().mailbox(2)).await;
    let waiting = spawn_ask(one.ask(WhenPositive {}));
    run_ready_tasks().await;
    assert_err!(one.ask(WhenPositive {}).await, AskError::LimitReached { limit: 1, .. });
    one.ask(Add { by: 1 }).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn timer_is_not_lost_when_mailbox_is_full() {
    let (world, node, one) =
        one_account_with(EntitySettings::default().mailbox(10).max_in_flight(1)).await;
    one.ask(AddLater { name: "a".into(), after_ms: 100, by: 5 }).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> = (0..10).map(|_| spawn_ask(one.ask(Add { by: 1 }))).collect();
    wait(200).await;
    world.journal.release();
    all_succeed(asks).await;
    wait(1_000).await;
    assert_eq!(one.ask(Get {}).await.unwrap(), 15);
    finish(node).await;
}

/// A stashed delivery keeps waiting past its attempt's deadline, as its sender does.
#[tokio::test(start_paused = true)]
async fn stashed_delivery_keeps_its_position() {
    let (_, node, one) = one_account().await;
    let two = account(&node, "two");
    two.ask(DeliverWhen { key: "one".into() }).await.unwrap();
    wait(61_000).await;
    one.ask(Add { by: 1 }).await.unwrap();
    run_ready_tasks().await;
    assert_eq!(one.ask(Revision {}).await.unwrap(), 2, "the receipt is persisted immediately");
    wait(11_000).await;
    assert!(two.pending_work().await.unwrap().deliveries.is_empty());
    finish(node).await;
}

/// A stashed command has no reply yet, so none is stored with its reminder.
#[tokio::test(start_paused = true)]
async fn stashed_command_with_request_id_can_set_reminder() {
    let (_, node, one) = one_account().await;
    let asked = one.ask(WhenPositiveSoon {}).request_id(request("r")).into_future();
    let waiting = tokio::spawn(asked);
    run_ready_tasks().await;
    one.ask(Add { by: 1 }).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    finish(node).await;
}

/// The command is rejected with no effect, so the entity does not restart and keeps its timers.
#[tokio::test(start_paused = true)]
async fn oversized_delivery_is_rejected() {
    let (_, node, one) = one_account().await;
    one.ask(AddLater { name: "a".into(), after_ms: 100, by: 5 }).await.unwrap();
    let rejected = one.ask(DeliverLarge { bytes: 2 << 20 }).await.unwrap_err();
    assert!(matches!(rejected, AskError::Journal(JournalError::TooLarge { .. })), "{rejected}");
    wait(200).await;
    assert_eq!(one.ask(Get {}).await.unwrap(), 5, "the timer is still there");
    finish(node).await;
}

/// The reference cycle between a registry and its entities must not outlive a killed node.
#[tokio::test(start_paused = true)]
async fn killed_node_leaks_nothing() {
    let world = World::new();
    let node = world.start().await;
    account(&node, "a").ask(Add { by: 1 }).await.unwrap();
    node.kill().await;
    drop(node);
    wait(1000).await;
    assert_eq!(Arc::strong_count(&world.snapshots), 1);
}

#[tokio::test]
async fn standalone_node_has_one_shard_unless_its_directory_has_more() {
    let (new, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let builders = [
        (Node::builder(new.path()), 1),
        (Node::builder(old.path()).shards(12), 12),
        (Node::builder(old.path()), 12),
    ];
    for (builder, shards) in builders {
        let node = builder.start().await.unwrap();
        assert_eq!(node.journal().shards(), shards);
        node.shutdown().await;
    }
    let other = Node::builder(new.path()).shards(12).start().await;
    assert_err_contains(other, "created with 1 shards, but 12 are configured");
}

/// A process whose memory a test sets, in percent of its limit.
struct Process(Env, AtomicU64);

impl Offload for Process {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.offload.run(job);
    }

    fn worker(&self, name: &str, work: futures_util::future::BoxFuture<'static, ()>) {
        self.0.offload.worker(name, work);
    }

    fn memory(&self) -> Option<Memory> {
        Some(Memory { used: self.1.load(Ordering::Relaxed), limit: 1000 })
    }
}

#[tokio::test(start_paused = true)]
async fn growing_memory_passivates_entities_and_then_rejects_commands() {
    let process = Arc::new(Process(Env::production(), AtomicU64::new(10)));
    let env = Env { offload: process.clone(), ..Env::production() };
    let builder = World::new().builder().env(env).memory_limit(100);
    let node = builder.register(Account::default()).start().await.unwrap();
    let active_at = async |percent| {
        process.1.store(percent, Ordering::Relaxed);
        wait(1_100).await;
        active::<Account>(&node)
    };
    let add_to_all = async || {
        for key in 0..400 {
            account(&node, &key.to_string()).ask(Add { by: 1 }).await.unwrap();
        }
    };
    add_to_all().await;
    assert_eq!(active_at(79).await, 400);
    assert_eq!(active_at(86).await, 300);
    add_to_all().await;
    assert_eq!(active_at(86).await, 300, "memory that is reused does not grow");
    assert_eq!(duractor::__private::problems(&node), [""; 0]);
    assert_eq!(active_at(91).await, 225);
    assert_err!(account(&node, "0").ask(Get {}).await, AskError::NodeBusy { .. });
    wait(3_000).await;
    assert_eq!(total(&node, "0").await, 2, "the memory no longer grows");
    assert_eq!(duractor::__private::problems(&node).len(), 1, "rejections come and go");
    assert_eq!(active_at(99).await, 0);
    wait(2_000).await;
    assert_err!(account(&node, "0").ask(Get {}).await, AskError::NodeBusy { open: 0 });
    wait(3_000).await;
    add_to_all().await;
    assert_eq!(active_at(99).await, 64, "an allocator may keep the memory that was freed");
    process.1.store(50, Ordering::Relaxed);
    for key in 0..100 {
        total(&node, &key.to_string()).await;
        wait(2).await;
    }
    add_to_all().await;
    let active = active_at(50).await;
    assert!(active < 200, "frequent measurements raised the capacity to {active}");
    wait(60_000).await;
    add_to_all().await;
    assert_eq!(active_at(50).await, 400);
    assert_eq!(duractor::__private::problems(&node), [""; 0]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn accepted_commands_load_no_states_while_the_memory_is_nearly_exhausted() {
    let process = Arc::new(Process(Env::production(), AtomicU64::new(100)));
    let env = Env { offload: process.clone(), ..Env::production() };
    let node = World::new().builder().env(env).register(Account::default()).start().await.unwrap();
    let send = |key: usize| account(&node, &key.to_string()).ask(Add { by: 1 }).into_future();
    let replies = Vec::from_iter((0..400).map(send).map(tokio::spawn));
    process.1.store(950, Ordering::Relaxed);
    tokio::time::advance(millis(3)).await;
    wait(1_000).await;
    assert!(!replies.iter().any(|reply| reply.is_finished()));
    all_succeed(replies).await;
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn application_that_uses_most_of_the_memory_keeps_its_entities() {
    let process = Arc::new(Process(Env::production(), AtomicU64::new(880)));
    let env = Env { offload: process.clone(), ..Env::production() };
    let node = World::new().builder().env(env).register(Account::default()).start().await.unwrap();
    for key in 0..400 {
        account(&node, &key.to_string()).ask(Add { by: 1 }).await.unwrap();
    }
    wait(1_100).await;
    assert_eq!(active::<Account>(&node), 400);
    process.1.store(980, Ordering::Relaxed);
    wait(100).await;
    assert_err!(account(&node, "0").ask(Get {}).await, AskError::NodeBusy { open: 0 });
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn replies_that_are_awaited_late_are_no_overload() {
    let node = World::new().start().await;
    let send = |key: usize| account(&node, &key.to_string()).ask(Add { by: 1 }).into_future();
    let mut replies = Vec::from_iter((0..400).map(send));
    wait(4_500).await;
    replies.pop().unwrap().await.unwrap();
    replies.extend((0..100).map(send));
    for reply in replies {
        reply.await.unwrap();
    }
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn commands_that_all_time_out_make_the_node_reject_others_early() {
    let world = World::new();
    let node = world.start().await;
    world.journal.hold();
    let mut asks = Vec::new();
    for n in 0..6_000 {
        asks.push(spawn_ask(account(&node, &n.to_string()).ask(Add { by: 1 })));
        wait(1).await;
    }
    let late = asks.pop().unwrap();
    assert_err!(late.await.unwrap(), AskError::NodeBusy { .. });
    world.journal.release();
    wait(1_000).await;
    all_succeed(
        (0..1_000).map(|n| spawn_ask(account(&node, &n.to_string()).ask(Add { by: 1 }))).collect(),
    )
    .await;
    finish(node).await;
}
