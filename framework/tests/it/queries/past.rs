//! States as of a sequence number or a time.

use duractor::query::AsOf;

use super::*;

/// Scores 1 to 6 at the times 10 to 60. Score `n` is event `2n - 1`, and a system event follows it.
async fn played(settings: EntitySettings) -> (Node, EntityRef<Player>) {
    let clock = Arc::new(ManualClock::default());
    let builder = World::new().builder().env(env_with(clock.clone()));
    let node = builder.register(Player(settings)).start().await.unwrap();
    for n in 1..=6 {
        clock.0.store(10 * n, SeqCst);
        score(&node, "a", &[n as i64]).await;
        sleep(millis(5)).await;
    }
    let player = node.entity("a").unwrap();
    (node, player)
}

#[tokio::test(start_paused = true)]
async fn every_point_has_its_state_with_and_without_snapshots() {
    let plain = EntitySettings::default();
    for settings in [plain.clone(), plain.snapshot_every(4).keep_snapshots(2)] {
        let (node, player) = played(settings).await;
        for n in 0..=6_u64 {
            let points: [AsOf; 3] =
                [Seq(2 * n).into(), Timestamp(10 * n).into(), Timestamp(10 * n + 9).into()];
            for point in points {
                let past = player.state_as_of(point).await.unwrap();
                assert_eq!((past.state as u64, past.revision), (n * (n + 1) / 2, Seq(2 * n)));
            }
        }
        player.delete().await.unwrap();
        let now = player.state_as_of(Seq::MAX).await.unwrap();
        assert!(now.is_deleted && now.state == 0, "{now:?}");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn state_before_the_oldest_snapshot_is_an_error_once_events_are_deleted() {
    let settings = EntitySettings::default().snapshot_every(4).keep_snapshots(2);
    let (node, player) = played(settings.delete_events(true)).await;
    for point in [AsOf::from(Seq(7)), Seq(1).into(), Timestamp(39).into()] {
        let error = player.state_as_of(point).await.unwrap_err();
        assert!(matches!(error, QueryError::EventsDeleted { deleted_to: Seq(8), .. }), "{error}");
    }
    for (point, total) in
        [(AsOf::from(Seq(8)), 10), (Seq(9).into(), 15), (Timestamp(45).into(), 10)]
    {
        assert_eq!(player.state_as_of(point).await.unwrap().state, total);
    }
    finish(node).await;
}

/// Event timestamps decide the state at a past time, and a snapshot that replaces events is never
/// older than they are.
#[tokio::test(start_paused = true)]
async fn snapshot_of_a_slow_clock_does_not_change_the_past() {
    let plain = EntitySettings::default();
    let snapshots = plain.clone().snapshot_every(6).keep_snapshots(1);
    for settings in [plain, snapshots.clone(), snapshots.delete_events(true)] {
        let (world, clock) = (World::new(), Arc::new(ManualClock::default()));
        let mut nodes: Vec<Node> = Vec::new();
        for (n, time) in [(1, 1_000), (2, 9_000), (4, 4_000), (8, 4_500)] {
            join_all(nodes.iter().map(Node::kill)).await;
            clock.0.store(time, SeqCst);
            let builder = world.builder().env(env_with(clock.clone()));
            nodes = vec![builder.register(Player(settings.clone())).start().await.unwrap()];
            score(&nodes[0], "a", &[n]).await;
            sleep(millis(5)).await;
        }
        let player = nodes[0].entity::<Player>("a").unwrap();
        assert_eq!(player.state_as_of(Timestamp(9_000)).await.unwrap().state, 15);
        if settings.delete_events {
            let past = player.state_as_of(Timestamp(5_000)).await;
            assert_err!(past, QueryError::EventsDeleted { .. });
            continue;
        }
        // Earlier releases stored the time of the clock.
        if let Some(taken) = world.snapshots.load(player.id(), Criteria::ALL).await.unwrap() {
            world.snapshots.delete(player.id(), Criteria::ALL).await.unwrap();
            let stored = Snapshot { timestamp: Timestamp(4_000), ..taken };
            world.snapshots.save(vec![stored], Retention::All).await.unwrap();
        }
        assert_eq!(player.state_as_of(Timestamp(5_000)).await.unwrap().state, 1);
    }
}
