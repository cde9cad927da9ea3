//! Tests of the speculative pipeline: many commands in flight at once, and the effect of a rejected
//! batch.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::{future::IntoFuture, time::Duration};

use duractor::{AskError, CommitStatus, EntitySettings};
use duractor_journal::JournalError;
use tokio::time::Instant;

use crate::common::*;

fn full() -> JournalError {
    JournalError::DiskFull { message: "planted".into() }
}

/// Runs every task that can make progress without advancing time.
async fn settle() {
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn commands_to_one_entity_are_pipelined() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> = (0..256)
        .map(|_| {
            let ask = one.ask(Add { by: 1 }).into_future();
            tokio::spawn(ask)
        })
        .collect();
    settle().await;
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
    let world = World::new();
    let node = world.start_with(EntitySettings::default().max_in_flight(10)).await;
    let one = account(&node, "one");
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> =
        (0..50).map(|_| tokio::spawn(one.ask(Add { by: 1 }).into_future())).collect();
    settle().await;
    assert_eq!(world.journal.held(), 10);
    world.journal.release();
    for ask in asks {
        ask.await.unwrap().unwrap();
    }
    assert_eq!(one.ask(Get {}).await.unwrap(), 50);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn read_of_uncommitted_state_waits_for_commit() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    one.ask(Add { by: 1 }).await.unwrap();
    world.journal.hold();
    let add = tokio::spawn(one.ask(Add { by: 1 }).into_future());
    let get = tokio::spawn(one.ask(Get {}).into_future());
    settle().await;
    assert!(!add.is_finished() && !get.is_finished());
    world.journal.release();
    assert_eq!((add.await.unwrap().unwrap(), get.await.unwrap().unwrap()), (2, 2));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn rejected_append_aborts_all_uncommitted_commands() {
    let world = World::new();
    let node = world.start_with(EntitySettings::default().max_in_flight(3)).await;
    let one = account(&node, "one");
    one.ask(Add { by: 100 }).await.unwrap();
    world.journal.hold();
    let add = |by| tokio::spawn(one.ask(Add { by }).into_future());
    let (first, second) = (add(1), add(2));
    let read = tokio::spawn(one.ask(Get {}).into_future());
    let third = add(3);
    // The three batches above reach the in-flight limit, so these commands wait in the mailbox.
    let (fourth, fifth) = (add(10), add(20));
    settle().await;
    assert_eq!(world.journal.held(), 3);
    world.journal.fail_appends(1, full());
    world.journal.release();

    let first = first.await.unwrap().unwrap_err();
    assert!(matches!(first, AskError::Journal(JournalError::DiskFull { .. })), "{first}");
    for aborted in [second, read, third] {
        let error = aborted.await.unwrap().unwrap_err();
        assert!(matches!(&error, AskError::Aborted { .. }), "{error}");
        assert_eq!(error.commit_status(), CommitStatus::None);
    }
    assert_eq!(
        fourth.await.unwrap().unwrap(),
        110,
        "the next incarnation continues with the queue"
    );
    assert_eq!(fifth.await.unwrap().unwrap(), 130);
    assert_eq!(one.ask(Revision {}).await.unwrap(), 3);
    finish(node).await;
}

/// Cause: every write on a full disk ended the entity's incarnation, and the restart backoff grew
/// each time. Consequence: on an entity that received writes, most reads failed and most writers
/// got timeouts. Fix: such a write is rejected before it changes anything, and the entity keeps
/// running.
#[tokio::test(start_paused = true)]
async fn full_disk_rejects_writes_but_serves_reads() {
    let world = World::new();
    let node = world.start().await;
    let one = account(&node, "one");
    one.ask(Add { by: 1 }).await.unwrap();
    world.journal.set_full(true);
    let begun = Instant::now();
    for _ in 0..20 {
        let writes: Vec<_> =
            (0..3).map(|_| tokio::spawn(one.ask(Add { by: 1 }).into_future())).collect();
        assert_eq!(one.ask(Get {}).await.unwrap(), 1);
        for write in writes {
            let error = write.await.unwrap().unwrap_err();
            assert!(matches!(error, AskError::Journal(JournalError::DiskFull { .. })), "{error}");
        }
    }
    assert!(begun.elapsed() < Duration::from_millis(50), "no command waited for a restart");
    world.journal.set_full(false);
    assert_eq!(one.ask(Add { by: 1 }).await.unwrap(), 2);
    assert_eq!(one.ask(Revision {}).await.unwrap(), 2);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn log_failure_stops_the_node() {
    let world = World::new();
    let node = world.start().await;
    let (one, two) = (account(&node, "one"), account(&node, "two"));
    one.ask(Add { by: 1 }).await.unwrap();
    two.ask(Add { by: 1 }).await.unwrap();
    world.journal.lose_acks(1, JournalError::FailedUnderWay { cause: "planted".into() });
    let error = one.ask(Add { by: 1 }).await.unwrap_err();
    assert_eq!(error.commit_status(), CommitStatus::Unknown, "{error}");
    let error = two.ask(Get {}).await.unwrap_err();
    assert!(matches!(error, AskError::NodeFailed { .. }), "{error}");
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
    let error = account(&old, "two").ask(Get {}).await.unwrap_err();
    assert!(matches!(error, AskError::NodeFailed { .. }), "{error}");
    assert_eq!(account(&new, "one").ask(Get {}).await.unwrap(), 2);
    old.kill().await;
    finish(new).await;
}
