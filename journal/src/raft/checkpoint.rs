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
    lagging::Behind,
    peers::{CallError, Peers},
    types::{Group, RaftLogId, RaftVote, StoredMembership, stored_membership, to_log_id},
    wire::{Answer, Call, GroupCut},
};
use crate::{
    error::JournalError,
    id::ShardId,
    log::{
        group_log::GroupLog,
        read::checkpoint_source::Image,
        segment::checkpoint_receiver::{Intake, Staged},
    },
    transport::Member,
};

/// Approximate size of a chunk in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// How long the sender waits for a chunk's response before it asks for the receiver's progress. If
/// the receiver is merely busy on a slow disk, the extra query costs nothing.
pub(super) const CHUNK_PATIENCE: Duration = Duration::from_secs(2);
/// Maximum number of consecutive retries.
pub(super) const RETRIES: u32 = 100;
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// An incoming checkpoint is abandoned after being idle for this long, because others may be
/// waiting for its permit. A live sender makes a request every few seconds.
const IDLE: Duration = Duration::from_secs(60);

/// A checkpoint that is to be sent or has been received. It is boxed because it determines the size
/// of the messages that the engine passes around.
pub(crate) struct Content(Box<Parts>);

struct Parts {
    cut: Option<GroupCut>,
    what: What,
}

enum What {
    /// To be read from the local log when it is sent.
    Here(GroupLog),
    /// Received but not yet installed.
    Staged(Box<Staged>),
}

/// Returns the cut at the last applied entry.
pub(crate) fn cut(log: &GroupLog) -> Option<GroupCut> {
    let state = log.state();
    state.applied.map(|at| GroupCut { at, epoch: state.epoch, members: state.membership })
}

impl Content {
    /// Creates a checkpoint at the last applied entry.
    pub(crate) fn now(log: &GroupLog) -> Self {
        Self(Box::new(Parts { cut: cut(log), what: What::Here(log.clone()) }))
    }

    /// Wraps a checkpoint that was received and is not installed yet.
    pub(super) fn staged(cut: GroupCut, staged: Staged) -> Self {
        Self(Box::new(Parts { cut: Some(cut), what: What::Staged(Box::new(staged)) }))
    }

    /// Returns the checkpoint's openraft metadata, or `None` if its membership is malformed.
    pub(crate) fn meta(&self) -> Option<(Option<RaftLogId>, StoredMembership)> {
        match &self.0.cut {
            Some(cut) => Some((Some(to_log_id(cut.at)), stored_membership(&cut.members)?)),
            None => Some((None, StoredMembership::default())),
        }
    }

