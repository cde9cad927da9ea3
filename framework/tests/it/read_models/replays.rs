//! Parked events stay live until some version has handled them.

use duractor::{
    planted::{Planted, plant},
    projection::FailurePolicy,
};

use super::*;

async fn start(world: &World, model: &Model, versions: &[u32]) -> Node {
    let policy = FailurePolicy::Park { attempts: 1 };
    let specs = versions.iter().map(|version| model.spec().version(*version).on_failure(policy));
    specs.fold(builder(world), NodeBuilder::project).start().await.unwrap()
}

/// Starts a node on which 2 and 3 are parked, and 20 was handled after them in the same shard.
async fn parked(model: &Model) -> (World, Node) {
    let world = World::with(1, Limits::default());
    model.tables().rejects.insert((1, 2));
    let node = start(&world, model, &[1]).await;
    add_all(&node, &[("a", 1), ("a", 2), ("b", 10), ("a", 3), ("b", 20)]).await;
    model.tables().rejects.clear();
    (world, node)
}

fn live(model: &Model) -> Vec<i64> {
    let mut live = model.tables().live.clone();
    live.sort_unstable();
    live
}

async fn reset(node: &Node) {
    node.projections().reset(NAME).await.unwrap();
    sleep(LONG).await;
}

// One position per shard said what was handled, and other entities moved it past parked events. A
// reset then marked those as replays, so their effects never happened. They now have exceptions.
#[tokio::test(start_paused = true)]
async fn parked_events_are_live_once_after_resets() {
    for model in Model::both() {
        let (_, node) = parked(&model).await;
        assert_eq!(live(&model), [1, 10, 20]);
        for _ in 0..2 {
            reset(&node).await;
            assert_eq!((model.of("a"), live(&model)), (vec![1, 2, 3], vec![1, 2, 3, 10, 20]));
        }
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn planted_bug_makes_parked_events_replays() {
    plant(Some(Planted::ParkedEventsReplayed));
    let model = Model::default();
    let (_, node) = parked(&model).await;
    reset(&node).await;
    plant(None);
    assert_eq!((model.of("a"), live(&model)), (vec![1, 2, 3], vec![1, 10, 20]));
}

#[tokio::test(start_paused = true)]
async fn parked_events_stay_live_if_a_reset_is_interrupted() {
    let model = Model::default();
    let (world, node) = parked(&model).await;
    model.tables().down.insert(1);
    reset(&node).await;
    node.kill().await;
    model.tables().down.clear();
    let node = start(&world, &model, &[1]).await;
    sleep(LONG).await;
    assert_eq!(live(&model), [1, 2, 3, 10, 20]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn parked_events_are_live_once_in_a_new_version() {
    for versions in [&[1, 2][..], &[2]] {
        let model = Model::default();
        let (world, mut node) = parked(&model).await;
        for versions in [versions, &[3]] {
            node.kill().await;
            node = start(&world, &model, versions).await;
            sleep(LONG).await;
            assert_eq!((model.of("a"), live(&model)), (vec![1, 2, 3], vec![1, 2, 3, 10, 20]));
        }
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_two_versions_have_parked_are_live_once() {
    let model = Model::default();
    let world = World::with(1, Limits::default());
    let node = start(&world, &model, &[1]).await;
    model.tables().rejects.extend([(1, 2), (2, 2)]);
    add_all(&node, &[("a", 1), ("a", 2), ("b", 10)]).await;
    node.kill().await;
    let node = start(&world, &model, &[1, 2]).await;
    add_all(&node, &[("a", 3), ("b", 20)]).await;
    model.tables().rejects.clear();
    assert_eq!(node.projections().retry(NAME, None).await.unwrap(), 2);
    sleep(LONG).await;
    assert_eq!(live(&model), [1, 2, 3, 10, 20]);
    assert_eq!(model.tables().active, 2);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn discarded_event_is_a_replay() {
    let model = Model::default();
    let (_, node) = parked(&model).await;
    node.projections().discard(NAME, &id("a")).await.unwrap();
    sleep(LONG).await;
    reset(&node).await;
    assert_eq!((model.of("a"), live(&model)), (vec![1, 2, 3], vec![1, 3, 10, 20]));
    finish(node).await;
}
