//! Tests of a node whose `Node` handles have all been dropped, or whose start was.

use std::{future::poll_fn, task::Poll};

use crate::common::*;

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

/// A node that is never shut down must not leak its stores through the reference cycle between a
/// registry and its entities.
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

/// Drops a start `polls` polls after it has created `file`, and checks that another start succeeds
/// in the same directory. The flag of `builder` is set for the first start. Returns `false` if the
/// first start completed before it could be dropped.
async fn drop_start(builder: impl Fn(&Path, bool) -> NodeBuilder, file: &str, polls: u32) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let (mut start, file, mut left) =
        (builder(dir.path(), true).start().boxed(), dir.path().join(file), polls);
    let started = poll_fn(move |cx| {
        if file.exists() && left == 0 {
            return Poll::Ready(None);
        }
        left -= u32::from(file.exists() && left > 0);
        start.poll_unpin(cx).map(Some)
    });
    if let Some(node) = started.await {
        node.unwrap().shutdown().await;
        return false;
    }
    // Nothing signals the end of the background task.
    let began = Instant::now();
    loop {
        match builder(dir.path(), false).start().await {
            Ok(node) => break node.shutdown().await,
            Err(error) => assert!(began.elapsed() < secs(20), "after {polls} polls: {error}"),
        }
        sleep(millis(10)).await;
    }
    true
}

/// Returns the builder of a cluster's only node, which always listens on the same port.
fn on_one_port() -> impl Fn(&Path, bool) -> NodeBuilder {
    let ((home, ca), address) = (home_with_ca(), free_addresses(1).unwrap()[0].to_string());
    move |dir, is_first| {
        let _keep = &home;
        let settings = loopback_settings(&ca.node(1).unwrap(), 1, "");
        let config = node_config(settings.set("net.listen", address.as_str()), 1, dir);
        Node::clustered(config).bootstrap(is_first)
    }
}

/// Dropping a start at any step frees the port and the data directory.
#[tokio::test]
async fn dropped_start_frees_the_port() {
    assert!(drop_start(on_one_port(), "snapshots.redb", 0).await);
}

mod slow {
    use super::*;

    async fn drop_at_every_poll(builder: impl Fn(&Path, bool) -> NodeBuilder) {
        // The number of polls varies with the threads that write files.
        let (mut polls, mut completed) = (0, 0);
        while completed < 5 {
            completed += u32::from(!drop_start(&builder, "log/LOCK", polls).await);
            polls += 1;
        }
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn standalone_start_can_be_dropped_at_any_point() {
        drop_at_every_poll(|dir, _| Node::builder(dir).shards(1)).await;
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn cluster_start_can_be_dropped_at_any_point() {
        drop_at_every_poll(on_one_port()).await;
    }

    /// Here the cluster starts on a runtime of its own.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn isolated_cluster_start_can_be_dropped_at_any_point() {
        drop_at_every_poll(on_one_port()).await;
    }
}
