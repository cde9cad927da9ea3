//! Acknowledgement modes and batches.

use futures_util::poll;

use super::*;

#[tokio::test(start_paused = true)]
async fn leader_acknowledgement_releases_only_its_own_reply() {
    let three = three_nodes().await;
    for (node, key) in [(0, "local"), (1, "routed")] {
        let entity = account(&three.nodes[node], key);
        assert_eq!(entity.ask(Get {}).await.unwrap(), 0);
        let accepted = || three.nodes[0].command_stats().accepted;
        let before = accepted();
        three.group.memory.hold();
        let forward = || entity.ask(Forward { key: format!("to-{key}"), by: 1 });
        let mut earlier = entity.ask(Add { by: 10 }).into_future();
        assert!(poll!(&mut earlier).is_pending());
        forward().request_id(request("r")).ack(Ack::Leader).await.unwrap();

        let duplicate = spawn_ask(forward().request_id(request("r")));
        let read = spawn_ask(entity.ask(Get {}));
        settle().await;
        assert!(poll!(&mut earlier).is_pending());
        assert!(!duplicate.is_finished() && !read.is_finished());
        assert_eq!(accepted(), before + 4, "the side effect has not run");

        three.group.memory.release();
        assert_eq!((earlier.await.unwrap(), read.await.unwrap().unwrap()), (10, 9));
        duplicate.await.unwrap().unwrap();
        settle().await;
        assert_eq!(total(&three.nodes[0], &format!("to-{key}")).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn missing_voter_delays_only_commands_that_wait_for_all() {
    let three = three_nodes().await;
    for (node, key) in [(0, "local"), (1, "routed")] {
        let entity = account(&three.nodes[node], key);
        let add = || entity.ask(Add { by: 1 }).request_id(request("r")).ack(Ack::All);
        three.views[0].voter_is_down.store(true, SeqCst);
        let first = spawn_ask(add());
        settle().await;
        assert_eq!(entity.ask(Add { by: 10 }).await.unwrap(), 11);
        assert!(!first.is_finished());
        assert_eq!(first.await.unwrap().unwrap_err().commit_status(), CommitStatus::Unknown);
        assert!(add().await.is_err(), "a duplicate waits too");
        three.views[0].voter_is_down.store(false, SeqCst);
        assert_eq!(add().await.unwrap(), 1);
    }
}

fn additions(node: &Node, count: i64) -> duractor::entities::AskBatch<i64> {
    node.ask_all((0..count).map(|n| account(node, &(n % 5).to_string()).ask(Add { by: n })))
}

#[tokio::test(start_paused = true)]
async fn batch_is_bounded_and_ordered() {
    let world = World::new();
    let node = world.start().await;
    world.journal.hold();
    let batch = spawn_ask(additions(&node, 10).concurrency(3));
    settle().await;
    assert_eq!(world.journal.held(), 3);
    world.journal.release();
    let totals: Vec<_> = batch.await.unwrap().into_iter().map(Result::unwrap).collect();
    assert_eq!(totals, [0, 1, 2, 3, 4, 5, 7, 9, 11, 13]);

    world.journal.hold();
    let results = additions(&node, 6).await;
    assert!(matches!(results[0], Err(AskError::Timeout { .. })));
    assert!(matches!(results[5], Err(AskError::Aborted { effect: CommitStatus::None, .. })));
    assert_eq!(world.journal.held(), 5);
    world.journal.release();
    finish(node).await;
}
