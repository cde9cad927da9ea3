//! `files`: how the number of sealed files affects new and cold entities.

use duractor_journal::Journal;
use futures_util::future::try_join_all;

use crate::{
    cli::Files,
    entity::{self, Note, Notes},
    load::{self, Log},
    prelude::*,
};

const EVENT_BYTES: usize = 256;
const ENTITIES_PER_FILE: usize = 300;
const CALLERS: usize = 256;
/// The most existing entities that are recovered.
const COLD: usize = 2_000;

pub(crate) async fn run(run: &Run, args: &Files) -> Result {
    let mut first = None;
    for &files in &args.files {
        let dir = run.new_dir()?;
        let mut config = LogConfig::new(entity::log_dir(&dir));
        config.merged_bytes = 0;
        run.busy("writing the files", fill(config.clone(), files)).await?;

        let (before, began) = (run.probe(EVENT_BYTES).await?, Instant::now());
        let journal = LogJournal::open(config, Env::production()).await?;
        let node = Node::builder(&dir).journal(journal.clone()).register(Notes::default());
        let node = node.start().await?;
        let start_ms = began.elapsed().as_secs_f64() * 1e3;
        run.busy("waiting for the log to settle", load::settle(&Log::reading(journal))).await;
        let stored = files * ENTITIES_PER_FILE;
        let new_per_s = write(&node, (stored..stored + args.entities).collect(), 1).await?;
        let cold = (0..stored).step_by(stored.div_ceil(COLD)).collect();
        let row = Row::new("files")
            .with("files", files)
            .number("start_ms", start_ms)
            .number("new_per_s", new_per_s)
            .number("kept", new_per_s / *first.get_or_insert(new_per_s))
            .number("cold_per_s", write(&node, cold, 2).await?);
        node.shutdown().await;
        run.print(row, new_per_s, before.and(run.probe(EVENT_BYTES).await?))?;
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

async fn fill(mut config: LogConfig, files: usize) -> Result {
    config.segment_bytes = 256 << 10;
    let log = Log::claim(LogJournal::open(config, Env::production()).await?).await?;
    let events = entity::events(EVENT_BYTES, 1)?;
    for entities in load::entities("notes", files * ENTITIES_PER_FILE)?.chunks(ENTITIES_PER_FILE) {
        let append = |entity| log.journal.append(log.batch(entity, Seq::ZERO, &events));
        try_join_all(entities.iter().map(append)).await?;
        log.journal.maintain().await?;
    }
    log.journal.shutdown().await;
    Ok(())
}

/// Adds an event to each entity, which must then have `expected`, and returns the rate.
async fn write(node: &Node, keys: Vec<usize>, expected: u64) -> Result<f64> {
    let (began, data) = (Instant::now(), load::payload(EVENT_BYTES));
    let add = async |key: usize| -> Result {
        let note = Note { data: data.clone(), times: 1 };
        match node.entity::<Notes>(&key.to_string())?.ask(note).timeout(Duration::MAX).await? {
            count if count == expected => Ok(()),
            count => Err(format!("an entity has {count} events instead of {expected}").into()),
        }
    };
    stream::iter(keys.iter().copied())
        .map(add)
        .buffer_unordered(CALLERS)
        .try_collect::<()>()
        .await?;
    Ok(keys.len() as f64 / began.elapsed().as_secs_f64())
}
