//! The application on each node: entities, plus singletons and workers that report to the shared
//! resource.

use duractor::Singleton;

use super::{
    account::Account, cycles, deliveries, fault_kind::Fault, leading, locks::options, schedules,
    world::World,
};
use crate::scenarios::{bank::Purse, prelude::*};

/// Names of the worker pool and the per-shard workers.
const WORKERS: &str = "crew";
const SHARD_WORKERS: &str = "tender";
/// How long a singleton keeps working after it is asked to finish.
const FINISH_DELAY: Duration = Duration::from_millis(20);

/// Restarts a process whose log stops permanently, as an operator's supervisor would.
fn watch_log(world: &Arc<World>, process: &Process) {
    // Only if the plan can fail a log, because an extra task would change the behavior of other
    // seeds.
    let fails = world.plan.faults.contains(&Fault::FailSync);
    let Some(cluster) = process.up().cluster.filter(|_| fails) else { return };
    let (world, boot, stopped) = (Arc::downgrade(world), process.boot, cluster.journal().stopped());
    tokio::spawn(async move {
        let reason = stopped.await;
        let Some(world) = world.upgrade() else { return };
        let process = world.process_of(boot);
        // A graceful shutdown also closes the log.
        if let Some(process) = process.filter(|_| !matches!(reason, JournalError::Closed)) {
            let what = format!("S: the log of node {} stopped: {reason}", process.node);
            world.disk_unusable(&process, what);
        }
    });
}

/// Watches the log of a node that is starting, and registers the workloads on it.
pub(super) fn set_up(world: &Arc<World>, builder: NodeBuilder, process: &Process) -> NodeBuilder {
    watch_log(world, process);
    let boot = process.boot;
    let builder = builder.register(Account { settings: world.plan.settings.clone() });
    let builder = builder.session(options(world));
    let builder = builder.register(Purse { settings: world.plan.settings.clone() });
    let builder = deliveries::register(builder, &world.plan.settings);
    let builder = builder.register(super::deletions::Basket(world.plan.settings.clone()));
    let builder = cycles::register(world, builder);
    let builder = schedules::register(world, builder, boot);
    let builder = leading::register(world, builder, boot);
    let run = |rng: fn(&World) -> Rng| {
        let world = Arc::downgrade(world);
        move |singleton: Singleton| {
            let world = world.clone();
            async move {
                match world.upgrade() {
                    Some(world) => work(&world, &singleton, boot, rng).await,
                    None => Ok(()),
                }
            }
        }
    };
    let add = |builder: NodeBuilder, n| builder.singleton(&worker(n), run(World::fork_rng));
    let builder = (0..world.plan.singletons).fold(builder, add);
    match world.plan.extra.workers {
        0 => builder,
        workers => builder
            .workers(WORKERS, workers, run(World::extra_rng))
            .shard_workers(SHARD_WORKERS, run(World::extra_rng)),
    }
}

/// Returns the name of singleton `n`.
fn worker(n: usize) -> String {
    format!("worker-{n}")
}

/// Returns the names of all singletons and workers that should be running.
pub(super) fn singletons(world: &World) -> Vec<String> {
    let (plan, workers) = (&world.plan, world.plan.extra.workers);
    let shards = if workers > 0 { world.shard_map().count() } else { 0 };
    let singletons = (0..plan.singletons).map(worker);
    let workers = (0..workers).map(|n| format!("{WORKERS}-{n}"));
    let shard_workers = (0..shards).map(|n| format!("{SHARD_WORKERS}@{n}"));
    singletons.chain(workers).chain(shard_workers).collect()
}

/// The body of a singleton, which repeatedly reports to the shared resource.
async fn work(
    world: &World,
    singleton: &Singleton,
    boot: Boot,
    rng: fn(&World) -> Rng,
) -> Result<(), BoxError> {
    if world.process_of(boot).is_none() {
        // The process has ended, but this task has not been stopped yet.
        return Ok(());
    }
    let mut rng = rng(world);
    let (name, token) = (singleton.name(), singleton.token());
    world.log_step(20, || format!("{name} starts in process {boot} with token {token}"));
    let run = world.resource.begin(name, token, boot);
    while world.process_of(boot).is_some() {
        if let Some(violation) = world.resource.violation() {
            world.violated(violation);
        }
        tokio::select! {
            biased;
            () = singleton.ending() => {
                // Finishing takes a while, during which no other instance may work.
                sleep(FINISH_DELAY).await;
                run.work();
                return Ok(());
            }
            () = sleep(Duration::from_millis(1 + rng.below(40))) => run.work(),
        }
        // Never fail at the end of the run, when it must be seen running: the restart backoff grows
        // with each failure.
        if rng.chance(0.01) && !world.is_ending() {
            return Err("simulated random failure".into());
        }
    }
    Ok(())
}
