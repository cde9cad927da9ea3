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
//! | [`network`](crate::simulator::network) | a simulated `Transport` |
//! | [`history`] | the clients' observations, as plain data |
//! | [`checks`] | invariant checks on a history and the replicas |
//! | `faults` | fault injection, for journal-only nodes and complete ones |
//! | `plan` | a seed's configuration and faults |
//! | `planted` | bugs that the simulation must find |
//! | `subject` | the journal under test |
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
mod subject;
mod tails;
mod world;

use std::{sync::Arc, time::Duration};

use duractor_journal::EntityId;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use self::{clients::Client, history::History, plan::Plan, subject::Open, world::World};
use crate::{
    scenarios::{
        rare,
        storage::{Report, Violation},
    },
    simulator::{
        disk::SimDisk,
        env::paused_runtime,
        report::{Checked, watched},
        rng::Rng,
        watchdog::watch_seed,
    },
};

pub use crate::simulator::network;
pub use planted::{Defect, Planted};

/// Runs one seed. If `trace` is set, prints every step to standard error.
#[must_use]
pub fn run(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    let _watched = watch_seed("journal", seed, planted.map(Planted::name), trace);
    rare::with(seed, || run_with(&subject::real(), seed, (planted, None), trace))
}

/// Like [`run`], with a defect instead of a [`Planted`] bug.
#[must_use]
pub fn run_with_defect(seed: u64, defect: Defect, trace: bool) -> Report {
    let _watched = watch_seed("journal", seed, Some(defect.name()), trace);
    rare::with(seed, || run_with(&subject::real(), seed, (None, Some(defect)), trace))
}

fn run_with(
    open: &Open,
    seed: u64,
    (planted, defect): (Option<Planted>, Option<Defect>),
    trace: bool,
) -> Report {
    planted::plant(planted);
    planted::plant_defect(defect);
    let report = watched(|report| {
        let mut rng = Rng::new(seed);
        let plan = match defect {
            Some(defect) => Plan::draw_with(&mut rng, None, defect.needs()),
            None => Plan::draw(&mut rng, planted),
        };
        let runtime = paused_runtime()?;
        let local = async {
            let history = History::new(plan.log.shards, entities(&plan, &mut rng));
            let world =
                World::new(plan, planted, open.clone(), (rng, trace), history, owner::start);
            let checked = all(&world).await;
            fill_report(&world, report, checked)
        };
        runtime.block_on(local)
    });
    planted::plant(None);
    planted::plant_defect(None);
    report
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
    let over = async {
        world.over.notified().await;
    };
    if timeout(load, over).await.is_ok() {
        return 0;
    }
    world.ending.store(true, std::sync::atomic::Ordering::Relaxed);
    settle::heal(world);
    // Operations in flight finish on their own, because no new ones are started.
    let changed = timeout(Duration::from_secs(30), changed);
    match changed.await {
        Ok(Ok(changed)) => members = changed,
        _ => world.violated("V: a membership change never completed"),
    }
    sleep(Duration::from_millis(5)).await;
    for step in 0..3 {
        if world.notes().violation.is_some() {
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

fn fill_report(world: &World, report: &mut Report, checked: u64) -> Checked {
    let disks: Vec<_> = world.nodes.values().map(|node| node.sim()).collect();
    let mut notes = world.notes();
    report.acked = notes.history.acked();
    report.checked = checked + notes.history.reads.len() as u64;
    report.lives = u64::from(world.plan.nodes);
    notes.faults.iter().for_each(|(kind, count)| report.fault(kind, *count));
    let net = world.net.counts();
    for (kind, count) in [
        ("frames_lost", net.lost),
        ("frames_doubled", net.duplicated),
        ("sessions_lost", net.sessions_lost),
        ("window_full", net.full),
    ] {
        report.fault(kind, count);
    }
    let rejected = notes.history.requests.iter().filter(|r| clients::rejected(r)).count();
    for (what, count) in [
        ("requests", notes.history.requests.len()),
        ("requests_refused", rejected),
        ("reads", notes.history.reads.len()),
        ("claims", notes.history.claims.len()),
    ] {
        *report.counts.entry(what).or_default() += count as u64;
    }
    disks.iter().for_each(|sim| report.take_faults(sim.disk()));
    let disk = |sum: u64, disk: &SimDisk| crate::simulator::rng::mix(sum ^ disk.trace_hash());
    report.trace = disks
        .iter()
        .fold(notes.trace.hash ^ world.net.trace_hash(), |sum, sim| disk(sum, sim.disk()));
    match notes.violation.take() {
        Some(what) => Err(Violation(what)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
