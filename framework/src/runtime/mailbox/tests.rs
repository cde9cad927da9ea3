//! Tests of races that callers cannot trigger on demand, such as a mailbox being removed during a
//! send or a passivation request reaching a busy entity.

use std::future::IntoFuture;

use duractor_journal::{Journal, Limits, Member, MemoryJournal, Ownership};
use duractor_snapshot::MemorySnapshots;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::*;
use crate::{
    entity::state_machine::tests::{Add, AddAndLeave, Get, Sum},
    node::Node,
    runtime::{
        entity_ref::EntityRef,
        node_context::{DynRegistry, OwnershipMessage, Shards},
        ownership_watcher::OwnershipWatcher,
    },
};

struct World {
    journal: Arc<MemoryJournal>,
    node: Node,
    one: EntityRef<Sum>,
    mailbox: Arc<Mailbox>,
}

/// Returns a second ownership watcher, which only the test drives.
async fn watcher(mailbox: &Mailbox) -> OwnershipWatcher {
    let kind: Arc<dyn DynRegistry> = mailbox.kind.clone();
    let (shared, (_, messages)) = (mailbox.kind.shared.clone(), Shards::new());
    OwnershipWatcher::start(shared, Arc::new(vec![kind]), messages).await.unwrap()
}

/// Starts a node with one active entity.
async fn world() -> World {
    let journal = MemoryJournal::new(1, Limits::default());
    let node = Node::builder("not used")
        .journal(journal.clone() as Arc<dyn Journal>)
        .snapshots(Arc::new(MemorySnapshots::new()))
        .register(Sum)
        .start()
        .await
        .unwrap();
    let one = node.entity::<Sum>("one").unwrap();
    assert_eq!(one.ask(Get).await.unwrap(), 0);
    let mailbox = one.kind.find(&one.id).unwrap();
    World { journal, node, one, mailbox }
}

/// Runs every task that can make progress without advancing time.
async fn settle() {
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
}

/// Uses real threads: the sender has found the mailbox and is waiting for its lock when the mailbox
/// is removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_for_removed_mailbox_goes_to_its_replacement() {
    let World { node, one, mailbox, .. } = world().await;
    let ask = {
        let mut inner = mailbox.lock();
        let holders = Arc::strong_count(&mailbox);
        let ask = tokio::spawn(async move { one.ask(Add(1)).await });
        while Arc::strong_count(&mailbox) == holders {
            std::thread::yield_now();
        }
        inner.phase = Phase::Gone;
        mailbox.kind.remove(&mailbox);
        ask
    };
    assert_eq!(ask.await.unwrap().unwrap(), 1);
    node.kill().await;
}

/// More commands are queued than fit in one turn, so the actor sees the passivation request between
/// turns.
#[tokio::test(start_paused = true)]
async fn entity_does_not_passivate_with_queued_commands() {
    let World { node, one, mailbox, .. } = world().await;
    let asks: Vec<_> = (0..200).map(|_| one.ask(Get).into_future()).collect();
    mailbox.request_passivation();
    settle().await;
    assert!(mailbox.is_active());
    for reply in join_all(asks).await {
        assert_eq!(reply.unwrap(), 0);
    }
    mailbox.request_passivation();
    settle().await;
    assert!(!mailbox.is_active(), "the mailbox is empty, so the entity should passivate");
    node.kill().await;
}

