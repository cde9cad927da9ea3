//! A sample application test, which is the `app` scenario of `sim`. Purses run on three nodes for
//! five seconds. One node is partitioned for a while, and another loses power and restarts.

use duractor_testkit::{
    __private::{Scenario, run_one},
    sim::{Sim, World},
};

use crate::scenarios::{
    bank::{Purse, Shift, Weigh},
    prelude::*,
};

const NODES: u32 = 3;
const CLIENTS: usize = 3;
const SECONDS: u64 = 5;
/// A reply slower than this was delayed by a fault.
const DELAYED: Duration = Duration::from_millis(500);

/// Runs one seed. If `trace` is set, prints every step to standard error.
#[must_use]
pub fn run(seed: u64, trace: bool) -> Report {
    let app = |node: NodeBuilder, _: &World| {
        node.register(Purse { settings: EntitySettings::default().snapshot_every(20) })
    };
    let sim = Sim::new(app).nodes(NODES);
    let outcome =
        run_one(&Scenario { sim: &sim, name: None, seed, only: None, keeps: trace }, &|world| {
            Box::pin(test(world).map(|()| None))
        });
    outcome.trace.iter().for_each(|line| eprintln!("{line}"));
    let mut counts = outcome.counts;
    counts.extend(outcome.marks);
    Report {
        acked: outcome.checked,
        checked: outcome.checked,
        lives: 1,
        faults: outcome.faults,
        counts,
        trace: outcome.trace_hash,
        violation: outcome.violation.map(Violation),
    }
}

async fn test(world: World) {
    world.clients(CLIENTS, |world, client| async move {
        let mut rng = world.rng();
        let purse = ["red", "blue", "green"][rng.index(3)];
        let asked = world.elapsed();
        // The final checks verify every outcome.
        if rng.chance(0.3) {
            let _ = world.ask::<Purse, _>(purse, Weigh).await;
        } else {
            let shift = Shift { transfer: client as u64, by: rng.below(30) as i64 - 15 };
            let shifted = world.ask::<Purse, _>(purse, shift).await;
            sometimes!(matches!(shifted, Ok(Err(_))), "a purse had not enough");
        }
        sometimes!(world.elapsed() - asked > DELAYED, "a command was held up");
    });
    let mut rng = world.rng();
    let alone = 1 + rng.below(u64::from(NODES)) as u32;
    let others: Vec<u32> = (1..=NODES).filter(|node| *node != alone).collect();
    let down = others[rng.index(others.len())];
    let mut part = async |most_ms: u64| {
        world.advance(Duration::from_millis(1 + rng.below(most_ms))).await;
    };
    part(1_000).await;
    world.partition(&[alone], &others);
    part(1_500).await;
    world.heal();
    part(500).await;
    world.crash(down);
    part(1_000).await;
    world.restart(down);
    let left = Duration::from_secs(SECONDS).saturating_sub(world.elapsed());
    world.advance(left).await;
}
