//! Configuration of a simulation test.

use std::{
    collections::BTreeSet, fmt::Display, future::Future, ops::Range, sync::Arc, time::Duration,
};

use duractor::NodeBuilder;

use super::world::{Check, Invariant, Setup, World};
use crate::simulator::network::NetConfig;

/// Default virtual time limit of a test, about 100 times what tests need. Simulating an idle
/// cluster for this long takes at most a few minutes even in an unoptimized build, so a stuck test
/// still reports its seed.
const ENDS_WITHIN: Duration = Duration::from_secs(600);

/// A simulation test: a cluster of nodes that run an application, a script, and the final checks.
///
/// The [`sim_test`](crate::sim::sim_test) attribute builds one from a function. Use this type
/// directly for options that the attribute does not offer.
///
/// # Examples
///
/// ```
/// use duractor_testkit::sim::{Sim, World};
///
/// let sim = Sim::new(|node, _: &World| node).nodes(3).shards(2);
/// let outcome = sim.run(17, async |world: World| {
///     world.crash(1);
///     world.advance(std::time::Duration::from_secs(1)).await;
///     world.restart(1);
/// });
/// assert_eq!(outcome.violation, None);
/// ```
#[derive(Clone)]
pub struct Sim {
    pub(super) setup: Setup,
    pub(super) seeds: Range<u64>,
    pub(super) threads: Option<usize>,
}

impl Sim {
    /// Creates a test of an application. `app` registers the application with each node every time
    /// the node starts. Defaults to three nodes, three shards and 100 seeds.
    pub fn new(app: impl Fn(NodeBuilder, &World) -> NodeBuilder + Send + Sync + 'static) -> Self {
        let setup = Setup {
            app: Arc::new(app),
            nodes: 3,
            shards: 3,
            zones: 0,
            net: NetConfig::default(),
            config: Vec::new(),
            invariants: Vec::new(),
            always: Vec::new(),
            without: BTreeSet::new(),
            ends_within: ENDS_WITHIN,
            replays: true,
        };
        Self { setup, seeds: 0..100, threads: None }
    }

    /// Sets the number of nodes: 1, or at least 3.
    #[must_use]
    pub fn nodes(mut self, nodes: u32) -> Self {
        self.setup.nodes = nodes;
        self
    }

    /// Sets the number of shards.
    #[must_use]
    pub fn shards(mut self, shards: u16) -> Self {
        self.setup.shards = shards;
        self
    }

    /// Assigns the nodes to this many zones in turn: with three, nodes 1, 4 and 7 share a zone. By
    /// default, no node has a zone.
    #[must_use]
    pub fn zones(mut self, zones: u32) -> Self {
        self.setup.zones = zones;
        self
    }

    /// Configures the simulated network.
    #[must_use]
    pub fn network(mut self, net: NetConfig) -> Self {
        self.setup.net = net;
        self
    }

    /// Sets a configuration key on every node, as in the configuration file:
    /// `("timing.election_min_ms", "300")`. With the `backup` feature, any `witness.url` names a
    /// witness in memory.
    #[must_use]
    pub fn config(mut self, key: &'static str, value: impl Display) -> Self {
        self.setup.config.push((key, value.to_string()));
        self
    }

    /// Sets the number of seeds to run, starting from 0.
    #[must_use]
    pub fn seeds(self, seeds: u64) -> Self {
        self.seed_range(0..seeds)
    }

    /// Sets the range of seeds to run.
    #[must_use]
    pub fn seed_range(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets the number of threads that run seeds. Defaults to one per core. Each run is
    /// single-threaded.
    #[must_use]
    pub fn threads(mut self, threads: usize) -> Self {
        self.threads = Some(threads);
        self
    }

    /// Disables a check.
    #[must_use]
    pub fn without(mut self, check: Check) -> Self {
        self.setup.without.insert(check);
        self
    }

    /// Keeps the functions of workflows suspended between events, as a node does, instead of
    /// replaying them at every event. This is faster for runs with thousands of steps, but hides
    /// most nondeterminism.
    #[must_use]
    pub fn cache_workflows(mut self) -> Self {
        self.setup.replays = false;
        self
    }

    /// Sets the virtual time limit of the script, and of each invariant. Defaults to ten minutes.
    /// Exceeding it is a violation, because the code may be waiting for something that never
    /// happens.
    #[must_use]
    pub fn ends_within(mut self, time: Duration) -> Self {
        self.setup.ends_within = time;
        self
    }

    /// Adds an application invariant that is checked at the end of each run, once all faults are
    /// healed and every node is serving.
    ///
    /// The invariant can send commands and inspect every node. If it fails, it is retried for up to
    /// 30 s of virtual time, because deliveries between entities may still be in flight. Its last
    /// error is then reported as the violation. A panic is a violation immediately.
    #[must_use]
    pub fn invariant<F: Future<Output = Result<(), String>> + Send + 'static>(
        mut self,
        name: &str,
        holds: impl Fn(World) -> F + Send + Sync + 'static,
    ) -> Self {
        let holds: Invariant = Arc::new(move |world| Box::pin(holds(world)));
        self.setup.invariants.push((name.to_owned(), holds));
        self
    }

    /// Adds an invariant that must hold throughout the run.
    ///
    /// It is checked every 100 ms of virtual time while the script runs, even while nodes are down
    /// or partitioned, and once more after the script ends. An error is a violation immediately, so
    /// the invariant must return `Ok` if entities are merely unavailable. For a property that holds
    /// only at the end, use [`invariant`](Self::invariant).
    ///
    /// # Examples
    ///
    /// ```
    /// use duractor_testkit::sim::{Sim, World};
    ///
    /// let sim = Sim::new(|node, _: &World| node).always("one node is up", |world: World| async move {
    ///     let up = (1..=world.nodes()).any(|node| world.is_up(node));
    ///     if up { Ok(()) } else { Err("all are down".to_owned()) }
    /// });
    /// sim.run(7, async |world: World| world.crash(1)).passed();
    /// ```
    #[must_use]
    pub fn always<F: Future<Output = Result<(), String>> + Send + 'static>(
        mut self,
        name: &str,
        holds: impl Fn(World) -> F + Send + Sync + 'static,
    ) -> Self {
        let holds: Invariant = Arc::new(move |world| Box::pin(holds(world)));
        self.setup.always.push((name.to_owned(), holds));
        self
    }
}

/// A test's return type: `()`, or a `Result` whose error is a violation.
pub trait Passes {
    /// Returns the failure message, if any.
    #[doc(hidden)]
    fn wrong(self) -> Option<String>;
}

impl Passes for () {
    fn wrong(self) -> Option<String> {
        None
    }
}

impl<E: Display> Passes for Result<(), E> {
    fn wrong(self) -> Option<String> {
        self.err().map(|error| error.to_string())
    }
}
