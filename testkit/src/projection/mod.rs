//! A test kit for projections. It checks that the given events produce the same read model whatever
//! happens to the workers.
//!
//! The projection runs on a real node, with an in-memory journal and virtual time. It first
//! receives each event exactly once. Then, for each seed, a new instance receives the events in
//! different chunks, with the shards in a different order, and with the faults that occur in a
//! cluster: a worker is dropped in the middle of a chunk, dies before its position is saved, or
//! writes late after being deposed. Every run must produce the same read model.
//!
//! ```
//! # use duractor::prelude::*;
//! use duractor::{Chunk, Projection, Seq, BoxError, Singleton};
//! use duractor_testkit::ProjectionTestKit;
//! use std::{collections::BTreeMap, sync::Mutex};
//! # #[derive(Event)] struct Deposited { cents: u64 }
//! # #[derive(Command)] #[command(reply = ())] struct Deposit { cents: u64 }
//! # struct Account;
//! # impl EventSourced for Account {
//! #     const KIND: &'static str = "account";
//! #     type State = u64;
//! #     type Event = Deposited;
//! #     type Commands = (Deposit,);
//! #     fn apply(cents: &mut u64, event: &Deposited) { *cents += event.cents; }
//! # }
//! # impl Handle<Deposit> for Account {
//! #     fn handle(&self, _: &u64, Deposit { cents }: Deposit, _: &Context) -> Effect<Self, ()> {
//! #         Self::persist(Deposited { cents }).no_reply()
//! #     }
//! # }
//!
//! /// The newest deposit of each account.
//! #[derive(Default)]
//! struct Latest(Mutex<BTreeMap<String, (Seq, u64)>>);
//!
//! impl Projection for Latest {
//!     const NAME: &'static str = "latest";
//!     type Entity = Account;
//!
//!     async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), BoxError> {
//!         let mut rows = self.0.lock().unwrap();
//!         for one in chunk.events {
//!             let row = rows.entry(one.key).or_default();
//!             *row = (*row).max((one.seq, one.event.cents));
//!         }
//!         Ok(())
//!     }
//! }
//!
//! let latest = ProjectionTestKit::new(Account, Latest::default)
//!     .given("alice", [Deposited { cents: 5 }, Deposited { cents: 7 }])
//!     .given("bob", [Deposited { cents: 1 }])
//!     .run(async |latest, _node| latest.0.lock().unwrap().clone());
//! assert_eq!((latest["alice"].1, latest["bob"].1), (7, 1));
//! ```
//!
//! [`ProjectionTestKit::of_sink`] tests a sink, such as the embedded read model, in the same way.
//!
//! Because time is virtual, the read model must live in memory, in a library that does not wait on
//! sockets, or in entities.

mod faulty;
mod sink;

