//! The node process of `commands`: a service whose callers write to entities on any node.

use duractor::{RequestId, config::Loader};
use duractor_backup::{Backup, BackupSetup};
use duractor_lab::process::{Application, WholeNode};

use super::{
    caller::{self, Caller},
    slow_disk::Slow,
    tallies::{tally, with_tallies},
    topics::{self, IN, OUT},
    watchers::Watchers,
};
use crate::{
    cli::Keys,
    entity::{Note, Notes},
    latency::Counts,
    load::Payloads,
    prelude::*,
};

/// The role of every node of this benchmark.
pub(super) const ROLE: &str = "commands";
/// The role of a node that projects into a read model.
pub(super) const READER: &str = "reader";
/// The role of a node whose commands call an activity.
pub(super) const CALLER: &str = "caller";
/// The role of a caller that runs workflows instead.
pub(super) const WORKFLOWS: &str = "workflows";
/// The role of a node whose entities save snapshots.
pub(super) const SNAPSHOTS: &str = "snapshots";

pub(super) const EVENT_BYTES: usize = 256;
const ZIPF_EXPONENT: f64 = 0.99;
/// The number of concurrent commands that create the entities.
const FILL_CALLERS: usize = 256;
/// The number of entities through which the read model's progress is checked.
const SAMPLES: usize = 16;

/// A request from the parent process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Order {
    /// Write one event to every entity of `0..entities` that this node runs.
    Fill {
        entities: usize,
    },
    /// Replace the load.
    Drive(Option<Load>),
    /// Respond with the [`Seen`] since the previous request.
    Look,
    /// Wait until the backups and the read model have all earlier writes.
    CatchUp,
    /// Erase an entity that is not part of the load.
    Erase,
    /// Seal the log, and rewrite the files that have the erased entity.
    Compact,
    Split(ShardId),
    FullBackup,
    /// Start this many idle watchers.
    Watch(usize),
    EndWatches,
    PausePublisher,
    /// Resume or pause the source.
    Consume(bool),
    /// Respond with the source's lag.
    Lag,
    /// Add this many milliseconds to each sync.
    SlowSyncs(u64),
    /// Block every Tokio worker for half a second.
    Block,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Load {
    pub entities: usize,
    pub keys: Keys,
    pub arrivals: Arrivals,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Arrivals {
    /// Each of this many callers sends its next command when it has a reply.
    Callers(usize),
    /// One caller sends this many commands at a time.
    Batches(usize),
    /// This many commands start per second, regardless of the replies.
    PerSecond(f64),
}

/// What the callers of a node have observed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Seen {
    pub latencies: Counts,
    pub errors: Vec<String>,
}

pub(super) async fn run(config: &str) -> Result {
    let service = Service {
        model: OnceLock::new(),
        calls: OnceLock::new(),
        workflows: OnceLock::new(),
        backup: OnceLock::new(),
        payloads: Payloads::new(EVENT_BYTES),
        latency: Latency::new()?,
        errors: Mutex::default(),
        load: Mutex::default(),
        watchers: Watchers::default(),
        created: AtomicU64::new(0),
        sync_delay_ms: Arc::default(),
    };
    process::whole::run(config, Arc::new(service)).await
}

struct Service {
    model: OnceLock<ReadModel>,
    calls: OnceLock<bool>,
    workflows: OnceLock<bool>,
    backup: OnceLock<Option<Backup>>,
    payloads: Payloads,
    latency: Latency,
    errors: Mutex<Vec<String>>,
    load: Mutex<JoinSet<()>>,
    watchers: Watchers,
    /// The number of new entities that this node's callers have chosen.
    created: AtomicU64,
    sync_delay_ms: Arc<AtomicU64>,
}

impl Application for Service {
    fn env(&self) -> Env {
        let env = Env::production();
        Env { disk: Arc::new(Slow(env.disk.clone(), self.sync_delay_ms.clone())), ..env }
    }

    fn loader(&self) -> Loader {
        Loader::new().environment()
    }

