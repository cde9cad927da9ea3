//! Tests that the projection test kit accepts correct projections and detects mistakes, and tests
//! of projections in a simulated cluster.

use std::sync::MutexGuard;

use duractor::{
    BoxError, Chunk, Projection, Singleton,
    projection::{
        Batch, Committed, FailurePolicy, ProjectionSpec, Resume, Sink, SinkError, Worker,
    },
    query::{Action, Change, EventQuery},
    storage::Position,
};
use duractor_sinks::embedded::{ReadModel, all_rows};
use duractor_testkit::ProjectionTestKit;
use tokio::time::sleep;

use crate::common::*;

#[derive(Command)]
#[command(reply = u64)]
struct Balance;

struct Account;

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = u64;
    type Event = Deposited;
    type Commands = (Deposit, Balance);

    fn apply(cents: &mut u64, event: &Deposited) {
        *cents += event.cents;
    }
}

handler!(Account, Deposit, |_, Deposit { cents }, _| {
    Self::persist(Deposited { cents }).reply(|cents| *cents)
});

handler!(Account, Balance, |cents, _, _| Effect::reply(*cents));

/// A mistake that a projection may make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    None,
    /// Counts events and relies on the cluster to record its position.
    CountsRepeats,
    /// Stores its position shortly after its results, not atomically with them.
    TwoTransactions,
    /// Does not check that a chunk follows the stored position.
    ComparesNothing,
    /// Stores the last event across all shards.
    OrdersShards,
    /// Assumes that a chunk holds only one event.
    TakesTheFirst,
    Fails,
}

#[derive(Default)]
struct Tables {
    cents: BTreeMap<String, u64>,
    positions: BTreeMap<ShardId, Position>,
}

#[derive(Clone)]
struct Totals {
    mistake: Mistake,
    tables: Arc<Mutex<Tables>>,
}

impl Totals {
    fn new(mistake: Mistake) -> Self {
        Self { mistake, tables: Arc::default() }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap()
    }

    async fn add(&self, mut chunk: Chunk<Deposited>) -> Result<(), BoxError> {
        // Simulate database latency.
        sleep(millis(3)).await;
        let stored = self.tables().positions.get(&chunk.shard).copied().unwrap_or_default();
        match self.mistake {
            Mistake::Fails => return Err("no such table".into()),
            Mistake::CountsRepeats | Mistake::ComparesNothing => {}
            _ if stored != chunk.after => return Err("another worker advanced the position".into()),
            Mistake::TakesTheFirst => chunk.events.truncate(1),
            _ => {}
        }
        for one in chunk.events {
            let mut tables = self.tables();
            *tables.cents.entry(one.key).or_default() += one.event.cents;
            if self.mistake == Mistake::OrdersShards {
                tables.cents.insert("last".into(), one.event.cents);
            }
        }
        if self.mistake == Mistake::TwoTransactions {
            sleep(millis(3)).await;
        }
        self.tables().positions.insert(chunk.shard, chunk.through);
        Ok(())
    }

    fn position(&self, shard: ShardId) -> Resume {
        let stored = self.tables().positions.get(&shard).copied().unwrap_or_default();
        let is_recorded = self.mistake == Mistake::CountsRepeats;
        if is_recorded { Resume::Recorded } else { Resume::After(stored) }
    }
}

impl Projection for Totals {
    const NAME: &'static str = "totals";
    type Entity = Account;

    async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), BoxError> {
        self.add(chunk).await
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        Ok(self.position(worker.shard()))
    }
}

impl Sink<Deposited> for Totals {
    async fn apply(&self, batch: Batch<Deposited>, _: &Worker) -> Result<(), SinkError> {
        let Batch { shard, after, through, changes, .. } = batch;
        let event = |Change { entity, seq, position, timestamp, tags, action, .. }| {
            let Action::Event(event) = action else { return None };
            Some(Committed { key: entity.key().into(), seq, position, timestamp, tags, event })
        };
        let events = changes.into_iter().filter_map(event).collect();
        self.add(Chunk { shard, after, through, events }).await.map_err(SinkError::Rejected)
    }

    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        Ok(self.position(worker.shard()))
    }
}