    /// Replaces the shard's local data with the received checkpoint.
    pub(crate) async fn install(self, log: &GroupLog) -> Result<(), JournalError> {
        let Parts { cut, what } = *self.0;
        match (what, cut) {
            (What::Staged(staged), Some(cut)) => {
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
    (peers, behind): (&Peers, &Behind),
    to: Member,
    shard: ShardId,
    vote: RaftVote,
    snapshot: SnapshotOf<Group, Content>,
) -> Result<RaftVote, String> {
    let Parts { cut: Some(cut), what: What::Here(log) } = *snapshot.snapshot.0 else {
        return Err("there is no checkpoint to send".into());
    };
    let (cut, log) = (&cut, &log);
    let mut sending = Sending { peers, behind, to, shard, vote, cut, log, image: None, tries: 0 };
    behind.sent(to, 0);
    loop {
        match sending.attempt().await {
            Ok(vote) => return Ok(vote),
            Err(Failure::Final(why)) => return Err(why),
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
struct Sending<'a> {
    peers: &'a Peers,
    behind: &'a Behind,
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

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.behind.sent_all(self.to);
    }
}

impl Sending<'_> {
    /// Waits until the rate limit allows the next chunk. Meanwhile it polls the receiver's progress
    /// as a keepalive, so that the receiver does not abandon the checkpoint.
    async fn wait_for_turn(&mut self, begin: &Call, bytes: usize) {
        let until = Instant::now() + self.log.turn_to_copy(bytes);
        while Instant::now() < until {
            let next = until.min(Instant::now() + CHUNK_PATIENCE / 2);
            tokio::time::sleep_until(next).await;
            if next < until {
                // Any error will resurface when the chunk is sent.
                let _ = self.ask(begin).await;
            }
        }
    }

    async fn ask(&mut self, call: &Call) -> Result<Answer, Failure> {
        let answer = self.peers.call(self.to, self.shard, call, CHUNK_PATIENCE).await;
        // A timeout counts as progress, because installing a checkpoint can take longer than the
        // timeout.
        if matches!(answer, Ok(_) | Err(CallError::Timeout(_))) {
            // Retain the entries after the cut for this member.
            self.behind.has(self.to.to_u64(), self.cut.at.index);
        }
        match answer {
            Ok(Answer::Refused(why)) => Err(Failure::Final(why)),
            Ok(answer) => Ok(answer),
            Err(error) => Err(Failure::Link(error)),
        }
    }

    /// Opens the image once the receiver has accepted the checkpoint.
    async fn open(&mut self) -> Result<Image, JournalError> {
        let (shard, to, at) = (self.shard, self.to, self.cut.at);
        tracing::info!(shard = shard.0, %to, ?at, "sending a checkpoint");
        self.log.image(at, self.cut.epoch).await
    }

    /// Sends the part of the checkpoint that the receiver does not have yet.
    async fn attempt(&mut self) -> Result<RaftVote, Failure> {
        let (vote, at) = (self.vote, self.cut.at);
        let begin = Call::CheckpointBegin { vote, cut: self.cut.clone() };
        let mut answer = self.ask(&begin).await?;
        let mut seek = true;
        loop {
            let cursor = match answer {
                Answer::Cursor(cursor) => cursor,
                Answer::Installed(vote) => return Ok(vote),
                _ => return Err(Failure::Final("unexpected response type".into())),
            };
            let image = match self.image.take() {
                Some(image) => image,
                None => self.open().await?,
            };
            let seek_to = (seek || image.cursor() != cursor).then_some(cursor);
            let (back, chunk) = next_chunk(self.log, image, seek_to).await?;
            self.image = Some(back);
            #[cfg(feature = "planted")]
            let half = !seek && crate::planted::is(crate::planted::Planted::HalfCheckpoint);
            #[cfg(feature = "planted")]
            let chunk = chunk.filter(|_| !half);
            seek = false;
            answer = match chunk {
                Some(bytes) => {
                    let length = bytes.len();
                    self.wait_for_turn(&begin, length).await;
                    let taken = self.ask(&Call::CheckpointChunk { at, bytes }).await?;
                    self.behind.sent(self.to, length);
                    self.tries = 0;
                    taken
                }
                None => self.ask(&Call::CheckpointEnd { vote, at }).await?,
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
    let gone = || JournalError::Failed { cause: "a read was cancelled".into() };
    log.env().offload(job).await.ok_or_else(gone)?
}

/// The checkpoint that a replica is currently receiving, if any.
#[derive(Default)]
pub(crate) struct Receiving(pub(super) Mutex<Option<Open>>);

pub(super) struct Open {
    pub(super) from: Member,
    pub(super) cut: GroupCut,
    pub(super) intake: Intake,
    pub(super) turn: OwnedSemaphorePermit,
    pub(super) began: Instant,
    pub(super) used: Instant,
}

impl Receiving {
    /// Abandons an idle transfer to free its disk space. Call this periodically.
    pub(crate) fn forget_idle(&self) {
        // If it is locked, it is not idle.
        if let Ok(mut open) = self.0.try_lock() {
            drop(open.take_if(|open| open.used.elapsed() > IDLE));
        }
    }
}