    fn register(&self, builder: NodeBuilder) -> NodeBuilder {
        let roles = builder.config().map(|it| it.node.roles.clone()).unwrap_or_default();
        let has = |wanted| roles.iter().any(|role| role == wanted);
        if *self.calls.get_or_init(|| has(CALLER)) {
            self.workflows.get_or_init(|| has(WORKFLOWS));
            let builder = builder.register(Notes::default());
            return caller::register(builder.workflow::<super::workflow::ThreeSteps>());
        }
        let mut notes = Notes::default();
        notes.settings.snapshot_every = has(SNAPSHOTS).then_some(100);
        let builder = topics::register(builder.register(notes), &roles);
        match has(READER) {
            true => with_tallies(builder, self.model.get_or_init(ReadModel::new)),
            false => builder,
        }
    }

    fn handle(
        self: Arc<Self>,
        node: Arc<WholeNode>,
        request: Value,
    ) -> BoxFuture<'static, Result<Value>> {
        Box::pin(async move {
            let configured = BackupSetup::new(node.cluster.config())?;
            let backup = self.backup.get_or_init(|| configured.start(&node.node));
            match serde_json::from_value(request)? {
                Order::Fill { entities } => self.fill(&node, entities).await?,
                Order::Drive(load) => self.drive(&node, load),
                Order::Look => {
                    let errors = std::mem::take(&mut *self.errors.lock());
                    let seen = Seen { latencies: self.latency.take(), errors };
                    return Ok(serde_json::to_value(seen)?);
                }
                Order::CatchUp => self.catch_up(&node.node, backup.as_ref()).await?,
                Order::Erase => drop(node.node.entity::<Notes>("erased")?.erase().await?),
                Order::Compact => {
                    let journal = node.node.journal();
                    journal.purger().ok_or("the journal cannot purge")?.purge(Vec::new()).await?;
                }
                Order::Watch(count) => self.watchers.start(&node, count).await?,
                Order::PausePublisher => node.node.projections().pause(OUT).await?,
                Order::Consume(true) => node.node.sources().resume(IN).await?,
                Order::Consume(false) => node.node.sources().pause(IN).await?,
                Order::Lag => return Ok(node.node.sources().status(IN).await?.lag().into()),
                Order::SlowSyncs(ms) => self.sync_delay_ms.store(ms, Relaxed),
                Order::Block => {
                    let block =
                        async || Env::production().offload.pause(Duration::from_millis(500));
                    let workers = tokio::runtime::Handle::current().metrics().num_workers();
                    (0..workers).map(|_| block()).collect::<JoinSet<()>>().join_all().await;
                }
                Order::EndWatches => self.watchers.end().await?,
                Order::Split(shard) => drop(node.cluster.split(shard, "a benchmark").await?),
                Order::FullBackup => drop(backup.as_ref().ok_or("no backups")?.create().await?),
            }
            Ok(Value::Null)
        })
    }
}

impl Service {
    async fn write(&self, node: &Node, key: &str, rng: &mut Rng) -> Result<u64> {
        if self.workflows.get() == Some(&true) {
            return super::workflow::complete(node).await;
        }
        let note = Note { data: self.payloads.next(rng), times: 1 };
        Ok(match self.calls.get() {
            Some(true) => node.entity::<Caller>(key)?.ask(note).await?,
            _ => node.entity::<Notes>(key)?.ask(note).await?,
        })
    }