const KEYS: [&str; 4] = ["alice", "bob", "carol", "dave"];

/// Returns a kit in which each account has deposited 1, 2 and 3 times its own number.
fn given<P: Projection<Entity = Account>>(make: impl Fn() -> P + 'static) -> ProjectionTestKit<P> {
    deposits(ProjectionTestKit::new(Account, make))
}

fn deposits<P: Projection<Entity = Account>>(kit: ProjectionTestKit<P>) -> ProjectionTestKit<P> {
    KEYS.into_iter().zip(1..).fold(kit, |kit, (key, n)| {
        kit.given(key, [1, 2, 3].map(|times| Deposited { cents: n * times }))
    })
}

fn totals(kit: ProjectionTestKit<Totals>) -> Vec<u64> {
    kit.run(async |totals, _| totals.tables().cents.values().copied().collect())
}

fn totals_of_sink(mistake: Mistake) -> Vec<u64> {
    let kit = ProjectionTestKit::of_sink(Account, move || {
        let totals = Totals::new(mistake);
        (ProjectionSpec::new("totals", EventQuery::of::<Account>(), totals.clone()), totals)
    });
    deposits(kit).run(async |totals, _| totals.tables().cents.values().copied().collect())
}

fn rejection(kit: ProjectionTestKit<Totals>) -> String {
    failure_message(|| totals(kit))
}

#[test]
fn correct_projection_passes() {
    let kit = given(|| Totals::new(Mistake::None)).given_stored("alice", "Deposited", 1, vec![100]);
    assert_eq!(totals(kit), [106, 12, 18, 24]);
    assert_eq!(totals_of_sink(Mistake::None), [6, 12, 18, 24]);
}

#[test]
fn mistakes_are_detected() {
    for (mistake, shown) in [
        (Mistake::CountsRepeats, "worker "),
        (Mistake::ComparesNothing, "late delivery to a deposed worker"),
        (Mistake::TwoTransactions, "the worker was dropped in the middle of the chunk"),
        (Mistake::OrdersShards, "alice 1"),
        (Mistake::TakesTheFirst, "alice 1"),
    ] {
        let of_sink = failure_message(|| totals_of_sink(mistake));
        for text in [rejection(given(move || Totals::new(mistake))), of_sink] {
            assert!(
                text.contains("depends on how its events are delivered"),
                "{mistake:?}: {text}"
            );
            assert!(text.contains(shown), "{mistake:?}: {text}");
        }
    }
}

#[test]
fn incomplete_projection_reports_cause() {
    let text = rejection(given(|| Totals::new(Mistake::Fails)));
    assert!(text.contains("did not complete") && text.contains("no such table"), "{text}");
    let text = rejection(given(|| Totals::new(Mistake::None)).given_stored("bob", "Gone", 1, ""));
    assert!(text.contains("a given event of account/bob"), "{text}");
}

/// A read model that is an entity: the sum of all deposits, and the position in each shard.
struct Sum;
type Sums = (u64, BTreeMap<ShardId, Position>);

#[derive(Event)]
struct Taken {
    shard: ShardId,
    through: Position,
    cents: u64,
}

commands! {
    /// Replies with the shard's resulting position.
    struct Take { shard: ShardId, after: Position, through: Position, cents: u64 } -> Position;
}

impl EventSourced for Sum {
    const KIND: &'static str = "sum";
    type State = Sums;
    type Event = Taken;
    type Commands = (Take, Balance);

    fn apply((cents, positions): &mut Sums, taken: &Taken) {
        *cents += taken.cents;
        positions.insert(taken.shard, taken.through);
    }
}

