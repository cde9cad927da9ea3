//! `replay`: read throughput of the journal.

use duractor_journal::{Journal, ReplayRange};

use crate::{
    cli::Streams,
    load::{self, Events, Log},
    prelude::*,
    probe::Probe,
    tool::shuffle,
};

pub(crate) async fn run(run: &Run, args: &Replay) -> Result {
    for streams in kinds(args) {
        let dir = run.new_dir()?;
        measure(run, args, streams, &dir).await?;
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

/// Returns the kinds of streams to measure.
pub(crate) fn kinds(args: &Replay) -> Vec<Streams> {
    args.streams.map_or(vec![Streams::One, Streams::Many], |streams| vec![streams])
}

/// Returns the number of entities, and the number of events of each.
pub(crate) fn shape(args: &Replay, streams: Streams) -> (usize, usize) {
    match streams {
        Streams::One => (1, args.events),
        Streams::Many => (args.events.div_ceil(args.stream_events), args.stream_events),
    }
}

/// Adds the fields that describe the log.
pub(crate) fn describe(row: Row, args: &Replay, streams: Streams) -> Row {
    let (entities, each) = shape(args, streams);
    row.with("streams", if streams == Streams::One { "one" } else { "many" })
        .with("events", entities * each)
        .with("event_bytes", args.event_bytes)
        .with("stream_events", each)
}

async fn measure(run: &Run, args: &Replay, streams: Streams, dir: &Path) -> Result {
    let (entities, each) = shape(args, streams);
    let events = Events::new(args.event_bytes, 1);
    load::fill(run, dir, &load::entities("bench", entities)?, each, &events).await?;

    for clustered in [false, true] {
        if clustered {
            load::maintain(run, dir).await?;
        }
        for cold in [false, true] {
            let before = run.probe(args.event_bytes).await?;
            let pass = Pass::new(args, entities, cold);
            let log = Log::open(dir).await?;
            let read = run.timed(pass.name(), pass.limit, pass.run(&log, dir.to_owned())).await?;
            log.journal.shutdown().await;
            let probe = before.and(run.probe(args.event_bytes).await?);
            let row = describe(Row::new("replay"), args, streams).with("clustered", clustered);
            read.print(run, row, probe)?;
        }
    }
    Ok(())
}

/// One pass over the entities of a log, in random order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Pass {
    entities: usize,
    readers: usize,
    pub limit: Duration,
    cold: bool,
    drop_caches: bool,
}

impl Pass {
    pub(crate) fn new(args: &Replay, entities: usize, cold: bool) -> Self {
        let limit = Duration::from_secs_f64(args.seconds);
        Self { entities, readers: args.readers, limit, cold, drop_caches: args.drop_caches }
    }

    pub(crate) fn name(&self) -> &'static str {
        if self.cold { "replay, cold" } else { "replay, hot" }
    }

    /// Measures the pass on the log in `dir`. A hot pass is preceded by an uncounted one.
    pub(crate) async fn run(&self, log: &Log, dir: PathBuf) -> Result<Read> {
        let Self { entities, readers, limit, cold, drop_caches } = *self;
        let mut entities = load::entities("bench", entities)?;
        shuffle(&mut entities, &mut Rng::new(1));
        let mut cold_by = None;
        if cold {
            cold_by = Some(blocking(move || system::drop_cache(&dir, drop_caches)).await??);
        } else {
            blocking(move || system::fill_cache(&dir)).await??;
            read(log, &entities, readers, limit).await?;
        }
        let began = Instant::now();
        let disk = system::disk_read_bytes();
        let cpu = system::cpu_seconds()?;
        Ok(Read {
            events: read(log, &entities, readers, limit).await?,
            seconds: began.elapsed().as_secs_f64(),
            cpu: system::cpu_seconds()? - cpu,
            disk_bytes: system::disk_read_bytes() - disk,
            cold_by: cold_by.map(str::to_owned),
        })
    }
}

/// The result of a [`Pass`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Read {
    events: u64,
    seconds: f64,
    cpu: f64,
    disk_bytes: u64,
    /// How the files were evicted before a cold pass.
    cold_by: Option<String>,
}

impl Read {
    /// Prints the result after the fields of `row`.
    pub(crate) fn print(self, run: &Run, row: Row, probe: Probe) -> Result {
        let rate = self.events as f64 / self.seconds;
        let row = row
            .with("cache", if self.cold_by.is_some() { "cold" } else { "hot" })
            .with("cold_by", self.cold_by)
            .with("events_read", self.events)
            .with("disk_read_mib", self.disk_bytes >> 20)
            .number("events_per_s", rate)
            .number("cpu_us", self.cpu * 1e6 / self.events.max(1) as f64);
        run.print(row, rate, probe)
    }
}

/// Reads the entities' events until done or until `limit` has elapsed. Returns the number of events
/// read.
async fn read(log: &Log, entities: &[EntityId], readers: usize, limit: Duration) -> Result<u64> {
    let end = Instant::now() + limit;
    // Use one task per reader so that decoding runs on all cores.
    let per_reader = entities.len().div_ceil(readers);
    let readers = entities.chunks(per_reader.max(1)).map(|entities| {
        let (log, entities) = (log.clone(), entities.to_vec());
        tokio::spawn(async move {
            let mut events = 0;
            for entity in &entities {
                let mut chunks = log.journal.replay(entity, ReplayRange::ALL);
                while let Some(chunk) = chunks.next().await {
                    events += chunk?.len() as u64;
                    if Instant::now() > end {
                        return Ok(events);
                    }
                }
            }
            Ok::<_, Failure>(events)
        })
    });
    let mut readers: stream::FuturesUnordered<_> = readers.collect();
    let mut events = 0;
    while let Some(read) = readers.next().await {
        events += read??;
    }
    Ok(events)
}
