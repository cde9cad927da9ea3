//! How soon a leader is replaced, and what idle shards cost, in virtual time.

use duractor_journal::Role;

use crate::{
    common::*,
    growing::{Count, Counter, TIMEOUT, sim},
};

/// Long enough for the cluster to settle and its groups to fall asleep.
const IDLE: Duration = secs(8);

fn with_default_timing(shards: u16) -> Sim {
    let sim = sim(3).shards(shards).config("timing.heartbeat_ms", 50);
    sim.config("timing.election_min_ms", 150).config("timing.election_max_ms", 300)
}

fn leads(world: &World, node: u32, shard: u16) -> bool {
    world.cluster(node).is_some_and(|it| it.groups().group(ShardId(shard)).role == Role::Leader)
}

/// Injects a fault into the leader of shard 1, and returns how long it takes to elect another.
async fn replace_leader(world: &World, is_asleep: bool, fault: impl Fn(u32)) -> Duration {
    world.advance(IDLE).await;
    for key in (0..20).filter(|_| !is_asleep) {
        world.ask::<Counter, _>(key.to_string(), Count).await.unwrap();
    }
    let old = (1..=3).find(|node| leads(world, *node, 1)).unwrap();
    let began = world.elapsed();
    fault(old);
    while !(1..=3).any(|node| node != old && leads(world, node, 1)) {
        assert!(world.elapsed() - began < TIMEOUT);
        world.advance(millis(1)).await;
    }
    world.elapsed() - began
}

#[test]
fn killed_leader_is_replaced_before_the_election_timeout() {
    for is_asleep in [false, true] {
        passes(with_default_timing(3), 1, async |world: World| {
            let took = replace_leader(&world, is_asleep, |node| world.kill(node)).await;
            assert!(took < millis(150), "{took:?}");
        });
    }
}

#[test]
fn silent_leader_is_replaced_after_its_lease() {
    for is_asleep in [false, true] {
        passes(with_default_timing(3), 1, async |world: World| {
            let took = replace_leader(&world, is_asleep, |node| world.freeze(node, IDLE)).await;
            assert!((250..700).contains(&took.as_millis()), "{took:?}");
        });
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn idle_shards_send_no_messages_of_their_own() {
        let frames = |shards| {
            let counted = std::sync::Mutex::new(Vec::new());
            passes(with_default_timing(shards), 1, async |world: World| {
                for is_dead in [false, true] {
                    if is_dead {
                        world.kill(3);
                    }
                    world.advance(IDLE).await;
                    let before = world.frames_sent();
                    world.advance(secs(2)).await;
                    counted.lock().unwrap().push(world.frames_sent() - before);
                }
                let ask = world.entity::<Counter>("after").at(1).ask(Count).await;
                assert_eq!(ask.unwrap(), 1, "a sleeping group accepts a write");
            });
            counted.into_inner().unwrap()
        };
        let (few, many) = (frames(6), frames(24));
        assert!(few.iter().zip(&many).all(|(few, many)| *many < few * 5 / 4), "{few:?}, {many:?}");
    }
}