handler!(Sum, Take, |(_, positions), take, _| {
    let Take { shard, after, through, cents } = take;
    let at = positions.get(&shard).copied().unwrap_or_default();
    if at != after || at == through {
        return Effect::reply(at);
    }
    Self::persist(Taken { shard, through, cents }).reply_with(through)
});

handler!(Sum, Balance, |(cents, _), _, _| Effect::reply(*cents));

struct Summed;

impl Projection for Summed {
    const NAME: &'static str = "summed";
    type Entity = Account;

    async fn project(&self, chunk: Chunk<Deposited>, worker: &Singleton) -> Result<(), BoxError> {
        let Chunk { shard, after, through, events } = chunk;
        let cents = events.iter().map(|one| one.event.cents).sum();
        let at = worker.entity::<Sum>("all")?.ask(Take { shard, after, through, cents }).await?;
        if at == through { Ok(()) } else { Err("another worker advanced the position".into()) }
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        let (shard, after, through) = (worker.shard(), Position::ZERO, Position::ZERO);
        let nothing = Take { shard, after, through, cents: 0 };
        Ok(Resume::After(worker.entity::<Sum>("all")?.ask(nothing).await?))
    }
}

#[test]
fn read_model_may_be_an_entity() {
    let kit = given(|| Summed).with(Sum);
    let sum = kit.run(async |_, node| node.entity::<Sum>("all").unwrap().ask(Balance).await.ok());
    assert_eq!(sum, Some(60));
}

#[test]
fn embedded_read_model_gets_several_kinds_deletions_and_parked_events() {
    #[derive(Serialize, Deserialize)]
    struct Cents(u64);

    let kit = ProjectionTestKit::of_sink(Account, || {
        let model = ReadModel::new();
        let sink = model.sink(|rows, cents: u64| {
            if cents == 8 {
                return Err(SinkError::rejected("planted"));
            }
            let before = rows.get::<Cents>()?.map_or(0, |row| row.0);
            rows.put(Cents(before + cents))
        });
        let query = EventQuery::new().kind::<Account>(|it| it.cents).kind::<Sum>(|it| it.cents);
        let spec = ProjectionSpec::new("cents", query, sink.table::<Cents>());
        (spec.on_failure(FailurePolicy::Park { attempts: 1 }), model)
    });
    let taken = Taken { shard: ShardId(0), through: Position::ZERO, cents: 100 };
    let kit = deposits(kit).given_deleted("bob").with(Sum).given_for(&Sum, "all", [taken]);
    let rows = kit.run(async |model, _| {
        let rows = model.find(all_rows::<Cents>()).await.unwrap().items;
        rows.iter().map(|it| format!("{} {}", it.entity, it.row.0)).collect::<Vec<_>>()
    });
    assert_eq!(rows, ["account/alice 6", "account/carol 18", "account/dave 4", "sum/all 100"]);
}

/// Returns the database shared by all nodes.
fn database(world: &World) -> Totals {
    world.shared("totals", || Totals::new(Mistake::None))
}

fn cluster() -> Sim {
    let app = |node: NodeBuilder, world: &World| {
        let node = node.register(Account).register(Sum);
        node.projection(database(world)).projection(Summed)
    };
    Sim::new(app).invariant("read models have each event once", |world: World| async move {
        let mut all = 0;
        for key in KEYS {
            let cents = world.ask::<Account, _>(key, Balance).await.map_err(|e| e.to_string())?;
            let total = database(&world).tables().cents.get(key).copied().unwrap_or(0);
            if total != cents {
                return Err(format!("{key} has {cents}, but its projected total is {total}"));
            }
            all += cents;
        }
        sometimes!(all > 0, "something was projected");
        let sum = world.ask::<Sum, _>("all", Balance).await.map_err(|e| e.to_string())?;
        if sum == all {
            Ok(())
        } else {
            Err(format!("the accounts have {all}, but the projected sum is {sum}"))
        }
    })
}

