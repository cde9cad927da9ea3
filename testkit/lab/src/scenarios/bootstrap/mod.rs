//! Deterministic simulation of complete nodes that form a cluster with `cluster.bootstrap_expect`.
//!
//! A run starts three to six empty nodes in random order, injects faults, and then heals them. It
//! checks that:
//!
//! - At most one cluster id is ever stored on any disk. The only exception is a cluster that has
//!   served nothing and whose every disk was wiped; another may then take its place.
//! - Nothing is served until all expected nodes have joined and the shards are replicated.
//! - **V**: after healing, all nodes are ready members of that cluster, unless the run wiped disks
//!   that a quorum needed.

mod faults;
mod planted;
mod world;

use duractor_testkit::__private::machines::is_fully_replicated;

use self::world::{SHARDS, World};
use super::seed::{run_seed, simulate};
use crate::scenarios::prelude::*;

pub use planted::Planted;

/// The interval at which the disks are checked.
const STEP: Duration = Duration::from_millis(20);
/// The time within which the cluster must be fully replicated after healing.
const RECOVERY: Duration = Duration::from_secs(60);
/// How long nodes that need not recover are observed. Forming a cluster takes less.
const AFTERMATH: Duration = Duration::from_secs(2);

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, bug: Option<Planted>, trace: bool) -> Report {
    let scenario = async |mut rng: Rng| {
        let world = World::new(&mut rng, trace);
        form(&world, &mut rng).await;
        let report = summary(&world);
        world.close().await;
        report
    };
    run_seed("bootstrap", seed, bug, trace, || simulate(seed, scenario))
}

async fn form(world: &Arc<World>, rng: &mut Rng) {
    world.log_step(90, || format!("{:?}", world.plan));
    if rng.chance(0.5) {
        faults::partition(world, rng);
        world.fault("partition");
    }
    for node in world.ids() {
        faults::start_after(world, node, downtime_ms(rng));
    }
    let (began, rate) = (Instant::now(), [0.02, 0.06, 0.15][rng.index(3)]);
    while began.elapsed() < Duration::from_millis(world.plan.faults_ms) {
        if rng.chance(rate) {
            faults::inject(world, rng);
        }
        if !step(world, rng).await {
            return;
        }
    }
    if world.plan.reckless && rng.chance(0.5) {
        faults::wipe_and_isolate(world, rng);
        let until = Instant::now() + AFTERMATH;
        while Instant::now() < until {
            if !step(world, rng).await {
                return;
            }
        }
    }
    let corrected = world.notes().misconfigured.take();
    if let Some(node) = corrected {
        world.fault("misconfigured");
        world.stop(node, Stop::Killed);
    }
    if world.notes().formed.is_some() {
        world.count("formed_under_faults");
    }
    world.heal();
    let may_be_lost =
        world.plan.reckless && world.recorder().report().faults.contains_key("disk_replaced");
    let until = Instant::now() + if may_be_lost { AFTERMATH } else { RECOVERY };
    while Instant::now() < until {
        if !step(world, rng).await {
            return;
        }
        if is_fully_replicated(&**world, SHARDS) {
            return world.count("ready");
        }
    }
    if !may_be_lost {
        let problems = world.processes().into_iter().map(|process| {
            (process.node, process.up().cluster.map(|cluster| cluster.status().problems))
        });
        let problems: Vec<_> = problems.collect();
        world.violated(format!("V: the nodes did not become one ready cluster: {problems:?}"));
    }
}

/// Lets time pass, restarts the machines that reached a crash point, and checks the disks. Returns
/// `false` after a violation.
async fn step(world: &Arc<World>, rng: &mut Rng) -> bool {
    sleep(STEP).await;
    for node in world.ids() {
        if world.place(node).is_up() && world.place(node).sim().disk().is_down() {
            world.stop(node, Stop::Crashed);
            faults::start_after(world, node, downtime_ms(rng));
        }
    }
    world.check_disks();
    !world.recorder().is_violated()
}

fn summary(world: &World) -> Report {
    let mut report = world.recorder().report();
    let net = &world.machines().net;
    report.lives = world.plan.nodes.into();
    report.checked = world.holders().len() as u64;
    report.fault("frames_lost", net.counts().lost);
    report.trace ^= net.trace_hash();
    world.machines().nodes.values().for_each(|place| report.take_disk(place.sim().disk()));
    report
}
