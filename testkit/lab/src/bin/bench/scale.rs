//! `scale`: whether the jobs that visit every entity grow faster than the number of entities.

use std::collections::BTreeMap;

use duractor::{config::BackupSection, export::Selection};
use duractor_backup::Backup;

use crate::{
    backup::location,
    entity::{self, Notes},
    in_process,
    prelude::*,
};

const EVENT_BYTES: usize = 32;
const PAGE: usize = 1_000;

pub(crate) async fn run(run: &Run, args: &cli::Scale) -> Result {
    let mut first = BTreeMap::new();
    for &entities in &args.entities {
        let (dir, probe) = (run.new_dir()?, run.probe(EVENT_BYTES).await?);
        let mut began = Instant::now();
        let done = |job: &'static str| {
            let seconds = std::mem::replace(&mut began, Instant::now()).elapsed().as_secs_f64();
            let rate = entities as f64 / seconds;
            let row = Row::new("scale")
                .with("entities", entities)
                .with("job", job)
                .number("seconds", seconds)
                .number("growth", *first.entry(job).or_insert(rate) / rate);
            run.print(row, rate, probe.clone())
        };
        jobs(&dir, entities, done).await?;
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

/// Runs the jobs, and calls `done` with the name of each.
async fn jobs(dir: &Path, entities: usize, mut done: impl FnMut(&'static str) -> Result) -> Result {
    let mut configs = in_process::configs(dir, 2)?;
    configs[1].scrub.interval_ms = 0;
    let start = |at: usize, is_new| {
        let mut config = configs[at].clone();
        config.scrub.bytes_per_s = 0;
        Node::clustered(config).bootstrap(is_new).register(Notes::default()).start()
    };
    let node = start(0, true).await?;
    // A new node would otherwise scrub during the other jobs.
    scrub(&node).await;
    fill(&node, entities).await?;
    node.shutdown().await;
    drop(node);
    done("write")?;

    let node = start(0, false).await?;
    until(|| node.readiness().is_ok()).await;
    done("start")?;

    let erased = EntityId::new(Notes::KIND, "0")?;
    node.erase(&erased).await?;
    node.wait_erased(&erased).await?;
    done("erasure")?;

    let listed = list(&node).await?;
    done("listing")?;

    let lines = async |n, chunk: Bytes| Ok(n + chunk.iter().filter(|it| **it == b'\n').count());
    let exported = node.export(Selection::default()).await?.try_fold(0, lines).await?;
    if listed.min(exported) < entities - 1 {
        return Err(format!("{listed} entities were listed, and {exported} exported").into());
    }
    done("export")?;

    let second = start(1, false).await?;
    let cluster = second.cluster().ok_or("the node has no cluster")?;
    until(|| cluster.status().groups.iter().all(|group| group.voters.len() == 2)).await;
    done("copy")?;

    scrub(&node).await;
    done("scrub")?;

    let mut settings = BackupSection::default();
    settings.bytes_per_s = 0;
    let location = location(dir)?;
    let backups = [&node, &second].map(|node| Backup::start(node, location.clone(), &settings));
    backups[0].flush().await?;
    done("backup")?;

    tokio::join!(node.shutdown(), second.shutdown());
    Ok(())
}

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(Duration::from_millis(20)).await;
    }
}

async fn scrub(node: &Node) {
    let passes = || node.journal().scrub_status().map(|status| status.passes);
    let before = passes();
    node.journal().start_scrub();
    until(|| passes() > before).await;
}

/// Writes to the journal directly, which is several times as fast as commands.
async fn fill(node: &Node, entities: usize) -> Result {
    until(|| node.readiness().is_ok()).await;
    let (journal, event) = (node.journal(), entity::events(EVENT_BYTES, 1)?.event);
    let claims = (0..journal.shards()).map(|shard| journal.claim(ShardId(shard)));
    let epochs = futures_util::future::try_join_all(claims).await?;
    let append = async |key: usize| -> Result {
        let entity = EntityId::new(Notes::KIND, &key.to_string())?;
        let batch = AppendBatch {
            epoch: epochs[usize::from(entity.shard(journal.shards()).0)],
            entity,
            expected_seq: Seq::ZERO,
            timestamp: Timestamp(1),
            request: None,
            events: vec![event.clone()],
        };
        Ok(journal.append(batch).await.map(drop)?)
    };
    stream::iter(0..entities).map(append).buffered(4096).try_collect().await
}

async fn list(node: &Node) -> Result<usize> {
    let (journal, mut listed) = (node.journal(), 0);
    for shard in (0..journal.shards()).map(ShardId) {
        let mut page = journal.entities(shard, None, PAGE).await?;
        while !page.is_empty() {
            listed += page.len();
            page = journal.entities(shard, page.last(), PAGE).await?;
        }
    }
    Ok(listed)
}
