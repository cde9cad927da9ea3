//! `append`: durable writes.

use duractor::config::LogCompression;
use duractor_journal::Journal;

use crate::{
    cli::Target,
    entity::{self, Note, Notes},
    load::{self, Events, Log},
    prelude::*,
};

const DEFAULT_ENTITIES: usize = 1000;

pub(crate) async fn run(run: &Run, args: &Append) -> Result {
    for &writers in &args.writers {
        let dir = run.new_dir()?;
        let before = run.probe(args.event_bytes).await?;
        let seconds = Duration::from_secs_f64(args.seconds);
        let what = format!("append, {writers} writers");
        let work = async {
            match args.target {
                Target::Journal => journal(&dir, args, writers).await,
                Target::Entity => entities(&dir, args, writers).await,
            }
        };
        let (entities, measured) = run.timed(&what, seconds, work).await?;
        let probe = before.and(run.probe(args.event_bytes).await?);
        std::fs::remove_dir_all(&dir)?;
        let events_per_s = measured.calls.count as f64 * args.batch as f64 / args.seconds;
        let row = Row::new("append")
            .with("nodes", 1)
            .with("writers", writers)
            .with("target", if args.target == Target::Journal { "journal" } else { "entity" })
            .with("entities", entities)
            .with("event_bytes", args.event_bytes)
            .with("batch", args.batch)
            .number("events_per_s", events_per_s)
            .number("p50_us", measured.calls.p50_us)
            .number("p99_us", measured.calls.p99_us)
            .number("cpu_us", measured.cpu_us(args.batch));
        run.print(row, events_per_s, probe)?;
    }
    Ok(())
}

/// The measurement window. Only calls that end within it are counted. If none does, as on a stalled
/// machine, the next one is, so that the result shows a long latency instead of zeros.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    start: Instant,
    end: Instant,
}

impl Window {
    /// Creates a window of `seconds` that starts after a warm-up of a tenth of that time, at most
    /// one second.
    pub(crate) fn new(seconds: f64) -> Self {
        let start = Instant::now() + Duration::from_secs_f64((seconds / 10.0).min(1.0));
        Self { start, end: start + Duration::from_secs_f64(seconds) }
    }

    /// Records a call that just ended. Returns `false` if the window has closed.
    pub(crate) fn note(&self, latency: &Latency, task: usize, began: Instant) -> bool {
        let now = Instant::now();
        if (self.start..self.end).contains(&now) || now >= self.end && latency.is_empty() {
            latency.record(task, now - began);
        }
        now < self.end
    }
}

/// Measurements taken within a window.
pub(crate) struct Measured {
    pub calls: Summary,
    /// CPU time of this process, in seconds.
    pub cpu: f64,
}

impl Measured {
    /// Returns the CPU time per item in microseconds, given `n` items per call.
    pub(crate) fn cpu_us(&self, n: usize) -> f64 {
        self.cpu * 1e6 / (self.calls.count.max(1) * n as u64) as f64
    }
}

/// Waits for all tasks and returns the measurements.
pub(crate) async fn join(
    tasks: JoinSet<Result>,
    window: Window,
    latency: &Latency,
) -> Result<Measured> {
    let cpu = async {
        sleep_until(window.start).await;
        let before = system::cpu_seconds()?;
        sleep_until(window.end).await;
        Ok::<_, Failure>(system::cpu_seconds()? - before)
    };
    let (cpu, ()) = tokio::try_join!(cpu, finish(tasks))?;
    Ok(Measured { calls: latency.total(), cpu })
}

/// Returns the default settings for a node in `dir`, with the chosen encryption and compression.
fn storage(dir: &Path, args: &Append) -> Result<Config> {
    let (mut config, env) = (Config::default(), Env::production());
    config.node.data_dir = dir.to_owned();
    config.log_compression = if args.compress { LogCompression::Lz4 } else { LogCompression::None };
    if args.encrypt {
        config.encryption.set_keyring(Keyring::new(MasterKey::generate(&env)?, &env)?);
    }
    Ok(config)
}

async fn journal(dir: &Path, args: &Append, writers: usize) -> Result<(usize, Measured)> {
    let load = Load::new(args, writers)?;
    let mut config = storage(dir, args)?.log_config();
    // As in a standalone node.
    config.shards = 1;
    let log = Log::claim(LogJournal::open(config, Env::production()).await?).await?;
    let measured = load.run(&log).await?;
    log.journal.shutdown().await;
    Ok((load.entities, measured))
}

