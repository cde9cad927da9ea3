//! Erasures wait for every read model, whether it is failing, paused or does not run.

use duractor::{cluster::Affinity, erasure::ErasureStage};

use super::*;

/// Restarts a node with these versions, and lets the newest take over.
async fn deploy(world: &World, node: &mut Node, model: &Model, versions: &[u32]) {
    node.kill().await;
    let specs = versions.iter().map(|version| model.spec().version(*version));
    let builder = builder(world).register(Counter);
    *node = specs.fold(builder, NodeBuilder::project).start().await.unwrap();
    sleep(LONG).await;
}

/// Returns what an erasure waits for after a long time, or `None` if it is complete.
async fn obstacle(node: &Node, entity: &EntityId) -> Option<String> {
    sleep(LONG * 2).await;
    let status = node.erasure_status(entity).await.unwrap().unwrap();
    (status.stage != ErasureStage::Complete).then(|| status.waiting_for.unwrap())
}

#[tokio::test(start_paused = true)]
async fn erasure_waits_until_a_retired_version_is_forgotten() {
    for model in Model::both() {
        let world = World::new();
        let mut node = world.start().await;
        deploy(&world, &mut node, &model, &[1]).await;
        add_all(&node, &[("a", 1), ("b", 2)]).await;
        assert_err!(node.projections().forget(NAME, 1).await, ProjectionError::StillRuns { .. });

        deploy(&world, &mut node, &model, &[1, 2]).await;
        let counter = node.entity::<Counter>("other-kind").unwrap();
        counter.ask(Add { by: 1 }).await.unwrap();
        counter.erase().await.unwrap();
        assert_eq!(obstacle(&node, counter.id()).await, None);
        node.erase(&id("a")).await.unwrap();
        assert!(obstacle(&node, &id("a")).await.unwrap().contains("forget amounts --version 1"));
        assert_err!(node.projections().forget(NAME, 3).await, ProjectionError::Unknown { .. });
        node.projections().forget(NAME, 1).await.unwrap();
        assert_eq!(obstacle(&node, &id("a")).await, None);

        deploy(&world, &mut node, &model, &[1, 2]).await;
        node.erase(&id("b")).await.unwrap();
        assert_eq!(obstacle(&node, &id("b")).await, None, "it stays forgotten");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn erasure_reaches_a_read_model_that_one_release_omits() {
    let (world, model) = (World::new(), Model::default());
    let mut node = world.start().await;
    deploy(&world, &mut node, &model, &[1]).await;
    add_all(&node, &[("a", 1)]).await;
    sleep(LONG).await;
    deploy(&world, &mut node, &model, &[]).await;
    node.erase(&id("a")).await.unwrap();
    assert!(obstacle(&node, &id("a")).await.unwrap().contains(NAME));
    assert_eq!(model.tables().rows.len(), 1);

    deploy(&world, &mut node, &model, &[1]).await;
    assert_eq!(obstacle(&node, &id("a")).await, None);
    assert!(model.tables().rows.is_empty());
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn erasure_waits_for_a_failing_or_paused_read_model_beyond_its_deadline() {
    for (is_paused, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        for model in Model::both() {
            let (world, clock) = (World::new(), WallClock::starting_at(1 << 40));
            let start = async || {
                let builder = builder(&world).env(env_with(clock.clone()));
                builder.project(model.spec()).start().await.unwrap()
            };
            let mut node = start().await;
            add_all(&node, &[("a", 1)]).await;
            sleep(LONG).await;
            if is_paused {
                node.projections().pause(NAME).await.unwrap();
            } else {
                model.tables().down.insert(1);
            }
            sleep(LONG).await;
            node.erase(&id("a")).await.unwrap();
            clock.ahead_ms.store(2 * 3_600_000, SeqCst);
            if restarts {
                sleep(LONG).await;
                node.kill().await;
                node = start().await;
            }
            let waiting = obstacle(&node, &id("a")).await.unwrap();
            assert!(waiting.contains(NAME), "{waiting}");
            assert_eq!(waiting.contains("projections resume amounts"), is_paused, "{waiting}");
            assert!(node.erasure_status(&id("a")).await.unwrap().unwrap().overdue);
            assert_eq!(model.tables().rows.len(), 1);

            model.tables().down.clear();
            node.projections().resume(NAME).await.unwrap();
            node.wait_erased(&id("a")).await.unwrap();
            assert!(model.tables().rows.is_empty());
            finish(node).await;
        }
    }
}

/// A worker reads past the framework's own events without storing its position.
#[tokio::test(start_paused = true)]
async fn paused_projection_stays_where_it_had_caught_up() {
    for model in Model::both() {
        let world = World::new();
        let mut node = world.start().await;
        deploy(&world, &mut node, &model, &[1]).await;
        add_all(&node, &[("a", 1), ("b", 2)]).await;
        node.erase(&id("a")).await.unwrap();
        node.wait_erased(&id("a")).await.unwrap();
        account(&node, "c").ask(DeliverWhen { key: "b".into() }).await.unwrap();
        sleep(LONG).await;
        let running = status(&node, 1).await.workers;
        node.projections().pause(NAME).await.unwrap();
        for _restarts in 0..2 {
            sleep(LONG).await;
            let paused = status(&node, 1).await;
            assert_eq!((paused.lag_events(), paused.lag()), (0, Duration::ZERO));
            assert_eq!(paused.workers.len(), running.len());
            assert!(
                paused.workers.iter().zip(&running).all(|(it, was)| it.position >= was.position)
            );
            deploy(&world, &mut node, &model, &[1]).await;
        }
        finish(node).await;
    }
}

/// The owner of the shard has no such read model, as during a deployment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_waits_for_a_read_model_that_only_another_node_has() {
    let (dir, ca) = home_with_ca();
    let builder = |number: u32, seed: &str| {
        let settings = loopback_settings(&ca.node(number).unwrap(), 1, seed);
        let settings = settings.set("cluster.replication", "1").set("erasure.interval_ms", "100");
        let config = node_config(settings, number, &dir.path().join(number.to_string()));
        Node::clustered(config).bootstrap(number == 1).register(Account::default())
    };
    let model = Model { is_local: true, ..Model::default() };
    // With a directory, it counts as embedded. The owner would otherwise wait until it runs it too.
    for made in ["2/log".to_owned(), format!("2/read-models/{NAME}")] {
        std::fs::create_dir_all(dir.path().join(made)).unwrap();
    }
    let owner = builder(1, "").start().await.unwrap();
    let cluster = owner.cluster().unwrap();
    let affinity = Affinity::Nodes(vec![cluster.me().node]);
    cluster.bind_shard(ShardId(0), Some(affinity), "a test").await.unwrap();
    let start = || builder(2, cluster.address()).project(model.spec()).start();
    let waits_for = async |cause: &str| loop {
        let status = owner.erasure_status(&id("a")).await.unwrap().unwrap();
        assert_eq!(status.stage, ErasureStage::Preparing, "{status:?}");
        if status.waiting_for.is_some_and(|it| it.contains(cause)) {
            break;
        }
        sleep(millis(20)).await;
    };
    let other = start().await.unwrap();
    let token = add(&owner, "a", 1).await;
    other.projections().wait_for(NAME, &token, LONG).await.unwrap();

    other.shutdown().await;
    owner.erase(&id("a")).await.unwrap();
    timeout(LONG, waits_for("node 2 does not respond")).await.unwrap();
    model.tables().holds_batches = true;
    let other = start().await.unwrap();
    timeout(LONG, waits_for("on node 2 has not reached")).await.unwrap();
    model.tables().holds_batches = false;
    timeout(LONG, owner.wait_erased(&id("a"))).await.unwrap().unwrap();
    assert!(model.tables().rows.is_empty());
    other.shutdown().await;
    owner.shutdown().await;
}
