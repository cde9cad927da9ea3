//! Group creation, membership changes and leadership transfer.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::{
    ChangeMembers, EmptyNode,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, Fatal, InitializeError, RaftError},
    raft::VoteRequest,
};
use tokio::time::Instant;

use super::{
    log_store::save_own_vote,
    replica::Replica,
    types::{
        Group, RaftMembership, RaftVote, callback, decode_vote, encode_membership, members,
        sole_voter, stored_membership,
    },
    wire::Response,
};
use crate::{
    error::JournalError,
    id::{ShardId, Term},
    log::{
        format::entry::{Body, Entry, LogId},
        group_log::GroupLog,
        node_log::NodeLog,
    },
    transport::Member,
};

/// How long to wait for new members that make no progress in catching up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval for polling the progress of checkpoints to new members.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a quorum to commit a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that is at most this many entries behind has caught up.
const MAX_CAUGHT_UP_LAG: u64 = 64;
/// Number of terms to skip when a group is forced to continue without its lost nodes. They may have
/// seen later terms than this node has, and a writer epoch must never repeat, because fencing
/// tokens are derived from it.
pub(super) const SKIPPED_TERMS: u64 = 1 << 16;

/// The desired membership of a group.
pub(crate) struct Change {
    pub(crate) voters: BTreeSet<Member>,
    pub(crate) learners: BTreeSet<Member>,
}

fn ids(members: &BTreeSet<Member>) -> BTreeSet<u64> {
    members.iter().map(|member| member.to_u64()).collect()
}

fn membership_error(shard: ShardId, reason: impl ToString) -> JournalError {
    JournalError::Membership { shard, reason: reason.to_string() }
}

/// Returns the error for an engine that has stopped because its log failed or the journal is
/// closing.
fn stopped(shard: ShardId) -> JournalError {
    JournalError::OutcomeUnknown { shard, reason: "the local replica has stopped".into() }
}

/// Returns the group's membership and whether it is committed. Queries the engine directly, because
/// its metrics lag slightly.
async fn now(replica: &Replica) -> Result<(RaftMembership, bool), Fatal<Group>> {
    let check = |state: &openraft::RaftState<Group>| {
        let (last, is_committed) =
            (state.membership_state.effective(), state.membership_state.committed());
        (last.membership().clone(), last.log_id() == is_committed.log_id())
    };
    replica.raft.with_raft_state(check).await
}

/// Returns the group's voters. During a change, this includes both the old and the new ones.
pub(crate) async fn voters(replica: &Replica) -> Result<BTreeSet<Member>, JournalError> {
    match now(replica).await {
        Ok((found, _)) => Ok(members(found.voter_ids())),
        Err(fatal) => Err(JournalError::Failed { cause: fatal.to_string() }),
    }
}

/// Creates a new group.
pub(crate) async fn initialize(
    replica: &Replica,
    voters: BTreeSet<Member>,
) -> Result<(), JournalError> {
    match replica.raft.initialize(ids(&voters)).await {
        Ok(()) => {
            // A new group has nothing to recover.
            replica.recovery.set_target(None);
            Ok(())
        }
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
            Err(membership_error(replica.shard, "the group is already initialized"))
        }
        Err(RaftError::APIError(error)) => Err(membership_error(replica.shard, error)),
        // The first vote or entry could not be written.
        Err(RaftError::Fatal(fatal)) => Err(JournalError::Failed { cause: fatal.to_string() }),
    }
}

/// Changes a group's membership.
pub(crate) async fn change(replica: &Replica, change: Change) -> Result<(), JournalError> {
    let shard = replica.shard;
    let status = replica.status();
    if !status.voters.is_empty() && !status.voters.contains(&replica.me()) {
        // This leader is about to transfer leadership to a voter.
        return Err(JournalError::NotLeader { shard, leader: None });
    }
    // The new shard's replicas get their data by applying the split here, so they must not leave
    // before a quorum of them has.
    let is_forming = |(child, _)| replica.log.sibling(child).is_new();
    if change.voters != status.voters && replica.log.map().get().children(shard).any(is_forming) {
        return Err(membership_error(shard, "the shard that was split off has no leader yet"));
    }
    let known: BTreeSet<Member> = status.voters.union(&status.learners).copied().collect();
    let wanted: BTreeSet<Member> = change.voters.union(&change.learners).copied().collect();
    if change.voters.is_empty() {
        return Err(membership_error(shard, "a group needs at least one voter"));
    }
    let new: BTreeMap<u64, EmptyNode> =
        wanted.difference(&known).map(|m| (m.to_u64(), EmptyNode {})).collect();
    if !new.is_empty() {
        apply(replica, ChangeMembers::AddNodes(new), true).await?;
    }
    let joining: BTreeSet<Member> = change.voters.difference(&status.voters).copied().collect();
    caught_up(replica, &joining).await?;
    // The first edit of two voters stops in joint consensus, and so may an earlier attempt. The
    // voters can then appear to be the desired ones, although the change is not complete.
    for _ in 0..2 {
        let (found, is_committed) = now(replica).await.map_err(|_| stopped(shard))?;
        if is_committed && *found.get_joint_config() == [ids(&change.voters)] {
            break;
        }
        apply(replica, ChangeMembers::ReplaceAllVoters(ids(&change.voters)), true).await?;
    }
    let (found, _) = now(replica).await.map_err(|_| stopped(shard))?;
    let left = members(found.non_write_voter_ids());
    let removed: BTreeSet<u64> = left.difference(&change.learners).map(|m| m.to_u64()).collect();
    if !removed.is_empty() {
        apply(replica, ChangeMembers::RemoveNodes(removed), false).await?;
    }
    Ok(())
}

