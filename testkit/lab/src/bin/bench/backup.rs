//! `backup`: the throughput that remains with archiving or encryption, and the speed of a restore.

use duractor::{Env, config::BackupSection};
use duractor_backup::{Backup, Location, Target};
use duractor_journal::Journal;

use crate::{
    append::Load,
    entity::{self, Note, Notes},
    in_process,
    load::{self, Events, Log, Payloads},
    prelude::*,
};

const SETUPS: [&str; 3] = ["plain", "archived", "encrypted"];
const ENTITIES: usize = 1000;
/// The writers of the bare appends with which a restore is compared.
const WRITERS: usize = 1024;

pub(crate) fn location(dir: &Path) -> Result<Location> {
    let url = format!("file://{}", std::path::absolute(dir.join("backups"))?.display());
    Ok(Location::open(&url, None, Env::production())?)
}

pub(crate) async fn run(run: &Run, args: &cli::Backup) -> Result {
    let payloads = Payloads::new(args.event_bytes);
    compare_setups(run, args, &payloads).await?;
    for &events in &args.events {
        restore(run, args, events, &payloads).await?;
    }
    Ok(())
}

/// Nodes with one of the [`SETUPS`], and what they achieved.
struct Setup {
    nodes: Vec<Node>,
    backups: Vec<Backup>,
    entities: Arc<[EntityRef<Notes>]>,
    latency: Arc<Latency>,
    /// The commands per second of each window.
    rates: Vec<f64>,
    cpu: f64,
}

impl Setup {
    async fn start(name: &str, dir: &Path, args: &cli::Backup) -> Result<Self> {
        std::fs::create_dir(dir)?;
        let (mut configs, env) = (in_process::configs(dir, args.nodes)?, Env::production());
        for config in configs.iter_mut().filter(|_| name == "encrypted") {
            config.encryption.set_keyring(Keyring::new(MasterKey::generate(&env)?, &env)?);
        }
        let (nodes, location) = (in_process::start(&configs, args.callers).await?, location(dir)?);
        let back_up = |node| Backup::start(node, location.clone(), &BackupSection::default());
        let backups = nodes.iter().filter(|_| name == "archived").map(back_up).collect();
        let entities = entity::activate(&nodes[0], ENTITIES).await?;
        let latency = Arc::new(Latency::new()?);
        let setup = Self { nodes, backups, entities, latency, rates: Vec::new(), cpu: 0.0 };
        setup.flush().await.map(|()| setup)
    }

    async fn flush(&self) -> Result {
        if let Some(backup) = self.backups.first() {
            backup.flush().await?;
        }
        Ok(())
    }

    /// Runs the load for one window, which lasts until its last event is archived.
    async fn window(&mut self, args: &cli::Backup, payloads: &Payloads) -> Result {
        let (began, cpu, before) =
            (Instant::now(), system::cpu_seconds()?, self.latency.total().count);
        let end = began + Duration::from_secs_f64(args.window_seconds);
        let mut callers: JoinSet<Result> = JoinSet::new();
        for caller in 0..args.callers {
            let (entities, latency) = (self.entities.clone(), self.latency.clone());
            let (mut rng, payloads) = (Rng::new(before + caller as u64), payloads.clone());
            callers.spawn(async move {
                loop {
                    let (entity, sent) = (&entities[rng.index(entities.len())], Instant::now());
                    if sent >= end {
                        return Ok(());
                    }
                    entity.ask(Note { data: payloads.next(&mut rng), times: 1 }).await?;
                    latency.record(caller, sent.elapsed());
                }
            });
        }
        callers.join_all().await.into_iter().collect::<Result<(), _>>()?;
        self.flush().await?;
        let seconds = began.elapsed().as_secs_f64();
        self.cpu += system::cpu_seconds()? - cpu;
        self.rates.push((self.latency.total().count - before) as f64 / seconds);
        Ok(())
    }

    fn rate(&self) -> f64 {
        self.rates.iter().sum::<f64>() / self.rates.len() as f64
    }
}

