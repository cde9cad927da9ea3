//! Fuzz targets that open a node's log on arbitrary files.

use std::{collections::BTreeSet, future::Future, path::Path, time::Duration};

use bytes::Bytes;
use duractor_journal::{
    EntityId, Env, EventRecord, JournalError, LogConfig, ShardId,
    fuzzing::{self, Files, SHARDS},
    journal::Head,
    probe::{Probe, ProbeCut},
};
use duractor_testkit::{SimEnv, run_sim};

/// Fuzzes a log segment. The input is its frames.
pub(super) fn log_segment(data: &[u8]) {
    run_sim(1, async |sim| recover(&sim, fuzzing::segment(data)).await);
}

/// Fuzzes a sealed log file. The input is its frames.
pub(super) fn sealed_file(data: &[u8]) {
    run_sim(1, async |sim| recover(&sim, fuzzing::sealed(data)).await);
}

/// Fuzzes a single-chunk checkpoint as received from another node. The input is the bytes after its
/// checksum.
pub(super) fn checkpoint(data: &[u8]) {
    let Some((chunk, shard, cut)) = fuzzing::checkpoint_chunk(data) else { return };
    if shard.0 < SHARDS {
        run_sim(1, async |sim| install(&sim, &chunk, shard, cut).await);
    }
}

fn config() -> LogConfig {
    let mut config = LogConfig::new("/log");
    config.shards = SHARDS;
    config.segment_bytes = 16 << 10;
    config.cached_heads = 64;
    config
}

/// Awaits `work` with a timeout longer than any wait in the log.
async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(Duration::from_secs(60), work).await;
    done.expect("the log operation timed out")
}

async fn open(env: Env) -> Result<Probe, JournalError> {
    with_timeout(Probe::open(config(), env)).await
}

/// The contents of a shard.
#[derive(Debug, PartialEq)]
struct Shard {
    last: Option<(u64, u64)>,
    applied: Option<ProbeCut>,
    vote: Option<Bytes>,
    members: Option<Bytes>,
    entities: Vec<(EntityId, Head, Vec<EventRecord>)>,
}

/// Applies pending entries and reads everything.
async fn read_all(log: &Probe) -> Result<Vec<Shard>, JournalError> {
    let mut shards = Vec::new();
    for shard in (0..SHARDS).map(ShardId) {
        log.apply_all(shard).await?;
        let records = log.tail(shard)?;
        let ids: BTreeSet<_> = records.into_iter().map(|record| record.entity).collect();
        let mut entities = Vec::new();
        for id in ids {
            let (head, events) = (log.head(&id).await?, log.replay(&id).await?);
            entities.push((id, head, events));
        }
        shards.push(Shard {
            last: log.last(shard),
            applied: log.applied(shard),
            vote: log.voted(shard),
            members: log.membership(shard),
            entities,
        });
    }
    Ok(shards)
}

/// Opens a log on these files and checks that reopening it yields the same contents. Returns
/// `false` if it cannot be read.
async fn recover(sim: &SimEnv, files: Files) -> bool {
    let env = sim.env();
    write(&env, files).expect("the disk has no faults");
    let Ok(log) = open(env).await else { return false };
    let found = with_timeout(read_all(&log)).await;
    with_timeout(log.shutdown()).await;
    let Ok(found) = found else { return false };
    check_reopen(sim, &found).await;
    true
}

async fn check_reopen(sim: &SimEnv, found: &[Shard]) {
    let log = open(sim.env()).await.expect("the log opened successfully before");
    let again = with_timeout(read_all(&log)).await.expect("the log was read successfully before");
    assert_eq!(again, found);
    with_timeout(log.shutdown()).await;
}

fn write(env: &Env, files: Files) -> std::io::Result<()> {
    let dir = Path::new("/log");
    env.disk.create_dir_all(dir)?;
    for (name, bytes) in files {
        env.disk.create(&dir.join(name))?.write_at(0, &bytes)?;
    }
    Ok(())
}

/// Installs a checkpoint into an empty log and checks that its contents survive a reopen. Returns
/// `false` if it cannot be read.
async fn install(sim: &SimEnv, chunk: &[u8], shard: ShardId, cut: ProbeCut) -> bool {
    let log = open(sim.env()).await.expect("an empty log opens");
    let mut receiver = log.intake(shard, cut).expect("the disk has no faults");
    if receiver.take(chunk).is_err() || !receiver.is_complete() {
        return false;
    }
    let staged = receiver.finish(Bytes::from_static(&[1, 1, 7, 1, 7]));
    let installed = with_timeout(log.install(staged.expect("the checkpoint is complete"))).await;
    installed.expect("an accepted checkpoint can be installed");
    let found = with_timeout(read_all(&log)).await;
    with_timeout(log.shutdown()).await;
    let Ok(found) = found else { return false };
    check_reopen(sim, &found).await;
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mutating only unreadable inputs would test little.
    #[test]
    fn corpus_contains_readable_logs() {
        let segment = fuzzing::segment(include_bytes!("../../fuzz/corpus/log_segment/written"));
        assert!(run_sim(1, async |sim| recover(&sim, segment).await));
        let golden = &include_bytes!("../../fuzz/corpus/sealed_file/golden")[..];
        for sealed in [golden, include_bytes!("../../fuzz/corpus/sealed_file/filter")] {
            let sealed = fuzzing::sealed(sealed);
            assert!(run_sim(1, async |sim| recover(&sim, sealed).await));
        }
        let chunk = include_bytes!("../../fuzz/corpus/checkpoint/two_entities");
        let (chunk, shard, cut) =
            fuzzing::checkpoint_chunk(chunk).expect("the corpus file is a valid chunk");
        assert!(run_sim(1, async |sim| install(&sim, &chunk, shard, cut).await));
    }

    /// A commit order that refers to events at other positions must not make a reader loop forever.
    #[test]
    fn mismatched_commit_order_is_corruption() {
        let sealed = include_bytes!("../../fuzz/corpus/sealed_file/order_of_others");
        let sealed = fuzzing::sealed(sealed);
        assert!(!run_sim(1, async |sim| recover(&sim, sealed).await));
    }

    #[test]
    fn checkpoint_with_batch_of_later_epoch_is_rejected() {
        let chunk = include_bytes!("../../fuzz/corpus/checkpoint/later_epoch");
        let (chunk, shard, cut) =
            fuzzing::checkpoint_chunk(chunk).expect("the corpus file is a valid chunk");
        assert!(!run_sim(1, async |sim| install(&sim, &chunk, shard, cut).await));
    }
}