/// A busy entity must not starve the other tasks on its thread, including the one that writes its
/// events.
#[tokio::test(start_paused = true)]
async fn busy_entity_yields_to_other_tasks() {
    let World { node, one, mailbox, .. } = world().await;
    settle().await;
    for _ in 0..1000 {
        one.tell(Get).unwrap();
    }
    tokio::task::yield_now().await;
    let waiting = mailbox.lock().queue.len();
    assert!((1000 - 64..1000).contains(&waiting), "{waiting} commands are queued");
    settle().await;
    assert_eq!(mailbox.lock().queue.len(), 0);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn entity_does_not_passivate_with_commit_in_flight() {
    let World { journal, node, one, mailbox } = world().await;
    journal.hold();
    let ask = one.ask(Add(1)).into_future();
    settle().await;
    assert_eq!(journal.held(), 1);
    mailbox.request_passivation();
    settle().await;
    assert!(mailbox.is_active());
    journal.release();
    assert_eq!(ask.await.unwrap(), 1);
    node.kill().await;
}

/// A command behind a passivation is not decided by the incarnation that ends.
#[tokio::test(start_paused = true)]
async fn later_commands_wait_for_a_passivation() {
    let World { journal, node, one, mailbox } = world().await;
    journal.hold();
    let leave = one.ask(AddAndLeave(1)).into_future();
    let add = one.ask(Add(1)).into_future();
    settle().await;
    assert_eq!(journal.held(), 1);
    let generation = mailbox.lock().generation;
    journal.release();
    assert_eq!((leave.await.unwrap(), add.await.unwrap()), (1, 2));
    settle().await;
    assert!(mailbox.is_active() && mailbox.lock().generation == generation + 1);
    node.kill().await;
}

/// Commands queued for a shard's next owner must not wait for idle entities to stop.
#[tokio::test(start_paused = true)]
async fn forwarding_commands_does_not_wake_idle_entities() {
    let World { node, one, mailbox, .. } = world().await;
    let two = node.entity::<Sum>("two").unwrap();
    assert_eq!(two.ask(Get).await.unwrap(), 0);
    settle().await;
    let idle = two.kind.find(&two.id).unwrap();
    let mut follower = watcher(&mailbox).await;

    let (shard, to) = (mailbox.shard(), Member::new(2, 1));
    let (done, _stopped) = oneshot::channel();
    follower.handle_message(OwnershipMessage::Handoff { number: 0, shard, to, done });
    let waits = one.ask(Get).into_future();
    follower.take(shard, Ownership::Other { leader: Some(to) });
    assert!(!is_hibernated(&mailbox) && is_hibernated(&idle));
    let rejected = waits.await;
    assert!(matches!(rejected, Err(AskError::NotOwner { leader: Some(_), .. })), "{rejected:?}");
    node.kill().await;
}

/// Stopping the many entities of one lost shard must not keep another lost shard's singletons
/// running.
#[tokio::test(start_paused = true)]
async fn lost_shard_does_not_wait_for_entities_of_another_shard() {
    let World { node, mailbox, .. } = world().await;
    settle().await;
    let mut follower = watcher(&mailbox).await;
    follower.take(mailbox.shard(), Ownership::Other { leader: None });
    assert!(mailbox.hold().unwrap().epoch().is_none(), "singletons are notified immediately");
    assert!(is_hibernated(&mailbox), "entities are notified later");
    settle().await;
    assert!(!mailbox.is_active());
    node.kill().await;
}

fn is_hibernated(mailbox: &Mailbox) -> bool {
    matches!(mailbox.lock().phase, Phase::Hibernated(_))
}

#[tokio::test(start_paused = true)]
async fn hibernated_entity_continues_without_recovery() {
    let World { journal, node, one, mailbox } = world().await;
    let generation = mailbox.lock().generation;
    for total in 1..=3 {
        journal.hold();
        let ask = one.ask(Add(1)).into_future();
        settle().await;
        assert!(!is_hibernated(&mailbox), "a commit is in flight");
        journal.release();
        assert_eq!(ask.await.unwrap(), total);
        settle().await;
        assert!(is_hibernated(&mailbox) && mailbox.is_active());
    }
    assert_eq!((mailbox.lock().generation, mailbox.failures.load(Relaxed)), (generation, 0));
    mailbox.request_passivation();
    assert_eq!(node.active_entity_count::<Sum>().unwrap(), 0);
    assert_eq!(one.ask(Get).await.unwrap(), 3);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn idle_entities_share_actors() {
    let World { journal, node, one, .. } = world().await;
    let entity = |key: usize| node.entity::<Sum>(&key.to_string()).unwrap();
    for key in 0..100 {
        assert_eq!(entity(key).ask(Add(1)).await.unwrap(), 1);
    }
    assert_eq!((one.kind.spares.len(), one.kind.active()), (1, 101));

    journal.hold();
    let mut asks = Vec::new();
    for (spares, writes) in [(1, 100), (0, 200)] {
        for key in 0..100 {
            asks.push(entity(key).ask(Add(1)).into_future());
            settle().await;
        }
        // Only an entity with more than one write in flight keeps its actor.
        assert_eq!((one.kind.spares.len(), journal.held()), (spares, writes));
    }
    journal.release();
    let replies = join_all(asks).await.into_iter().map(Result::unwrap);
    assert!(replies.eq([[2; 100], [3; 100]].concat()));
    let spares_after_sweep = || {
        one.kind.spares.sweep();
        one.kind.spares.len()
    };
    assert_eq!([spares_after_sweep(), spares_after_sweep()], [100, 16]);
    node.shutdown().await;
    assert!(one.kind.mailboxes.is_empty());
}
