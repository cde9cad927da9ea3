//! Handles the requests with which a leader sends a checkpoint to this replica.

use bytes::Bytes;
use openraft::alias::SnapshotOf;
use tokio::time::Instant;

use super::{
    checkpoint::{Content, Open},
    replica::Replica,
    types::{Group, RaftVote, SnapshotMeta},
    wire::{Answer, GroupCut},
};
use crate::{error::JournalError, log::format::entry::LogId, transport::Member};

fn refused(replica: &Replica, began: Instant, error: &JournalError) -> Answer {
    tracing::warn!(shard = replica.shard.0, %error, "failed to receive a checkpoint");
    replica.log.not_taken(error, began.elapsed());
    Answer::Refused(error.to_string())
}

/// Returns whether the local log already reaches a checkpoint's cut.
///
/// Applied entries and the cut are both committed, so the leader's log and this one agree up to the
/// cut. The engine must not be given such a checkpoint: it would treat the cut as the end of the
/// log, although this replica may have acknowledged later entries.
fn is_here(replica: &Replica, at: LogId) -> bool {
    let applied = replica.log.state().applied;
    applied.is_some_and(|applied| applied.index >= at.index) || replica.log.has_durable(at)
}

/// Handles a leader's request to start or resume a checkpoint.
pub(crate) async fn begin(
    replica: &Replica,
    from: Member,
    vote: RaftVote,
    cut: GroupCut,
) -> Answer {
    let at = cut.at;
    let mut open = replica.receiving.0.lock().await;
    // A partial checkpoint is useless once its entries have arrived.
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
    // Discard any earlier partial checkpoint first.
    *open = None;
    let Some(turn) = replica.log.turn_to_arrive().await else {
        return Answer::Refused(
            "disk space is low and other checkpoints are ahead of this one".into(),
        );
    };
    tracing::info!(shard = replica.shard.0, %from, ?at, "receiving a checkpoint");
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

/// Handles a checkpoint chunk.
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
        // A delayed duplicate chunk is ignored, and the data received so far is kept.
        Some((open, Ok(()) | Err(JournalError::Unavailable { .. }))) => {
            let cursor = open.intake.cursor();
            *slot = Some(Open { used: Instant::now(), ..open });
            Answer::Cursor(cursor)
        }
        Some((open, Err(error))) => refused(replica, open.began, &error),
        None => Answer::Refused("the replica is shutting down".into()),
    }
}

/// Handles the end of a checkpoint by installing it.
pub(crate) async fn end(replica: &Replica, from: Member, vote: RaftVote, at: LogId) -> Answer {
    let mut slot = replica.receiving.0.lock().await;
    let Some(open) = slot.take_if(|open| (open.from, open.cut.at) == (from, at)) else {
        return Answer::Refused("no such checkpoint is being received".into());
    };
    if is_here(replica, at) {
        return Answer::Installed(vote);
    }
    // Hold the permit until the checkpoint is installed.
    let Open { cut, intake, began, turn: _turn, .. } = open;
    let members = cut.members.clone();
    // Entries that are on their way to the engine may arrive before the checkpoint.
    let finish = move || intake.finish(members);
    let staged = match replica.log.env().offload(finish).await {
        Some(Ok(staged)) => staged,
        Some(Err(error)) => return refused(replica, began, &error),
        None => return Answer::Refused("the replica is shutting down".into()),
    };
    let content = Content::staged(cut, staged);
    let Some((last_log_id, last_membership)) = content.meta() else {
        return Answer::Refused("the checkpoint has a malformed membership".into());
    };
    let meta = SnapshotMeta { last_log_id, last_membership };
    let snapshot = SnapshotOf::<Group, Content> { meta, snapshot: content };
    match replica.raft.install_full_snapshot(vote, snapshot).await {
        Ok(response) => Answer::Installed(response.vote),
        Err(error) => Answer::Refused(error.to_string()),
    }
}
