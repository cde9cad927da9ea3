//! The budget of a command's path: what one command costs, in counts that do not depend on timing.
//! `docs/internals/benchmarking.md` lists the same numbers.
//!
//! This is a binary of its own, because it counts every allocation of the process.

use std::{alloc::System, time::Duration};

use duractor::prelude::*;
use duractor_testkit::{
    network::NetConfig,
    sim::{Sim, World},
};
use futures_util::future::join_all;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static MEMORY: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const ENTITIES: usize = 2_048;

#[derive(Event)]
struct Counted;

#[derive(Command)]
#[command(reply = u64)]
struct Count;

struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Event = Counted;
    type Commands = (Count,);

    fn apply(count: &mut u64, _: &Counted) {
        *count += 1;
    }
}

impl Handle<Count> for Counter {
    fn handle(&self, _: &u64, _: Count, _: &Context) -> Effect<Self, u64> {
        Self::persist(Counted).reply(|count| *count)
    }
}

/// The allocations, frames and Raft entries of all nodes so far.
fn counts(world: &World) -> [f64; 3] {
    let nodes = (1..=3).filter_map(|node| world.node(node));
    let entries: u64 = nodes.flat_map(|it| it.journal().stats()).map(|it| it.commits.count()).sum();
    let memory = MEMORY.stats();
    [(memory.allocations + memory.reallocations) as u64, world.frames_sent(), entries]
        .map(|count| count as f64)
}

/// Sends one command to each entity, and returns the counts per command.
async fn measure(world: &World, node: u32, callers: usize) -> [f64; 3] {
    let node = world.node(node).expect("the node runs");
    let entity = |key: usize| node.entity::<Counter>(&key.to_string()).expect("a valid key");
    let entities: Vec<_> = (0..ENTITIES).map(entity).collect();
    let call = async |entities: &[EntityRef<Counter>]| {
        for entity in entities {
            entity.ask(Count).await.expect("a reply");
        }
    };
    let before = counts(world);
    join_all(entities.chunks(ENTITIES / callers).map(call)).await;
    let after = counts(world);
    [0, 1, 2].map(|at| (after[at] - before[at]) / ENTITIES as f64)
}

mod slow {
    use super::*;

    /// Whether the callers are on the owner, their number, and the limits of the counts.
    const BUDGETS: [(bool, usize, [f64; 3]); 4] = [
        (true, 1, [180.0, 4.5, 1.0]),
        (true, 64, [14.0, 0.1, 0.025]),
        (false, 1, [235.0, 11.0, 1.0]),
        (false, 64, [36.0, 0.3, 0.04]),
    ];

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn a_command_stays_within_its_budget() {
        let network = NetConfig { delay_us: (500, 500), jitter_us: 0, ..NetConfig::default() };
        let sim = Sim::new(|node, _: &World| node.register(Counter)).shards(1).network(network);
        // No segment fills, so sealing is not counted against whichever case happens to run.
        let sim = sim.config("log.segment_bytes", 8 << 20);
        let script = async |world: World| {
            duractor_journal::buggify::end();
            // The leadership settles, and the entities are loaded.
            world.advance(Duration::from_secs(3)).await;
            measure(&world, 1, 64).await;
            let entity = world.node(1).and_then(|node| node.entity::<Counter>("0").ok());
            let owner = entity.and_then(|it| it.owner()).expect("the shard has an owner").0;
            let mut exceeded = Vec::new();
            for (at_owner, callers, budget) in BUDGETS {
                let node = if at_owner { owner } else { owner % 3 + 1 };
                let counts = measure(&world, node, callers).await;
                let line = format!("{callers} callers, at the owner: {at_owner}: {counts:.2?}");
                println!("{line}");
                exceeded.extend(counts.iter().zip(budget).any(|(a, b)| *a > b).then_some(line));
            }
            assert!(exceeded.is_empty(), "allocations, frames and entries: {exceeded:#?}");
        };
        sim.run(1, script).passed();
    }
}
