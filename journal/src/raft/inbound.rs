//! Handling of requests from other replicas: appends, votes, leadership transfers and checkpoints.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use super::{
    checkpoint, checkpoint_receive, divergence, early_election, membership_query,
    peers::Inbound,
    promise::Length,
    recovery_query,
    replica::Replica,
    types::{Group, from_log_id, to_log_id},
    wire::{self, Appended, Call, Handled, Kind, Response},
};
use crate::{id::Term, transport::Member};

/// Serves requests concurrently. Entries reach the engine in the order in which they arrived.
pub(crate) async fn serve(replica: Arc<Replica>, mut inbox: mpsc::UnboundedReceiver<Inbound>) {
    let mut open: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = open.next(), if !open.is_empty() => {}
            request = inbox.recv() => match request {
                // The future for an append is much smaller.
                Some(request) if request.header.kind == Kind::Append => {
                    open.push(append(&replica, request).boxed());
                }
                Some(request) => open.push(handle(&replica, request).boxed()),
                None => return,
            },
        }
    }
}

async fn handle(replica: &Replica, request: Inbound) {
    match request.header.kind {
        Kind::Call => {
            let Some(call) = Call::decode(&request.body) else {
                let from = request.from;
                return tracing::error!(%from, "received a malformed request from a replica");
            };
            let class = call.class();
            let handled = reply(replica, request.from, call).await;
            let response = handled.unwrap_or_else(|error| Response::Rejected(error.to_string()));
            replica.peers.reply(&request, class, &response);
        }
        Kind::Response => {
            // Votes are the only unsolicited responses.
            if let Some(Response::Vote(vote)) = Response::decode(&request.body) {
                replica.votes.note(request.from, &vote);
            }
        }
        Kind::Append | Kind::Appended => {}
    }
}

async fn append(replica: &Replica, request: Inbound) {
    let Some((seq, entries)) = wire::decode_append(replica.shard, &request.body) else {
        return tracing::error!(from = %request.from, "received malformed log entries from a \
                                                      replica");
    };
    replica.membership_check.observe_leader(&entries.vote);
    // The entries before a split write to entities that this node may have in the new shard.
    let needs_checkpoint = entries.prev_log_id.is_none()
        && !entries.entries.is_empty()
        && replica.log.last_split() > 0
        && replica.log.state().last.is_none();
    if needs_checkpoint || !replica.recovery.may_follow(request.from) {
        return replica.peers.appended(request.from, request.header, seq, &None);
    }
    if let Some(result) = take(replica, entries, request.body.len()).await {
        replica.peers.appended(request.from, request.header, seq, &result);
    }
}

/// Passes entries to the engine. Returns `None` if the engine has stopped.
pub(super) async fn take(
    replica: &Replica,
    entries: AppendEntriesRequest<Group>,
    bytes: usize,
) -> Option<Appended> {
    if !entries.entries.is_empty()
        && let Err(error) = replica.log.admit(bytes)
    {
        tracing::debug!(shard = replica.shard.0, %error, "temporarily rejecting replicated entries");
        return Some(None);
    }
    let vote = entries.vote;
    let ids = entries.prev_log_id.iter().chain(entries.entries.iter().map(|it| &it.log_id));
    if let Some(conflict) = divergence::find(replica, &vote, ids.map(from_log_id))
        && Box::pin(divergence::refuses(replica, vote, conflict)).await.ok()?
    {
        return Some(None);
    }
    let Some(renewal) = replica.promise.renew(&vote) else { return Some(None) };
    let has_entries = !entries.entries.is_empty();
    let received_at = Instant::now();
    let reply = replica.raft.append_entries(entries);
    let response = if has_entries {
        reply.await
    } else {
        // The engine responds only once all earlier entries are on disk, which does not happen
        // while the disk is full. In that case report this replica as busy, because responses to
        // the leader's later requests wait for this one.
        let max_wait = Duration::from_millis(replica.timing.election_max_ms * 2);
        let Ok(response) = timeout(max_wait, reply).await else { return Some(None) };
        response
    };
    let result = response.ok()?;
    if !matches!(result, Err(AppendError::HigherVote(_))) {
        replica.promise.follow(renewal, &vote);
        replica.membership_check.contacted();
        replica.membership_check.followed(received_at);
    }
    Some(Some(result))
}

