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
    replica::Replica,
    types::{
        Group, RaftLogId, RaftVote, SnapshotMeta, StoredMembership, stored_membership, to_log_id,
    },
    wire::{Answer, Call, GroupCut},
};
use crate::{
    error::JournalError,
    id::ShardId,
    log::{
        format::entry::LogId,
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
pub(crate) struct Receiving(Mutex<Option<Open>>);

struct Open {
    from: Member,
    cut: GroupCut,
    intake: Intake,
    turn: OwnedSemaphorePermit,
    began: Instant,
    used: Instant,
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

fn refused(replica: &Replica, began: Instant, error: &JournalError) -> Answer {
    tracing::warn!(shard = %replica.shard, %error, "a checkpoint is not taken");
    replica.log.not_taken(error, began.elapsed());
    Answer::Refused(error.to_string())
}

/// Whether the log goes up to the cut of a checkpoint already. What is applied is committed, and so is
/// the cut: the leader's log and this one are the same so far. The engine must not be given such a
/// checkpoint: it would take the log's end for being at the cut, where entries may follow that this
/// replica has acknowledged.
fn is_here(replica: &Replica, at: LogId) -> bool {
    let applied = replica.log.state().applied;
    applied.is_some_and(|applied| applied.index >= at.index) || replica.log.has_durable(at)
}

/// A leader wants to send a checkpoint.
pub(crate) async fn begin(
    replica: &Replica,
    from: Member,
    vote: RaftVote,
    cut: GroupCut,
) -> Answer {
    let at = cut.at;
    let mut open = replica.receiving.0.lock().await;
    // What a sender left half done is of no use once the entries have come.
    drop(open.take_if(|open| is_here(replica, open.cut.at)));
    if is_here(replica, at) {
        return Answer::Installed(vote);
    }
    if let Some(open) = open.as_mut()
        && (open.from, open.cut.at) == (from, at)
    {
        open.used = Instant::now();
        return Answer::Cursor(open.intake.cursor());
    }
    // What was received before goes away first.
    *open = None;
    let Some(turn) = replica.log.turn_to_arrive().await else {
        return Answer::Refused("others come first, as there is little room".into());
    };
    tracing::info!(shard = %replica.shard, %from, ?at, "receiving a checkpoint");
    let began = Instant::now();
    match replica.log.intake(at, cut.epoch) {
        Ok(intake) => {
            let cursor = intake.cursor();
            *open = Some(Open { from, cut, intake, turn, began, used: began });
            Answer::Cursor(cursor)
        }
        Err(error) => refused(replica, began, &error),
    }
}

/// A piece of it.
pub(crate) async fn chunk(replica: &Replica, from: Member, at: LogId, bytes: Bytes) -> Answer {
    let mut slot = replica.receiving.0.lock().await;
    let Some(mut open) = slot.take_if(|open| (open.from, open.cut.at) == (from, at)) else {
        return Answer::Refused("no such checkpoint is being received".into());
    };
    let job = move || {
        let taken = open.intake.take(&bytes);
        (open, taken)
    };
    match replica.log.env().offload(job).await {
        // What comes twice was long on its way: nothing of the second counts, and what was received stays.
        Some((open, Ok(()) | Err(JournalError::Unavailable { .. }))) => {
            let cursor = open.intake.cursor();
            *slot = Some(Open { used: Instant::now(), ..open });
            Answer::Cursor(cursor)
        }
        Some((open, Err(error))) => refused(replica, open.began, &error),
        None => Answer::Refused("the replica is going down".into()),
    }
}

/// The end of it: it is installed.
pub(crate) async fn end(replica: &Replica, from: Member, vote: RaftVote, at: LogId) -> Answer {
    let mut slot = replica.receiving.0.lock().await;
    let Some(open) = slot.take_if(|open| (open.from, open.cut.at) == (from, at)) else {
        return Answer::Refused("no such checkpoint is being received".into());
    };
    if is_here(replica, at) {
        return Answer::Installed(vote);
    }
    // It has its turn until it is installed.
    let Open { cut, intake, began, turn: _turn, .. } = open;
    let members = cut.members.clone();
    // Entries that are on their way to the engine may come before the checkpoint.
    let finish = move || intake.finish(members);
    let staged = match replica.log.env().offload(finish).await {
        Some(Ok(staged)) => staged,
        Some(Err(error)) => return refused(replica, began, &error),
        None => return Answer::Refused("the replica is going down".into()),
    };
    let what = What::Staged(Box::new(staged));
    let content = Content(Box::new(Parts { cut: Some(cut), what }));
    let Some((last_log_id, last_membership)) = content.meta() else {
        return Answer::Refused("malformed members".into());
    };
    let meta = SnapshotMeta { last_log_id, last_membership };
    let snapshot = SnapshotOf::<Group, Content> { meta, snapshot: content };
    match replica.raft.install_full_snapshot(vote, snapshot).await {
        Ok(response) => Answer::Installed(response.vote),
        Err(error) => Answer::Refused(error.to_string()),
    }
}
