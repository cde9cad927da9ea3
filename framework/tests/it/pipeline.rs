//! Tests of the speculative pipeline: many commands in flight at once, and the effect of a rejected
//! batch.

use crate::common::*;

#[tokio::test(start_paused = true)]
async fn commands_to_one_entity_are_pipelined() {
    let (world, node, one) = one_account().await;
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> = (0..256).map(|_| spawn_ask(one.ask(Add { by: 1 }))).collect();
    run_ready_tasks().await;
    assert_eq!(world.journal.held(), 256, "all are submitted before the first commit");
    assert!(asks.iter().all(|ask| !ask.is_finished()), "no reply is sent before the commit");
    world.journal.release();
    for (n, ask) in (1..).zip(asks) {
        assert_eq!(ask.await.unwrap().unwrap(), n, "each command sees the preceding ones");
    }
    assert_eq!(one.ask(Revision {}).await.unwrap(), 256);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn in_flight_batches_are_bounded() {
    let (world, node, one) = one_account_with(EntitySettings::default().max_in_flight(10)).await;
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> = (0..50).map(|_| spawn_ask(one.ask(Add { by: 1 }))).collect();
    run_ready_tasks().await;
    assert_eq!(world.journal.held(), 10);
    world.journal.release();
    all_succeed(asks).await;
    assert_eq!(one.ask(Get {}).await.unwrap(), 50);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn read_of_uncommitted_state_waits_for_commit() {
    let (world, node, one) = one_account().await;
    one.ask(Add { by: 1 }).await.unwrap();
    world.journal.hold();
    let add = spawn_ask(one.ask(Add { by: 1 }));
    let get = spawn_ask(one.ask(Get {}));
    run_ready_tasks().await;
    assert!(!add.is_finished() && !get.is_finished());
    world.journal.release();
    assert_eq!((add.await.unwrap().unwrap(), get.await.unwrap().unwrap()), (2, 2));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn rejected_append_aborts_all_uncommitted_commands() {
    let (world, node, one) = one_account_with(EntitySettings::default().max_in_flight(3)).await;
    one.ask(Add { by: 100 }).await.unwrap();
    world.journal.hold();
    let add = |by| spawn_ask(one.ask(Add { by }));
    let (first, second) = (add(1), add(2));
    let read = spawn_ask(one.ask(Get {}));
    let third = add(3);
    // The three batches above reach the in-flight limit, so these commands wait in the mailbox.
    let (fourth, fifth) = (add(10), add(20));
    run_ready_tasks().await;
    assert_eq!(world.journal.held(), 3);
    world.journal.fail_appends(1, disk_full());
    world.journal.release();

    assert_err!(first.await.unwrap(), AskError::Journal(JournalError::DiskFull { .. }));
    for aborted in [second, read, third] {
        let error = assert_err!(aborted.await.unwrap(), AskError::Aborted { .. });
        assert_eq!(error.commit_status(), CommitStatus::None);
    }
    let fourth = fourth.await.unwrap().unwrap();
    assert_eq!(fourth, 110, "the next incarnation continues with the queue");
    assert_eq!(fifth.await.unwrap().unwrap(), 130);
    assert_eq!(one.ask(Revision {}).await.unwrap(), 3);
    finish(node).await;
}

/// On a full disk, a write is rejected before it changes anything, and the entity keeps running.
#[tokio::test(start_paused = true)]
async fn full_disk_rejects_writes_but_serves_reads() {
    let (world, node, one) = one_account().await;
    one.ask(Add { by: 1 }).await.unwrap();
    world.journal.set_full(true);
    let begun = Instant::now();
    for _ in 0..20 {
        let writes: Vec<_> = (0..3).map(|_| spawn_ask(one.ask(Add { by: 1 }))).collect();
        assert_eq!(one.ask(Get {}).await.unwrap(), 1);
        for write in writes {
            assert_err!(write.await.unwrap(), AskError::Journal(JournalError::DiskFull { .. }));
        }
    }
    assert!(begun.elapsed() < millis(50), "no command waited for a restart");
    world.journal.set_full(false);
    assert_eq!(one.ask(Add { by: 1 }).await.unwrap(), 2);
    assert_eq!(one.ask(Revision {}).await.unwrap(), 2);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn log_failure_stops_the_node() {
    let (world, node, one) = one_account().await;
    let two = account(&node, "two");
    one.ask(Add { by: 1 }).await.unwrap();
    two.ask(Add { by: 1 }).await.unwrap();
    world.journal.lose_acks(1, JournalError::FailedUnderWay { cause: "planted".into() });
    assert_commit_status!(one.ask(Add { by: 1 }).await, Unknown);
    let error = assert_err!(two.ask(Get {}).await, AskError::NodeFailed { .. });
    assert_eq!(error.commit_status(), CommitStatus::None);
    finish(node).await;

    // The write whose acknowledgement was lost is not still held by the journal.
    let counts = world.journal.held();
    assert_eq!(counts, 0);
}

#[tokio::test(start_paused = true)]
async fn newer_shard_owner_fences_this_node() {
    let world = World::new();
    let old = world.start().await;
    account(&old, "one").ask(Add { by: 1 }).await.unwrap();
    let new = world.start().await;
    assert_eq!(account(&new, "one").ask(Add { by: 1 }).await.unwrap(), 2);
    let error = account(&old, "one").ask(Add { by: 10 }).await.unwrap_err();
    assert!(matches!(error, AskError::Journal(JournalError::StaleEpoch { .. })), "{error}");
    assert_err!(account(&old, "two").ask(Get {}).await, AskError::NodeFailed { .. });
    assert_eq!(total(&new, "one").await, 2);
    old.kill().await;
    finish(new).await;
}
