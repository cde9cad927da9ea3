//! Events that a projection cannot get: deleted ones, and those at reused positions.

use duractor::planted::{Planted, plant};

use super::*;

fn deleting(world: &World) -> NodeBuilder {
    let settings = EntitySettings::default().snapshot_every(2).keep_snapshots(1);
    world.builder().register(Account { settings: settings.delete_events(true) })
}

/// Restarts a node, and returns whether the projection is incomplete and how often it warned.
async fn restart(
    world: &World,
    node: &mut Node,
    spec: ProjectionSpec<Moved, Model>,
) -> (bool, usize) {
    node.kill().await;
    let (warnings, _guard) = Warnings::capture();
    *node = deleting(world).project(spec).start().await.unwrap();
    sleep(LONG).await;
    let is_incomplete = status(node, 1).await.is_incomplete();
    let lines = warnings.lines.lock().unwrap();
    (is_incomplete, lines.iter().filter(|it| it.contains("may be incomplete")).count())
}

// A worker could not tell whether it had read the deleted events, so it never checked kinds that
// delete. Their loss went unreported. The position of deleted events is now recorded.
#[tokio::test(start_paused = true)]
async fn deletion_by_a_release_without_the_projection_is_reported() {
    for (defect, reported) in [(None, (true, 1)), (Some(Planted::DeletionUnrecorded), (false, 0))] {
        plant(defect);
        for model in Model::both() {
            let world = World::new();
            let mut node = deleting(&world).project(model.spec()).start().await.unwrap();
            add_all(&node, &[("a", 1), ("a", 2)]).await;
            assert_eq!(world.journal.head(&id("a")).await.unwrap().deleted_to, Seq(2));
            assert_eq!(restart(&world, &mut node, model.spec()).await, (false, 0));

            node.kill().await;
            node = deleting(&world).start().await.unwrap();
            add_all(&node, &[("a", 3), ("a", 4), ("a", 5)]).await;
            assert_eq!(restart(&world, &mut node, model.spec()).await, reported);
            assert_eq!(model.of("a"), [1, 2, 5]);
            assert_eq!(restart(&world, &mut node, model.spec()).await, (reported.0, 0));
            finish(node).await;
        }
    }
    plant(None);
}

