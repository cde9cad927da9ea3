//! Parking events, and retrying or discarding them.

use duractor::projection::FailurePolicy;

use super::*;

async fn start(world: &World, model: &Model) -> Node {
    let spec = model.spec().on_failure(FailurePolicy::Park { attempts: 3 });
    builder(world).project(spec).start().await.unwrap()
}

/// Returns a key in the same shard as `a`.
fn neighbour() -> String {
    let mut keys = (0..).map(|n| format!("key-{n}"));
    keys.find(|key| id(key).shard(4) == id("a").shard(4)).unwrap()
}

#[tokio::test(start_paused = true)]
async fn parked_entity_waits_while_others_continue() {
    for model in Model::both() {
        let (world, other) = (World::new(), neighbour());
        let before = world.start().await;
        add_all(&before, &[("a", 1), (&other, 10), ("a", 2), (&other, 20), ("a", 3)]).await;
        before.kill().await;
        model.tables().rejects.insert((1, 2));
        let node = start(&world, &model).await;
        sleep(LONG).await;
        node.kill().await;
        // The queue holds even without the policy.
        let node = builder(&world).project(model.spec()).start().await.unwrap();
        add_all(&node, &[("a", 4), (&other, 30)]).await;
        assert_eq!((model.of("a"), model.of(&other)), (vec![1], vec![10, 20, 30]));
        let projections = node.projections();
        let letters = projections.dead_letters(NAME, 10).await.unwrap();
        let [letter] = &letters[..] else { panic!("{letters:?}") };
        assert_eq!((&letter.entity, letter.seq, letter.events), (&id("a"), Seq(2), 3));
        assert_eq!((&*letter.error, status(&node, 1).await.parked()), ("a cannot have 2", 1));
        let waited =
            projections.wait_for(NAME, &node.consistency_token(&id("a")).await, LONG).await;
        assert!(matches!(waited, Err(ProjectionError::Parked { .. })), "{waited:?}");

        model.tables().rejects = [(1, 3)].into();
        assert_eq!(projections.retry(NAME, None).await.unwrap(), 1);
        sleep(LONG).await;
        assert_eq!(model.of("a"), [1, 2]);
        assert_eq!(projections.dead_letters(NAME, 10).await.unwrap()[0].seq, Seq(3));
        projections.discard(NAME, &id("a")).await.unwrap();
        add_all(&node, &[("a", 5)]).await;
        assert_eq!(model.of("a"), [1, 2, 4, 5]);
        assert_eq!(model.tables().live, [1, 10, 20, 30, 2, 4, 5]);
        assert_eq!(projections.dead_letters(NAME, 10).await.unwrap(), []);
        assert_err!(projections.discard(NAME, &id("a")).await, ProjectionError::NotParked { .. });
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outage_and_lost_reply_park_nothing() {
    let model = Model::default();
    let node = start(&World::new(), &model).await;
    model.tables().down.insert(1);
    add_all(&node, &[("a", 1)]).await;
    model.tables().down.clear();
    model.tables().misreports = Some(2);
    add_all(&node, &[("a", 2)]).await;
    add_all(&node, &[("a", 3)]).await;
    assert_eq!((model.of("a"), status(&node, 1).await.parked()), (vec![1, 2, 3], 0));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn redelivery_with_unknown_outcome_is_not_repeated() {
    let model = Model::default();
    model.tables().rejects.insert((1, 1));
    let node = start(&World::new(), &model).await;
    add_all(&node, &[("a", 1), ("a", 2)]).await;
    model.tables().rejects.clear();
    model.tables().misreports = Some(2);
    node.projections().retry(NAME, Some(&id("a"))).await.unwrap();
    sleep(LONG).await;
    add_all(&node, &[("a", 3)]).await;
    assert_eq!((model.of("a"), model.tables().misreports), (vec![1, 2, 3], None));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn long_queue_is_redelivered_in_order() {
    let model = Model::default();
    model.tables().rejects.insert((1, 0));
    let node = start(&World::new(), &model).await;
    let amounts: Vec<_> = (0..3000).collect();
    account(&node, "a").ask(AddMany { each: amounts.clone() }).await.unwrap().unwrap();
    sleep(LONG).await;
    model.tables().rejects.clear();
    node.projections().retry(NAME, None).await.unwrap();
    sleep(LONG).await;
    assert_eq!(model.of("a"), amounts);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn discard_skips_nothing_if_the_failed_event_was_deleted() {
    let (world, model) = (World::new(), Model::default());
    model.tables().rejects.insert((1, 2));
    let node = start(&world, &model).await;
    add_all(&node, &[("a", 1), ("a", 2), ("a", 3)]).await;
    let epoch =
        world.journal.replay(&id("a"), ReplayRange::ALL).try_concat().await.unwrap()[0].epoch;
    world.journal.delete_to(&id("a"), Seq(2), epoch).await.unwrap();
    node.projections().discard(NAME, &id("a")).await.unwrap();
    add_all(&node, &[("a", 4)]).await;
    assert_eq!(model.of("a"), [1, 3, 4]);
    finish(node).await;
}
