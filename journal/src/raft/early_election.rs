//! Early elections after the link to the leader has closed.
//!
//! A closed link usually means that the leader's process has ended, but it proves nothing. An
//! early election therefore still waits for the [short promise](super::promise), after which the old
//! leader serves no reads. Its ownership lasts longer, which the winner reports as its
//! [overlap](crate::Consensus::overlap).
//!
//! Each follower first polls the other connected voters, and stands only if all of them agree. They
//! agree only to a candidate that ranks above them, so at most one stands. If anything fails, the
//! ordinary election follows.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use openraft::{
    ServerState,
    async_runtime::watch::WatchReceiver,
    raft::{TransferLeaderRequest, VoteRequest, VoteResponse},
};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    promise::Length,
    recovery_query::log_end,
    replica::Replica,
    types::{Group, RaftLogId, RaftVote},
    wire::{Call, Handled, Response},
};
use crate::transport::Member;

/// Returns the replica's vote if it is a voter that follows `leader`.
pub(crate) fn vote_for(replica: &Replica, leader: Member) -> Option<RaftVote> {
    let metrics = replica.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let follows = metrics.state == ServerState::Follower
        && metrics.vote.committed
        && metrics.vote.leader_id.voted_for == leader.to_u64();
    follows.then_some(metrics.vote)
}

/// Returns whether early elections are enabled, and this node has met the leader of this vote.
fn allows_early_election(replica: &Replica, vote: &RaftVote) -> bool {
    replica.peers.early_elections.load(std::sync::atomic::Ordering::Relaxed)
        && replica.peers.has_met(Member::from_u64(vote.leader_id.voted_for))
}

/// Orders candidates by their logs, and otherwise differently in each shard, which spreads the
/// leaderships of a failed node.
fn rank(replica: &Replica, last: Option<RaftLogId>, of: Member) -> (Option<RaftLogId>, u64) {
    (last, xxh3_64_with_seed(&of.to_u64().to_le_bytes(), replica.shard.0.into()))
}

/// Waits for the short promise, and returns whether it has ended without being renewed.
async fn outwait_promise(replica: &Replica) -> bool {
    let left = replica.promise.remaining(Length::Short);
    if !left.is_zero() {
        sleep(left).await;
    }
    replica.promise.remaining(Length::Short).is_zero()
}

/// Tries to replace the leader of `vote`.
pub(crate) async fn attempt(replica: Arc<Replica>, vote: RaftVote) {
    // Requests that arrived just before the link closed may not have renewed the promise yet.
    let is_silent = async || outwait_promise(&replica).await || outwait_promise(&replica).await;
    if !allows_early_election(&replica, &vote) || !is_silent().await || !replica.may_stand() {
        return;
    }
    let Ok(end) = log_end(&replica).await else { return };
    let me = replica.me();
    let term = vote.leader_id.term + 1;
    let [voters] = &end.members.get_joint_config()[..] else { return };
    let is_other = |id: &&u64| ![me.to_u64(), vote.leader_id.voted_for].contains(id);
    let others = voters.iter().filter(is_other).map(|id| Member::from_u64(*id));
    let polled: Vec<_> = others.filter(|voter| replica.peers.is_up(*voter)).collect();
    if end.vote != vote || !voters.contains(&me.to_u64()) || polled.len() < voters.len() / 2 {
        return;
    }
    let poll = Call::EarlyElection(VoteRequest::new(RaftVote::new(term, me.to_u64()), end.last));
    let timeout = Duration::from_millis(replica.timing.election_min_ms);
    let ask = |voter: &Member| replica.peers.call(*voter, replica.shard, &poll, timeout);
    let responses = join_all(polled.iter().map(ask)).await;
    if !responses.iter().all(|it| matches!(it, Ok(Response::Vote(vote)) if vote.vote_granted)) {
        return;
    }
    let Some(_standing) = replica.promise.stand(term) else { return };
    tracing::info!(shard = replica.shard.0, term, "the leader's link closed; starting an election");
    // The engine ignores its own lease only in a leadership transfer. An error means that the
    // engine has stopped or has another vote.
    let transfer = TransferLeaderRequest::new(vote, me.to_u64(), None);
    let _ = replica.raft.handle_transfer_leader(transfer).await;
}

/// Responds to a candidate's poll, or to its request for a vote.
pub(crate) async fn reply(replica: &Replica, request: VoteRequest<Group>) -> Handled {
    let is_poll = request.leadership_transfer_from.is_none();
    let is_silent = is_poll && outwait_promise(replica).await;
    let end = log_end(replica).await?;
    let me = replica.me();
    let candidate = Member::from_u64(request.vote.leader_id.voted_for);
    let follows_same_leader = end.vote.committed
        && end.vote.leader_id.term + 1 == request.vote.leader_id.term
        && end.vote.leader_id.voted_for != me.to_u64()
        && allows_early_election(replica, &end.vote);
    if is_poll || !follows_same_leader || !replica.promise.may_vote(Length::Short) {
        let is_better = rank(replica, request.last_log_id, candidate) > rank(replica, end.last, me);
        let agrees = is_silent && follows_same_leader && is_better;
        return Ok(Response::Vote(VoteResponse::new(end.vote, end.last, agrees)));
    }
    Ok(Response::Vote(replica.vote_despite_lease(request).await?))
}
