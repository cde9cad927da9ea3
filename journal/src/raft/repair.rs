//! Replacement of a shard's damaged files with a copy from another replica.
//!
//! ```text
//! local: RepairBegin ─► remote: its current cut
//!        RepairChunk ─► the next chunk of the image at that cut (repeated)
//!        the image is installed atomically
//! ```
//! The shard's local engine must be stopped during the repair, because it caches the start of its
//! log and the applied index, and both change.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::oneshot, time::Instant};

use super::{
    checkpoint::{CHUNK_PATIENCE, RETRIES, RETRY_DELAY, next_chunk},
    peers::{CallError, Peers},
    types::{RaftVote, decode_vote, encode_vote, members, stored_membership},
    wire::{Answer, Call, GroupCut},
};
use crate::{
    error::JournalError,
    id::Term,
    log::{
        format::entry::LogId,
        group_log::GroupLog,
        read::checkpoint_source::Image,
        segment::checkpoint_receiver::{Intake, Staged},
    },
    transport::Member,
};

/// An image is closed if no chunk of it is requested for this long, because it pins files on disk.
const IDLE: Duration = Duration::from_secs(30);

/// Replaces the shard's local data with another replica's. The local engine must be stopped.
pub(crate) async fn replace(log: &GroupLog, peers: &Peers) -> Result<(), String> {
    // Prevent the previous engine from applying entries after the new files are installed.
    let _applier = log.take_over().await;
    let mut why = "the shard has no other replica".to_owned();
    for peer in others(log, peers) {
        match fetch(log, peers, peer).await {
            Ok((staged, term)) => {
                promise(log, peers.me(), term).await.map_err(|error| error.to_string())?;
                log.install(staged).await.map_err(|error| error.to_string())?;
                tracing::warn!(shard = log.shard().0, from = %peer, "replaced damaged shard files from another replica");
                return Ok(());
            }
            Err(error) => why = format!("{peer}: {error}"),
        }
    }
    Err(why)
}

/// Raises the stored vote to `term` without voting for another node. A log must not have a newer
/// term than its replica's vote, or the replica would accept entries from an older term after
/// these.
async fn promise(log: &GroupLog, me: Member, term: u64) -> Result<(), JournalError> {
    let known = log.state().vote.as_deref().and_then(decode_vote);
    if known.is_some_and(|vote| vote.leader_id.term >= term) {
        return Ok(());
    }
    let (tell, saved) = oneshot::channel();
    let vote = encode_vote(&RaftVote::new(term, me.to_u64()));
    log.save_vote(vote, Box::new(move |result| drop(tell.send(result))));
    saved.await.unwrap_or(Err(JournalError::Closed))
}

/// Returns the other replicas of a shard.
pub(crate) fn others(log: &GroupLog, peers: &Peers) -> Vec<Member> {
    let stored = stored_membership(&log.state().membership);
    let all = stored.map(|stored| members(stored.membership().nodes().map(|(id, _)| *id)));
    all.into_iter().flatten().filter(|member| *member != peers.me()).collect()
}

/// Asks another replica for its current cut.
pub(crate) async fn ask(log: &GroupLog, peers: &Peers, peer: Member) -> Result<GroupCut, String> {
    let asked = peers.call(peer, log.shard(), &Call::RepairBegin, CHUNK_PATIENCE);
    match asked.await.map_err(|error| error.to_string())? {
        Answer::Cut(cut) => Ok(cut),
        Answer::Refused(why) => Err(why),
        _ => Err("unexpected response type".into()),
    }
}