/// A read model of the amounts that it has received.
struct Amounts(Arc<Mutex<Vec<u64>>>);

impl Projection for Amounts {
    const NAME: &'static str = "amounts";
    type Entity = Account;

    async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), BoxError> {
        self.0.lock().unwrap().extend(chunk.events.iter().map(|one| one.event.cents));
        Ok(())
    }
}

#[test]
fn projection_skips_deleted_events_and_warns() {
    use duractor::{EntityId, Journal};
    use duractor_journal::{LogConfig, LogJournal};
    use tracing_subscriber::filter::LevelFilter;

    let log = CapturedLog::start(LevelFilter::INFO);
    let warnings = || {
        let is_warning = |line: &&str| line.contains("the read model may be incomplete");
        log.text().lines().filter(is_warning).map(str::to_owned).collect::<Vec<_>>()
    };
    duractor_testkit::run_sim(1, async |sim| {
        let mut config = LogConfig::new("/data/log");
        (config.shards, config.segment_bytes) = (1, 64 << 10);
        let open = async || LogJournal::open(config.clone(), sim.env()).await.unwrap();
        let builder =
            async || Node::builder("/data").env(sim.env()).journal(open().await).register(Account);
        let node = builder().await.start().await.unwrap();
        for (key, cents) in [("ann", 1), ("ann", 2), ("bob", 3), ("ann", 4)] {
            node.entity::<Account>(key).unwrap().ask(Deposit { cents }).await.unwrap();
        }
        node.shutdown().await;
        let (journal, ann) = (open().await, EntityId::new("account", "ann").unwrap());
        let epoch = journal.claim(ShardId(0)).await.unwrap();
        journal.delete_to(&ann, Seq(2), epoch).await.unwrap();
        journal.shutdown().await;

        // The second worker resumes after the oldest remaining event, so it does not warn.
        let amounts = Arc::new(Mutex::new(Vec::new()));
        for _ in 0..2 {
            let node = builder().await.projection(Amounts(amounts.clone())).start().await.unwrap();
            sleep(secs(2)).await;
            node.shutdown().await;
            assert_eq!(*amounts.lock().unwrap(), [3, 4]);
            let warnings = warnings();
            assert_eq!(warnings.len(), 1, "{warnings:?}");
            assert!(warnings[0].contains("amounts") && warnings[0].contains("account/ann"));
        }
    });
}

mod slow {
    use super::*;

    #[sim_test(sim = cluster(), seeds = 20)]
    #[ignore = "slow; .ci/full runs it"]
    async fn projections_survive_all_faults(world: World) {
        world.clients(2, |world, _| async move {
            let (key, cents) = (KEYS[world.rng().index(KEYS.len())], world.rng().below(50) + 1);
            let _ = world.ask::<Account, _>(key, Deposit { cents }).await;
            world.advance(millis(50)).await;
        });
        world.nemesis(Nemesis::default().every(millis(300)));
        world.advance(secs(3)).await;
    }
}

#[test]
fn kit_needs_none_of_the_entitys_activities() {
    struct Caller;

    #[entity(kind = "caller")]
    impl Caller {
        fn apply(_: &mut (), _: &Deposited) {}

        #[handle]
        fn finished(_: duractor::activity::Finished<Deposit>) {}
    }

    #[derive(Default)]
    struct Latest(AtomicU64);

    impl Projection for Latest {
        const NAME: &'static str = "latest";
        type Entity = Caller;

        async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), BoxError> {
            chunk.events.iter().for_each(|it| self.0.store(it.event.cents, Ordering::Relaxed));
            Ok(())
        }
    }

    let kit = ProjectionTestKit::new(Caller, Latest::default).given("a", [Deposited { cents: 7 }]);
    assert_eq!(kit.seeds(0).run(async |latest, _| latest.0.load(Ordering::Relaxed)), 7);
}
