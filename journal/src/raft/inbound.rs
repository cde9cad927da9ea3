//! Handling of requests from other replicas: appends, votes, leadership transfers and checkpoints.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use super::{
    checkpoint, checkpoint_receive, early_election, membership_query,
    network::stream_result,
    peers::Inbound,
    promise::Length,
    recovery_query,
    replica::Replica,
    types::{Group, to_log_id},
    wire::{self, AppendResult, Call, Kind, Response},
};
use crate::id::Term;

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
        Kind::Call => match Call::decode(&request.body) {
            Some(call) => {
                let class = call.class();
                let response = reply(replica, &request, call).await;
                replica.peers.reply(&request, class, &response);
            }
            None => {
                tracing::error!(from = %request.from, "received a malformed request from a \
                                                       replica")
            }
        },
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
async fn take(
    replica: &Replica,
    entries: AppendEntriesRequest<Group>,
    bytes: usize,
) -> Option<AppendResult> {
    if !entries.entries.is_empty()
        && let Err(error) = replica.log.admit(bytes)
    {
        tracing::debug!(shard = replica.shard.0, %error, "temporarily rejecting replicated entries");
        return Some(None);
    }
    let (vote, prev) = (entries.vote, entries.prev_log_id);
    let Some(renewal) = replica.promise.renew(&vote) else { return Some(None) };
    let last = entries.entries.last().map(|entry| entry.log_id).or(prev);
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
    let response = response.ok()?;
    let result = stream_result(response, prev, last);
    if !matches!(result, Err(StreamAppendError::HigherVote(_))) {
        replica.promise.follow(renewal, &vote);
        replica.membership_check.contacted();
        replica.membership_check.followed(received_at);
    }
    Some(Some(result))
}

/// Returns whether a vote request may reach the engine, which does not know of beats.
fn may_vote(replica: &Replica, request: &VoteRequest<Group>) -> bool {
    if request.leadership_transfer {
        replica.promise.stop_following();
    } else if replica.is_supported() || !replica.promise.may_vote(Length::Full) {
        return false;
    }
    replica.sleep.wake();
    true
}

async fn refuse(replica: &Replica) -> Response {
    match recovery_query::log_end(replica).await {
        Ok(end) => Response::Vote(VoteResponse::new(end.vote, end.last, false)),
        Err(error) => Response::Rejected(error.to_string()),
    }
}

async fn reply(replica: &Replica, request: &Inbound, call: Call) -> Response {
    let raft = &replica.raft;
    match call {
        Call::Vote(_) | Call::PreVote(_) | Call::EarlyElection(_) if replica.is_vote_blocked() => {
            Response::Rejected(
                "the replica has just restarted, and a leader's lease may still depend on it"
                    .into(),
            )
        }
        Call::Vote(vote) | Call::PreVote(vote) | Call::EarlyElection(vote)
            if vote.last_log_id < replica.log.vote_floor().map(to_log_id) =>
        {
            Response::Rejected("the candidate lacks entries that this node has dropped".into())
        }
        Call::Vote(vote) | Call::PreVote(vote) | Call::EarlyElection(vote)
            if !replica.recovery.may_vote(request.from, vote.last_log_id) =>
        {
            // Refuse with a regular response, because another recovering replica may be asking.
            refuse(replica).await
        }
        Call::Vote(vote) if !may_vote(replica, &vote) => refuse(replica).await,
        Call::PreVote(_)
            if replica.is_supported() || !replica.promise.remaining(Length::Full).is_zero() =>
        {
            refuse(replica).await
        }
        Call::EarlyElection(vote) => early_election::reply(replica, vote).await,
        Call::Beats(_) => Response::Rejected("beats are not addressed to a replica".into()),
        Call::Transfer { .. } | Call::CheckpointBegin { .. }
            if !replica.recovery.may_follow(request.from) =>
        {
            Response::Rejected("the replica is recovering from a discarded log tail".into())
        }
        Call::LogEnd => match recovery_query::log_end(replica).await {
            Ok(end) => Response::LogEnd(end),
            Err(error) => Response::Rejected(error.to_string()),
        },
        Call::Vote(vote) => match raft.vote(vote).await {
            Ok(response) => Response::Vote(response),
            Err(error) => Response::Rejected(error.to_string()),
        },
        Call::PreVote(vote) => match raft.pre_vote(vote).await {
            Ok(response) => Response::Vote(response),
            Err(error) => Response::Rejected(error.to_string()),
        },
        Call::Transfer { from, to, last } => {
            replica.promise.release(&from, to == replica.me().to_u64());
            let transfer = TransferLeaderRequest::new(from, to, last);
            match raft.handle_transfer_leader(transfer).await {
                Ok(Ok(())) => Response::Done,
                Ok(Err(error)) => Response::Rejected(error.to_string()),
                Err(error) => Response::Rejected(error.to_string()),
            }
        }
        Call::ReadIndex => match replica.leader_read().await {
            Ok((read, _)) => Response::ReadIndex(Some(*read.read_log_id().log_id())),
            Err(error) => Response::Rejected(error.to_string()),
        },
        Call::CheckpointBegin { vote, cut } => {
            checkpoint_receive::begin(replica, request.from, vote, cut).await
        }
        Call::CheckpointChunk { at, bytes } => {
            checkpoint_receive::chunk(replica, request.from, at, bytes).await
        }
        Call::CheckpointEnd { vote, at } => {
            checkpoint_receive::end(replica, request.from, vote, at).await
        }
        Call::Digest(asked) => super::compare::reply(&replica.log, asked).await,
        Call::RepairBegin => checkpoint::cut(&replica.log).map_or_else(
            || Response::Rejected("no entries have been applied yet".into()),
            Response::Cut,
        ),
        Call::RepairChunk { at, epoch, cursor } => {
            let cut = (at, Term(epoch));
            replica.repair_source.chunk(&replica.log, request.from, cut, cursor).await
        }
        Call::Members => membership_query::reply(replica),
    }
}
