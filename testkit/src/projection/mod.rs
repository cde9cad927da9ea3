//! A test kit for projections: given events, then a read model, whatever happens to its workers.
//!
//! The projection runs on a real node, with a journal in memory and virtual time. First it gets each event once.
//! Then, for each seed, a new one gets them in other chunks, with shards in another order, and with what a cluster
//! does to it: a worker is dropped in the middle of a chunk, dies before it is on record how far it is, or was deposed
//! and writes late. The read model must come out the same.
//!
//! ```
//! # use duractor::prelude::*;
//! use duractor::{Chunk, Projection, Seq, SideError, Singleton};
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
//!     async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), SideError> {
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
//! As time is virtual, the read model is in memory, in a library that does not wait for sockets, or in entities.

mod faulty;

use std::{collections::BTreeMap, fmt::Debug, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{
    EntityId, Env, Event, EventSourced, Journal, Node, Position, Projection, ShardId, SideError,
    testing::register_shared,
};
use duractor_journal::{AppendBatch, Limits, MemoryJournal, NewEvent};
use duractor_snapshot::MemorySnapshots;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use self::faulty::Troubled;
use crate::{
    entity::{Register, registers, stored},
    simulator::{env::run_sim, rng::Rng, watchdog::watch},
};

/// Enough for the entities of a small test to be in several.
const SHARDS: u16 = 4;
/// So long a projection has to get through what is given, in virtual time: some thirty tries of a worker.
const PATIENCE: Duration = Duration::from_secs(300);
/// So often it is looked at meanwhile.
const LOOK: Duration = Duration::from_millis(50);

/// Tests a projection in a plain `#[test]`: see the [module](self).
#[must_use = "a kit does nothing before `run`"]
pub struct ProjectionTestKit<P: Projection> {
    entity: Arc<P::Entity>,
    make: Box<dyn Fn() -> P>,
    others: Vec<Register>,
    /// With the keys of their entities, in the order of their commits.
    given: Vec<(String, NewEvent)>,
    seeds: u64,
}

impl<P: Projection> ProjectionTestKit<P> {
    /// A kit for the projections that `make` returns, each with an empty read model of its own.
    pub fn new(entity: P::Entity, make: impl Fn() -> P + 'static) -> Self {
        let (entity, make) = (Arc::new(entity), Box::new(make));
        Self { entity, make, others: Vec::new(), given: Vec::new(), seeds: 20 }
    }

    /// Adds another kind of entity to the node: one that the projection sends commands to.
    pub fn with<F: EventSourced>(mut self, entity: F) -> Self {
        self.others.push(registers(Arc::new(entity)));
        self
    }

    /// Events that the entity with this key has written, after all that were given before.
    ///
    /// # Panics
    /// Where an event does not encode.
    #[track_caller]
    pub fn given(
        mut self,
        key: &str,
        events: impl IntoIterator<Item = <P::Entity as EventSourced>::Event>,
    ) -> Self {
        for event in events {
            self.given.push((key.to_owned(), stored(self.entity.as_ref(), &event)));
        }
        self
    }

    /// An event as an older release has stored it: its name, version and bytes. It goes through the upcasts of
    /// today.
    pub fn given_stored(
        mut self,
        key: &str,
        name: &str,
        version: u16,
        payload: impl Into<Bytes>,
    ) -> Self {
        self.given.push((key.to_owned(), NewEvent::new(name, version, payload)));
        self
    }

    /// How many runs with trouble follow the one without. 20 unless set.
    pub fn seeds(self, seeds: u64) -> Self {
        Self { seeds, ..self }
    }

    /// Projects what is given, and returns what `view` then sees of the read model. It is given the node, too, for
    /// read models that are entities.
    ///
    /// # Panics
    /// Where it sees something else after a run with trouble, or the projection does not get through the events:
    /// the text has what the projection was given, and what happened to it. Also in an async test.
    #[track_caller]
    pub fn run<V: PartialEq + Debug>(self, view: impl AsyncFn(&P, &Node) -> V) -> V {
        assert!(
            Handle::try_current().is_err(),
            "the projection test kit has a runtime of its own and blocks on it: use it in a plain `#[test] fn`"
        );
        let _watched = watch("ProjectionTestKit");
        let (plain, _) = self.once(None, &view);
        for seed in 0..self.seeds {
            let (seen, story) = self.once(Some(seed), &view);
            assert!(
                seen == plain,
                "the read model of {:?} depends on how its events come (seed {seed}).\n\
                 each once:    {plain:?}\nwith trouble: {seen:?}\n{story}\
                 Shards are in no order, and events come again after a crash: let a repeat change nothing, or \
                 store the position with the read model and compare it (`Projection::resume`).",
                P::NAME
            );
        }
        plain
    }

    /// One run, with the trouble of a seed or without any: what is seen, and what happened.
    #[track_caller]
    fn once<V>(&self, seed: Option<u64>, view: &impl AsyncFn(&P, &Node) -> V) -> (V, String) {
        let troubled = Troubled::new((self.make)(), seed.map(Rng::new));
        let seen = run_sim(seed.unwrap_or(0), async |sim| {
            let node = self.project(&troubled, sim.env()).await?;
            let seen = view(troubled.projection(), &node).await;
            node.shutdown().await;
            Ok::<V, SideError>(seen)
        });
        match seen {
            Ok(seen) => (seen, troubled.story()),
            Err(error) => panic!("{:?} is not projected: {error}\n{}", P::NAME, troubled.story()),
        }
    }

    /// A node on which the projection has got through what is given.
    async fn project(&self, troubled: &Troubled<P>, env: Env) -> Result<Node, SideError> {
        let journal = MemoryJournal::new(SHARDS, Limits::default());
        let ends = self.store(journal.as_ref(), &env).await?;
        let node = Node::builder("not used").env(env).journal(journal);
        let node = node.snapshots(Arc::new(MemorySnapshots::new())).projection(troubled.clone());
        let node = register_shared(node, self.entity.clone());
        let node = self.others.iter().fold(node, |node, register| register(node)).start().await?;
        let until = Instant::now() + PATIENCE;
        while let Some((shard, end)) = ends.iter().find(|(shard, end)| troubled.at(**shard) < **end)
        {
            if Instant::now() >= until {
                return Err(
                    format!("after {PATIENCE:?} it is not at {end} of shard {shard}").into()
                );
            }
            sleep(LOOK).await;
        }
        Ok(node)
    }

    /// Writes what is given. Returns where the last event for the projection is in each shard.
    async fn store(
        &self,
        journal: &dyn Journal,
        env: &Env,
    ) -> Result<BTreeMap<ShardId, Position>, SideError> {
        let mut ends = BTreeMap::new();
        for (key, event) in &self.given {
            let entity = EntityId::new(<P::Entity>::KIND, key)?;
            let shard = entity.shard(SHARDS);
            let NewEvent { name, schema_version, payload, .. } = event;
            let decoded =
                <P::Entity as EventSourced>::Event::decode(name, *schema_version, payload);
            let decoded = decoded.map_err(|error| format!("a given event of {entity}: {error}"))?;
            let batch = AppendBatch {
                epoch: journal.claim(shard).await?,
                expected_seq: journal.head(&entity).await?.last_seq,
                entity,
                timestamp: env.clock.now(),
                request: None,
                events: vec![event.clone()],
            };
            let position = journal.append(batch).await?.position;
            // An upcaster may make nothing of an old event.
            if !decoded.is_empty() {
                ends.insert(shard, position);
            }
        }
        Ok(ends)
    }
}
