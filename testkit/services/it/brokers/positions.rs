//! Topics that change under a source, and an operator's orders.

use super::*;

/// Waits until the only partition has stopped, and returns the reason.
async fn stopped(world: &World) -> String {
    let stopped = status(world, "it has stopped", |it| it.partitions[0].is_stopped).await;
    stopped.partitions[0].error.clone().unwrap()
}

/// Reads 0 to 9, and lets `change` alter the topic while the source cannot see it.
async fn after_ten(world: &World, change: impl FnOnce()) {
    send(world, "a", 0..10);
    caught_up(world).await;
    world.crash(1);
    change();
    world.restart(1);
    world.advance(secs(2)).await;
}

#[test]
fn recreated_topic_stops_the_source_whether_it_is_shorter_or_longer() {
    for count in [0, 3, 10, 30] {
        on_one_node(async |world| {
            after_ten(&world, || {
                world.broker().create_topic(IN, 1);
                send(&world, "a", 100..100 + count);
            })
            .await;
            let seek = "`duractor sources seek in --partition 0 --to earliest`";
            assert_mentions(&stopped(&world).await, &["was recreated", seek]);
            sources(&world).resume(IN).await.unwrap();
            stopped(&world).await;
            assert_eq!(list(&world, "a").await.len(), 10);
            sources(&world).seek(IN, None, Seek::Earliest, false).await.unwrap();
            assert_list(&world, "a", (0..10).chain(100..100 + count)).await;
        });
    }
}

#[test]
fn topic_that_is_recreated_just_after_its_first_record_stops_the_source() {
    on_one_node(async |world| {
        caught_up(&world).await;
        send(&world, "a", [1]);
        while list(&world, "a").await.is_empty() {
            world.advance(millis(5)).await;
        }
        world.crash(1);
        world.broker().create_topic(IN, 1);
        send(&world, "a", [2]);
        world.restart(1);
        world.advance(secs(2)).await;
        assert_mentions(&stopped(&world).await, &["was recreated"]);
    });
}

#[test]
fn broker_that_has_lost_acknowledged_records_stops_the_source() {
    on_one_node(async |world| {
        send(&world, "a", 0..10);
        caught_up(&world).await;
        world.broker().truncate(IN, 0, 6);
        send(&world, "a", 100..110);
        assert_mentions(&stopped(&world).await, &["has lost records", "before offset 10"]);
        sources(&world).seek(IN, Some(0), Seek::Offset(6), false).await.unwrap();
        assert_list(&world, "a", (0..10).chain(100..110)).await;
    });
}

#[test]
fn retention_that_passes_the_position_stops_the_source() {
    for is_running in [false, true] {
        on_one_node(async |world| {
            let expire = || {
                send(&world, "a", 10..20);
                world.broker().expire(IN, 0, 15);
            };
            after_ten(&world, || {
                if !is_running {
                    expire()
                }
            })
            .await;
            if is_running {
                world.advance(secs(20)).await;
                expire();
            }
            assert_mentions(&stopped(&world).await, &["removed offsets 10 to 14", "--to earliest"]);
            sources(&world).seek(IN, None, Seek::Earliest, false).await.unwrap();
            assert_list(&world, "a", (0..10).chain(15..20)).await;
        });
    }
}

#[test]
fn gaps_and_expired_records_that_were_read_do_not_stop_the_source() {
    on_one_node(async |world| {
        after_ten(&world, || {
            send(&world, "a", 10..15);
            world.broker().expire(IN, 0, 10);
            [10, 12, 14].into_iter().for_each(|offset| world.broker().remove(IN, 0, offset));
        })
        .await;
        assert_list(&world, "a", (0..10).chain([11, 13])).await;
        assert_eq!(caught_up(&world).await.partitions[0].position, 15);
    });
}

#[test]
fn missing_topic_is_named_and_read_once_it_exists() {
    on_one_node(async |world| {
        world.broker().delete_topic(IN);
        let missing = status(&world, "it is missing", |it| it.error.is_some()).await;
        assert_mentions(&missing.error.unwrap(), &["\"in\" does not exist"]);
        world.broker().create_topic(IN, 1);
        send(&world, "a", [1]);
        assert_list(&world, "a", [1]).await;
    });
}

#[test]
fn source_that_starts_at_the_end_reads_all_of_an_added_partition() {
    passes(Sim::new(|node, _: &World| node.register(List)), 1, async |world: World| {
        let keys = || (0..12).map(|key| key.to_string());
        keys().for_each(|key| send(&world, &key, [1]));
        world.upgrade(|node, world| node.register(List).source(json(world).start_at_end())).await;
        caught_up(&world).await;
        world.broker().add_partition(IN);
        keys().for_each(|key| send(&world, &key, [2]));
        assert_eq!(caught_up(&world).await.partitions.len(), 4);
        for key in keys() {
            assert_eq!(list(&world, &key).await, [2]);
        }
    });
}