/// Writers that append to a journal, each to its own entities.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Load {
    pub writers: usize,
    pub entities: usize,
    pub event_bytes: usize,
    pub batch: usize,
    pub seconds: f64,
}

impl Load {
    pub(crate) fn new(args: &Append, writers: usize) -> Result<Self> {
        let entities = args.entities.unwrap_or(writers);
        if entities < writers {
            return Err("each journal writer needs its own entity; increase --entities".into());
        }
        let Append { event_bytes, batch, seconds, .. } = *args;
        Ok(Self { writers, entities, event_bytes, batch, seconds })
    }

    /// Appends for the configured time. The log must have no events of these entities yet.
    pub(crate) async fn run(&self, log: &Log) -> Result<Measured> {
        let mut owned = vec![Vec::new(); self.writers];
        for (i, entity) in load::entities("bench", self.entities)?.into_iter().enumerate() {
            owned[i % self.writers].push((entity, Seq::ZERO));
        }
        let events = Events::new(self.event_bytes, self.batch);
        let latency = Arc::new(Latency::new()?);
        let window = Window::new(self.seconds);
        let mut tasks = JoinSet::new();
        for (task, entities) in owned.into_iter().enumerate() {
            let (log, events, latency) = (log.clone(), events.clone(), latency.clone());
            tasks.spawn(async move {
                write(log, entities, &events, |began| window.note(&latency, task, began)).await
            });
        }
        join(tasks, window, &latency).await
    }
}

/// Appends to the entities round-robin until `should_continue` returns `false`.
pub(crate) async fn write(
    log: Log,
    mut entities: Vec<(EntityId, Seq)>,
    events: &Events,
    should_continue: impl Fn(Instant) -> bool,
) -> Result {
    loop {
        for (entity, seq) in &mut entities {
            let began = Instant::now();
            let appended = loop {
                match log.journal.append(log.batch(entity, *seq, events)).await {
                    // Nothing was written, so retry. The wait counts toward the latency.
                    Err(JournalError::Busy { .. }) => {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    other => break other?,
                }
            };
            *seq = appended.last_seq;
            if !should_continue(began) {
                return Ok(());
            }
        }
    }
}

async fn entities(dir: &Path, args: &Append, writers: usize) -> Result<(usize, Measured)> {
    let count = args.entities.unwrap_or(DEFAULT_ENTITIES);
    let node = Node::builder(dir).storage(&storage(dir, args)?);
    let node = node.register(Notes::for_callers(writers)).start().await?;
    let entities = entity::references(&node, count)?;
    entity::ask_each(entities.iter().cloned(), 256, 0, || {}).await?;
    let note = Note { data: load::payload(args.event_bytes), times: args.batch.try_into()? };
    let measured = call(&entities, writers, args.seconds, note).await?;
    node.shutdown().await;
    Ok((count, measured))
}

/// Has each caller send `note` to one random entity after another.
pub(crate) async fn call(
    entities: &Arc<[EntityRef<Notes>]>,
    callers: usize,
    seconds: f64,
    note: Note,
) -> Result<Measured> {
    let latency = Arc::new(Latency::new()?);
    let window = Window::new(seconds);
    let mut tasks: JoinSet<Result> = JoinSet::new();
    for task in 0..callers {
        let (entities, latency, note) = (entities.clone(), latency.clone(), note.clone());
        tasks.spawn(async move {
            let mut rng = Rng::new(task as u64);
            loop {
                let entity = &entities[rng.index(entities.len())];
                let began = Instant::now();
                entity.ask(note.clone()).await?;
                if !window.note(&latency, task, began) {
                    return Ok(());
                }
            }
        });
    }
    join(tasks, window, &latency).await
}

/// Callers that each send one command at a time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Asks {
    pub callers: usize,
    pub entities: usize,
    pub seconds: f64,
    /// Size of the event that each command persists.
    pub bytes: usize,
}

impl Asks {
    /// Activates all entities, then sends commands for the configured time.
    pub(crate) async fn run(&self, node: &Node) -> Result<Measured> {
        let entities = entity::activate(node, self.entities).await?;
        let note = Note { data: load::payload(self.bytes), times: 1 };
        call(&entities, self.callers, self.seconds, note).await
    }
}
