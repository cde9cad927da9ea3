//! Deterministic simulation of clusters of complete nodes in one process: links, cluster formation
//! and membership changes, journal groups, entities and singletons. The code is what an application
//! runs; only the network, disks, clocks and entropy are simulated.
//!
//! A run forms a cluster, applies load while injecting faults, heals all faults, restarts every
//! node, and then compares what clients observed with what the nodes store. It checks that:
//!
//! - **A** and **L**: each operation took effect once, in an order consistent with what clients
//!   observed.
//! - **W**: singletons and locks are never held twice at once, and their fencing tokens increase.
//! - **C**: all nodes store the same data.
//! - **V**: everything becomes available again.
//! - **S**: there are no panics and no unexpected errors.
//! - The command counters balance.
//!
//! Read this module first, then the others from top to bottom. Each uses only those listed above
//! it:
//!
//! | module | contents |
//! |---|---|
//! | `account` | the entity of the main workload |
//! | `history` | client observations and their checks |
//! | `resource` | the shared resource that singletons use |
//! | `planted`, `extra`, `plan` | planted bugs that must be detected; the parameters of a seed |
//! | `world`, `life` | the machines and recorded state; the application that runs on them |
//! | `client_node` | an external client |
//! | `clients`, `deliveries`, `locks`, `transfers` | the workloads |
//! | `schedules`, `leading`, `barriers`, `balance`, `cycles` | workloads and checks that only some seeds run |
//! | `health` | health checks of members, groups and entities |
//! | `operator_actions` | operator actions: draining, restarting and pausing |
//! | `faults` | fault injection |
//! | `settle` | the final checks of a run |

mod account;
mod balance;
mod barriers;
mod client_node;
mod clients;
mod cycles;
mod deletions;
mod deliveries;
mod extra;
mod fault_kind;
mod faults;
mod health;
mod history;
mod leading;
mod life;
mod locks;
mod operator_actions;
mod plan;
mod planted;
mod records;
mod resource;
mod schedules;
mod settle;
mod transfers;
mod world;

use self::{
    clients::Client,
    deletions::DeletionWorkload,
    extra::{Cycle, Extra},
    locks::LockWorkload,
    plan::Plan,
    transfers::TransferWorkload,
    world::World,
};
use super::{
    rare,
    seed::{run_seed, simulate},
};
use crate::scenarios::prelude::*;

pub use planted::Planted;

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    run_seed("cluster", seed, planted, trace, || run_one(seed, planted, trace))
}

fn run_one(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    let scenario = async |mut rng: Rng| {
        let plan = draw_plan(seed, planted, &mut rng);
        let world = World::new(plan, planted, rng, trace, life::set_up);
        let checked = all(&world).await;
        let report = report(&world, checked);
        world.close().await;
        report
    };
    rare::with(seed, || simulate(seed, scenario))
}

fn draw_plan(seed: u64, bug: Option<Planted>, rng: &mut Rng) -> Plan {
    // A bug that needs no particular fault gets the plan of a run without a bug.
    let planted = bug.filter(|bug| !bug.needs().is_empty());
    let mut plan = Plan::draw(rng, planted);
    // Derived from the seed without using the generator, so that regression seeds keep their
    // behavior.
    plan.client_node = planted.is_none() && seed % 3 == 1;
    plan.extra = Extra::draw(seed, planted);
    if bug == Some(Planted::OutboxBlocksWork) {
        plan.extra.cycle = Some(Cycle::draw(seed));
    }
    if bug == Some(Planted::SplitLosesWakeups) {
        (plan.extra.splits, plan.deliveries) = (Some(seed), 2);
    }
    if planted.is_none() {
        plan.harden(seed);
    }
    if plan.extra.balanced {
        // If each node leads only one shard, no move can lower the maximum load.
        plan.shards += 3;
        // A rehearsal does not account for load-based leadership moves.
        plan.rehearsal = false;
    }
    plan
}

