//! A test interface to a node's log. It writes one entry at a time, treats it as committed once it
//! is durable, and transfers checkpoints between logs. Not for applications.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;

use super::{
    format::{
        codec::{encode_batch, encode_delete},
        entry::{Body, Entry, LogId, OpsBuilder},
        frame::{HEADER_BYTES, Kind},
    },
    group_log::{GroupLog, Outcome},
    node_log::NodeLog,
    read::checkpoint_source::Image,
    segment::checkpoint_receiver::{CheckpointReceiver, Staged},
    state::{options::LogConfig, shared::until_flushed},
};
use crate::{
    env::Env,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::{Head, ReplayRange},
    record::{AppendBatch, EventRecord},
};

/// A log under test.
pub struct Probe {
    log: Arc<NodeLog>,
}

/// The point at which a shard's log is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeCut {
    /// The Raft term of the last included entry.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// The writer epoch at that entry.
    pub epoch: Term,
}

/// An image that is being sent.
pub struct ProbeImage(Image);

/// A checkpoint that is being received.
pub struct ProbeIntake(CheckpointReceiver);

/// A checkpoint that is ready to be installed.
pub struct ProbeStaged(Staged);

impl Probe {
    /// Opens a log.
    pub async fn open(config: LogConfig, env: Env) -> Result<Self, JournalError> {
        NodeLog::open(config, env).await.map(|(log, _)| Self { log })
    }

    pub(super) fn group(&self, shard: ShardId) -> GroupLog {
        self.log.group(shard)
    }

    /// Appends an entry with one write, and waits until it is durable.
    async fn propose(
        &self,
        shard: ShardId,
        (kind, epoch, records): (Kind, Term, u32),
        (frame, term): (&[u8], u64),
    ) -> Result<(), JournalError> {
        let mut ops = OpsBuilder::new(shard);
        ops.push(kind, epoch, records, frame);
        self.add(shard, term, Body::Ops(ops.take())).await
    }

    async fn add(&self, shard: ShardId, term: u64, body: Body) -> Result<(), JournalError> {
        let group = self.group(shard);
        let last = group.state().last;
        let index = last.map_or(0, |id| id.index + 1);
        let term = term.max(last.map_or(1, |id| id.term));
        let entry = Entry { id: LogId { term, index }, body };
        until_flushed(|done| group.append(vec![entry], done)).await
    }

    /// Writes and applies a new membership for the group.
    pub async fn members(&self, shard: ShardId, members: Bytes) -> Result<(), JournalError> {
        self.add(shard, 0, Body::Membership(members)).await?;
        self.apply_all(shard).await
    }

    /// Persists a vote.
    pub async fn vote(&self, shard: ShardId, vote: Bytes) -> Result<(), JournalError> {
        until_flushed(|done| self.group(shard).save_vote(vote, done)).await
    }

    /// Returns the last persisted vote.
    #[must_use]
    pub fn voted(&self, shard: ShardId) -> Option<Bytes> {
        self.group(shard).state().vote
    }

    /// Durably writes a batch as an entry of the given Raft term, without applying it.
    pub async fn append(&self, batch: &AppendBatch, term: u64) -> Result<(), JournalError> {
        let what = (Kind::Batch, batch.epoch, batch.events.len() as u32);
        let shard = self.log.map().of(&batch.entity);
        self.propose(shard, what, (&encode_batch(batch), term)).await
    }

    /// Writes a batch and applies it.
    pub async fn write(&self, batch: &AppendBatch) -> Result<(), JournalError> {
        let shard = self.log.map().of(&batch.entity);
        self.append(batch, 0).await?;
        self.apply_all(shard).await
    }

    /// Deletes an entity's events.
    pub async fn delete(
        &self,
        entity: &EntityId,
        to: Seq,
        epoch: Term,
    ) -> Result<(), JournalError> {
        let shard = self.log.map().of(entity);
        let frame = encode_delete(entity, to);
        self.propose(shard, (Kind::Delete, epoch, 1), (&frame, 0)).await?;
        self.apply_all(shard).await
    }

    /// Installs a new writer epoch.
    pub async fn claim(&self, shard: ShardId) -> Result<Term, JournalError> {
        let frame = [0; HEADER_BYTES];
        self.propose(shard, (Kind::Claim, Term(0), 1), (&frame, 0)).await?;
        self.apply_all(shard).await?;
        Ok(self.group(shard).state().epoch)
    }

