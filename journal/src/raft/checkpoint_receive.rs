//! Handles the requests with which a leader sends a checkpoint to this replica.

use bytes::Bytes;
use openraft::alias::SnapshotOf;
use tokio::time::Instant;

use super::{
    checkpoint::{CheckpointData, Transfer},
    replica::Replica,
    types::{Group, RaftVote, SnapshotMeta},
    wire::{GroupCut, Response},
};
use crate::{error::JournalError, log::format::entry::LogId, transport::Member};

fn reject(replica: &Replica, began: Instant, error: &JournalError) -> Response {
    tracing::warn!(shard = replica.shard.0, %error, "failed to receive a checkpoint");
    replica.log.record_checkpoint_failure(error, began.elapsed());
    Response::Rejected(error.to_string())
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
) -> Response {
    let at = cut.at;
    let mut open = replica.receiving.0.lock().await;
    // A partial checkpoint is useless once its entries have arrived.
    drop(open.take_if(|open| is_covered_by_log(replica, open.cut.at)));
    if is_covered_by_log(replica, at) {
        return Response::Installed(vote);
    }
    if let Some(open) = open.as_mut()
        && (open.from, open.cut.at) == (from, at)
    {
        open.used = Instant::now();
        return Response::Cursor(open.checkpoint_receiver.cursor());
    }
    // Discard any earlier partial checkpoint first.
    *open = None;
    if let Err(error) = super::checkpoint::admit(&replica.log, &cut).await {
        return Response::Rejected(error.to_string());
    }
    let Some(permit) = replica.log.acquire_checkpoint_permit().await else {
        return Response::Rejected(
            "disk space is low and other checkpoints are ahead of this one".into(),
        );
    };
    tracing::info!(shard = replica.shard.0, %from, ?at, "receiving a checkpoint");
    let began = Instant::now();
    match replica.log.checkpoint_receiver(at, cut.epoch) {
        Ok(checkpoint_receiver) => {
            let cursor = checkpoint_receiver.cursor();
            *open = Some(Transfer { from, cut, checkpoint_receiver, permit, began, used: began });
            Response::Cursor(cursor)
        }
        Err(error) => reject(replica, began, &error),
    }
}

/// Handles a checkpoint chunk.
pub(crate) async fn chunk(replica: &Replica, from: Member, at: LogId, bytes: Bytes) -> Response {
    let mut slot = replica.receiving.0.lock().await;
    let Some(mut open) = slot.take_if(|open| (open.from, open.cut.at) == (from, at)) else {
        return Response::Rejected("no such checkpoint is being received".into());
    };
    let job = move || {
        let taken = open.checkpoint_receiver.take(&bytes);
        (open, taken)
    };
    match replica.log.env().offload(job).await {
        // A delayed duplicate chunk is ignored, and the data received so far is kept.
        Some((open, Ok(()) | Err(JournalError::Unavailable { .. }))) => {
            let cursor = open.checkpoint_receiver.cursor();
            *slot = Some(Transfer { used: Instant::now(), ..open });
            Response::Cursor(cursor)
        }
        Some((open, Err(error))) => reject(replica, open.began, &error),
        None => Response::Rejected("the replica is shutting down".into()),
    }
}

/// Handles the end of a checkpoint by installing it.
pub(crate) async fn end(replica: &Replica, from: Member, vote: RaftVote, at: LogId) -> Response {
    let mut slot = replica.receiving.0.lock().await;
    let Some(open) = slot.take_if(|open| (open.from, open.cut.at) == (from, at)) else {
        return Response::Rejected("no such checkpoint is being received".into());
    };
    if is_covered_by_log(replica, at) {
        return Response::Installed(vote);
    }
    // Hold the permit until the checkpoint is installed.
    let Transfer { cut, checkpoint_receiver, began, permit: _permit, .. } = open;
    let members = cut.members.clone();
    // Entries that are on their way to the engine may arrive before the checkpoint.
    let finish = move || checkpoint_receiver.finish(members);
    let staged = match replica.log.env().offload(finish).await {
        Some(Ok(staged)) => staged,
        Some(Err(error)) => return reject(replica, began, &error),
        None => return Response::Rejected("the replica is shutting down".into()),
    };
    let content = CheckpointData::staged(cut, staged);
    let Some((last_log_id, last_membership)) = content.meta() else {
        return Response::Rejected("the checkpoint has a malformed membership".into());
    };
    let meta = SnapshotMeta { last_log_id, last_membership };
    let snapshot = SnapshotOf::<Group, CheckpointData> { meta, snapshot: content };
    let vote = match replica.raft.install_full_snapshot(vote, snapshot).await {
        Ok(response) => response.vote,
        Err(error) => return Response::Rejected(error.to_string()),
    };
    // The engine skips a checkpoint whose entries it knows to be committed, and then responds
    // without waiting for them to be durable.
    match replica.log.flushed().await {
        Ok(()) => Response::Installed(vote),
        Err(error) => Response::Rejected(error.to_string()),
    }
}
