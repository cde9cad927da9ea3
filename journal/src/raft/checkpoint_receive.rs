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
    let content = Content::staged(cut, staged);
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