async fn compare_setups(run: &Run, args: &cli::Backup, payloads: &Payloads) -> Result {
    let (dir, before) = (run.new_dir()?, run.probe(args.event_bytes).await?);
    let mut setups = Vec::new();
    for name in SETUPS {
        setups.push(Setup::start(name, &dir.join(name), args).await?);
    }
    let rounds = async {
        let mut rng = Rng::new(0);
        for _ in 0..args.rounds {
            // A random order keeps drift and background work from favoring one setup.
            let mut left: Vec<_> = setups.iter_mut().collect();
            while !left.is_empty() {
                left.swap_remove(rng.index(left.len())).window(args, payloads).await?;
            }
        }
        Ok::<_, Failure>(())
    };
    let time = Duration::from_secs_f64(args.window_seconds * (SETUPS.len() * args.rounds) as f64);
    run.timed("backup", time, rounds).await?;
    for node in setups.iter().flat_map(|setup| &setup.nodes) {
        node.shutdown().await;
    }
    let probe = before.and(run.probe(args.event_bytes).await?);
    let plain = &setups[0];
    for (name, setup) in SETUPS.into_iter().zip(&setups) {
        let (kept, calls) = (setup.rate() / plain.rate(), setup.latency.total());
        let squares = setup.rates.iter().zip(&plain.rates).map(|(a, b)| (a - kept * b).powi(2));
        let variance = squares.sum::<f64>() / (args.rounds * (args.rounds - 1)) as f64;
        let row = Row::new("backup")
            .with("nodes", args.nodes)
            .with("setup", name)
            .number("commands_per_s", setup.rate())
            .number("kept", kept)
            .number("kept_error", variance.sqrt() / plain.rate())
            .number("p99_us", calls.p99_us)
            .number("cpu_us", setup.cpu * 1e6 / calls.count.max(1) as f64);
        run.print(row, setup.rate(), probe.clone())?;
    }
    Ok(std::fs::remove_dir_all(&dir)?)
}

async fn restore(run: &Run, args: &cli::Backup, events: usize, payloads: &Payloads) -> Result {
    let (dir, before) = (run.new_dir()?, run.probe(args.event_bytes).await?);
    let bar = run.progress(&format!("restore, {events} events"), None);
    let (source, ids) = (dir.join("source"), load::entities("bench", WRITERS)?);
    let (log, mut rng) = (Log::open(&entity::log_dir(&source)).await?, Rng::new(0));
    let append = |n: usize| {
        let one = Events { event: NewEvent::new("noted", 1, payloads.next(&mut rng)), batch: 1 };
        log.journal.append(log.batch(&ids[n % WRITERS], Seq((n / WRITERS) as u64), &one))
    };
    stream::iter(0..events).map(append).buffered(4096).map_ok(drop).try_collect::<()>().await?;
    log.journal.shutdown().await;
    drop(log);

    let (node, began) = (entity::start(&source, EntitySettings::default()).await?, Instant::now());
    let mut settings = BackupSection::default();
    settings.bytes_per_s = 0;
    Backup::start(&node, location(&dir)?, &settings).flush().await?;
    let backup_seconds = began.elapsed().as_secs_f64();
    node.shutdown().await;
    drop(node);
    std::fs::remove_dir_all(&source)?;

    let [seconds, peak] = measure_in_child("restore", &dir, &[]).await?;
    let log = Log::open(&entity::log_dir(&dir.join("restored"))).await?;
    let mut restored = 0;
    for id in &ids {
        restored += log.journal.head(id).await?.last_seq.0;
    }
    log.journal.shutdown().await;
    if restored != events as u64 {
        return Err(format!("{restored} of {events} events were restored").into());
    }

    // The appends run for as long as the restore did, so that both seal segments.
    let (writers, event_bytes) = (WRITERS, args.event_bytes);
    let load = Load { writers, entities: writers, event_bytes, batch: 1, seconds };
    let log = Log::open(&dir.join("bare")).await?;
    let appends = load.run(&log).await?.calls.count as f64 / seconds;
    log.journal.shutdown().await;
    bar.finish_and_clear();
    let (rate, probe) = (events as f64 / seconds, before.and(run.probe(args.event_bytes).await?));
    let row = Row::new("restore")
        .with("events", events)
        .number("backup_s", backup_seconds)
        .number("restore_s", seconds)
        .number("restored_per_s", rate)
        .number("appends_per_s", appends)
        .number("over_appends", rate / appends.max(1.0))
        .number("peak_rss_mib", peak / f64::from(1 << 20));
    run.print(row, rate, probe)?;
    Ok(std::fs::remove_dir_all(&dir)?)
}

/// Restores the backup, and prints the seconds taken and the peak resident memory in bytes.
pub(crate) async fn child(dir: &Path) -> Result {
    let began = Instant::now();
    location(dir)?.restore(Target::Latest).run(dir.join("restored")).await?;
    println!("{} {}", began.elapsed().as_secs_f64(), system::peak_rss_bytes()?);
    Ok(())
}