/// Completes a voter change that was left in joint consensus.
pub(crate) async fn finish(replica: &Replica) -> Result<(), JournalError> {
    let (found, is_committed) = now(replica).await.map_err(|_| stopped(replica.shard))?;
    match found.get_joint_config().as_slice() {
        [_, .., wanted] if is_committed => {
            tracing::info!(
                shard = replica.shard.0,
                ?wanted,
                "completing an interrupted voter change"
            );
            apply(replica, ChangeMembers::ReplaceAllVoters(wanted.clone()), true).await
        }
        _ => Ok(()),
    }
}

async fn apply(
    replica: &Replica,
    change: ChangeMembers<u64, EmptyNode>,
    retain: bool,
) -> Result<(), JournalError> {
    let shard = replica.shard;
    replica.prepare_change().await;
    let changed = replica.raft.change_membership(change, retain);
    let Ok(changed) = tokio::time::timeout(CHANGE_TIMEOUT, changed).await else {
        let reason = "timed out waiting for a quorum to commit the change".into();
        return Err(JournalError::OutcomeUnknown { shard, reason });
    };
    match changed {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
            let leader = to.leader_id.map(Member::from_u64);
            Err(JournalError::NotLeader { shard, leader })
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            Err(membership_error(shard, error))
        }
        Err(error) => Err(JournalError::OutcomeUnknown { shard, reason: error.to_string() }),
    }
}

/// Waits until the members have nearly all of the log.
pub(crate) async fn caught_up(
    replica: &Replica,
    joining: &BTreeSet<Member>,
) -> Result<(), JournalError> {
    let mut until = Instant::now() + CATCH_UP_TIMEOUT;
    let mut best = (0, 0);
    let mut metrics = replica.raft.metrics();
    loop {
        let status = replica.status();
        if status.role != super::Role::Leader {
            return Err(JournalError::NotLeader { shard: replica.shard, leader: status.leader });
        }
        let last = status.last_index.unwrap_or(0);
        let at = |m: &Member| status.replicated.get(m).copied().flatten();
        let close = |m: &Member| at(m).is_some_and(|at| at + MAX_CAUGHT_UP_LAG >= last);
        if joining.iter().filter(|member| **member != replica.me()).all(close) {
            return Ok(());
        }
        let copied = joining.iter().filter_map(|member| status.copied.get(member)).sum::<u64>();
        let has = (joining.iter().filter_map(at).sum::<u64>(), copied);
        if has > best {
            best = has;
            until = Instant::now() + CATCH_UP_TIMEOUT;
        }
        // Poll, because checkpoint progress does not update the metrics.
        let check = until.min(Instant::now() + POLL_INTERVAL);
        match tokio::time::timeout_at(check, metrics.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(stopped(replica.shard)),
            Err(_) if Instant::now() < until => {}
            Err(_) => {
                return Err(membership_error(replica.shard, "a new member is not catching up"));
            }
        }
    }
}

