//! Deterministic simulation of projections and event queries.
//!
//! A standalone node or a cluster runs three projections into a failing external database and one
//! into the embedded read model, under load and faults. An operator upgrades, pauses and resets
//! them, and retries and discards poison events.
//!
//! - **A**: each read model equals an order-sensitive fold over the committed events, without the
//!   discarded ones. A rebuild may lack events that the journal has deleted.
//! - **A**: each event is live at least once, unless it was discarded.
//! - **A**: a query that is resumed from its cursor neither skips nor repeats an event.
//! - **L**: after `wait_for`, readers see the write, also across a takeover, until a reset.
//! - **V**: after healing, the newest versions are active and have no lag, errors or dead letters.

mod check;
mod database;
mod entities;
mod faults;
mod load;
mod operator;
mod planted;
mod queries;
mod run;
mod tables;
mod world;

use futures_util::future::join;

use self::{check::Truth, entities::Kind, queries::QueryReader, run::Run, world::World};
use super::{
    deployment::{Deployment, RECOVERY, simulate_with_marks},
    seed::run_seed,
};
use crate::scenarios::prelude::*;

pub use planted::Planted;

/// The interval at which faults are drawn.
const STEP: Duration = Duration::from_millis(25);
/// How long the load continues after the nodes' faults are healed, so that more takeovers happen
/// under load.
const CALM: Duration = Duration::from_secs(1);

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, bug: Option<Planted>, trace: bool) -> Report {
    let scenario = async |rng: &mut Rng| {
        let splits = has_splits(seed) || bug == Some(Planted::SplitRepeatsEvents);
        let run = Run::new(rng, splits.then_some(seed), trace);
        run.recorder.log_step(90, || format!("{:?}", run.plan));
        let world = World::new(&run, rng);
        world.database.tables().is_unfenced = bug == Some(Planted::SinkUnfenced);
        let checked = live(&world, rng).await;
        world.finish().await;
        (Report { lives: run.plan.nodes.into(), ..run.recorder.report() }, checked)
    };
    run_seed("projections", seed, bug, trace, || simulate_with_marks(seed, scenario))
}

async fn live(world: &Arc<World>, rng: &mut Rng) -> Checked {
    let (run, mut founders) = (&world.run, world.ids());
    let late = founders.pop_if(|_| run.plan.joins_late);
    world.found(&founders).await?;
    match late {
        Some(late) => {
            run.notes().emptied.insert(late);
            world.restart_after(late, rng.below(run.plan.load_ms));
        }
        None => world.until_whole().await?,
    }

    let mut clients = start_clients(world, rng);
    clients.spawn(world.split_some(run.plan.splits, run.plan.load_ms));
    let reader = QueryReader::new(world, Kind::Kept, rng.chance(0.3), rng);
    let reader = tokio::spawn(reader.follow());
    faults::impair(world, rng);
    for _ in 0..run.plan.load_ms / STEP.as_millis() as u64 {
        sleep(STEP).await;
        run.recorder.check()?;
        if rng.chance(run.plan.fault_rate) {
            faults::inject(world, rng);
        }
    }
    world.heal();
    run.notes().cured = u64::MAX;
    sleep(CALM).await;

    run.notes().is_ending = true;
    world.database.behave([1; 2], 0.0);
    let finished = async { while clients.join_next().await.is_some() {} };
    let Ok(((), Ok(mut reader))) = timeout(RECOVERY, join(finished, reader)).await else {
        return violated("V: the clients do not finish");
    };
    world.until_whole().await?;
    sometimes!(lacks_a_replica(world), "seeds_with_remote_shards");
    world.eventually("removed replicas to stop", async || no_extra_replica(world)).await?;
    let truth = Truth::read(world, rng).await?;
    truth.check_query(&mut reader).await?;
    reader.close().await;
    truth.check_read_models().await
}

/// Fails while a node has not learned that it lost a replica, which may still have deleted events.
fn no_extra_replica(world: &World) -> Result<(), String> {
    let clusters: Vec<_> = world.clusters().collect();
    let replicas = |shard| clusters.iter().filter(|it| it.journal().has_replica(shard)).count();
    // Every member has shard 0.
    let extra = shard_map(world, world.shards()).shards().skip(1).find(|it| replicas(*it) > 3);
    extra.map_or(Ok(()), |shard| Err(format!("{shard} has an extra replica")))
}

/// Starts the writers and the operator, which run until the load ends.
fn start_clients(world: &Arc<World>, rng: &mut Rng) -> JoinSet<()> {
    let mut clients = JoinSet::new();
    for _ in 0..load::WRITERS {
        clients.spawn(load::write(world.clone(), rng.fork()));
    }
    clients.spawn(operator::give_orders(world.clone(), rng.fork()));
    clients.spawn(operator::tend_queues(world.clone(), rng.fork()));
    if let Some(release) = world.run.plan.upgrade {
        clients.spawn(operator::upgrade(world.clone(), release, rng.fork()));
    }
    clients
}

/// Returns whether a node has to read a shard from another node.
fn lacks_a_replica(world: &World) -> bool {
    world
        .clusters()
        .any(|cluster| !cluster.groups().group(ShardId(0)).voters.contains(&cluster.me()))
}
