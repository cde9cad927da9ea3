//! Which cluster may write to a location.

use std::time::SystemTime;

use duractor::Clock;
use duractor_backup::Backup;

use crate::prelude::*;

/// A clock that is a minute ahead, so that earlier writers seem to have been silent.
struct Later(Arc<dyn Clock>);

impl Clock for Later {
    fn now(&self) -> Timestamp {
        (SystemTime::from(self.0.now()) + Duration::from_secs(60)).into()
    }
}

async fn wait_for_problem(backup: &Backup, text: &str) {
    eventually(async || backup.status().await.unwrap().problems.concat().contains(text)).await;
}

#[tokio::test]
async fn unrelated_cluster_writes_nothing() {
    let site = Site::new();
    let node = site.node("first").await;
    note::<KEPT>(&node, "a", "first").await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;
    let before = site.store.objects().clone();

    let node = site.node("second").await;
    let backup = site.back_up(&node);
    backup.take_over().await.unwrap();
    wait_for_problem(&backup, "unrelated").await;
    node.shutdown().await;
    assert!(*site.store.objects() == before);
}

#[tokio::test]
async fn restored_cluster_continues_the_backups_of_a_stopped_one() {
    let site = Site::new();
    let node = site.node("old").await;
    let backup = site.back_up(&node);
    note::<KEPT>(&node, "a", "good").await;
    let good = backup.flush().await.unwrap();
    note::<KEPT>(&node, "a", "bad").await;
    let bad = backup.flush().await.unwrap();
    node.shutdown().await;

    site.restore(Target::Time(good), "new").await.unwrap();
    let env = Env { clock: Arc::new(Later(Env::production().clock)), ..Env::production() };
    let node = site.builder("new").env(env).start().await.unwrap();
    note::<KEPT>(&node, "a", "better").await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;

    for (target, last) in [(Target::Time(bad), "bad"), (Target::Latest, "better")] {
        let node = site.restored(target, last).await;
        assert_eq!(note::<KEPT>(&node, "a", "").await, ["good", last]);
        node.shutdown().await;
    }
    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    let node = site.node("old").await;
    wait_for_problem(&site.back_up(&node), "same origin").await;
    node.shutdown().await;
}

#[tokio::test]
async fn running_cluster_is_displaced_only_by_an_operator() {
    let site = Site::new();
    let production = site.node("production").await;
    let original = site.back_up(&production);
    original.flush().await.unwrap();
    let laptop = site.restored(Target::Latest, "laptop").await;
    let copy = site.back_up(&laptop);
    note::<KEPT>(&production, "a", "1").await;
    original.flush().await.unwrap();
    assert!(!copy.status().await.unwrap().active);

    eventually(async || copy.take_over().await.unwrap().active).await;
    note::<KEPT>(&production, "a", "2").await;
    wait_for_problem(&original, "same origin").await;
    note::<KEPT>(&laptop, "a", "laptop").await;
    copy.flush().await.unwrap();
    production.shutdown().await;
    laptop.shutdown().await;
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["laptop"]);
    node.shutdown().await;
}
