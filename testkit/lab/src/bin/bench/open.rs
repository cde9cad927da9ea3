//! `open`: startup time by log size.

use duractor_journal::Journal;

use crate::{
    cli::Open,
    load::{self, Events},
    prelude::*,
};

/// Events per append.
const BATCH: usize = 100;

pub(crate) async fn run(run: &Run, args: &Open) -> Result {
    for &events in &args.events {
        let dir = run.new_dir()?;
        let entities = load::entities("bench", events.div_ceil(args.stream_events))?;
        let batch = Events::new(args.event_bytes, BATCH.min(args.stream_events));
        load::fill(run, &dir, &entities, args.stream_events, &batch).await?;
        for cold in [true, false] {
            let before = run.probe(args.event_bytes).await?;
            let (log_dir, whole) = (dir.clone(), args.drop_caches);
            let cold_by = match cold {
                true => Some(blocking(move || system::drop_cache(&log_dir, whole)).await??),
                false => None,
            };
            let [seconds, rss, disk] =
                run.busy("open", measure_in_child("open", &dir, &[])).await?;
            let probe = before.and(run.probe(args.event_bytes).await?);
            let row = Row::new("open")
                .with("events", entities.len() * args.stream_events)
                .with("event_bytes", args.event_bytes)
                .with("log_mib", system::dir_bytes(&dir)? >> 20)
                .with("cache", if cold { "cold" } else { "hot" })
                .with("cold_by", cold_by)
                .number("disk_read_mib", disk / f64::from(1 << 20))
                .number("open_ms", seconds * 1e3)
                .number("rss_mib", rss / f64::from(1 << 20));
            run.print(row, 1.0 / seconds, probe)?;
        }
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

/// Opens the log and prints the seconds taken, the resident bytes afterwards and the bytes read
/// from disk.
pub(crate) async fn child(dir: &Path) -> Result {
    let disk = system::disk_read_bytes();
    let began = Instant::now();
    let journal = LogJournal::open(LogConfig::new(dir), Env::production()).await?;
    let seconds = began.elapsed().as_secs_f64();
    let disk = system::disk_read_bytes() - disk;
    println!("{seconds} {} {disk}", system::rss_bytes()?);
    journal.shutdown().await;
    Ok(())
}