#[test]
fn operator_pauses_skips_and_replays() {
    on_one_node(async |world| {
        send(&world, "a", 0..2);
        caught_up(&world).await;
        sources(&world).pause(IN).await.unwrap();
        world.crash(1);
        world.restart(1);
        world.advance(secs(2)).await;
        send(&world, "a", 2..5);
        assert!(status(&world, "the lag grows", |it| it.lag() == 3).await.is_paused);

        let sources = sources(&world);
        let seek = async |to, replay| sources.seek(IN, None, to, replay).await;
        assert!(matches!(
            seek(Seek::Offset(6), false).await,
            Err(SourceError::OutOfBounds { end: 5, .. })
        ));
        assert!(matches!(seek(Seek::Earliest, false).await, Err(SourceError::WouldReplay { .. })));
        assert!(matches!(
            sources.seek(IN, Some(1), Seek::Latest, false).await,
            Err(SourceError::NoPartition)
        ));
        assert!(matches!(sources.pause("other").await, Err(SourceError::Unknown(_))));
        seek(Seek::Offset(4), false).await.unwrap();
        sources.resume(IN).await.unwrap();
        assert_list(&world, "a", [0, 1, 4]).await;
        seek(Seek::Offset(3), true).await.unwrap();
        assert_list(&world, "a", [0, 1, 4, 3, 4]).await;
    });
}

/// Runs a source named `old` over `count` records and one more, and then a release that has the
/// sources `names`.
fn after_release(count: u64, names: &'static [&str], script: impl AsyncFn(World) + Sync) {
    let app = move |node: NodeBuilder, world: &World| {
        let is_first = one_partition(world).broker().records(IN).is_empty();
        let names = if is_first { &["old"] } else { names };
        names.iter().fold(node.register(List), |node, name| node.source(json(world).name(name)))
    };
    passes(Sim::new(app).nodes(1), 1, async |world: World| {
        world.broker().set_fault_rate(0.0);
        world.advance(secs(2)).await;
        send(&world, "a", 0..count);
        world.advance(secs(3)).await;
        send(&world, "a", [count]);
        // The checkpoint does not have this record yet.
        while !list(&world, "a").await.contains(&count) {
            world.advance(millis(5)).await;
        }
        world.crash(1);
        send(&world, "a", [count + 1]);
        world.restart(1);
        world.advance(secs(10)).await;
        script(world).await;
    });
}

#[test]
fn second_source_of_a_topic_reads_it_from_the_start() {
    after_release(10, &["old", IN], async |world| assert_eq!(list(&world, "a").await.len(), 24));
}

#[test]
fn topic_that_is_recreated_before_a_record_is_read_stops_the_source() {
    passes(Sim::new(|node, _: &World| node.register(List)).nodes(1), 1, async |world: World| {
        send(one_partition(&world), "a", 0..3);
        world.upgrade(|node, world| node.register(List).source(json(world).start_at_end())).await;
        caught_up(&world).await;
        world.broker().create_topic(IN, 1);
        send(&world, "a", 100..105);
        assert_mentions(&stopped(&world).await, &["was recreated"]);
        sources(&world).seek(IN, None, Seek::Earliest, false).await.unwrap();
        assert_list(&world, "a", 100..105).await;
    });
}

#[test]
fn stopped_partition_whose_last_record_is_gone_moves_back_only_for_a_replay() {
    on_one_node(async |world| {
        after_ten(&world, || ()).await;
        world.broker().truncate(IN, 0, 9);
        stopped(&world).await;
        send(&world, "a", [9]);
        world.broker().remove(IN, 0, 9);
        let moved = sources(&world).seek(IN, None, Seek::Earliest, false).await;
        assert!(matches!(moved, Err(SourceError::WouldReplay { .. })), "{moved:?}");
    });
}

/// Restores the broker to its first four records while the node is down, and sends ten new ones.
async fn assert_restore_is_noticed(world: &World) {
    world.crash(1);
    world.broker().truncate(IN, 0, 4);
    world.broker().expire(IN, 0, 0);
    send(world, "b", 100..110);
    world.restart(1);
    world.advance(secs(2)).await;
    sources(world).resume(IN).await.unwrap();
    assert_mentions(&stopped(world).await, &["has lost records"]);
    sources(world).seek(IN, None, Seek::Offset(4), false).await.unwrap();
    assert_list(world, "b", 100..110).await;
}

#[test]
fn restore_stops_a_source_that_began_at_the_end() {
    let changes: [fn(&World); 3] = [
        |_| (),
        |world| (5..10).for_each(|offset| world.broker().remove(IN, 0, offset)),
        |world| world.broker().expire(IN, 0, 10),
    ];
    for change in changes {
        passes(
            Sim::new(|node, _: &World| node.register(List)).nodes(1),
            1,
            async |world: World| {
                send(one_partition(&world), "a", 0..10);
                world.broker().set_fault_rate(0.0);
                change(&world);
                world.upgrade(|node, it| node.register(List).source(json(it).start_at_end())).await;
                caught_up(&world).await;
                assert_restore_is_noticed(&world).await;
            },
        );
    }
}

#[test]
fn restore_stops_a_source_that_was_moved_in_either_direction() {
    for read in [2, 10] {
        on_one_node(async |world| {
            send(&world, "a", 0..read);
            caught_up(&world).await;
            sources(&world).pause(IN).await.unwrap();
            world.advance(secs(2)).await;
            send(&world, "a", read..10);
            sources(&world).seek(IN, None, Seek::Offset(8), true).await.unwrap();
            assert_restore_is_noticed(&world).await;
        });
    }
}
