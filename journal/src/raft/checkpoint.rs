//! A shard's image on its way to a replica that lags behind what its leader's log still has.
//!
//! A checkpoint is sent in pieces, each answered before the next: `CheckpointBegin`, then
//! `CheckpointChunk`s, then `CheckpointEnd`, on which it is installed, all of it or nothing. When
//! the link breaks, the sender begins again, and the receiver says after what to go on.
//!
//! What a checkpoint replaces gives its room back only later. So where room is short, a node takes one at a
//! time, and refuses the others after a moment: their senders begin anew, with what is applied by then.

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

/// About how many bytes a piece has.
const CHUNK_BYTES: usize = 256 << 10;
/// How long a piece may be without an answer until the sender asks how far it came. A receiver that
/// is still busy with it, on a slow disk, is only asked again: that costs nothing.
pub(super) const CHUNK_PATIENCE: Duration = Duration::from_secs(2);
/// How often a sender asks again in a row.
pub(super) const RETRIES: u32 = 100;
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A checkpoint of which nothing came for so long is given up: others may wait for its turn. A sender that is
/// still there asks every few seconds.
const IDLE: Duration = Duration::from_secs(60);

/// A checkpoint: one to be sent, or one that was received. Boxed, as the engine moves messages about that
/// have room for one.
pub(crate) struct Content(Box<Parts>);

struct Parts {
    cut: Option<GroupCut>,
    what: What,
}

enum What {
    /// Read from this log when it is sent.
    Here(GroupLog),
    /// Received, and not installed yet.
    Staged(Box<Staged>),
}

/// What is applied now.
pub(crate) fn cut(log: &GroupLog) -> Option<GroupCut> {
    let state = log.state();
    state.applied.map(|at| GroupCut { at, epoch: state.epoch, members: state.membership })
}

impl Content {
    /// Of what is applied now.
    pub(crate) fn now(log: &GroupLog) -> Self {
        Self(Box::new(Parts { cut: cut(log), what: What::Here(log.clone()) }))
    }

    /// Wraps a checkpoint that was received and is not installed yet.
    pub(super) fn staged(cut: GroupCut, staged: Staged) -> Self {
        Self(Box::new(Parts { cut: Some(cut), what: What::Staged(Box::new(staged)) }))
    }

    /// As openraft names it. `None` where the members are malformed.
    pub(crate) fn meta(&self) -> Option<(Option<RaftLogId>, StoredMembership)> {
        match &self.0.cut {
            Some(cut) => Some((Some(to_log_id(cut.at)), stored_membership(&cut.members)?)),
            None => Some((None, StoredMembership::default())),
        }
    }

    /// Puts what was received in the place of what the shard has here.
    pub(crate) async fn install(self, log: &GroupLog) -> Result<(), JournalError> {
        let Parts { cut, what } = *self.0;
        match (what, cut) {
            (What::Staged(staged), Some(cut)) => {
                tracing::info!(shard = %log.shard(), at = ?cut.at, "a checkpoint is installed");
                log.install(*staged).await
            }
            // It is here already.
            _ => Ok(()),
        }
    }
}

/// Sends a checkpoint, and returns the receiver's vote.
pub(crate) async fn send(
    (peers, behind): (&Peers, &Behind),
    to: Member,
    shard: ShardId,
    vote: RaftVote,
    snapshot: SnapshotOf<Group, Content>,
) -> Result<RaftVote, String> {
    let Parts { cut: Some(cut), what: What::Here(log) } = *snapshot.snapshot.0 else {
        return Err("there is nothing to send".into());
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
                tracing::debug!(%shard, %to, %error, tries, "the checkpoint is interrupted");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(Failure::Link(error)) => return Err(error.to_string()),
        }
    }
}

enum Failure {
    /// It can be tried again.
    Link(CallError),
    Final(String),
}

impl From<JournalError> for Failure {
    fn from(error: JournalError) -> Self {
        Failure::Final(error.to_string())
    }
}

/// A checkpoint under way to another replica.
struct Sending<'a> {
    peers: &'a Peers,
    behind: &'a Behind,
    to: Member,
    shard: ShardId,
    vote: RaftVote,
    cut: &'a GroupCut,
    log: &'a GroupLog,
    /// Made when the receiver takes it, as it keeps files on the disk. Taken while a piece of it is read.
    image: Option<Image>,
    /// Attempts since the receiver took a piece.
    tries: u32,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.behind.sent_all(self.to);
    }
}

impl Sending<'_> {
    /// Waits until a piece may be sent. Meanwhile the receiver is asked how far it is: it would give up a
    /// checkpoint of which it hears nothing.
    async fn wait_for_turn(&mut self, begin: &Call, bytes: usize) {
        let until = Instant::now() + self.log.turn_to_copy(bytes);
        while Instant::now() < until {
            let next = until.min(Instant::now() + CHUNK_PATIENCE / 2);
            tokio::time::sleep_until(next).await;
            if next < until {
                // Whatever is wrong shows when the piece is sent.
                let _ = self.ask(begin).await;
            }
        }
    }

    async fn ask(&mut self, call: &Call) -> Result<Answer, Failure> {
        let answer = self.peers.call(self.to, self.shard, call, CHUNK_PATIENCE).await;
        // Installing one may take longer than that.
        if matches!(answer, Ok(_) | Err(CallError::Timeout(_))) {
            // What follows the cut stays in the log for it.
            self.behind.has(self.to.to_u64(), self.cut.at.index);
        }
        match answer {
            Ok(Answer::Refused(why)) => Err(Failure::Final(why)),
            Ok(answer) => Ok(answer),
            Err(error) => Err(Failure::Link(error)),
        }
    }

    /// The receiver takes it.
    async fn open(&mut self) -> Result<Image, JournalError> {
        let (shard, to, at) = (self.shard, self.to, self.cut.at);
        tracing::info!(%shard, %to, ?at, "sending a checkpoint");
        self.log.image(at, self.cut.epoch).await
    }

    /// Sends what the receiver does not have yet.
    async fn attempt(&mut self) -> Result<RaftVote, Failure> {
        let (vote, at) = (self.vote, self.cut.at);
        let begin = Call::CheckpointBegin { vote, cut: self.cut.clone() };
        let mut answer = self.ask(&begin).await?;
        let mut seek = true;
        loop {
            let cursor = match answer {
                Answer::Cursor(cursor) => cursor,
                Answer::Installed(vote) => return Ok(vote),
                _ => return Err(Failure::Final("an answer to something else".into())),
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

/// The next piece, and the image for the one after it.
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
    let gone = || JournalError::Failed { cause: "a read was given up".into() };
    log.env().offload(job).await.ok_or_else(gone)?
}

/// A checkpoint that is being received.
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
    /// To be called now and then: what was received takes room on the disk.
    pub(crate) fn forget_idle(&self) {
        // Where it is locked it is used.
        if let Ok(mut open) = self.0.try_lock() {
            drop(open.take_if(|open| open.used.elapsed() > IDLE));
        }
    }
}
