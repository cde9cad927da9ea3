//! Rebuilding a read model as a new version.

use duractor::projection::ProjectionPhase::{Active, Building, Retired};

use super::*;

async fn start(world: &World, model: &Model, versions: &[u32]) -> Node {
    let specs = versions.iter().map(|version| model.spec().version(*version));
    specs.fold(builder(world), NodeBuilder::project).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn new_version_takes_over_once_it_has_caught_up() {
    for model in Model::both() {
        let world = World::new();
        let node = start(&world, &model, &[1]).await;
        add_all(&node, &[("a", 1), ("b", 2)]).await;
        node.kill().await;
        model.tables().rejects.insert((2, 2));
        let node = start(&world, &model, &[1, 2]).await;
        add_all(&node, &[("a", 3), ("b", 4)]).await;
        assert_eq!(model.tables().active, 1);
        assert_eq!(model.of("b"), [2, 4]);
        let phases = [status(&node, 1).await.phase, status(&node, 2).await.phase];
        assert_eq!(phases, [Active, Building]);

        model.tables().rejects.clear();
        sleep(LONG).await;
        node.projections().wait_for(NAME, &add(&node, "b", 5).await, LONG).await.unwrap();
        assert_eq!(model.of("b"), [2, 4, 5]);
        assert_eq!([status(&node, 1).await.phase, status(&node, 2).await.phase], [Retired, Active]);
        node.kill().await;
        let node = start(&world, &model, &[1, 2]).await;
        add_all(&node, &[("b", 6)]).await;
        let mut tables = std::mem::take(&mut *model.tables());
        tables.live.sort_unstable();
        assert_eq!((tables.active, tables.live), (2, vec![1, 2, 3, 4, 5, 6]));
        assert_eq!(tables.rows[&(1, "b".to_owned())].1, [2, 4], "the old version has stopped");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_the_old_version_missed_are_live_and_rollback_works() {
    let (world, model) = (World::new(), Model::default());
    model.tables().rejects.insert((1, 2));
    let node = start(&world, &model, &[1]).await;
    add_all(&node, &[("a", 1)]).await;
    add_all(&node, &[("a", 2)]).await;
    node.kill().await;
    let node = start(&world, &model, &[2]).await;
    add_all(&node, &[("a", 3)]).await;
    assert_eq!((model.of("a"), model.tables().active), (vec![1, 2, 3], 2));
    node.kill().await;

    model.tables().rejects.clear();
    let node = start(&world, &model, &[1]).await;
    add_all(&node, &[("a", 4)]).await;
    assert_eq!((model.of("a"), model.tables().active), (vec![1, 2, 3, 4], 1));
    assert_eq!(model.tables().live, [1, 2, 3, 4]);
    finish(node).await;
}

// `wait_for` included a new version only while its worker was caught up. If that worker failed
// during the activation, a reader lost its own write by the switch. The takeover is now announced.
#[tokio::test(start_paused = true)]
async fn wait_for_includes_a_version_that_fails_while_it_takes_over() {
    for model in Model::both() {
        let world = World::new();
        let node = start(&world, &model, &[1]).await;
        add_all(&node, &[("a", 1)]).await;
        let shards = status(&node, 1).await.workers.len() as u16;
        node.kill().await;
        model.tables().holds_activation = true;
        let node = start(&world, &model, &[1, 2]).await;
        sleep(LONG).await;

        // Shard 0 is busy with the activation.
        let key = ["b", "c", "d", "e"].into_iter().find(|key| id(key).shard(shards).0 > 0).unwrap();
        model.tables().down.insert(2);
        let token = add(&node, key, 2).await;
        let waited = node.projections().wait_for(NAME, &token, LONG).await;
        assert!(matches!(waited, Err(ProjectionError::Timeout { .. })), "{waited:?}");
        assert_eq!((model.of(key), model.tables().active), (vec![2], 1));

        model.tables().holds_activation = false;
        model.tables().down.clear();
        sleep(LONG).await;
        node.projections().wait_for(NAME, &token, LONG).await.unwrap();
        assert_eq!((model.of(key), model.tables().active), (vec![2], 2));
        finish(node).await;
    }
}
