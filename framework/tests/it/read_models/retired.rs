//! Erasures name the read models that they do not reach.

use duractor::planted::{Planted, plant};

use super::*;

/// Restarts a node with these versions, and lets the newest take over.
async fn deploy(world: &World, node: &mut Node, model: &Model, versions: &[u32]) {
    node.kill().await;
    let specs = versions.iter().map(|version| model.spec().version(*version));
    let builder = builder(world).register(Counter);
    *node = specs.fold(builder, NodeBuilder::project).start().await.unwrap();
    sleep(LONG).await;
}

async fn missed_by(node: &Node, entity: &EntityId) -> Vec<String> {
    node.erase(entity).await.unwrap();
    node.wait_erased(entity).await.unwrap().unwrap().missed_projections
}

async fn missed(node: &Node, key: &str) -> Vec<String> {
    add(node, key, 1).await;
    missed_by(node, &id(key)).await
}

#[tokio::test(start_paused = true)]
async fn versions_that_no_longer_run_are_listed_until_they_are_forgotten() {
    for model in Model::both() {
        let world = World::new();
        let mut node = world.start().await;
        deploy(&world, &mut node, &model, &[1]).await;
        assert!(missed(&node, "a").await.is_empty());
        assert_err!(node.projections().forget(NAME, 1).await, ProjectionError::StillRuns { .. });

        deploy(&world, &mut node, &model, &[1, 2]).await;
        assert_eq!(missed(&node, "b").await, ["amounts (version 1)"]);
        node.projections().forget(NAME, 1).await.unwrap();
        deploy(&world, &mut node, &model, &[1, 2]).await;
        assert!(missed(&node, "c").await.is_empty());

        deploy(&world, &mut node, &model, &[]).await;
        assert_eq!(missed(&node, "d").await, ["amounts (version 2)"]);
        let counter = node.entity::<Counter>("other-kind").unwrap();
        counter.ask(Add { by: 1 }).await.unwrap();
        assert!(missed_by(&node, counter.id()).await.is_empty());
        plant(Some(Planted::RetiredModelsIgnored));
        assert!(missed(&node, "e").await.is_empty());
        plant(None);

        assert_err!(node.projections().forget(NAME, 3).await, ProjectionError::Unknown { .. });
        node.projections().forget(NAME, 2).await.unwrap();
        assert!(missed(&node, "f").await.is_empty());
        finish(node).await;
    }
}
