//! Deterministic simulation testing for applications. A cluster of complete nodes runs in one
//! process, driven by one seed, while machines crash, the network partitions and disks stall.
//!
//! ```
//! use duractor::{Command, Context, Effect, Event, EventSourced, Handle, NodeBuilder, Persist};
//! use duractor_testkit::sim::{Nemesis, World, sim_test};
//! use std::time::Duration;
//! # #[derive(Event)] enum Moved { Deposited { cents: u64 } }
//! # #[derive(Command)] #[command(reply = u64)] struct Deposit { cents: u64 }
//! # struct Account;
//! # impl EventSourced for Account {
//! #     const KIND: &'static str = "account";
//! #     type State = u64;
//! #     type Event = Moved;
//! #     type Commands = (Deposit,);
//! #     fn apply(state: &mut u64, event: &Moved) { let Moved::Deposited { cents } = event; *state += cents; }
//! # }
//! # impl Handle<Deposit> for Account {
//! #     fn handle(&self, _: &u64, deposit: Deposit, _: &Context) -> Effect<Self, u64> {
//! #         Self::persist(Moved::Deposited { cents: deposit.cents }).reply(|cents| *cents)
//! #     }
//! # }
//!
//! fn app(node: NodeBuilder, _: &World) -> NodeBuilder {
//!     node.register(Account)
//! }
//!
//! #[sim_test(app, nodes = 3, seeds = 5)]
//! async fn no_deposit_is_lost(world: World) {
//!     world.clients(3, |world, client| async move {
//!         let key = if client == 0 { "alice" } else { "bob" };
//!         // The final checks verify the outcome, whether it is a reply or an error.
//!         let _ = world.ask::<Account, _>(key, Deposit { cents: 5 }).await;
//!     });
//!     world.nemesis(Nemesis::default());
//!     world.partition(&[1], &[2, 3]);
//!     world.advance(Duration::from_secs(2)).await;
//!     world.heal();
//!     world.crash(2);
//!     world.advance(Duration::from_secs(1)).await;
//! }
//! # fn main() { no_deposit_is_lost() }
//! ```
//!
//! # What is simulated
//!
//! The nodes run the production code. Only the network and each node's disk, clock and entropy are
//! simulated, and they are derived from the seed. Time is virtual. A seed therefore produces the
//! same run every time on any machine, in about 0.1 to 0.2 seconds.
//!
//! Anything that bypasses these injected dependencies is not derived from the seed: the system
//! clock, other random number generators, threads, sockets and files. Handlers should get the time
//! from [`Context::now`](duractor::Context::now), and external systems should be modeled as an
//! [`Endpoint`].
//!
//! # What is checked
//!
//! The test's script drives the scenario and can make its own assertions. When it returns, the
//! clients stop and all faults are healed. In half of the seeds, every node then loses power once
//! more. Finally, each [`Check`] and each of the test's [`invariant`](Sim::invariant)s is checked.
//! Invariants added with [`always`](Sim::always) are checked while the script runs.
//!
//! Workflows are replayed at every event, which exposes functions that are not deterministic. At the
//! end, every run is recovered, and must not be quarantined unless the test
//! [allows it](World::allow_quarantine).
//!
//! # When a seed fails
//!
//! The failure message contains the violation, the journal of the affected entity, a minimized set
//! of [`Nemesis`] faults that still causes it, the end of the trace, and a command that replays it:
//! `SIM_SEED=17 SIM_FAULTS=3,7 cargo test no_deposit_is_lost`. Set `RUST_LOG` to see the nodes'
//! logs during the replay.
//!
//! # Implementation
//!
//! Each module uses only those listed above it, except that `world` has entry points into `ask` and
//! `nemesis`:
//!
//! | module | contents |
//! |---|---|
//! | `logs` | node logs for a replayed seed |
//! | `notes` | a run's logical clock and generator; coverage marks |
//! | `excerpt` | the part of a trace that a report shows |
//! | `archivers` | the continuous backup of a run |
//! | `sweep` | the linearizability check of commands against a journal |
//! | `history` | a journal's states, and the location of each command in it |
//! | `subject` | the commands sent to an entity, and its journal |
//! | `world`, `ask` | a run's nodes and the test's controls; sending commands |
//! | `transaction` | transactions over several entities |
//! | `disks`, `nemesis` | disk faults; random fault injection |
//! | `outside`, `mock`, `broker` | external systems; faults of activities; a message broker |
//! | `skip`, `upgrade` | skipping idle time; rolling upgrades |
//! | `settle`, `formed` | the final checks; the initial cluster state |
//! | `workflows` | the final check that no workflow is quarantined |
//! | `backup` | backups and restores |
//! | `thread` | a thread per run, with seeded random numbers |
//! | `run`, `seeds` | one run; many runs and failure reports |
//! | `builder` | test configuration |

#[cfg(feature = "backup")]
mod archivers;
mod ask;
#[cfg(feature = "backup")]
mod backup;
mod broker;
mod builder;
mod disks;
mod excerpt;
mod fault;
mod formed;
mod history;
mod logs;
mod mock;
mod nemesis;
mod notes;
mod outside;
pub(crate) mod run;
mod seeds;
mod settle;
mod skip;
mod subject;
mod sweep;
mod thread;
mod transaction;
mod upgrade;
mod workflows;
mod world;

pub use duractor_testkit_derive::sim_test;

#[cfg(feature = "backup")]
pub use self::backup::SimBackup;
pub use self::{
    ask::SimEntity,
    broker::SimBroker,
    builder::{Passes, Sim},
    fault::{Fault, InjectedFault},
    nemesis::Nemesis,
    outside::{CallFailed, Endpoint, Unreliable},
    run::Outcome,
    transaction::SimTransaction,
    world::{Check, World},
};

/// Returns a test's name for `cargo test`: its path without the crate name.
#[doc(hidden)]
#[must_use]
pub fn test_name(path: &str) -> &str {
    path.split_once("::").map_or(path, |(_, rest)| rest)
}
