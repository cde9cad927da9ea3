//! Replacement of a shard's damaged files with a copy from another replica.
//!
//! ```text
//! local: RepairBegin ─► remote: its current cut
//!        RepairChunk ─► the next chunk of the image at that cut (repeated)
//!        the image is installed atomically
//! ```
//! The shard's local engine must be stopped during the repair, because it caches the start of its
//! log and the applied index, and both change.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    checkpoint::{CHUNK_TIMEOUT, RETRIES, RETRY_DELAY, next_chunk},
    log_store::save_own_vote,
    peers::{CallError, Peers},
    types::{decode_vote, members, stored_membership},
    wire::{Call, GroupCut, Response},
};
use crate::{
    error::JournalError,
    id::Term,
    log::{
        format::entry::LogId,
        group_log::GroupLog,
        read::checkpoint_source::Image,
        segment::checkpoint_receiver::{CheckpointReceiver, Staged},
    },
    transport::Member,
};

/// An image is closed if no chunk of it is requested for this long, because it pins files on disk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Replaces the shard's local data with another replica's. The local engine must be stopped.
pub(crate) async fn replace(log: &GroupLog, peers: &Peers) -> Result<(), String> {
    // Prevent the previous engine from applying entries after the new files are installed.
    let _applier = log.take_over().await;
    let mut reason = "the shard has no other replica".to_owned();
    for peer in others(log, peers) {
        match fetch(log, peers, peer).await {
            Ok((staged, term)) => {
                raise_term(log, peers.me(), term).await.map_err(|error| error.to_string())?;
                log.install(staged).await.map_err(|error| error.to_string())?;
                tracing::warn!(shard = log.shard().0, from = %peer, "replaced damaged shard files from another replica");
                return Ok(());
            }
            Err(error) => reason = format!("{peer}: {error}"),
        }
    }
    Err(reason)
}

/// Raises the stored vote to `term` without voting for another node. A log must not have a newer
/// term than its replica's vote, or the replica would accept entries from an older term after
/// these.
pub(super) async fn raise_term(log: &GroupLog, me: Member, term: u64) -> Result<(), JournalError> {
    let known = log.state().vote.as_deref().and_then(decode_vote);
    if known.is_some_and(|vote| vote.leader_id.term >= term) {
        return Ok(());
    }
    save_own_vote(log, me, term).await
}

/// Returns the other replicas of a shard.
pub(crate) fn others(log: &GroupLog, peers: &Peers) -> Vec<Member> {
    let stored = stored_membership(&log.state().membership);
    let all = stored.map(|stored| members(stored.membership().nodes().map(|(id, _)| *id)));
    all.into_iter().flatten().filter(|member| *member != peers.me()).collect()
}

/// Asks another replica for its current cut.
pub(crate) async fn request_cut(
    log: &GroupLog,
    peers: &Peers,
    peer: Member,
) -> Result<GroupCut, String> {
    let asked = peers.call(peer, log.shard(), &Call::RepairBegin, CHUNK_TIMEOUT);
    match asked.await.map_err(|error| error.to_string())? {
        Response::Cut(cut) => Ok(cut),
        Response::Rejected(reason) => Err(reason),
        _ => Err("unexpected response type".into()),
    }
}

/// Polls another replica until its cut covers everything that is applied locally. A replica that
/// was the leader until just now is ahead of its followers.
async fn wait_for_current_cut(
    log: &GroupLog,
    peers: &Peers,
    peer: Member,
) -> Result<GroupCut, String> {
    for _ in 0..RETRIES {
        let cut = request_cut(log, peers, peer).await?;
        if Some(cut.at) >= log.state().applied {
            return Ok(cut);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(lagging_error(log).to_string())
}

fn lagging_error(log: &GroupLog) -> JournalError {
    let reason = "the source replica has not applied enough entries".into();
    JournalError::Unavailable { shard: log.shard(), reason }
}

/// Fetches the image and returns it with the term of its cut.
async fn fetch(log: &GroupLog, peers: &Peers, peer: Member) -> Result<(Staged, u64), String> {
    let cut = wait_for_current_cut(log, peers, peer).await?;
    super::checkpoint::admit(log, &cut).await.map_err(|error| error.to_string())?;
    let mut checkpoint_receiver =
        log.checkpoint_receiver(cut.at, cut.epoch).map_err(|error| error.to_string())?;
    while let Some(bytes) = request_chunk(log, peers, peer, &cut, &checkpoint_receiver).await? {
        let job = move || checkpoint_receiver.take(&bytes).map(|()| checkpoint_receiver);
        let taken = log.env().offload(job).await.ok_or("the replica is shutting down")?;
        checkpoint_receiver = taken.map_err(|error| error.to_string())?;
    }
    let finish = move || checkpoint_receiver.finish(cut.members);
    let finished = log.env().offload(finish).await.ok_or("the replica is shutting down")?;
    finished.map(|staged| (staged, cut.at.term)).map_err(|error| error.to_string())
}

async fn request_chunk(
    log: &GroupLog,
    peers: &Peers,
    peer: Member,
    cut: &GroupCut,
    checkpoint_receiver: &CheckpointReceiver,
) -> Result<Option<Bytes>, String> {
    let call =
        Call::RepairChunk { at: cut.at, epoch: cut.epoch.0, cursor: checkpoint_receiver.cursor() };
    let mut tries = 0_u32;
    loop {
        // Increase the timeout with each attempt: late responses are dropped, and a large batch
        // takes a while on a slow link.
        let timeout = CHUNK_TIMEOUT * (1 << tries.min(3));
        match peers.call(peer, log.shard(), &call, timeout).await {
            Ok(Response::Chunk(bytes)) => return Ok(bytes),
            Ok(Response::Rejected(reason)) => return Err(reason),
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
pub(crate) struct RepairSource(Mutex<Option<Transfer>>);

struct Transfer {
    to: Member,
    at: LogId,
    image: Image,
    used: Instant,
}

impl RepairSource {
    /// Returns the chunk after `cursor` of the image that is cut at `at`.
    pub(crate) async fn chunk(
        &self,
        log: &GroupLog,
        to: Member,
        (at, epoch): (LogId, Term),
        cursor: Bytes,
    ) -> Result<Option<Bytes>, JournalError> {
        let open = self.0.lock().take_if(|open| (open.to, open.at) == (to, at));
        let image = match open {
            Some(open) => open.image,
            // This replica may have restarted and be behind the cut that it reported.
            None if log.state().applied < Some(at) => return Err(lagging_error(log)),
            None => log.image(at, epoch).await?,
        };
        let seek = (image.cursor() != cursor).then_some(cursor);
        let (image, bytes) = next_chunk(log, image, seek).await?;
        if let Some(data) = &bytes {
            *self.0.lock() = Some(Transfer { to, at, image, used: Instant::now() });
            // The requester retries after `CHUNK_TIMEOUT`, so cap the delay below that.
            let wait = log.rate_limit_delay(data.len()).min(CHUNK_TIMEOUT / 2);
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
        }
        Ok(bytes)
    }

    /// Closes an idle image. Call this periodically.
    pub(crate) fn forget_idle(&self) {
        let idle = self.0.lock().take_if(|open| open.used.elapsed() > IDLE_TIMEOUT);
        drop(idle);
    }
}
