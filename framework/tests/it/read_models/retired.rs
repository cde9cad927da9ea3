//! Erasures wait for the read models that run, and name those that they do not reach.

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

#[tokio::test(start_paused = true)]
async fn erasure_waits_for_a_failing_or_paused_read_model_beyond_its_deadline() {
    for is_paused in [false, true] {
        let (world, model, clock) =
            (World::new(), Model::default(), WallClock::starting_at(1 << 40));
        let builder = builder(&world).env(env_with(clock.clone()));
        let node = builder.project(model.spec()).start().await.unwrap();
        add_all(&node, &[("a", 1)]).await;
        if is_paused {
            node.projections().pause(NAME).await.unwrap();
        } else {
            model.tables().down.insert(1);
        }
        sleep(LONG).await;
        node.erase(&id("a")).await.unwrap();
        clock.ahead_ms.store(2 * 3_600_000, SeqCst);
        sleep(LONG * 2).await;
        let status = node.erasure_status(&id("a")).await.unwrap().unwrap();
        assert!(status.overdue && status.waiting_for.unwrap().contains(NAME));

        model.tables().down.clear();
        node.projections().resume(NAME).await.unwrap();
        assert!(node.wait_erased(&id("a")).await.unwrap().unwrap().missed_projections.is_empty());
        finish(node).await;
    }
}
