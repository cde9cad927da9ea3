//! Deleted entities whose stored data is unreadable or missing.

use super::*;

#[tokio::test(start_paused = true)]
async fn quarantined_entity_is_deleted_and_its_deliveries_are_sent() {
    let world = World::new();
    let node = start(&world, EntitySettings::default()).await;
    tally(&node, "a").ask(Add(5)).request_id(request("add")).await.unwrap();
    tally(&node, "a").ask(Pay("b".into())).await.unwrap();
    node.kill().await;
    world.write("tally", "a", NewEvent::new("unknown", 1, "?")).await;

    let node = start(&world, EntitySettings::default()).await;
    let a = tally(&node, "a");
    assert!(matches!(a.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    assert!(a.delete().await.unwrap());
    assert_eq!(node.inspect().local_quarantined(1).total, 0);
    tally(&node, "b").ask(Open {}).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(tally(&node, "b").ask(Get {}).await.unwrap(), 11);
    assert_eq!(a.ask(Add(5)).request_id(request("add")).await.unwrap(), 5, "a retry");
    assert_eq!(keys::<Tally>(&node).await, ["b"]);
    assert_eq!(a.ask(Add(1)).await.unwrap(), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn entity_whose_snapshots_are_lost_can_be_deleted() {
    let world = World::new();
    let settings = EntitySettings::default().snapshot_every(1).delete_events(true);
    let node = start(&world, settings.clone()).await;
    tally(&node, "a").ask(Add(5)).await.unwrap();
    sleep(SETTLE).await;
    node.kill().await;
    world.snapshots.delete(tally(&node, "a").id(), Criteria::ALL).await.unwrap();

    let node = start(&world, settings).await;
    let a = tally(&node, "a");
    assert!(matches!(a.ask(Get {}).await, Err(AskError::Quarantined { .. })));
    assert!(node.inspect().delete(a.id()).await.unwrap());
    assert_eq!(a.ask(Add(1)).await.unwrap(), 1);
    finish(node).await;
}

/// A kind that keeps its events may change its state's version at any time, which makes its
/// snapshots unusable.
#[tokio::test(start_paused = true)]
async fn new_state_version_does_not_need_the_events_before_a_deletion() {
    let (world, settings) = (World::new(), EntitySettings::default().snapshot_every(2));
    let node = start(&world, settings.clone().keep_snapshots(1)).await;
    for key in ["deleted", "again"] {
        tally(&node, key).ask(Add(5)).await.unwrap();
        tally(&node, key).ask(Close(0)).request_id(request("close")).await.unwrap();
    }
    for _ in 0..3 {
        sleep(SETTLE).await;
        tally(&node, "again").ask(Add(1)).await.unwrap();
    }
    sleep(SETTLE).await;
    node.kill().await;

    let node = start(&world, settings.state_version(2)).await;
    let again = tally(&node, "again");
    assert_eq!(world.journal.head(again.id()).await.unwrap().deleted_to, Seq(2));
    assert_eq!(again.ask(Get {}).await.unwrap(), 3);
    let retry = tally(&node, "deleted").ask(Close(0)).request_id(request("close"));
    assert_eq!(retry.await.unwrap(), 5);
    finish(node).await;
}
