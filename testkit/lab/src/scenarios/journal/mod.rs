//! Deterministic simulation of journal groups on several nodes, in one process and from one seed,
//! with lossy and slow networks, power failures, clock jumps and membership changes.
//!
//! A run starts with a load phase, in which clients write and read while faults are injected. Then
//! all faults are healed, every node is restarted, and every shard must be available again within
//! ten seconds of virtual time (invariant **V**). Finally, the history of all calls and the
//! contents of all replicas are checked (**A**, **W**, **L** and **C**). Invariant **S** is checked
//! throughout: there must be no panic and no unexpected error.
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | [`history`] | the clients' observations, as plain data |
//! | [`checks`] | invariant checks on a history and the replicas |
//! | `faults` | fault injection, for journal-only nodes and complete ones |
//! | `plan` | a seed's configuration and faults |
//! | `planted` | bugs that the simulation must find |
//! | `world`, `owner` | the nodes; the shard writers on each node |
//! | `clients` | the workload |
//! | `tails` | torn and corrupted log tails |
//! | `faults`, `members` | fault scheduling; membership changes |
//! | `settle` | the final phase of a run |

pub mod checks;
mod clients;
mod fault_kind;
mod faults;
pub mod history;
mod members;
mod owner;
mod owners;
mod plan;
mod planted;
mod settle;
mod tails;
mod world;

use self::{clients::Client, history::History, plan::Plan, world::World};
use super::{
    rare,
    seed::{run_seed, simulate},
};
use crate::scenarios::prelude::*;

pub use planted::Planted;

/// Runs one seed. If `trace` is set, prints every step to standard error.
#[must_use]
pub fn run(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    run_seed("journal", seed, planted, trace, || run_one(seed, planted, trace))
}

fn run_one(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    let scenario = async |mut rng: Rng| {
        let plan = Plan::draw(&mut rng, planted);
        let history = History::new(plan.log.shards, entities(&plan, &mut rng));
        let world = World::new(plan, planted, rng, trace, history, owner::start);
        let checked = all(&world).await;
        report(&world, checked)
    };
    rare::with(seed, || simulate(seed, scenario))
}

/// Returns the workload's entities, followed by one probe entity per shard for availability checks.
fn entities(plan: &Plan, rng: &mut Rng) -> Vec<EntityId> {
    let count = plan.shared_entities + plan.single_entities + 1;
    let load = (0..count).filter_map(|n| EntityId::new("account", &n.to_string()).ok());
    let mut ids: Vec<_> = load.collect();
    // Vary which entities are hot from seed to seed.
    ids.rotate_left(rng.index(count));
    for shard in 0..plan.log.shards {
        let mut probes = (0..).filter_map(|n| EntityId::new("probe", &n.to_string()).ok());
        ids.extend(probes.find(|id| id.shard(plan.log.shards).0 == shard));
    }
    ids
}

/// Performs the whole run and returns the number of records compared at the end.
async fn all(world: &Arc<World>) -> u64 {
    world.log_step(90, || format!("{:?}", world.plan));
    for id in world.nodes.keys().copied() {
        world.start(id).await;
    }
    let mut members = members::initialize(world).await;
    // Wait before injecting faults: a group whose first entry is on only one disk would be lost
    // with it.
    settle::all_serve(world).await;
    let mut tasks = JoinSet::new();
    load(world, &mut tasks);
    let (done, changed) = tokio::sync::oneshot::channel();
    let (here, before) = (world.clone(), members.clone());
    tasks.spawn(async move { drop(done.send(members::change(here, before).await)) });
    let load = Duration::from_millis(world.plan.load_ms);
    if timeout(load, world.recorder.until_violated()).await.is_ok() {
        return 0;
    }
    world.ending.store(true, Ordering::Relaxed);
    settle::heal(world);
    // Operations in flight finish on their own, because no new ones are started.
    let changed = timeout(Duration::from_secs(30), changed);
    match changed.await {
        Ok(Ok(changed)) => members = changed,
        _ => world.violated("V: a membership change never completed"),
    }
    sleep(Duration::from_millis(5)).await;
    for step in 0..3 {
        if world.recorder.is_violated() {
            return 0;
        }
        match step {
            0 => settle::serve_again(world).await,
            1 => {
                let repaired = settle::repair(world, &mut members);
                if timeout(Duration::from_secs(30), repaired).await.is_err() {
                    world.violated("V: a lost disk was never replaced");
                }
            }
            _ => {
                let compared = settle::compare(world, &members);
                match timeout(Duration::from_secs(60), compared).await {
                    Ok(compared) => return compared,
                    Err(_) => world.violated("V: the replicas never converged"),
                }
            }
        }
    }
    0
}

fn load(world: &Arc<World>, tasks: &mut JoinSet<()>) {
    let (shared, single) = (world.plan.shared_entities, world.plan.single_entities);
    for _ in 0..world.plan.clients {
        tasks.spawn(Client::new(world).write());
    }
    for entity in shared..shared + single {
        tasks.spawn(Client::new(world).write_as_sole_writer(entity));
    }
    for _ in 0..world.plan.readers {
        tasks.spawn(Client::new(world).read());
    }
    tasks.spawn(Client::new(world).write_lossy(shared + single));
    tasks.spawn(faults::inject_faults(world.clone()));
}

fn report(world: &World, checked: u64) -> Report {
    let mut report = world.recorder.report();
    let history = &world.notes().history;
    report.acked = history.acked();
    report.checked = checked + history.reads.len() as u64;
    report.lives = u64::from(world.plan.nodes);
    let rejected = history.requests.iter().filter(|r| r.is_rejected()).count();
    report.counts.extend([
        ("requests", history.requests.len() as u64),
        ("requests_refused", rejected as u64),
        ("reads", history.reads.len() as u64),
        ("claims", history.claims.len() as u64),
    ]);
    report.take_network_faults(&world.net);
    report.trace ^= world.net.trace_hash();
    world.nodes.values().for_each(|node| report.take_disk(node.sim().disk()));
    report
}

#[cfg(test)]
mod tests;
