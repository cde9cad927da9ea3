//! Deterministic simulation of continuous backup and restore.
//!
//! A standalone node or a cluster backs up to a failing store, under load and faults. The store's
//! objects are copied amid the faults, which is what the loss of all nodes would leave, and after
//! healing. All copies must pass verification. Random points in the last two are then restored onto
//! new machines, on which:
//!
//! - No money is lost or created, and each delivery that a sender recorded is applied exactly once.
//! - Each entity's history is a prefix of the original's. It has every write that was acknowledged
//!   before the restore point, and none that was requested after it.
//! - Request ids are remembered, and an erased entity stays erased.
//!
//! **V**: after healing, a new restore point appears.

mod check;
mod entities;
mod faults;
mod load;
mod planted;
mod restore;
mod run;
pub mod sites;
mod store;
mod world;

use self::{
    check::{Bounds, Contents},
    load::Load,
    restore::Backups,
    run::Run,
    store::Bucket,
    world::World,
};
use super::{
    deployment::{Deployment, RECOVERY, simulate_with_marks},
    seed::run_seed,
};
use crate::scenarios::prelude::*;

pub use planted::Defect;

/// The interval at which faults are drawn.
const STEP: Duration = Duration::from_millis(25);
/// How often the store is copied for verification.
const STEPS_PER_COPY: u64 = 30;
/// The number of random points that are restored from each of the last two copies.
const POINTS: usize = 2;

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, defect: Option<Defect>, trace: bool) -> Report {
    run_seed("backup", seed, defect, trace, || simulate(seed, trace, back_up_and_restore))
}

fn simulate(
    seed: u64,
    trace: bool,
    scenario: impl AsyncFnOnce(&Arc<Run>, &mut Rng) -> Checked,
) -> Report {
    simulate_with_marks(seed, async |rng| {
        let run = Run::new(rng, has_splits(seed).then_some(seed), trace);
        run.recorder.log_step(90, || format!("{:?}", run.plan));
        let checked = scenario(&run, rng).await;
        (run.recorder.report(), checked)
    })
}

async fn back_up_and_restore(run: &Arc<Run>, rng: &mut Rng) -> Checked {
    let (bucket, load) = (Bucket::new(run, rng), Arc::new(Load::default()));
    let world = World::new(run, run.plan.nodes, Some(bucket.clone()), rng);
    let lived = live(&world, &bucket, &load, rng).await;
    world.finish().await;
    let (mut copies, original) = lived?;
    let wreck = copies.pop();
    for copy in copies {
        restore::verify(&copy).await?;
    }

    for (bucket, is_healed) in
        wreck.map(|it| (it, false)).into_iter().chain([(bucket.copy(rng), true)])
    {
        let catalog = restore::verify(&bucket).await?;
        let has_erasure = is_healed && run.plan.erases;
        let backups = Backups { run, bucket, load: &load, original: &original, has_erasure };
        let mut targets: Vec<_> =
            (0..POINTS).filter_map(|_| restore::draw(&catalog, rng)).collect();
        if is_healed == rng.chance(0.5) {
            targets.extend(restore::latest(&catalog));
        }
        for target in targets {
            backups.check(target, rng).await?;
            if !is_healed {
                run.recorder.count("restores_without_healing");
            }
        }
    }
    Ok(())
}

/// Runs the original nodes. Returns copies of the store from amid the faults, and the final states.
async fn live(
    world: &Arc<World>,
    bucket: &Arc<Bucket>,
    load: &Arc<Load>,
    rng: &mut Rng,
) -> Checked<(Vec<Arc<Bucket>>, Contents)> {
    let (run, first) = (&world.run, NodeId(1));
    world.found(&world.ids()[..run.plan.nodes.min(3) as usize]).await?;
    match world.ids().get(3) {
        Some(late) => world.restart_after(*late, rng.below(run.plan.load_ms)),
        None => world.until_whole().await?,
    }

    let mut clients = load.start(world, rng);
    clients.spawn(world.split_some(run.plan.splits, run.plan.load_ms));
    faults::impair(world, bucket, rng);
    let mut leader = world.leader().map(|process| process.boot);
    let mut copies = Vec::new();
    for step in 1..run.plan.load_ms / STEP.as_millis() as u64 {
        sleep(STEP).await;
        if step.is_multiple_of(STEPS_PER_COPY) {
            copies.push(bucket.copy(rng));
        }
        if rng.chance(run.plan.fault_rate) {
            faults::inject(world, bucket, rng);
        }
        if let Some(now) = world.leader().filter(|process| Some(process.boot) != leader) {
            leader = Some(now.boot);
            run.recorder.count("archiver_failovers");
        }
    }
    copies.push(bucket.copy(rng));
    if rng.chance(0.15) {
        world.ids().into_iter().for_each(|id| world.stop(id, Stop::Crashed));
        run.recorder.fault("all_nodes_crash");
    }

    load.end();
    world.heal();
    bucket.behave(2, 0.0);
    if timeout(RECOVERY, clients.join_all()).await.is_err() {
        return violated("V: the clients do not finish");
    }
    world.until_whole().await?;
    restore::archived(world, bucket).await?;
    let original = Contents::settled(world, first).await?;
    load.book.check(&original.purses).map_err(Violation)?;
    let all = Bounds { acked_before: Timestamp(u64::MAX), begun_by: Timestamp(u64::MAX) };
    original.check_writes(&load.writes(), all)?;
    run.recorder.update(|report| report.lives = run.plan.nodes.into());
    Ok((copies, original))
}
