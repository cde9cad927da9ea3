//! A node's log, opened on files of any bytes.

use std::{collections::BTreeSet, future::Future, path::Path, time::Duration};

use bytes::Bytes;
use duractor_journal::{
    EntityId, Env, EventRecord, JournalError, LogConfig, ShardId,
    fuzzing::{self, Files, SHARDS},
    port::Head,
    probe::{Probe, ProbeCut},
};

use crate::{SimEnv, run_sim};

/// A segment of the log. The bytes are its frames.
pub fn log_segment(data: &[u8]) {
    run_sim(1, async |sim| recover(&sim, fuzzing::segment(data)).await);
}

/// A sealed file of the log. The bytes are its frames.
pub fn sealed_file(data: &[u8]) {
    run_sim(1, async |sim| recover(&sim, fuzzing::sealed(data)).await);
}

/// A checkpoint of one piece, as it comes from another node. The bytes are those after its checksum.
pub fn checkpoint(data: &[u8]) {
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

/// Nothing in a log waits for so long.
async fn soon<T>(work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(Duration::from_secs(60), work).await;
    done.expect("the log goes on for ever")
}

async fn open(env: Env) -> Result<Probe, JournalError> {
    soon(Probe::open(config(), env)).await
}

/// What there is of a shard.
#[derive(Debug, PartialEq)]
struct Shard {
    last: Option<(u64, u64)>,
    applied: Option<ProbeCut>,
    vote: Option<Bytes>,
    members: Option<Bytes>,
    entities: Vec<(EntityId, Head, Vec<EventRecord>)>,
}

/// Applies what waits for it, and reads everything.
async fn look(log: &Probe) -> Result<Vec<Shard>, JournalError> {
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

/// Opens a log of these files. What it has, it has once more when it is opened again. False where it cannot
/// be read.
async fn recover(sim: &SimEnv, files: Files) -> bool {
    let env = sim.env();
    write(&env, files).expect("the disk works");
    let Ok(log) = open(env).await else { return false };
    let found = soon(look(&log)).await;
    soon(log.shutdown()).await;
    let Ok(found) = found else { return false };
    reopened(sim, &found).await;
    true
}

async fn reopened(sim: &SimEnv, found: &[Shard]) {
    let log = open(sim.env()).await.expect("the log was opened before");
    let again = soon(look(&log)).await.expect("it was read before");
    assert_eq!(again, found);
    soon(log.shutdown()).await;
}

fn write(env: &Env, files: Files) -> std::io::Result<()> {
    let dir = Path::new("/log");
    env.disk.create_dir_all(dir)?;
    for (name, bytes) in files {
        env.disk.create(&dir.join(name))?.write_at(0, &bytes)?;
    }
    Ok(())
}

/// Takes a checkpoint into an empty log. What it brought is still there when the log is opened again. False
/// where it cannot be read.
async fn install(sim: &SimEnv, chunk: &[u8], shard: ShardId, cut: ProbeCut) -> bool {
    let log = open(sim.env()).await.expect("an empty log opens");
    let mut intake = log.intake(shard, cut).expect("the disk works");
    if intake.take(chunk).is_err() || !intake.is_complete() {
        return false;
    }
    let staged = intake.finish(Bytes::from_static(&[1, 1, 7, 1, 7]));
    let installed = soon(log.install(staged.expect("the checkpoint is complete"))).await;
    installed.expect("a checkpoint that was taken can be installed");
    let found = soon(look(&log)).await;
    soon(log.shutdown()).await;
    let Ok(found) = found else { return false };
    reopened(sim, &found).await;
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mutations of what cannot be read would test little.
    #[test]
    fn the_corpus_has_logs_that_can_be_read() {
        let segment = fuzzing::segment(include_bytes!("../../fuzz/corpus/log_segment/written"));
        assert!(run_sim(1, async |sim| recover(&sim, segment).await));
        let golden = &include_bytes!("../../fuzz/corpus/sealed_file/golden")[..];
        for sealed in [golden, include_bytes!("../../fuzz/corpus/sealed_file/filter")] {
            let sealed = fuzzing::sealed(sealed);
            assert!(run_sim(1, async |sim| recover(&sim, sealed).await));
        }
        let chunk = include_bytes!("../../fuzz/corpus/checkpoint/two_entities");
        let (chunk, shard, cut) = fuzzing::checkpoint_chunk(chunk).expect("a chunk");
        assert!(run_sim(1, async |sim| install(&sim, &chunk, shard, cut).await));
    }

    /// Cause: a file's commit order named events that the file has under other positions. Consequence: whoever
    /// followed the shard's events read them again and again, for ever. Fix: the file is damaged.
    #[test]
    fn a_commit_order_of_other_events_is_damage() {
        let sealed = include_bytes!("../../fuzz/corpus/sealed_file/order_of_others");
        let sealed = fuzzing::sealed(sealed);
        assert!(!run_sim(1, async |sim| recover(&sim, sealed).await));
    }

    /// Cause: a checkpoint was taken with a batch of a later writer epoch than its own. Consequence: the
    /// shard had the one epoch until the node was restarted, and then the other. Fix: it is refused.
    #[test]
    fn a_checkpoint_has_no_batch_of_a_later_epoch() {
        let chunk = include_bytes!("../../fuzz/corpus/checkpoint/later_epoch");
        let (chunk, shard, cut) = fuzzing::checkpoint_chunk(chunk).expect("a chunk");
        assert!(!run_sim(1, async |sim| install(&sim, &chunk, shard, cut).await));
    }
}
