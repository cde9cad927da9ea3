//! Tests of a node whose `Node` handles have all been dropped.

use crate::common::*;

/// Cause: only the `Node` owned the table of kinds and the services. Consequence: without it,
/// commands succeeded, but their messages were lost and other operations failed. Fix: the running
/// node owns them too.
#[tokio::test(start_paused = true)]
async fn everything_continues_without_the_node_handle() {
    let builder = World::new().builder().env(env_with(WallClock::starting_at(0)));
    let node = builder.register(Account::default()).start().await.unwrap();
    let [one, two, three] = ["one", "two", "three"].map(|key| account(&node, key));
    let (lock, mut transaction) = (node.lock("a").unwrap(), node.transaction());
    drop(node);

    one.ask(Transfer { key: "two".into(), by: 1 }).await.unwrap();
    one.ask(Forward { key: "two".into(), by: 10 }).await.unwrap();
    one.ask(DeliverWhen { key: "two".into() }).await.unwrap();
    transaction.ask(&one, AddMany { each: vec![-100] });
    transaction.ask(&two, AddMany { each: vec![100] });
    transaction.run().await.unwrap();
    let guard = lock.try_acquire(SECOND).await.unwrap();
    let reminded = three.ask(WhenPositiveSoon {}).timeout(secs(4000)).await;

    assert_eq!((reminded.unwrap(), two.ask(Get {}).await.unwrap()), (100, 111));
    assert_eq!(one.state_as_of(Seq(1)).await.unwrap().state.total, -1);
    assert_eq!(one.pending_work().await.unwrap().deliveries, []);
    assert!(guard.is_held());
}

/// Cause: a registry and its entities refer to each other until a shutdown. Consequence: a node
/// that was never shut down kept its stores even after its runtime had ended. Fix: it then forgets
/// its entities.
#[test]
fn dropped_node_is_freed_with_its_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let snapshots = runtime.block_on(async {
        let (world, node, one) = one_account().await;
        one.ask(Add { by: 1 }).await.unwrap();
        let later = AddLater { name: "a".into(), after_ms: 60_000, by: 1 };
        account(&node, "two").ask(later).await.unwrap();
        world.snapshots
    });
    drop(runtime);
    assert_eq!(Arc::strong_count(&snapshots), 1);
}