/// Performs the whole run and returns the number of calls checked at the end.
async fn all(world: &Arc<World>) -> u64 {
    world.log_step(90, || format!("{:?}", world.plan));
    for id in world.machines.nodes.keys().copied() {
        world.start(id, id == NodeId(1));
    }
    health::await_replicated(world).await;
    health::await_available(world).await;
    let mut workloads = Workloads::default();
    for n in 0..world.plan.clients {
        workloads.add(format!("client {n}"), Client::new(world).run());
    }
    for n in 0..world.plan.lock_clients {
        workloads.add(format!("lock client {n}"), LockWorkload::new(world).run());
    }
    for n in 0..world.plan.transfer_clients {
        workloads.add(format!("transfer client {n}"), TransferWorkload::new(world).run());
    }
    for n in 0..world.plan.deliveries {
        let client = deliveries::run(world.clone(), world.fork_rng());
        workloads.add(format!("delivery client {n}"), client);
    }
    if world.plan.deliveries > 0 {
        workloads.add("deletion client".to_owned(), DeletionWorkload::new(world).run());
    }
    for n in 0..world.plan.extra.callers {
        workloads.add(format!("leader client {n}"), leading::run(world.clone(), world.extra_rng()));
    }
    if world.plan.extra.parties > 0 {
        for n in 0..world.plan.extra.parties + world.plan.extra.more {
            let client = barriers::run(world.clone(), world.extra_rng());
            workloads.add(format!("barrier client {n}"), client);
        }
    }
    if let Some(cycle) = world.plan.extra.cycle {
        workloads.add("cycle client".to_owned(), cycles::run(world.clone(), cycle));
    }
    if world.plan.client_node {
        workloads.add("external client".to_owned(), client_node::run(world.clone()));
    }
    if let Some(seed) = world.plan.extra.splits {
        let world = world.clone();
        workloads.add("splits".to_owned(), async move {
            world.recorder.add("splits", split_some(world.clone(), seed, world.plan.load_ms).await);
        });
    }
    workloads.add("fault injector".to_owned(), faults::inject_faults(world.clone()));
    let load = Duration::from_millis(world.plan.load_ms);
    if timeout(load, world.recorder.until_violated()).await.is_ok() {
        return 0;
    }
    world.end();
    world.heal();
    let healed = world.clock_ms();
    if timeout(Duration::from_secs(30), workloads.ended()).await.is_err() {
        let left = workloads.left.values().map(String::as_str).collect::<Vec<_>>().join(", ");
        world.violated(format!("V: workload tasks never finished: {left}"));
    }
    for step in 0..9 {
        if world.recorder.is_violated() {
            return 0;
        }
        match step {
            0 => settle::serve_again(world).await,
            1 => {
                health::await_replicated(world).await;
                health::await_ready(world).await;
            }
            2 => {
                deliveries::settled(world).await;
                cycles::settled(world).await;
            }
            3 if world.plan.rehearsal => operator_actions::rehearse(world).await,
            3 => operator_actions::balanced(world).await,
            4 => leading::check_reachable(world).await,
            5 => barriers::work(world).await,
            6 => schedules::settled(world, healed).await,
            7 => balance::check(world).await,
            _ => match settle::compare(world).await {
                Ok(checked) => return checked,
                Err(what) => world.violated(what),
            },
        }
    }
    0
}

/// The concurrent tasks that act on a cluster.
#[derive(Default)]
struct Workloads {
    tasks: JoinSet<()>,
    /// Names of the tasks that have not finished.
    left: BTreeMap<tokio::task::Id, String>,
}

impl Workloads {
    fn add(&mut self, name: String, task: impl Future<Output = ()> + Send + 'static) {
        let id = self.tasks.spawn(task).id();
        self.left.insert(id, name);
    }

    async fn ended(&mut self) {
        while let Some(ended) = self.tasks.join_next_with_id().await {
            let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
            self.left.remove(&id);
        }
    }
}

fn report(world: &World, checked: u64) -> Report {
    let mut report = world.recorder.report();
    let history = &world.notes().history;
    report.acked = history.ops.iter().filter(|op| op.acked.is_some()).count() as u64;
    report.checked = checked;
    report.lives = u64::from(world.plan.nodes);
    report.fault("large_sectors", u64::from(world.plan.disk.sector_bytes > 512));
    report.fault("unordered_names", u64::from(world.plan.disk.unordered_names));
    let (transfers, done) = world.book.counts();
    report.counts.extend([
        ("transfers", transfers),
        ("transfers_done", done),
        ("ops", history.ops.len() as u64),
        ("looks", history.seen.len() as u64),
        ("singleton_runs", world.resource.runs()),
    ]);
    report.take_network_faults(&world.machines.net);
    report.trace ^= world.machines.net.trace_hash();
    world.machines.nodes.values().for_each(|place| report.take_disk(place.sim().disk()));
    report
}