#[tokio::test(start_paused = true)]
async fn deletion_of_events_that_were_not_selected_is_not_reported() {
    let (world, model) = (World::with(1, Limits::default()), Model::default());
    let spec = || ProjectionSpec::new(NAME, EventQuery::of::<Account>().key("a"), model.clone());
    let mut node = deleting(&world).project(spec()).start().await.unwrap();
    add_all(&node, &[("a", 1), ("a", 2), ("b", 1), ("b", 2)]).await;
    assert_eq!(world.journal.head(&id("b")).await.unwrap().deleted_to, Seq(2));
    assert_eq!(restart(&world, &mut node, spec()).await, (false, 0));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn local_read_model_does_not_take_unselected_events_for_missed_after_a_crash() {
    let world = World::with(1, Limits::default());
    let model = Model::both().into_iter().find(|it| it.is_local()).unwrap();
    let spec = || ProjectionSpec::new(NAME, EventQuery::of::<Account>().tag("none"), model.clone());
    let mut node = deleting(&world).project(spec()).start().await.unwrap();
    sleep(secs(1)).await;
    for _ in 0..4 {
        add(&node, "a", 1).await;
        sleep(secs(1)).await;
    }
    assert_eq!(restart(&world, &mut node, spec()).await, (false, 0));
    add_all(&node, &[("a", 1), ("a", 1)]).await;
    sleep(LONG).await;
    assert_eq!(world.journal.head(&id("a")).await.unwrap().deleted_to, Seq(6));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn version_that_lacks_deleted_events_takes_over_only_if_that_is_allowed() {
    for model in Model::both() {
        let world = World::new();
        let mut node = deleting(&world).project(model.spec()).start().await.unwrap();
        add_all(&node, &[("a", 1), ("a", 2), ("a", 3)]).await;
        let next = || model.spec().version(2);
        for (next, expected) in [(next(), &[1, 2, 3][..]), (next().allow_missed_events(), &[3])] {
            node.kill().await;
            node = deleting(&world).project(model.spec()).project(next).start().await.unwrap();
            sleep(LONG).await;
            assert!(status(&node, 2).await.is_incomplete());
            assert_eq!(model.of("a"), expected);
        }
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn import_of_a_snapshot_is_reported_to_projections_and_queries() {
    let source = deleting(&World::new()).start().await.unwrap();
    add_all(&source, &[("a", 1), ("a", 2), ("a", 3)]).await;
    let chunks = source.export(Selection::default()).await.unwrap();
    let lines = chunks.try_collect::<Vec<_>>().await.unwrap().concat();

    let model = Model::default();
    let node = deleting(&World::new()).project(model.spec()).start().await.unwrap();
    add_all(&node, &[("b", 1)]).await;
    assert!(!status(&node, 1).await.is_incomplete());
    let events = || node.events_of(EventQuery::of::<Account>());
    let cursor = events().starting_now().started().await.unwrap().cursor();
    let import = Import::read(&lines[..], || Ok(Cursor::new(Vec::new()))).unwrap();
    assert_eq!(node.import(import).await.unwrap().snapshots, 1);
    sleep(LONG).await;
    assert_eq!((model.of("a"), status(&node, 1).await.is_incomplete()), (vec![3], true));
    assert!(events().after(cursor).started().await.unwrap().has_gap());
    finish_all([source, node]).await;
}

/// Returns a node whose log is an earlier copy of the one that `model` was built from, and has
/// since grown beyond the model's position. With `sees_short_log`, a worker ran before that.
async fn rolled_back(model: &Model, undone: usize, sees_short_log: bool) -> Node {
    let [original, copy] = [(); 2].map(|()| World::with(1, Limits::default()));
    for (world, model, undone) in [(&original, model, undone), (&copy, &Model::default(), 0)] {
        let node = builder(world).project(model.spec()).start().await.unwrap();
        add_all(&node, &[("a", 1)]).await;
        add_all(&node, &vec![("a", 2); undone]).await;
        node.kill().await;
    }
    let node = match sees_short_log {
        true => builder(&copy).project(model.spec()),
        false => builder(&copy),
    };
    let node = node.start().await.unwrap();
    sleep(LONG).await;
    add_all(&node, &[("a", 3); 60]).await;
    node.kill().await;
    let node = builder(&copy).project(model.spec()).start().await.unwrap();
    sleep(LONG).await;
    node
}

// A worker refused a position only while it was beyond the log's end. Once the log had grown, the
// worker continued and skipped the events before the position. The refusal now lasts.
#[tokio::test(start_paused = true)]
async fn read_model_from_before_a_rollback_is_refused_until_it_is_reset() {
    // The restart's own log entries take the place of a single undone write.
    for (undone, sees_short_log) in [(20, false), (20, true), (1, false), (1, true)] {
        let model = Model::default();
        let node = rolled_back(&model, undone, sees_short_log).await;
        let error = status(&node, 1).await.workers.into_iter().find_map(|it| it.error).unwrap();
        assert_mentions(&error, &["earlier copy", "duractor projections reset amounts"]);
        assert!(!model.of("a").contains(&3));

        model.tables().live.clear();
        node.projections().reset(NAME).await.unwrap();
        sleep(LONG).await;
        assert_eq!(model.of("a"), [&[1][..], &[3; 60]].concat());
        assert_eq!(model.tables().live, [3; 60]);
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_rebuild_does_not_ask_for_another_reset() {
    let model = Model::default();
    let node = rolled_back(&model, 20, false).await;
    model.tables().holds_batches = true;
    node.projections().reset(NAME).await.unwrap();
    sleep(LONG).await;
    assert!(model.of("a").is_empty());
    assert_eq!(status(&node, 1).await.workers[0].error, None);
    model.tables().holds_batches = false;
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn planted_bug_skips_the_events_after_a_rollback() {
    plant(Some(Planted::SinkHistoryUnchecked));
    let model = Model::default();
    let _node = rolled_back(&model, 20, false).await;
    plant(None);
    let delivered = model.of("a").iter().filter(|by| **by == 3).count();
    assert!((1..60).contains(&delivered), "{delivered}");
}

#[tokio::test(start_paused = true)]
async fn position_that_a_crash_left_unrecorded_is_accepted() {
    let (world, model) = (World::new(), Model::default());
    for by in 1..=3 {
        let node = builder(&world).project(model.spec()).start().await.unwrap();
        node.projections().wait_for(NAME, &add(&node, "a", by).await, LONG).await.unwrap();
        node.kill().await;
        let node = world.start().await;
        add(&node, "a", -by).await;
        node.kill().await;
    }
    assert_eq!(model.of("a"), [1, -1, 2, -2, 3]);
}

// The deleted record at the read model's position was taken for one that never existed.
#[tokio::test]
async fn position_whose_record_was_deleted_in_a_later_run_is_accepted() {
    let (dir, model) = (tempfile::tempdir().unwrap(), Model::default());
    let settings = EntitySettings::default().snapshot_every(2).keep_snapshots(1);
    let account = || Account { settings: settings.clone().delete_events(true) };
    let builder = || Node::builder(dir.path()).shards(1).register(account());
    let kill = async |node: Node| {
        node.kill().await;
        node.journal().shutdown().await;
        node.snapshots().shutdown().await;
    };
    let project = async |by| {
        let node = builder().project(model.spec()).start().await.unwrap();
        node.projections().wait_for(NAME, &add(&node, "a", by).await, LONG).await.unwrap();
        kill(node).await;
    };
    project(1).await;
    let node = builder().start().await.unwrap();
    while node.journal().head(&id("a")).await.unwrap().deleted_to == Seq::ZERO {
        add(&node, "a", 2).await;
    }
    kill(node).await;
    project(3).await;
    assert_eq!(model.of("a").last(), Some(&3));
}
