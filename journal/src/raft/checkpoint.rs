//! Transfer of a shard's image to a replica that needs entries that the leader's log no longer has.
//!
//! A checkpoint is sent in chunks, each acknowledged before the next: `CheckpointBegin`, a series
//! of `CheckpointChunk`s, and `CheckpointEnd`, which installs it atomically. If the link breaks,
//! the sender repeats `CheckpointBegin` and the receiver responds with the cursor to resume from.
//!
//! The disk space of the data that a checkpoint replaces is reclaimed only later. A node that is
//! short of space therefore receives one checkpoint at a time, and rejects others after a brief
//! wait. Their senders start over from what they have applied by then.

use std::time::Duration;

use bytes::Bytes;
use openraft::alias::SnapshotOf;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit},
    time::Instant,
};

use super::{
    lagging::LaggingFollowers,
    peers::{CallError, Peers},
    types::{Group, RaftVote, SnapshotMeta, stored_membership, to_log_id},
    wire::{Call, GroupCut, Response},
};
use crate::{
    error::JournalError,
    id::ShardId,
    log::{
        group_log::GroupLog,
        read::checkpoint_source::Image,
        segment::checkpoint_receiver::{CheckpointReceiver, Staged},
    },
    transport::Member,
};

/// Approximate size of a chunk in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// How long the sender waits for a chunk's response before it asks for the receiver's progress. If
/// the receiver is merely busy on a slow disk, the extra query costs nothing.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of consecutive retries.
pub(super) const RETRIES: u32 = 100;
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// An incoming checkpoint is abandoned after being idle for this long, because others may be
/// waiting for its permit. A live sender makes a request every few seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A checkpoint that is to be sent or has been received. It is boxed because it determines the size
/// of the messages that the engine passes around.
pub(crate) struct CheckpointData(Box<CheckpointInner>);

/// A checkpoint as the engine knows it.
pub(crate) type Snapshot = SnapshotOf<Group, CheckpointData>;

struct CheckpointInner {
    cut: Option<GroupCut>,
    source: Source,
}

enum Source {
    /// To be read from the local log when it is sent.
    Local(GroupLog),
    /// Received but not yet installed.
    Staged(Box<Staged>),
}

/// Returns the cut at the last applied entry.
pub(crate) fn cut(log: &GroupLog) -> Option<GroupCut> {
    let state = log.state();
    let map = Some(log.map().get()).filter(|map| !map.splits().is_empty());
    state.applied.map(|at| GroupCut { at, epoch: state.epoch, members: state.membership, map })
}

/// Adopts the shard map of a checkpoint that is about to be received, and checks that it fits.
pub(crate) async fn admit(log: &GroupLog, cut: &GroupCut) -> Result<(), JournalError> {
    if let Some(map) = &cut.map {
        log.adopt(map).await?;
    }
    log.check_checkpoint(cut.at)
}

impl CheckpointData {
    /// Creates a checkpoint at the last applied entry.
    pub(crate) fn now(log: &GroupLog) -> Self {
        Self(Box::new(CheckpointInner { cut: cut(log), source: Source::Local(log.clone()) }))
    }

    /// Wraps a checkpoint that was received and is not installed yet.
    pub(super) fn staged(cut: GroupCut, staged: Staged) -> Self {
        Self(Box::new(CheckpointInner { cut: Some(cut), source: Source::Staged(Box::new(staged)) }))
    }

    /// Adds the checkpoint's openraft metadata. Returns `None` if its membership is malformed.
    pub(crate) fn into_snapshot(self) -> Option<Snapshot> {
        let cut = self.0.cut.as_ref();
        let last_log_id = cut.map(|cut| to_log_id(cut.at));
        let last_membership = stored_membership(cut.map_or(&None, |cut| &cut.members))?;
        Some(Snapshot { meta: SnapshotMeta { last_log_id, last_membership }, snapshot: self })
    }

    /// Replaces the shard's local data with the received checkpoint.
    pub(crate) async fn install(self, log: &GroupLog) -> Result<(), JournalError> {
        let CheckpointInner { cut, source } = *self.0;
        match (source, cut) {
            (Source::Staged(staged), Some(cut)) => {
                tracing::info!(shard = log.shard().0, at = ?cut.at, "installing a checkpoint");
                log.install(*staged).await
            }
            // A local checkpoint needs no installation.
            _ => Ok(()),
        }
    }
}

/// Sends a checkpoint and returns the receiver's vote.
pub(crate) async fn send(
    (peers, lagging): (&Peers, &LaggingFollowers),
    to: Member,
    shard: ShardId,
    vote: RaftVote,
    snapshot: Snapshot,
) -> Result<RaftVote, String> {
    let CheckpointInner { cut: Some(cut), source: Source::Local(log) } = *snapshot.snapshot.0
    else {
        return Err("there is no checkpoint to send".into());
    };
    let cut = &cut;
    let log = &log;
    let mut sending =
        OutgoingCheckpoint { peers, lagging, to, shard, vote, cut, log, image: None, tries: 0 };
    lagging.sent(to, 0);
    loop {
        match sending.attempt().await {
            Ok(vote) => return Ok(vote),
            Err(Failure::Final(reason)) => return Err(reason),
            Err(Failure::Link(error)) if sending.tries < RETRIES => {
                sending.tries += 1;
                let tries = sending.tries;
                tracing::debug!(shard = shard.0, %to, %error, tries, "checkpoint transfer interrupted; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(Failure::Link(error)) => return Err(error.to_string()),
        }
    }
}

enum Failure {
    /// A transient failure that can be retried.
    Link(CallError),
    Final(String),
}

impl From<JournalError> for Failure {
    fn from(error: JournalError) -> Self {
        Failure::Final(error.to_string())
    }
}

/// A checkpoint transfer to another replica.
struct OutgoingCheckpoint<'a> {
    peers: &'a Peers,
    lagging: &'a LaggingFollowers,
    to: Member,
    shard: ShardId,
    vote: RaftVote,
    cut: &'a GroupCut,
    log: &'a GroupLog,
    /// Opened only once the receiver accepts the checkpoint, because it pins files on disk. `None`
    /// while a chunk is being read.
    image: Option<Image>,
    /// Attempts since the receiver last accepted a chunk.
    tries: u32,
}

impl Drop for OutgoingCheckpoint<'_> {
    fn drop(&mut self) {
        self.lagging.checkpoint_finished(self.to);
    }
}