    /// Applies all entries in a shard's log.
    pub async fn apply_all(&self, shard: ShardId) -> Result<(), JournalError> {
        let group = self.group(shard);
        loop {
            let next = group.state().applied.map_or(0, |id| id.index + 1);
            let entries = group.read(next, u64::MAX, 1 << 20).await?;
            if entries.is_empty() {
                return Ok(());
            }
            for outcome in group.apply(&entries).await?.into_iter().flatten() {
                if let Outcome::Rejected(error) = outcome {
                    return Err(error);
                }
            }
        }
    }

    /// Returns the last applied entry and the epoch at that entry.
    #[must_use]
    pub fn applied(&self, shard: ShardId) -> Option<ProbeCut> {
        let state = self.group(shard).state();
        let LogId { term, index } = state.applied?;
        Some(ProbeCut { term, index, epoch: state.epoch })
    }

    /// Returns the index and term of the last entry.
    #[must_use]
    pub fn last(&self, shard: ShardId) -> Option<(u64, u64)> {
        self.group(shard).state().last.map(|id| (id.index, id.term))
    }

    /// Returns the group's stored membership.
    #[must_use]
    pub fn membership(&self, shard: ShardId) -> Option<Bytes> {
        self.group(shard).state().membership.map(|(_, members)| members)
    }

    /// Returns an entity's events.
    pub async fn replay(&self, entity: &EntityId) -> Result<Vec<EventRecord>, JournalError> {
        self.log.replay(entity, ReplayRange::ALL).try_concat().await
    }

    /// Returns an entity's head.
    pub async fn head(&self, entity: &EntityId) -> Result<Head, JournalError> {
        self.log.head(entity, Seq::ZERO).await
    }

    /// Returns a shard's current records in commit order.
    pub fn tail(&self, shard: ShardId) -> Result<Vec<EventRecord>, JournalError> {
        self.log.tail_now(shard, Position::ZERO)
    }

    /// Releases all applied entries, and then seals, merges and compacts.
    pub async fn maintain(&self) -> Result<(), JournalError> {
        for n in 0..self.log.shards() {
            let group = self.group(ShardId(n));
            if let Some(applied) = group.state().applied {
                group.purge(applied);
            }
        }
        self.log.maintain().await
    }

    /// Reads and verifies all frames.
    pub async fn verify(&self) -> Result<u64, JournalError> {
        self.log.verify().await
    }

    /// Shuts the log down gracefully.
    pub async fn shutdown(&self) {
        self.log.shutdown().await;
    }

    /// Opens the image of a shard.
    pub async fn image(&self, shard: ShardId, cut: ProbeCut) -> Result<ProbeImage, JournalError> {
        let ProbeCut { term, index, epoch } = cut;
        self.group(shard).image(LogId { term, index }, epoch).await.map(ProbeImage)
    }

    /// Starts receiving a checkpoint.
    pub fn intake(&self, shard: ShardId, cut: ProbeCut) -> Result<ProbeIntake, JournalError> {
        let ProbeCut { term, index, epoch } = cut;
        self.group(shard).checkpoint_receiver(LogId { term, index }, epoch).map(ProbeIntake)
    }

    /// Installs a checkpoint.
    pub async fn install(&self, staged: ProbeStaged) -> Result<(), JournalError> {
        self.group(staged.0.cut.shard).install(staged.0).await
    }
}

impl ProbeImage {
    /// Returns the next chunk.
    pub fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>, JournalError> {
        self.0.next_chunk(max_bytes)
    }

    /// Resumes after a receiver's cursor.
    pub fn seek(&mut self, cursor: &[u8]) -> Result<(), JournalError> {
        self.0.seek(cursor)
    }
}

impl ProbeIntake {
    /// Adds a chunk.
    pub fn take(&mut self, chunk: &[u8]) -> Result<(), JournalError> {
        self.0.take(chunk)
    }

    /// Returns the cursor after the data received so far.
    #[must_use]
    pub fn cursor(&self) -> Bytes {
        self.0.cursor()
    }

    /// Returns whether the last chunk has been received.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.0.is_complete()
    }

    /// Completes the checkpoint.
    pub fn finish(self, members: Bytes) -> Result<ProbeStaged, JournalError> {
        let membership = Some((LogId { term: 1, index: 0 }, members));
        self.0.finish(membership).map(ProbeStaged)
    }
}
