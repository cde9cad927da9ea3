//! Pausing, resetting, lag, tokens, and deletion that waits for projections.

use duractor::config::ProjectionsSection;

use super::*;

#[tokio::test(start_paused = true)]
async fn pause_survives_restart_and_shows_lag() {
    for model in Model::both() {
        let world = World::new();
        let node = builder(&world).project(model.spec()).start().await.unwrap();
        add_all(&node, &[("a", 1)]).await;
        node.projections().pause(NAME).await.unwrap();
        add_all(&node, &[("a", 2), ("b", 3)]).await;
        node.kill().await;
        let node = builder(&world).project(model.spec()).start().await.unwrap();
        let token = add(&node, "a", 4).await;
        let waited = node.projections().wait_for(NAME, &token, LONG).await;
        assert!(matches!(waited, Err(ProjectionError::Timeout { .. })), "{waited:?}");
        let paused = status(&node, 1).await;
        assert_eq!((paused.is_paused, paused.lag_events(), model.of("a")), (true, 3, vec![1]));

        node.projections().resume(NAME).await.unwrap();
        node.projections().wait_for(NAME, &token, LONG).await.unwrap();
        assert_eq!(model.of("a"), [1, 2, 4]);
        sleep(LONG).await;
        let resumed = status(&node, 1).await;
        assert_eq!((resumed.lag_events(), resumed.lag()), (0, Duration::ZERO));
        assert_eq!((resumed.workers.len(), resumed.missing_workers), (4, 0));
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reset_rebuilds_once_with_replays() {
    for model in Model::both() {
        let world = World::new();
        let node = builder(&world).project(model.spec()).start().await.unwrap();
        add_all(&node, &[("a", 1), ("a", 2)]).await;
        model.tables().rows.values_mut().for_each(|row| row.1.push(99));
        node.projections().reset(NAME).await.unwrap();
        add_all(&node, &[("a", 3)]).await;
        assert_eq!((model.of("a"), model.tables().live.clone()), (vec![1, 2, 3], vec![1, 2, 3]));

        model.tables().rows.values_mut().for_each(|row| row.1.push(99));
        node.kill().await;
        let node = builder(&world).project(model.spec()).start().await.unwrap();
        sleep(LONG).await;
        assert_eq!(model.of("a"), [1, 2, 3, 99], "a restart does not repeat the reset");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failing_worker_is_visible_until_it_recovers() {
    let model = Model::default();
    model.tables().rejects.insert((1, 2));
    let node = builder(&World::new()).project(model.spec()).start().await.unwrap();
    add_all(&node, &[("a", 2)]).await;
    let errors = async || -> Vec<_> {
        status(&node, 1).await.workers.into_iter().filter_map(|it| it.error).collect()
    };
    assert_eq!(errors().await, ["a cannot have 2"]);
    let waited = node.projections().wait_for(NAME, &add(&node, "a", 3).await, LONG).await;
    assert!(waited.unwrap_err().to_string().contains("a cannot have 2"));
    model.tables().rejects.clear();
    sleep(LONG).await;
    assert_eq!((errors().await.len(), model.of("a")), (0, vec![2, 3]));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn deletion_waits_for_a_projection_within_the_limit() {
    for model in Model::both() {
        for (max_delay_ms, seen) in [(3_600_000, vec![1, 2, 3, 4]), (0, vec![])] {
            let (world, model) = (World::new(), Model { tables: Arc::default(), ..model });
            let settings =
                EntitySettings::default().snapshot_every(2).keep_snapshots(1).delete_events(true);
            let mut limits = ProjectionsSection::default();
            limits.max_deletion_delay_ms = max_delay_ms;
            let node = world.builder().register(Account { settings }).projection_settings(limits);
            let node = node.project(model.spec()).start().await.unwrap();
            node.projections().pause(NAME).await.unwrap();
            add_all(&node, &[("a", 1), ("a", 2)]).await;
            add_all(&node, &[("a", 3), ("a", 4)]).await;
            node.projections().resume(NAME).await.unwrap();
            sleep(LONG).await;
            assert_eq!(model.of("a"), seen);
            assert_eq!(world.journal.head(&id("a")).await.unwrap().deleted_to, Seq(4));
            finish(node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_waits_for_a_projection_that_is_paused_for_a_month() {
    let (world, model, clock) = (World::new(), Model::default(), WallClock::starting_at(1 << 40));
    let settings = EntitySettings::default().snapshot_every(2).keep_snapshots(1);
    let account = Account { settings: settings.delete_events(true) };
    let node = world.builder().env(env_with(clock.clone())).register(account);
    let node = node.project(model.spec()).start().await.unwrap();
    node.projections().pause(NAME).await.unwrap();
    add_all(&node, &[("a", 1), ("a", 2)]).await;
    clock.ahead_ms.store(30 * 86_400_000, std::sync::atomic::Ordering::SeqCst);
    add_all(&node, &[("a", 3), ("a", 4)]).await;
    node.projections().resume(NAME).await.unwrap();
    sleep(LONG).await;
    assert_eq!(model.of("a"), [1, 2, 3, 4]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn read_model_of_another_cluster_is_not_continued() {
    let model = Model { is_local: true, ..Model::default() };
    let node = builder(&World::new()).project(model.spec()).start().await.unwrap();
    add_all(&node, &[("a", 1); 10]).await;
    finish(node).await;
    let node = builder(&World::new()).project(model.spec()).start().await.unwrap();
    sleep(LONG).await;
    let error = status(&node, 1).await.workers.into_iter().find_map(|it| it.error).unwrap();
    assert!(error.contains("another cluster"), "{error}");
    node.projections().reset(NAME).await.unwrap();
    add_all(&node, &[("a", 2)]).await;
    assert_eq!(model.of("a"), [2]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn foreign_position_is_rejected_even_within_the_log() {
    let (world, model) = (World::new(), Model::default());
    let before = world.start().await;
    add_all(&before, &[("a", 1); 10]).await;
    before.kill().await;
    model.tables().positions.insert((1, id("a").shard(4)), (0, Position::new(5, 0)));
    let node = builder(&world).project(model.spec()).start().await.unwrap();
    sleep(LONG).await;
    let error = status(&node, 1).await.workers.into_iter().find_map(|it| it.error).unwrap();
    assert!(error.contains("another cluster") && model.of("a").is_empty(), "{error}");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn bad_definitions_names_and_tokens_are_rejected() {
    let [model, local] = Model::both();
    let start = |specs: Vec<_>| {
        specs.into_iter().fold(builder(&World::new()), NodeBuilder::project).start()
    };
    let no_kind = ProjectionSpec::new(NAME, EventQuery::new(), model.clone());
    for specs in
        [vec![no_kind], vec![model.spec().version(0)], vec![model.spec(), local.spec().version(2)]]
    {
        assert!(matches!(start(specs).await.err(), Some(NodeError::InvalidProjection { .. })));
    }
    let twice = start(vec![local.spec(), local.spec()]).await.err();
    assert!(matches!(twice, Some(NodeError::DuplicateSingleton { .. })));

    let node = start(vec![model.spec()]).await.unwrap();
    let projections = node.projections();
    assert!(matches!(projections.pause("other").await, Err(ProjectionError::Unknown { .. })));
    assert!(matches!(projections.reset((NAME, 2)).await, Err(ProjectionError::Unknown { .. })));
    for foreign in ["t1_0-1-5-1", "t1_99-1"] {
        let waited = projections.wait_for(NAME, &foreign.parse().unwrap(), LONG).await;
        assert!(matches!(waited, Err(ProjectionError::ForeignToken)), "{waited:?}");
    }
    finish(node).await;
}