impl OutgoingCheckpoint<'_> {
    /// Waits until the rate limit allows the next chunk. Meanwhile it polls the receiver's progress
    /// as a keepalive, so that the receiver does not abandon the checkpoint.
    async fn wait_for_rate_limit(&mut self, begin: &Call, bytes: usize) {
        let until = Instant::now() + self.log.rate_limit_delay(bytes);
        while Instant::now() < until {
            let next = until.min(Instant::now() + CHUNK_TIMEOUT / 2);
            tokio::time::sleep_until(next).await;
            if next < until {
                // Any error will resurface when the chunk is sent.
                let _ = self.request(begin).await;
            }
        }
    }

    async fn request(&mut self, call: &Call) -> Result<Response, Failure> {
        let response = self.peers.call(self.to, self.shard, call, CHUNK_TIMEOUT).await;
        // A timeout counts as progress, because installing a checkpoint can take longer than the
        // timeout.
        if matches!(response, Ok(_) | Err(CallError::Timeout(_))) {
            // Retain the entries after the cut for this member.
            self.lagging.matched(self.to.to_u64(), self.cut.at.index);
        }
        match response.map_err(Failure::Link)? {
            Response::Rejected(reason) => Err(Failure::Final(reason)),
            response => Ok(response),
        }
    }

    /// Sends the part of the checkpoint that the receiver does not have yet.
    async fn attempt(&mut self) -> Result<RaftVote, Failure> {
        let vote = self.vote;
        let at = self.cut.at;
        let begin = Call::CheckpointBegin { vote, cut: self.cut.clone() };
        let mut response = self.request(&begin).await?;
        let mut seek = true;
        loop {
            let cursor = match response {
                Response::Cursor(cursor) => cursor,
                Response::Installed(vote) => return Ok(vote),
                _ => return Err(Failure::Final("unexpected response type".into())),
            };
            let image = match self.image.take() {
                Some(image) => image,
                None => {
                    let shard = self.shard.0;
                    let to = self.to;
                    tracing::info!(shard, %to, ?at, "sending a checkpoint");
                    self.log.image(at, self.cut.epoch).await?
                }
            };
            let seek_to = (seek || image.cursor() != cursor).then_some(cursor);
            let (back, chunk) = next_chunk(self.log, image, seek_to).await?;
            self.image = Some(back);
            let chunk = chunk.filter(|_| seek || !planted!(HalfCheckpoint));
            seek = false;
            response = match chunk {
                Some(bytes) => {
                    let length = bytes.len();
                    self.wait_for_rate_limit(&begin, length).await;
                    let taken = self.request(&Call::CheckpointChunk { at, bytes }).await?;
                    self.lagging.sent(self.to, length);
                    self.tries = 0;
                    taken
                }
                None => self.request(&Call::CheckpointEnd { vote, at }).await?,
            };
        }
    }
}

/// Reads the next chunk, and returns it together with the image.
pub(super) async fn next_chunk(
    log: &GroupLog,
    mut image: Image,
    seek: Option<Bytes>,
) -> Result<(Image, Option<Bytes>), JournalError> {
    let job = move || {
        if let Some(cursor) = seek {
            image.seek(&cursor)?;
        }
        let chunk = image.next_chunk(CHUNK_BYTES)?;
        Ok((image, chunk))
    };
    let cancelled = || JournalError::Failed { cause: "a read was cancelled".into() };
    let began = Instant::now();
    let read = log.env().offload(job).await.ok_or_else(cancelled)?;
    // A copy does not pause, because its shard lacks a replica until it ends.
    log.charge(began.elapsed());
    read
}

/// The checkpoint that a replica is currently receiving, if any.
#[derive(Default)]
pub(crate) struct IncomingCheckpoint(pub(super) Mutex<Option<Transfer>>);

pub(super) struct Transfer {
    pub(super) from: Member,
    pub(super) cut: GroupCut,
    pub(super) checkpoint_receiver: CheckpointReceiver,
    pub(super) permit: OwnedSemaphorePermit,
    pub(super) began: Instant,
    pub(super) used: Instant,
}

impl IncomingCheckpoint {
    /// Abandons an idle transfer to free its disk space. Call this periodically.
    pub(crate) fn forget_idle(&self) {
        // If it is locked, it is not idle.
        if let Ok(mut open) = self.0.try_lock() {
            drop(open.take_if(|open| open.used.elapsed() > IDLE_TIMEOUT));
        }
    }
}
