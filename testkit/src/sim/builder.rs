//! What a simulated test is about.

use std::{
    collections::BTreeSet, fmt::Display, future::Future, ops::Range, sync::Arc, time::Duration,
};

use duractor::NodeBuilder;

use super::world::{Check, Invariant, Setup, World};
use crate::simulator::network::NetConfig;

/// A simulated test: a cluster of nodes that run an application, a script, and what must hold in the end.
///
/// [`sim_test`](crate::sim::sim_test) makes one of a function; this is for what that does not offer.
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
    /// A test of this application: what it registers on each node, at each of its starts. Three nodes, three
    /// shards and 100 seeds unless told otherwise.
    pub fn new(app: impl Fn(NodeBuilder, &World) -> NodeBuilder + Send + Sync + 'static) -> Self {
        let setup = Setup {
            app: Arc::new(app),
            nodes: 3,
            shards: 3,
            net: NetConfig::default(),
            config: Vec::new(),
            invariants: Vec::new(),
            always: Vec::new(),
            without: BTreeSet::new(),
            ends_within: ENDS_WITHIN,
        };
        Self { setup, seeds: 0..100, threads: None }
    }

    /// How many nodes; 1, or 3 and more.
    #[must_use]
    pub fn nodes(mut self, nodes: u32) -> Self {
        self.setup.nodes = nodes;
        self
    }

    /// How many shards.
    #[must_use]
    pub fn shards(mut self, shards: u16) -> Self {
        self.setup.shards = shards;
        self
    }

    /// How the network is.
    #[must_use]
    pub fn network(mut self, net: NetConfig) -> Self {
        self.setup.net = net;
        self
    }

    /// A key of every node's configuration, as in its file: `("timing.election_min_ms", "300")`.
    #[must_use]
    pub fn config(mut self, key: &'static str, value: impl Display) -> Self {
        self.setup.config.push((key, value.to_string()));
        self
    }

    /// So many seeds, from 0.
    #[must_use]
    pub fn seeds(self, seeds: u64) -> Self {
        self.seed_range(0..seeds)
    }

    /// These seeds.
    #[must_use]
    pub fn seed_range(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Runs on so many threads; one for each core unless set. A run is always on one.
    #[must_use]
    pub fn threads(mut self, threads: usize) -> Self {
        self.threads = Some(threads);
        self
    }

    /// Leaves a check out.
    #[must_use]
    pub fn without(mut self, check: Check) -> Self {
        self.setup.without.insert(check);
        self
    }

    /// How much virtual time the test itself may take, and each invariant; ten minutes unless set. One that takes
    /// longer is a violation: it may wait for what never comes.
    #[must_use]
    pub fn ends_within(mut self, time: Duration) -> Self {
        self.setup.ends_within = time;
        self
    }

    /// An invariant of the application: looked at in the end of each run, when everything is healed and every
    /// node serves. It may ask entities, and look at every node. Where it does not hold, it is looked at
    /// again for up to 30 s of virtual time, as what entities deliver to each other may be on its way; its
    /// last error is the violation. A panic is one at once.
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

    /// An invariant that must hold all the time: looked at every 100 ms of virtual time while the test runs,
    /// also while nodes are down or cut off, and once more when it has ended. An error is a violation at once,
    /// so where entities do not answer it is for this to say that nothing is wrong. What holds only in the end
    /// is an [`invariant`](Self::invariant).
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

/// What a test may return: nothing, or a result whose error is a violation.
pub trait Passes {
    /// What is wrong, if anything is.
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