use std::{collections::BTreeSet, fmt::Debug, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{
    __private::allow_missing_activities,
    BoxError, EntityId, Env, Event, EventSourced, Journal, Node, NodeBuilder, Projection,
    projection::{ProjectionError, ProjectionSpec, Sink},
    testing::register_shared,
};
use duractor_journal::{AppendBatch, Limits, MemoryJournal, NewEvent};
use duractor_snapshot::MemorySnapshots;
use tokio::runtime::Handle;

pub use self::sink::SinkModel;
use self::{
    faulty::{Faults, FaultyProjection, SharedFaults},
    sink::FaultySink,
};
use crate::{
    entity::{Register, registers, stored},
    simulator::{env::run_sim, rng::Rng, watchdog::watch},
};

/// Enough shards to spread the entities of a small test over several.
const SHARDS: u16 = 4;
/// Virtual time allowed for projecting the given events: about 30 attempts of a worker.
const PROJECTION_TIMEOUT: Duration = Duration::from_secs(300);

/// Registers a new instance of a projection with its faults. Returns its name and read model too.
type Make<P> = dyn Fn(NodeBuilder, SharedFaults) -> (NodeBuilder, &'static str, Arc<P>);

/// A test harness for a projection in a plain `#[test]`. See the [module documentation](self).
#[must_use = "the test kit does nothing until `run` is called"]
pub struct ProjectionTestKit<P: Projection> {
    entity: Arc<P::Entity>,
    make: Box<Make<P>>,
    others: Vec<Register>,
    /// The given events with their entities' kinds and keys, in commit order.
    given: Vec<(&'static str, String, NewEvent)>,
    seeds: u64,
}

impl<E: EventSourced, M: Send + Sync + 'static> ProjectionTestKit<SinkModel<E, M>> {
    /// Creates a test kit for a projection into a [`Sink`]. Each call to `make` must return the
    /// projection with a new, empty sink, and a handle through which [`run`](Self::run) reads it.
    ///
    /// Events that the projection [parks](duractor::projection::FailurePolicy::Park) count as
    /// processed. The guide to read models has an example.
    pub fn of_sink<V: Send + 'static, S: Sink<V>>(
        entity: E,
        make: impl Fn() -> (ProjectionSpec<V, S>, M) + 'static,
    ) -> Self {
        let make = move |node: NodeBuilder, faults| {
            let (spec, model) = make();
            let name = spec.name();
            let node = node.project(spec.map_sink(|sink| FaultySink::new(sink, faults)));
            (node, name, Arc::new(SinkModel(model, PhantomData)))
        };
        Self::of(entity, Box::new(make))
    }
}

impl<P: Projection> ProjectionTestKit<P> {
    /// Creates a test kit. Each call to `make` must return a projection with its own empty read
    /// model.
    pub fn new(entity: P::Entity, make: impl Fn() -> P + 'static) -> Self {
        let make = move |node: NodeBuilder, faults| {
            let model = Arc::new(make());
            let faulty = FaultyProjection { projection: model.clone(), faults };
            (node.projection(faulty), P::NAME, model)
        };
        Self::of(entity, Box::new(make))
    }

    fn of(entity: P::Entity, make: Box<Make<P>>) -> Self {
        Self { entity: Arc::new(entity), make, others: Vec::new(), given: Vec::new(), seeds: 20 }
    }

    /// Registers another entity kind, so that the projection can follow it or send it commands.
    pub fn with<F: EventSourced>(mut self, entity: F) -> Self {
        self.others.push(registers(Arc::new(entity)));
        self
    }

    /// Adds events of the entity with this key, after any given earlier.
    ///
    /// # Panics
    ///
    /// Panics if an event fails to encode.
    #[track_caller]
    pub fn given(
        self,
        key: &str,
        events: impl IntoIterator<Item = <P::Entity as EventSourced>::Event>,
    ) -> Self {
        let entity = self.entity.clone();
        self.given_for(entity.as_ref(), key, events)
    }

    /// Like [`given`](Self::given), for a kind that is registered with [`with`](Self::with).
    ///
    /// # Panics
    ///
    /// Panics if an event fails to encode.
    #[track_caller]
    pub fn given_for<F: EventSourced>(
        mut self,
        entity: &F,
        key: &str,
        events: impl IntoIterator<Item = F::Event>,
    ) -> Self {
        for event in events {
            self.given.push((F::KIND, key.to_owned(), stored(entity, &event)));
        }
        self
    }

    /// Adds an event as an older release stored it: its name, version and bytes. It goes through
    /// the current upcasts.
    pub fn given_stored(
        mut self,
        key: &str,
        name: &str,
        version: u16,
        payload: impl Into<Bytes>,
    ) -> Self {
        self.given.push((<P::Entity>::KIND, key.to_owned(), NewEvent::new(name, version, payload)));
        self
    }

    /// Adds the [deletion](Projection::deleted) of the entity with this key, after the events given
    /// earlier.
    pub fn given_deleted(self, key: &str) -> Self {
        self.given_stored(key, duractor::testing::DELETED, 1, &[1][..])
    }

    /// Sets the number of runs with faults that follow the fault-free run. Defaults to 20.
    pub fn seeds(self, seeds: u64) -> Self {
        Self { seeds, ..self }
    }

    /// Projects the given events and returns the result of calling `view` on the read model. `view`
    /// also receives the node, for read models that are entities.
    ///
    /// # Panics
    ///
    /// Panics if a run with faults gives a different result, or if the projection does not process
    /// all events. The message lists the chunks that the projection received and the faults
    /// injected. Also panics if called inside a Tokio runtime.
    #[track_caller]
    pub fn run<V: PartialEq + Debug>(self, view: impl AsyncFn(&P, &Node) -> V) -> V {
        assert!(
            Handle::try_current().is_err(),
            "the projection test kit blocks on its own runtime: use it in a plain `#[test] fn`"
        );
        let _watched = watch("ProjectionTestKit");
        let (plain, name, _) = self.once(None, &view);
        for seed in 0..self.seeds {
            let (seen, _, story) = self.once(Some(seed), &view);
            assert!(
                seen == plain,
                "the read model of {name:?} depends on how its events are delivered (seed \
                 {seed}).\nexactly once: {plain:?}\nwith faults:  {seen:?}\n{story}There is no \
                 order between shards, and events are redelivered after a crash: make the \
                 projection idempotent, or store the position with the read model and compare it \
                 in `resume`."
            );
        }
        plain
    }

    /// Performs one run, with a seed's faults or with none. Returns the view, the projection's name
    /// and the trace.
    #[track_caller]
    fn once<V>(
        &self,
        seed: Option<u64>,
        view: &impl AsyncFn(&P, &Node) -> V,
    ) -> (V, &'static str, String) {
        let faults = Faults::new(seed.map(Rng::new));
        let (node, name, model) = (self.make)(Node::builder("/data"), faults.clone());
        let seen = run_sim(seed.unwrap_or(0), async |sim| {
            let node = self.project(node, name, sim.env()).await?;
            let seen = view(&model, &node).await;
            node.shutdown().await;
            Ok::<V, BoxError>(seen)
        });
        let trace = faults.lock().trace();
        match seen {
            Ok(seen) => (seen, name, trace),
            Err(error) => panic!("projection {name:?} did not complete: {error}\n{trace}"),
        }
    }

    /// Starts a node and waits until the projection has processed the given events.
    async fn project(&self, node: NodeBuilder, name: &str, env: Env) -> Result<Node, BoxError> {
        let journal = MemoryJournal::new(SHARDS, Limits::default());
        let entities = self.store(journal.as_ref(), &env).await?;
        let node = node.env(env).journal(journal).snapshots(Arc::new(MemorySnapshots::new()));
        let node = register_shared(allow_missing_activities(node), self.entity.clone());
        let node = self.others.iter().fold(node, |node, register| register(node)).start().await?;
        let mut tokens = Vec::new();
        for entity in &entities {
            tokens.push(node.consistency_token(entity).await);
        }
        for token in &tokens {
            match node.projections().wait_for(name, token, PROJECTION_TIMEOUT).await {
                Ok(()) | Err(ProjectionError::Parked { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(node)
    }

    /// Writes the given events, and returns their entities.
    async fn store(
        &self,
        journal: &dyn Journal,
        env: &Env,
    ) -> Result<BTreeSet<EntityId>, BoxError> {
        let mut entities = BTreeSet::new();
        for (kind, key, event) in &self.given {
            let entity = EntityId::new(kind, key)?;
            let NewEvent { name, schema_version, payload, .. } = event;
            if *kind == <P::Entity>::KIND && &**name != duractor::testing::DELETED {
                <P::Entity as EventSourced>::Event::decode(name, *schema_version, payload)
                    .map_err(|error| {
                        format!("failed to decode a given event of {entity}: {error}")
                    })?;
            }
            let batch = AppendBatch {
                epoch: journal.claim(entity.shard(SHARDS)).await?,
                expected_seq: journal.head(&entity).await?.last_seq,
                entity: entity.clone(),
                timestamp: env.clock.now(),
                request: None,
                events: vec![event.clone()],
            };
            journal.append(batch).await?;
            entities.insert(entity);
        }
        Ok(entities)
    }
}
