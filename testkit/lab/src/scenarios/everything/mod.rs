//! A swarm simulation of all features, their faults, and operators' mistakes.
//!
//! Each seed first picks its features and its kinds of faults, because a run with everything always
//! on suppresses rare states. All features act on the same few entities. A feature is one file in
//! `features` that implements `Feature`, a variant of `Name`, and a line in `features::create`.
//!
//! Besides the guarantees of a single cluster, the invariants are:
//!
//! - Two sites that can reach each other never both accept writes.
//! - A restore yields one history that really existed, and a backup reported as healthy restores.
//! - A redundant backup restores without as many locations as its status says are spare.
//! - An erasure reported as complete has left no readable copy.
//! - A cluster survives as many failures as its status claims.

pub(crate) mod entities;
mod errands;
mod features;
mod history;
mod names;
mod plan;
mod planted;
mod planted_in_clusters;
mod prelude;
mod run;
mod store;
mod swarm;

use duractor::testing::replace_marks;
use duractor_testkit::__private::replaying::Replaying;
use futures_util::{future::try_join, stream::FuturesUnordered};

use self::{
    plan::Plan,
    run::Run,
    swarm::{Client, RECOVERY, Step, Swarm},
};
use super::{rare, seed, seed::run_seed};
use crate::scenarios::prelude::*;

pub(crate) use self::plan::Preset;
pub use self::{names::Pair, planted::Planted, planted_in_clusters::PlantedInCluster};

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, bug: Option<Planted>, trace: bool) -> Report {
    let expose = |plan: &mut Plan| bug.into_iter().for_each(|bug| bug.expose(plan));
    run_seed("everything", seed, bug, trace, || simulate(seed, Preset::Everything, trace, expose))
}

/// Runs one seed with a bug that needs no mistake.
#[must_use]
pub fn run_with(seed: u64, bug: PlantedInCluster, trace: bool) -> Report {
    let run = || simulate(seed, Preset::Everything, trace, |plan| bug.expose(plan));
    run_seed("everything", seed, Some(bug), trace, run)
}

/// Runs one seed of a preset. `adjust` can change the plan that was drawn.
pub(crate) fn simulate(
    seed: u64,
    preset: Preset,
    trace: bool,
    adjust: impl FnOnce(&mut Plan),
) -> Report {
    let scenario = async |mut rng: Rng| {
        let rng = &mut rng;
        let mut plan = Plan::draw(preset, rng);
        plan.is_redundant = preset == Preset::Everything && seed % 8 == 7;
        plan.always_replays = seed.is_multiple_of(3);
        adjust(&mut plan);
        let _replaying = Replaying::set(plan.always_replays);
        let run = Run::new(plan, trace);
        let features = run.plan.features.iter();
        let features = features.map(|name| (*name, features::create(*name, &run, rng))).collect();
        let swarm = Swarm::new(&run, features);
        let checked = tokio::select! {
            biased;
            () = run.recorder.until_violated() => Ok(()),
            checked = play(&swarm, rng) => checked,
        };
        finish_worlds(&swarm).await;
        run.recorder.add("virtual_ms", run.recorder.elapsed().as_millis() as u64);
        let report = run.report(swarm.began_as_cluster());
        Report { violation: report.violation.clone().or(checked.err()), ..report }
    };
    replace_marks(Some(BTreeMap::new()));
    let mut report = match preset {
        Preset::Everything | Preset::Cluster => rare::with(seed, || seed::simulate(seed, scenario)),
        Preset::Backup | Preset::Sites => seed::simulate(seed, scenario),
    };
    report.counts.extend(replace_marks(None).unwrap_or_default());
    report
}

async fn play(swarm: &Swarm, rng: &mut Rng) -> Checked {
    let world = swarm.add_world(swarm.layout(rng), rng);
    world.set_up(rng.below(swarm.load_ms())).await?;
    Client::new(swarm, rng.fork()).write_secrets().await?;
    for load in 0..swarm.run.plan.loads_ms.len() {
        swarm.begin_load(load);
        run_load(swarm, rng).await?;
        swarm.check_present().await?;
        for (name, feature) in &swarm.features {
            swarm.run.recorder.log_step(95, || format!("checking {}", name.name()));
            feature.check(swarm, rng.fork()).await?;
        }
        if load == 0 {
            for (_, feature) in &swarm.features {
                feature.drill(swarm, rng.fork()).await?;
            }
            make_mistakes(swarm, rng).await?;
        }
    }
    finish_worlds(swarm).await;
    let deferred = std::mem::take(&mut swarm.state().deferred);
    for check in deferred {
        check(swarm, rng.fork()).await?;
    }
    Ok(())
}

/// Runs the features' workloads and operators beside each other, and then heals all faults.
async fn run_load(swarm: &Swarm, rng: &mut Rng) -> Checked {
    swarm.run.recorder.log_step(94, || "a load begins".into());
    let features = || swarm.features.iter().map(|(_, feature)| feature);
    let workloads = all(features().map(|feature| feature.work(swarm, rng.fork())));
    let operators = all(features().map(|feature| feature.operate(swarm, rng.fork())));
    let end = async {
        operators.await?;
        while swarm.has_faults() {
            swarm.step().await;
        }
        swarm.run.set_ending(true);
        Ok(())
    };
    let Ok(ended) = timeout(10 * RECOVERY, try_join(workloads, end)).await else {
        return violated("V: the load does not end");
    };
    ended?;
    swarm.worlds().iter().for_each(|world| world.heal());
    swarm.check_available().await?;
    for world in swarm.worlds() {
        world.until_whole().await?;
    }
    // A write can still be on its way when its caller gives up, and would then follow the checks'
    // first read. It expires within its own time limit.
    let abandoned = swarm.state().abandoned;
    if let Some(abandoned) = abandoned {
        tokio::time::sleep_until(abandoned + entities::ASK_TIMEOUT).await;
    }
    swarm.check_drained().await
}

/// Runs steps beside each other until all are done, or one fails.
fn all<'a>(steps: impl Iterator<Item = Step<'a>>) -> Step<'a> {
    steps.collect::<FuturesUnordered<_>>().try_collect().boxed_local()
}

async fn make_mistakes(swarm: &Swarm, rng: &mut Rng) -> Checked {
    let (run, mut first) = (&swarm.run, swarm.run.plan.first_mistake);
    for _ in 0..run.plan.mistakes {
        let features = swarm.features.iter();
        let all = features.flat_map(|(_, feature)| feature.mistakes(swarm, rng.fork()));
        let mut possible: Vec<_> = all.filter(|mistake| mistake.is_possible).collect();
        if let Some(first) = first.take() {
            possible.retain(|mistake| mistake.name == first);
        }
        if possible.is_empty() {
            continue;
        }
        let mistake = possible.swap_remove(rng.index(possible.len()));
        run.recorder.log_step(96, || format!("mistake: {}", mistake.name));
        run.recorder.fault(mistake.name);
        let checked = mistake.steps.await;
        checked.map_err(|Violation(what)| Violation(format!("{what}; after {}", mistake.name)))?;
    }
    Ok(())
}

async fn finish_worlds(swarm: &Swarm) {
    for world in swarm.worlds() {
        world.finish().await;
    }
}