/// Returns whether a vote request may reach the engine, which does not know of beats.
fn may_vote(replica: &Replica, request: &VoteRequest<Group>) -> bool {
    if request.leadership_transfer_from.is_some() {
        replica.promise.stop_following();
    } else if replica.is_supported() || !replica.promise.may_vote(Length::Full) {
        return false;
    }
    replica.sleep.wake();
    true
}

async fn refuse(replica: &Replica) -> Handled {
    let end = recovery_query::log_end(replica).await?;
    Ok(Response::Vote(VoteResponse::new(end.vote, end.last, false)))
}

async fn reply(replica: &Replica, sender: Member, call: Call) -> Handled {
    let raft = &replica.raft;
    if let Call::Vote(vote) | Call::PreVote(vote) | Call::EarlyElection(vote) = &call {
        if replica.is_vote_blocked() {
            let why = "the replica has just restarted, and a leader's lease may still depend on it";
            return Err(why.into());
        }
        if vote.last_log_id < replica.log.vote_floor().map(to_log_id) {
            return Err("the candidate lacks entries that this node has dropped".into());
        }
        if !replica.recovery.may_vote(sender, vote.last_log_id) {
            // Refuse with a regular response, because another recovering replica may be asking.
            return refuse(replica).await;
        }
    }
    match call {
        Call::Vote(vote) if !may_vote(replica, &vote) => refuse(replica).await,
        Call::PreVote(_)
            if replica.is_supported() || !replica.promise.remaining(Length::Full).is_zero() =>
        {
            refuse(replica).await
        }
        Call::EarlyElection(vote) => early_election::reply(replica, vote).await,
        Call::Beats(_) => Err("beats are not addressed to a replica".into()),
        Call::Transfer { .. } | Call::CheckpointBegin { .. }
            if !replica.recovery.may_follow(sender) =>
        {
            Err("the replica is recovering from a discarded log tail, or has diverged".into())
        }
        Call::LogEnd => Ok(Response::LogEnd(recovery_query::log_end(replica).await?)),
        Call::LogEndBefore(term) => {
            Ok(Response::LogEnd(recovery_query::log_end_before(replica, term).await?))
        }
        Call::Vote(vote) if vote.leadership_transfer_from.is_some() => {
            Ok(Response::Vote(replica.vote_despite_lease(vote).await?))
        }
        Call::Vote(vote) => Ok(Response::Vote(raft.vote(vote).await?)),
        Call::PreVote(vote) => Ok(Response::Vote(raft.pre_vote(vote).await?)),
        Call::Transfer { from, to, last } => {
            replica.promise.release(&from, to == replica.me().to_u64());
            raft.handle_transfer_leader(TransferLeaderRequest::new(from, to, last)).await??;
            Ok(Response::Done)
        }
        Call::ReadIndex => {
            let (read, _) = replica.leader_read().await?;
            Ok(Response::ReadIndex(Some(*read.read_log_id().log_id())))
        }
        Call::CommitBlank => recovery_query::commit_blank(replica).await,
        Call::CheckpointBegin { vote, cut } => {
            if let Some(conflict) = divergence::find_in_checkpoint(replica, &vote, cut.at)
                && divergence::refuses(replica, vote, conflict).await?
            {
                return Err("the checkpoint is of another history".into());
            }
            checkpoint_receive::begin(replica, sender, vote, cut).await
        }
        Call::CheckpointChunk { at, bytes } => {
            checkpoint_receive::chunk(replica, sender, at, bytes).await
        }
        Call::CheckpointEnd { vote, at } => {
            checkpoint_receive::end(replica, sender, vote, at).await
        }
        Call::Digest(asked) => super::compare::reply(&replica.log, asked).await,
        Call::RepairBegin => {
            let cut = checkpoint::cut(&replica.log).ok_or("no entries have been applied yet")?;
            Ok(Response::Cut(cut))
        }
        Call::RepairChunk { at, epoch, cursor } => {
            let chunk =
                replica.repair_source.chunk(&replica.log, sender, (at, Term(epoch)), cursor);
            Ok(Response::Chunk(chunk.await?))
        }
        Call::Members => membership_query::reply(replica),
    }
}
