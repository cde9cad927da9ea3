//! Test scripts that run on both simulated nodes and real processes.
//!
//! A simulation explores thousands of interleavings, while real processes expose the behavior of
//! the operating system. A script that takes a [`Stage`] runs on both:
//!
//! ```no_run
//! use duractor::{AskError, NodeBuilder};
//! use duractor_testkit::{sim::{World, sim_test}, stage::{Processes, Stage, process_test}};
//! use std::time::Duration;
//! # use duractor::prelude::*;
//! # #[derive(Event)] struct Deposited { cents: u64 }
//! # #[derive(Command)] #[command(reply = u64)] struct Deposit { cents: u64 }
//! # struct Account;
//! # impl EventSourced for Account {
//! #     const KIND: &'static str = "account";
//! #     type State = u64;
//! #     type Event = Deposited;
//! #     type Commands = (Deposit,);
//! #     fn apply(state: &mut u64, event: &Deposited) { *state += event.cents; }
//! # }
//! # impl Handle<Deposit> for Account {
//! #     fn handle(&self, _: &u64, deposit: Deposit, _: &Context) -> Effect<Self, u64> {
//! #         Self::persist(Deposited { cents: deposit.cents }).reply(|cents| *cents)
//! #     }
//! # }
//!
//! fn app(node: NodeBuilder) -> NodeBuilder {
//!     node.register(Account)
//! }
//!
//! async fn an_account_outlives_its_node(stage: impl Stage) -> Result<(), AskError> {
//!     for node in 1..=3 {
//!         stage.ask::<Account, _>("alice", Deposit { cents: 5 }).await?;
//!         stage.kill(node).await;
//!         let cents = stage.ask::<Account, _>("alice", Deposit { cents: 5 }).await?;
//!         assert_eq!(cents, u64::from(node) * 10);
//!         stage.restart(node);
//!     }
//!     Ok(())
//! }
//!
//! #[sim_test(|node, _: &World| app(node), nodes = 3, seeds = 100)]
//! async fn simulated(world: World) -> Result<(), AskError> {
//!     an_account_outlives_its_node(world).await
//! }
//!
//! #[process_test(app, nodes = 3)]
//! async fn on_processes(processes: Processes) -> Result<(), AskError> {
//!     an_account_outlives_its_node(processes).await
//! }
//! # fn main() {}
//! ```
//!
//! | module | contents |
//! |---|---|
//! | this one | the operations available to a script |
//! | `processes` | real nodes, each a process of the test binary |

mod processes;

use std::{future::Future, time::Duration};

use duractor::{AskError, Command, Handle};
pub use duractor_testkit_derive::process_test;

pub use self::processes::{OnProcesses, Processes};
use crate::sim::World;

/// The operations available to a test script, wherever its nodes run. Nodes are numbered from 1,
/// and all of them are up when a script starts.
///
/// [`World`] and [`Processes`] implement this trait. Operations that only one of them supports,
/// such as filling a disk, are methods of that type.
pub trait Stage: Clone + Send + Sync + 'static {
    /// Returns the number of nodes, including those that are down.
    fn nodes(&self) -> u32;

    /// Sends a command to an entity, retrying with the same request id for up to 20 s until the
    /// outcome is known.
    ///
    /// [`Processes`] does not know the entity's settings, so an entity without deduplication
    /// ([`dedup_count`](duractor::EntitySettings::dedup_count) is 0) may execute a command twice
    /// there.
    ///
    /// # Errors
    ///
    /// Returns the last attempt's error. An earlier attempt may have taken effect.
    fn ask<E: Handle<C>, C: Command>(
        &self,
        key: &str,
        command: C,
    ) -> impl Future<Output = Result<C::Reply, AskError>> + Send;

    /// Waits for `time` while the cluster runs.
    fn advance(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// Waits until a condition is true, and fails the test if that takes longer than `within`. Use
    /// it in the script itself, not in [spawned](Self::spawn) tasks.
    fn until(
        &self,
        what: &str,
        within: Duration,
        is: impl AsyncFnMut() -> bool,
    ) -> impl Future<Output = ()>;

    /// Spawns a background task. It must finish within one minute after the script returns.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Spawns `count` concurrent clients, each of which calls `client` repeatedly until the script
    /// ends. Each receives its number, starting from 0.
    fn clients<F: Future<Output = ()> + Send + 'static>(
        &self,
        count: usize,
        client: impl Fn(Self, usize) -> F + Send + Sync + 'static,
    );

    /// Kills a node's process. Data that it wrote survives.
    fn kill(&self, node: u32) -> impl Future<Output = ()> + Send;

    /// Shuts a node down gracefully.
    fn shut_down(&self, node: u32) -> impl Future<Output = ()> + Send;

    /// Starts a node that is down, without waiting for it to come up.
    fn restart(&self, node: u32);

    /// Blocks traffic from one node to another in one direction, until [`heal`](Self::heal).
    fn cut(&self, from: u32, to: u32);

    /// Blocks traffic between two sets of nodes in both directions, until [`heal`](Self::heal).
    fn partition(&self, one: &[u32], other: &[u32]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cut(a, b);
            self.cut(b, a);
        }
    }

    /// Pauses a node for `time`.
    fn freeze(&self, node: u32, time: Duration);

    /// Clears all network faults and freezes. Nodes that are down stay down.
    fn heal(&self);
}

impl Stage for World {
    fn nodes(&self) -> u32 {
        self.nodes()
    }

    fn ask<E: Handle<C>, C: Command>(
        &self,
        key: &str,
        command: C,
    ) -> impl Future<Output = Result<C::Reply, AskError>> + Send {
        let entity = self.entity::<E>(key);
        async move { entity.ask(command).await }
    }

    fn advance(&self, time: Duration) -> impl Future<Output = ()> + Send {
        self.advance(time)
    }

    fn until(
        &self,
        what: &str,
        within: Duration,
        is: impl AsyncFnMut() -> bool,
    ) -> impl Future<Output = ()> {
        self.until(what, within, is)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(task);
    }

    fn clients<F: Future<Output = ()> + Send + 'static>(
        &self,
        count: usize,
        client: impl Fn(Self, usize) -> F + Send + Sync + 'static,
    ) {
        self.clients(count, client);
    }

    async fn kill(&self, node: u32) {
        self.kill(node);
    }

    fn shut_down(&self, node: u32) -> impl Future<Output = ()> + Send {
        self.shut_down(node)
    }

    fn restart(&self, node: u32) {
        self.restart(node);
    }

    fn cut(&self, from: u32, to: u32) {
        self.cut(from, to);
    }

    fn partition(&self, one: &[u32], other: &[u32]) {
        self.partition(one, other);
    }

    fn freeze(&self, node: u32, time: Duration) {
        self.freeze(node, time);
    }

    fn heal(&self) {
        self.heal();
    }
}
