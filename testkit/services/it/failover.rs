//! How soon a leader is replaced, and what idle shards cost, in virtual time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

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

/// Counts the runs of a singleton: those that have started, and those that have stopped.
struct Running(Arc<[AtomicU64; 2]>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0[1].fetch_add(1, Relaxed);
    }
}

#[test]
fn lapsed_lease_stops_singletons_but_keeps_entities_and_their_commands() {
    let sim = Sim::new(|node, world: &World| {
        let runs = world.shared("runs", Arc::<[AtomicU64; 2]>::default);
        node.register(Counter).singleton("only", move |_| {
            runs[0].fetch_add(1, Relaxed);
            let running = Running(runs.clone());
            async move {
                let _running = running;
                std::future::pending::<Result<(), duractor::BoxError>>().await
            }
        })
    });
    let sim = sim.nodes(3).shards(1).config("timing.heartbeat_ms", 50);
    let sim = sim.config("timing.election_min_ms", 150).config("timing.election_max_ms", 300);
    passes(sim, 2, async |world: World| {
        world.advance(IDLE).await;
        let runs = world.shared("runs", Arc::<[AtomicU64; 2]>::default);
        let runs = || [0, 1].map(|at| runs[at].load(Relaxed));
        let leader = (1..=3).find(|node| leads(&world, *node, 0)).unwrap();
        let node = world.node(leader).unwrap();
        let ask = |key: &str| node.entity::<Counter>(key).unwrap().ask(Count).into_future();
        for key in ["idle", "early", "late"] {
            ask(key).await.unwrap();
        }
        let [started, stopped] = runs();

        // The followers still hear the leader, so they elect no other.
        let cut = || (1..=3).filter(|it| *it != leader).for_each(|it| world.cut(it, leader));
        cut();
        let early = ask("early");
        world.advance(millis(300)).await;
        assert_eq!(runs(), [started, stopped + 1]);
        let late = ask("late");
        world.advance(millis(20)).await;
        world.heal();
        assert_eq!((early.await.unwrap(), late.await.unwrap()), (2, 2));
        world.advance(secs(3)).await;
        assert_eq!(runs(), [started + 1, stopped + 1]);
        assert_eq!(node.active_entity_count::<Counter>().unwrap(), 3);

        cut();
        world.advance(secs(4)).await;
        assert_eq!(node.active_entity_count::<Counter>().unwrap(), 0, "the pause has a limit");
    });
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
