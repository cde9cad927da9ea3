//! Dead letters.

use super::*;

async fn letters(world: &World) -> Vec<(u64, String)> {
    let letters = sources(world).dead_letters(IN, 100).await.unwrap();
    letters.into_iter().map(|it| (it.offset, it.reason)).collect()
}

async fn retried(world: &World, only: Option<(u32, u64)>) -> u64 {
    let count = sources(world).retry(IN, only).await.unwrap();
    let has_ended = async || {
        sources(world).dead_letters(IN, 100).await.unwrap().iter().all(|it| !it.is_retrying)
    };
    world.until("the retries have ended", TIMEOUT, has_ended).await;
    count
}

#[test]
fn bad_records_become_dead_letters_and_their_partition_continues() {
    on_one_node(async |world| {
        let broker = world.broker();
        broker.send(IN, "ann", "not JSON");
        broker.send(IN, "ann", vec![b' '; (1 << 20) + 1]);
        broker.send_message(IN, Message::new("application/json", "1"));
        broker.send_message(IN, Message::new("application/json", "1").key(&[0xff][..]));
        broker.send_message(IN, Message::tombstone().key("ann"));
        broker.send(IN, &"k".repeat(10_000), "1");
        broker.send(IN, "ann", "[".repeat(100_000));
        send(&world, "ann", [1, POISON, 2]);
        let erased = world.node(1).unwrap().entity::<List>("bob").unwrap();
        erased.ask(Push(1)).await.unwrap();
        erased.erase().await.unwrap();
        send(&world, "bob", [1]);
        assert_list(&world, "ann", [1, 2]).await;

        let found = letters(&world).await;
        let expected = [
            (0, ""),
            (1, "the limit is 1048576"),
            (2, "no key"),
            (3, "not UTF-8"),
            (4, "tombstone"),
            (5, "key"),
            (6, ""),
            (8, "poison"),
            (10, "erased"),
        ];
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for ((offset, reason), expected) in found.iter().zip(expected) {
            assert!(
                *offset == expected.0 && reason.contains(expected.1) && !reason.contains("/ann"),
                "{found:?}"
            );
        }
        assert_mentions(&sources(&world).local_problems().concat(), &["dead letters: 9"]);
    });
}

#[test]
fn retry_takes_effect_once_and_a_discarded_record_never() {
    on_one_node(async |world| {
        send(&world, "a", [POISON, POISON, POISON, 1]);
        assert_list(&world, "a", [1]).await;
        assert_eq!((retried(&world, None).await, letters(&world).await.len()), (3, 3));

        IS_BROKEN.set(false);
        assert_eq!(sources(&world).discard(IN, Some((0, 1))).await.unwrap(), 1);
        world.broker().expire(IN, 0, 1);
        assert_eq!(sources(&world).retry(IN, None).await.unwrap(), 2);
        world.crash(1);
        world.restart(1);
        world.advance(secs(2)).await;
        assert_eq!(retried(&world, Some((0, 1))).await, 0);
        assert_list(&world, "a", [1, POISON]).await;
        assert_eq!(letters(&world).await, [(0, "the broker no longer has this record".to_owned())]);
        IS_BROKEN.set(true);
    });
}

#[test]
fn record_either_takes_effect_or_becomes_a_dead_letter() {
    for seed in 0..3 {
        passes(sim_of(|world| json(one_partition(world))), seed, async |world: World| {
            world.nemesis(Nemesis::default().every(secs(2)).at_most(6));
            let mut rng = world.rng();
            for number in 0..60 {
                send(&world, "a", [number, POISON]);
                IS_BROKEN.set(rng.chance(0.7));
                world.advance(millis(300)).await;
            }
            world.advance(secs(10)).await;
            world.heal();
            (1..=3).for_each(|node| world.restart(node));
            caught_up(&world).await;
            let dead: Vec<_> = letters(&world).await.into_iter().map(|it| it.0).collect();
            let sent = (0..).zip((0..60).flat_map(|number| [number, POISON]));
            assert_list(&world, "a", sent.filter(|it| !dead.contains(&it.0)).map(|it| it.1)).await;
            assert!(!dead.is_empty() && dead.iter().all(|offset| offset % 2 == 1), "{dead:?}");
            IS_BROKEN.set(true);
        });
    }
}

#[test]
fn source_waits_at_its_limit_of_dead_letters() {
    on_one_node(async |world| {
        (0..10_500).for_each(|_| _ = world.broker().send(IN, "a", "bad"));
        send(&world, "a", [1]);
        let full =
            status(&world, "it is full", |it| it.partitions.iter().any(|it| it.error.is_some()))
                .await;
        assert_mentions(
            full.partitions[0].error.as_ref().unwrap(),
            &["`duractor sources discard in`"],
        );
        let discarded = sources(&world).discard(IN, None).await.unwrap();
        assert!((10_000..10_200).contains(&discarded), "{discarded}");
        assert_list(&world, "a", [1]).await;
        assert_eq!(caught_up(&world).await.dead_letters(), 10_500 - discarded);
    });
}