/// Transfers leadership to `to`.
pub(crate) async fn transfer(replica: &Replica, to: Member) -> Result<(), JournalError> {
    let shard = replica.shard;
    replica.prepare_change().await;
    let status = replica.status();
    if status.leader == Some(to) {
        return Ok(());
    }
    if status.role != super::Role::Leader {
        return Err(JournalError::NotLeader { shard, leader: status.leader });
    }
    if !status.voters.contains(&to) {
        return Err(membership_error(shard, format!("{to} is not a voter")));
    }
    let failed = || membership_error(shard, format!("{to} did not take over leadership"));
    let mut metrics = replica.raft.metrics();
    let until = Instant::now() + TRANSFER_TIMEOUT;
    // An error means that the engine has stopped, which the wait below reports.
    let _ = replica.raft.trigger().transfer_leader(to.to_u64()).await;
    let mut may_vote = status.voters.contains(&replica.me()) && !replica.is_vote_blocked();
    loop {
        let (leader, term) = {
            let metrics = metrics.borrow_watched();
            (metrics.current_leader.map(Member::from_u64), Term(metrics.current_term))
        };
        if leader == Some(to) {
            return Ok(());
        }
        // The new leader, which may be this replica again, serves the shard only once this call has
        // returned. This replica must also not vote that leader out.
        if leader.is_some() && term > status.term {
            return Err(failed());
        }
        if may_vote {
            // On a full disk, saving the vote can block for a long time.
            let voted = tokio::time::timeout_at(until, vote_for(replica, to)).await;
            may_vote = matches!(voted, Ok(false));
        }
        match tokio::time::timeout_at(until, metrics.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(stopped(shard)),
            Err(_) => return Err(failed()),
        }
    }
}

/// Votes for the next leader while the transfer request is still on its way to it.
///
/// The successor then does not have to request the vote, which would add a round trip and a second
/// fsync to the time without a leader. Voting ends this replica's leadership, so no entry may be in
/// flight and the successor must have the whole log. Returns `false` if that is not yet the case.
async fn vote_for(replica: &Replica, to: Member) -> bool {
    let request = {
        let metrics = replica.metrics();
        let last = metrics.last_applied;
        let has = metrics.replication.as_ref().and_then(|others| others.get(&to.to_u64()));
        if last.map(|id| id.index) != metrics.last_log_index || has != Some(&last) {
            return false;
        }
        let mut request =
            VoteRequest::new(RaftVote::new(metrics.current_term + 1, to.to_u64()), last);
        request.leadership_transfer_from = Some(metrics.vote);
        request
    };
    // The engine rejects the vote if more entries have been appended since.
    match replica.raft.vote(request).await {
        Ok(vote) if vote.vote_granted => {
            replica.peers.reply_unsolicited(to, replica.shard, &Response::Vote(vote));
            true
        }
        _ => false,
    }
}

/// Returns the groups in which, according to its disk, this node is no longer or not yet a voter,
/// so that their local data is stale or incomplete. Shard 0 is excluded, because every node follows
/// it.
pub(crate) fn left(log: &std::sync::Arc<NodeLog>, me: Member) -> Vec<ShardId> {
    let is_left = |shard: &ShardId| {
        let stored = stored_membership(&log.group(*shard).state().membership).unwrap_or_default();
        let newest = stored.membership().get_joint_config().last();
        newest.is_some_and(|voters| !voters.contains(&me.to_u64()))
    };
    (1..log.shards()).map(ShardId).filter(is_left).collect()
}

/// Implements [`LogJournal::force_single_voter`](super::LogJournal::force_single_voter) by
/// appending a membership entry to every group's log, under a term that no node has seen.
pub(crate) async fn force_single_voter(
    log: &std::sync::Arc<NodeLog>,
    me: Member,
) -> Result<Vec<ShardId>, JournalError> {
    let mut forced = Vec::new();
    for n in 0..log.shards() {
        let group = log.group(ShardId(n));
        let state = group.state();
        if state.last.or(state.purged).is_none() {
            // A checkpoint transfer that had only just begun leaves a vote for its leader and
            // nothing else. Reset it, because the engine does not initialize a group that has a
            // vote, and the shard would never get a leader.
            if state.vote.is_some() {
                save_own_vote(&group, me, 0).await?;
            }
            continue;
        }
        append_unelected(&group, me, &sole_voter(me), SKIPPED_TERMS).await?;
        group.set_diverged_from(None).await?;
        forced.push(ShardId(n));
    }
    Ok(forced)
}

/// Durably appends a membership entry while no engine runs, `terms` after the newest known term.
pub(super) async fn append_unelected(
    group: &GroupLog,
    me: Member,
    members: &RaftMembership,
    terms: u64,
) -> Result<(), JournalError> {
    let state = group.state();
    let last = state.last.or(state.purged).unwrap_or_default();
    let promised = state.vote.as_deref().and_then(decode_vote);
    let term = promised.map_or(0, |vote| vote.leader_id.term).max(last.term) + terms;
    let entry = Entry {
        id: LogId { term, index: last.index + 1 },
        body: Body::Membership(encode_membership(members)),
    };
    let saved = save_own_vote(group, me, term);
    let (done, appended) = callback();
    group.append(vec![entry], done);
    saved.await?;
    appended.await
}
