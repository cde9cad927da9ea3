//! The check that a leader continues this replica's history.
//!
//! Raft assumes that no quorum forgets a vote or an entry. One can: an old copy of a disk, or a
//! replica that has skipped an absent voter, can elect a leader together with a replica that was
//! behind. The engine does not compare entries that it has committed, so the replica that was absent
//! would acknowledge that leader's entries and keep different ones.

use std::time::Duration;

use openraft::{errors::Fatal, raft::VoteRequest};
use tokio::time::sleep;

use super::{
    members::SKIPPED_TERMS,
    recovery::{MIN_TERM_GAP, two_histories},
    recovery_query::{NO_CANDIDATE, call_timeout, log_end},
    replica::Replica,
    types::{Group, RaftVote, decode_vote},
    wire::{Call, Response},
};
use crate::{log::format::entry::LogId, transport::Member};

/// The interval between attempts to store a refusal, as on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How a leader's request contradicts what a replica has stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conflict {
    /// Another node has led the same term.
    SecondLeader,
    /// The leader's log lacks an entry that the replica has applied.
    LacksCommit,
    /// The group has skipped voters since this one's last entries, which may have been acknowledged.
    /// Even if they were not applied after a restart, the node's snapshots may include them.
    TermGap,
}

/// Compares the replica with a leader whose log has the entries `ids`.
pub(super) fn find(
    replica: &Replica,
    leader: &RaftVote,
    mut ids: impl Iterator<Item = LogId>,
) -> Option<Conflict> {
    if planted!(VoteNotSynced) {
        return None;
    }
    let (state, theirs) = (replica.log.state(), leader.leader_id);
    let known = state.vote.as_deref().and_then(decode_vote).filter(|vote| vote.committed);
    if known.is_some_and(|it| it.leader_id.term == theirs.term && it.leader_id != theirs) {
        return Some(Conflict::SecondLeader);
    }
    let last = state.last.or(state.purged)?;
    ids.find_map(|id| match state.applied {
        Some(applied) if excludes(id, applied) => Some(Conflict::LacksCommit),
        _ => {
            (id.index <= last.index && has_term_gap(replica, last, id)).then_some(Conflict::TermGap)
        }
    })
}

/// Like [`find`], for a checkpoint, which does not show the entries that it would replace.
pub(super) fn find_in_checkpoint(
    replica: &Replica,
    leader: &RaftVote,
    at: LogId,
) -> Option<Conflict> {
    find(replica, leader, [at].into_iter()).or_else(|| {
        let state = replica.log.state();
        has_term_gap(replica, state.last.or(state.purged)?, at).then_some(Conflict::TermGap)
    })
}

/// Returns whether the group skipped voters between this one's `last` entry and a leader's `later` one.
fn has_term_gap(replica: &Replica, last: LogId, later: LogId) -> bool {
    // A forced or restored cluster leaves a larger gap.
    (MIN_TERM_GAP..SKIPPED_TERMS).contains(&later.term.saturating_sub(last.term))
        && replica.metrics().membership_config.voter_ids().any(|id| id == replica.me().to_u64())
}

/// Acts on a conflict, and returns whether the leader's request must be refused. Once there are two
/// histories, the replica follows no leader.
pub(super) async fn refuses(
    replica: &Replica,
    vote: RaftVote,
    conflict: Conflict,
) -> Result<bool, Fatal<Group>> {
    let (term, leader) = (vote.leader_id.term, Member::from_u64(vote.leader_id.voted_for));
    let own = log_end(replica).await?;
    if own.vote.leader_id.term > term {
        // A deposed leader may lack entries, and the engine rejects it.
        return Ok(false);
    }
    let shard = replica.shard;
    if conflict == Conflict::SecondLeader {
        // A request's commit index ends at what this replica is known to have.
        let cut = replica.peers.call(leader, shard, &Call::RepairBegin, call_timeout(replica));
        let Ok(Response::Cut(applied)) = cut.await else { return Ok(true) };
        if applied.at.term < term {
            // It has acknowledged nothing yet, so an election in a later term loses nothing.
            tracing::warn!(shard = shard.0, %leader, term, "deposing a term's second leader");
            let next = VoteRequest::new(RaftVote::new(term + 1, NO_CANDIDATE), own.last);
            return replica.vote_despite_lease(next).await.map(|_| true).or(Err(Fatal::Stopped));
        }
    }
    if conflict == Conflict::TermGap {
        let call = Call::LogEndBefore(own.last.map_or(0, |it| it.leader_id.term) + MIN_TERM_GAP);
        match replica.peers.call(leader, shard, &call, call_timeout(replica)).await {
            // This replica would have voted for that log, so it has all committed entries.
            Ok(Response::LogEnd(end)) if end.vote == vote && end.last >= own.last => {
                return Ok(false);
            }
            Ok(Response::LogEnd(end)) if end.vote == vote => {}
            _ => return Ok(true),
        }
    }
    if replica.recovery.diverge(leader) {
        record(replica, leader).await?;
    }
    Ok(true)
}

/// Stores that the replica has diverged from a leader, so that a restart does not end the refusal.
async fn record(replica: &Replica, leader: Member) -> Result<(), Fatal<Group>> {
    let shard = replica.shard;
    tracing::error!(shard = shard.0, "{}", two_histories(leader));
    while let Err(error) = replica.log.set_diverged_from(Some(leader.to_u64())).await {
        replica.log.check_open().or(Err(Fatal::Stopped))?;
        tracing::error!(shard = shard.0, %error, "cannot record that the shard has two histories");
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Returns whether no log can have both entries, because terms never decrease along a log.
fn excludes(a: LogId, b: LogId) -> bool {
    (a.index <= b.index && a.term > b.term) || (a.index >= b.index && a.term < b.term)
}