    async fn write_once(&self, node: &Node, key: &str, rng: &mut Rng) -> Result<u64> {
        let id = RequestId::new(&format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64()))?;
        let note = Note { data: self.payloads.next(rng), times: 1 };
        Ok(node.entity::<Notes>(key)?.ask(note).request_id(id).await?)
    }

    /// Returns the key of a random entity.
    fn choose(&self, whole: &WholeNode, load: &Load, rng: &mut Rng) -> String {
        let own = |number| format!("{}-{number}", whole.cluster.me().node);
        match (load.keys, rng.below(5)) {
            (Keys::New, _) | (Keys::Mixed, 0) => own(self.created.fetch_add(1, Relaxed)),
            (Keys::Mixed, 1) => own(rng.below(self.created.load(Relaxed).max(1))),
            (Keys::Mixed | Keys::Uniform, _) => rng.index(load.entities).to_string(),
            (Keys::Zipf, _) => zipf(load.entities, rng).to_string(),
        }
    }

    async fn fill(&self, whole: &WholeNode, entities: usize) -> Result {
        let (node, me) = (&whole.node, Some(whole.cluster.me().node));
        let keys = ["erased".to_owned()].into_iter().chain((0..entities).map(|n| n.to_string()));
        let local = keys.filter(|key| node.entity::<Notes>(key).is_ok_and(|it| it.owner() == me));
        let write = |(key, seed): (String, u64)| async move {
            self.write(node, &key, &mut Rng::new(seed)).await.map(drop)
        };
        stream::iter(local.zip(0..)).map(write).buffer_unordered(FILL_CALLERS).try_collect().await
    }

    /// Sends one command, and records the time from `due` to its reply.
    async fn call(
        &self,
        whole: &WholeNode,
        load: &Load,
        (task, due): (usize, Instant),
        rng: &mut Rng,
    ) {
        let (node, key) = (&whole.node, self.choose(whole, load, rng));
        let written = match load.keys {
            Keys::Mixed => self.write_once(node, &key, rng).await,
            _ => self.write(node, &key, rng).await,
        };
        match written {
            Ok(_) => self.latency.record(task, due.elapsed()),
            Err(error) => self.errors.lock().push(error.to_string()),
        }
    }

    /// Sends a batch, and records its duration for each command.
    async fn call_all(&self, whole: &WholeNode, load: &Load, commands: usize, rng: &mut Rng) {
        let began = Instant::now();
        let asks = (0..commands).filter_map(|_| {
            let entity = whole.node.entity::<Notes>(&self.choose(whole, load, rng)).ok()?;
            Some(entity.ask(Note { data: self.payloads.next(rng), times: 1 }))
        });
        let results = whole.node.ask_all(asks).await;
        let took = began.elapsed();
        for result in results {
            match result {
                Ok(_) => self.latency.record(0, took),
                Err(error) => self.errors.lock().push(error.to_string()),
            }
        }
    }

    fn drive(self: &Arc<Self>, whole: &Arc<WholeNode>, load: Option<Load>) {
        let mut tasks = self.load.lock();
        *tasks = JoinSet::new();
        let Some(load) = load else { return };
        let count = if let Arrivals::Callers(callers) = load.arrivals { callers } else { 1 };
        for task in 0..count {
            let (this, whole) = (self.clone(), whole.clone());
            let mut rng = Rng::new(Env::production().entropy.next_u64());
            tasks.spawn(async move {
                let began = Instant::now();
                for number in 0..usize::MAX {
                    let rate = match load.arrivals {
                        Arrivals::Callers(_) => {
                            this.call(&whole, &load, (task, Instant::now()), &mut rng).await;
                            continue;
                        }
                        Arrivals::Batches(commands) => {
                            this.call_all(&whole, &load, commands, &mut rng).await;
                            continue;
                        }
                        Arrivals::PerSecond(rate) => rate,
                    };
                    let due = began + Duration::from_secs_f64(number as f64 / rate);
                    if due > Instant::now() {
                        sleep_until(due).await;
                    }
                    let (this, whole) = (this.clone(), whole.clone());
                    let mut rng = Rng::new(rng.next_u64());
                    let call =
                        async move { this.call(&whole, &load, (number, due), &mut rng).await };
                    tokio::spawn(call);
                }
            });
        }
    }

    async fn catch_up(&self, node: &Node, backup: Option<&Backup>) -> Result {
        if let Some(backup) = backup {
            backup.flush().await?;
        }
        caller::catch_up(node).await;
        let Some(model) = self.model.get() else { return Ok(()) };
        for key in 0..SAMPLES {
            let count = self.write(node, &key.to_string(), &mut Rng::new(0)).await?;
            while tally(model, key).await? < count {
                sleep(Duration::from_millis(1)).await;
            }
        }
        Ok(())
    }
}

/// Returns a random rank, through the inverse of the continuous distribution function.
fn zipf(entities: usize, rng: &mut Rng) -> usize {
    let (power, uniform) = (1.0 - ZIPF_EXPONENT, rng.next_u64() as f64 / u64::MAX as f64);
    let scaled = ((entities + 1) as f64).powf(power) - 1.0;
    ((uniform * scaled + 1.0).powf(power.recip()) as usize - 1).min(entities - 1)
}
