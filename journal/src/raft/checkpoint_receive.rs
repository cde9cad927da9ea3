//! Handles the requests with which a leader sends a checkpoint to this replica.

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    checkpoint::{CheckpointData, Transfer},
    replica::Replica,
    types::RaftVote,
    wire::{GroupCut, Handled, Response},
};
use crate::{error::JournalError, log::format::entry::LogId, transport::Member};

const NO_TRANSFER: &str = "no such checkpoint is being received";
const STOPPING: &str = "the replica is shutting down";

fn reject(replica: &Replica, began: Instant, error: JournalError) -> Handled {
    tracing::warn!(shard = replica.shard.0, %error, "failed to receive a checkpoint");
    replica.log.record_checkpoint_failure(&error, began.elapsed());
    Err(error.into())
}

/// Returns whether the local log already reaches a checkpoint's cut.
///
/// Applied entries and the cut are both committed, so the leader's log and this one agree up to the
/// cut. The engine must not be given such a checkpoint: it would treat the cut as the end of the
/// log, although this replica may have acknowledged later entries.
fn is_covered_by_log(replica: &Replica, at: LogId) -> bool {
    let applied = replica.log.state().applied;
    applied.is_some_and(|applied| applied.index >= at.index) || replica.log.has_durable(at)
}

/// Handles a leader's request to start or resume a checkpoint.
pub(crate) async fn begin(
    replica: &Replica,
    from: Member,
    vote: RaftVote,
    cut: GroupCut,
) -> Handled {
    let at = cut.at;
    let mut open = replica.receiving.0.lock().await;
    // A partial checkpoint is useless once its entries have arrived.
    drop(open.take_if(|open| is_covered_by_log(replica, open.cut.at)));
    if is_covered_by_log(replica, at) {
        return Ok(Response::Installed(vote));
    }
    if let Some(open) = open.as_mut()
        && (open.from, open.cut.at) == (from, at)
    {
        open.used = Instant::now();
        return Ok(Response::Cursor(open.checkpoint_receiver.cursor()));
    }
    // Discard any earlier partial checkpoint first.
    *open = None;
    super::checkpoint::admit(&replica.log, &cut).await?;
    let permit = replica.log.acquire_checkpoint_permit().await;
    let permit = permit.ok_or("disk space is low and other checkpoints are ahead of this one")?;
    tracing::info!(shard = replica.shard.0, %from, ?at, "receiving a checkpoint");
    let began = Instant::now();
    match replica.log.checkpoint_receiver(at, cut.epoch) {
        Ok(checkpoint_receiver) => {
            let cursor = checkpoint_receiver.cursor();
            *open = Some(Transfer { from, cut, checkpoint_receiver, permit, began, used: began });
            Ok(Response::Cursor(cursor))
        }
        Err(error) => reject(replica, began, error),
    }
}

/// Handles a checkpoint chunk.
pub(crate) async fn chunk(replica: &Replica, from: Member, at: LogId, bytes: Bytes) -> Handled {
    let mut slot = replica.receiving.0.lock().await;
    let mut open = slot.take_if(|it| (it.from, it.cut.at) == (from, at)).ok_or(NO_TRANSFER)?;
    let job = move || {
        let taken = open.checkpoint_receiver.take(&bytes);
        (open, taken)
    };
    match replica.log.env().offload(job).await.ok_or(STOPPING)? {
        // A delayed duplicate chunk is ignored, and the data received so far is kept.
        (open, Ok(()) | Err(JournalError::Unavailable { .. })) => {
            let cursor = open.checkpoint_receiver.cursor();
            *slot = Some(Transfer { used: Instant::now(), ..open });
            Ok(Response::Cursor(cursor))
        }
        (open, Err(error)) => reject(replica, open.began, error),
    }
}

/// Handles the end of a checkpoint by installing it.
pub(crate) async fn end(replica: &Replica, from: Member, vote: RaftVote, at: LogId) -> Handled {
    let mut slot = replica.receiving.0.lock().await;
    let open = slot.take_if(|it| (it.from, it.cut.at) == (from, at)).ok_or(NO_TRANSFER)?;
    if is_covered_by_log(replica, at) {
        return Ok(Response::Installed(vote));
    }
    // Hold the permit until the checkpoint is installed.
    let Transfer { cut, checkpoint_receiver, began, permit: _permit, .. } = open;
    let members = cut.members.clone();
    // Entries that are on their way to the engine may arrive before the checkpoint.
    let finish = move || checkpoint_receiver.finish(members);
    let staged = match replica.log.env().offload(finish).await.ok_or(STOPPING)? {
        Ok(staged) => staged,
        Err(error) => return reject(replica, began, error),
    };
    let snapshot = CheckpointData::staged(cut, staged).into_snapshot();
    let snapshot = snapshot.ok_or("the checkpoint has a malformed membership")?;
    let vote = replica.raft.install_full_snapshot(vote, snapshot).await?.vote;
    // The engine skips a checkpoint whose entries it knows to be committed, and then responds
    // without waiting for them to be durable.
    replica.log.flushed().await?;
    Ok(Response::Installed(vote))
}