/// Polls another replica until its cut covers everything that is applied locally. A replica that
/// was the leader until just now is ahead of its followers.
async fn ask_until_ahead(log: &GroupLog, peers: &Peers, peer: Member) -> Result<GroupCut, String> {
    for _ in 0..RETRIES {
        let cut = ask(log, peers, peer).await?;
        if Some(cut.at) >= log.state().applied {
            return Ok(cut);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(behind(log).to_string())
}

fn behind(log: &GroupLog) -> JournalError {
    JournalError::Unavailable {
        shard: log.shard(),
        reason: "the source replica has not applied enough entries".into(),
    }
}

/// Fetches the image and returns it with the term of its cut.
async fn fetch(log: &GroupLog, peers: &Peers, peer: Member) -> Result<(Staged, u64), String> {
    let cut = ask_until_ahead(log, peers, peer).await?;
    let mut intake = log.intake(cut.at, cut.epoch).map_err(|error| error.to_string())?;
    while let Some(bytes) = ask_chunk(log, peers, peer, &cut, &intake).await? {
        let job = move || intake.take(&bytes).map(|()| intake);
        let taken = log.env().offload(job).await.ok_or("the replica is shutting down")?;
        intake = taken.map_err(|error| error.to_string())?;
    }
    let finish = move || intake.finish(cut.members);
    let finished = log.env().offload(finish).await.ok_or("the replica is shutting down")?;
    finished.map(|staged| (staged, cut.at.term)).map_err(|error| error.to_string())
}

async fn ask_chunk(
    log: &GroupLog,
    peers: &Peers,
    peer: Member,
    cut: &GroupCut,
    intake: &Intake,
) -> Result<Option<Bytes>, String> {
    let call = Call::RepairChunk { at: cut.at, epoch: cut.epoch.0, cursor: intake.cursor() };
    let mut tries = 0_u32;
    loop {
        // Increase the timeout with each attempt: late responses are dropped, and a large batch
        // takes a while on a slow link.
        let patience = CHUNK_PATIENCE * (1 << tries.min(3));
        match peers.call(peer, log.shard(), &call, patience).await {
            Ok(Answer::Chunk(bytes)) => return Ok(bytes),
            Ok(Answer::Refused(why)) => return Err(why),
            Ok(_) | Err(CallError::Malformed(_)) => {
                return Err("unexpected response type".into());
            }
            Err(error) if tries == RETRIES => return Err(error.to_string()),
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
        tries += 1;
    }
}

/// The image that is being served to a replica whose files are damaged, if any.
#[derive(Default)]
pub(crate) struct Giving(Mutex<Option<Open>>);

struct Open {
    to: Member,
    at: LogId,
    image: Image,
    used: Instant,
}

impl Giving {
    /// Returns the chunk after `cursor` of the image that is cut at `at`.
    pub(crate) async fn chunk(
        &self,
        log: &GroupLog,
        to: Member,
        (at, epoch): (LogId, Term),
        cursor: Bytes,
    ) -> Answer {
        let open = self.take_if(|open| (open.to, open.at) == (to, at));
        let read = async {
            let image = match open {
                Some(open) => open.image,
                // This replica may have restarted and be behind the cut that it reported.
                None if log.state().applied < Some(at) => return Err(behind(log)),
                None => log.image(at, epoch).await?,
            };
            let seek = (image.cursor() != cursor).then_some(cursor);
            next_chunk(log, image, seek).await
        };
        match read.await {
            Ok((image, bytes)) => {
                if let Some(piece) = &bytes {
                    let open = Open { to, at, image, used: Instant::now() };
                    *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(open);
                    // The requester retries after `CHUNK_PATIENCE`, so cap the delay below that.
                    let wait = log.turn_to_copy(piece.len()).min(CHUNK_PATIENCE / 2);
                    if !wait.is_zero() {
                        tokio::time::sleep(wait).await;
                    }
                }
                Answer::Chunk(bytes)
            }
            Err(error) => Answer::Refused(error.to_string()),
        }
    }

    /// Closes an idle image. Call this periodically.
    pub(crate) fn forget_idle(&self) {
        drop(self.take_if(|open| open.used.elapsed() > IDLE));
    }

    fn take_if(&self, which: impl FnOnce(&mut Open) -> bool) -> Option<Open> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take_if(which)
    }
}
