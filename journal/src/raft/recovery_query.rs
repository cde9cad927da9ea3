//! Asks the other replicas what a discarded tail may have contained, and responds to the same
//! request from them.
//!
//! [`recovery`](super::recovery) explains why. The target is the end of one of these logs:
//!
//! - The most up-to-date log among all voters. No disk has anything beyond that, so it does not
//!   matter that others may have discarded their tails too.
//! - The log of a leader that a quorum confirms without this replica. If that quorum can leave out
//!   an absent voter, it must also commit a new entry. That voter may be a candidate that holds this
//!   replica's lost vote, and the entry keeps it from getting the other votes that it needs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use openraft::{RaftState, errors::Fatal, raft::VoteRequest};
use tokio::time::{Instant, sleep, timeout};

use super::{
    recovery::{Survey, TERM_GAP},
    replica::Replica,
    types::{Group, RaftLogId, RaftVote, members, to_log_id},
    wire::{Call, Handled, LogEnd, Response},
};
use crate::{backoff::Backoff, transport::Member};

/// Maximum backoff between rounds of queries.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// How long a voter is absent before a warning is logged. Links take a moment after a start.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// The candidate in a vote that only records a term. No member has this id.
pub(super) const NO_CANDIDATE: u64 = 0;

type Ends = BTreeMap<Member, LogEnd>;

/// Recovers the replica if necessary, and returns once it may start elections. Fails if the engine
/// stops.
pub(super) async fn run(replica: &Replica) -> Result<(), Fatal<Group>> {
    let recovery = &replica.recovery;
    if !recovery.is_active() || recovery.diverged_from().is_some() {
        return Ok(());
    }
    let heartbeat = Duration::from_millis(replica.timing.heartbeat_ms);
    let voters = BTreeSet::new();
    let began = Instant::now();
    let mut rounds =
        Rounds { replica, voters, began, quorum_since: None, warned: false, has_skipped: false };
    let is_caught_up = || recovery.is_reached_by(replica.log.durable().map(to_log_id));
    let mut backoff = Backoff { delay: heartbeat, max: MAX_BACKOFF };
    while !is_caught_up() {
        rounds.next().await?;
        if !is_caught_up() {
            sleep(heartbeat).await;
            let _ = timeout(backoff.advance(), recovery.woken.notified()).await;
        }
    }
    replica.log.clear_recovery_flag().await;
    recovery.finish();
    if rounds.warned {
        tracing::info!(
            shard = replica.shard.0,
            "replica has recovered from the discarded log tail"
        );
    }
    Ok(())
}

/// The state that is kept between rounds of queries.
struct Rounds<'a> {
    replica: &'a Replica,
    /// The voters according to the previous round.
    voters: BTreeSet<Member>,
    began: Instant,
    /// Since when a quorum has responded in every round.
    quorum_since: Option<Instant>,
    warned: bool,
    has_skipped: bool,
}

impl Rounds<'_> {
    async fn next(&mut self) -> Result<(), Fatal<Group>> {
        let replica = self.replica;
        let ends = self.ask_all().await?;
        let survey = Survey::new(&ends, &replica.peers.linked());
        let target = match &survey {
            Some(survey) if survey.absent.is_empty() => Some(survey.last),
            _ => end_of_confirmed_leader(replica, &ends, survey.as_ref()).await,
        };
        let gap = if target.is_some() || self.has_skipped { 0 } else { TERM_GAP };
        let target = target.or_else(|| self.wait_or_skip(survey.as_ref()?));
        if let Some(target) = target {
            raise_term(replica, &ends, gap).await?;
            self.has_skipped |= gap > 0;
            replica.recovery.set_target(target);
        }
        self.voters = survey.map(|survey| survey.voters).unwrap_or_default();
        Ok(())
    }

    async fn ask_all(&self) -> Result<Ends, Fatal<Group>> {
        let replica = self.replica;
        let own = log_end(replica).await?;
        let mut others = replica.recovery.contacts();
        others.extend(members(own.members.voter_ids()).union(&self.voters));
        others.remove(&replica.me());
        let asked = others.into_iter().map(|to| async move { Some((to, ask(replica, to).await?)) });
        Ok(join_all(asked).await.into_iter().flatten().chain([(replica.me(), own)]).collect())
    }

    /// Reports the absent voters, or returns a target without them if the operator allows it.
    fn wait_or_skip(&mut self, survey: &Survey) -> Option<Option<RaftLogId>> {
        let replica = self.replica;
        let shard = self.replica.shard.0;
        let absent = survey.absent.iter().map(Member::to_string).collect::<Vec<_>>().join(", ");
        let since = self.quorum_since.unwrap_or_else(Instant::now);
        self.quorum_since = survey.has_quorum.then_some(since);
        let timed_out = replica.recovery_wait.is_some_and(|wait| since.elapsed() >= wait);
        if survey.has_quorum && (timed_out || replica.recovery.skips_absent()) {
            tracing::warn!(
                shard,
                absent,
                "continuing without absent voters after discarding a log tail; writes that only \
                 they have are lost"
            );
            return Some(survey.last);
        }
        replica.recovery.wait_for(survey.absent.clone());
        if !self.warned && self.began.elapsed() >= WARN_AFTER && replica.status().recovering {
            self.warned = true;
            tracing::warn!(
                shard,
                absent,
                "waiting for absent voters, which may have acknowledged writes that this node \
                 discarded with its log tail"
            );
        }
        None
    }
}

pub(super) fn call_timeout(replica: &Replica) -> Duration {
    Duration::from_millis(replica.timing.election_max_ms * 2)
}

async fn ask(replica: &Replica, to: Member) -> Option<LogEnd> {
    match replica.peers.call(to, replica.shard, &Call::LogEnd, call_timeout(replica)).await.ok()? {
        Response::LogEnd(end) => Some(end),
        _ => None,
    }
}

/// Returns the end of the newest leader's log, if a quorum confirms that it still leads.
async fn end_of_confirmed_leader(
    replica: &Replica,
    ends: &Ends,
    survey: Option<&Survey>,
) -> Option<Option<RaftLogId>> {
    let leaders = ends.iter().filter(|(member, end)| {
        end.vote.committed && end.vote.leader_id.voted_for == member.to_u64()
    });
    let (leader, end) = leaders.max_by_key(|(_, end)| end.vote.leader_id.term)?;
    // With up to three voters, a quorum without this replica has all the others.
    let may_omit_candidate = replica.recovery.is_asking()
        && survey.is_some_and(|it| it.voters.len() > 3 && it.voters.contains(&replica.me()));
    let call = if may_omit_candidate { Call::CommitBlank } else { Call::ReadIndex };
    let call = replica.peers.call(*leader, replica.shard, &call, call_timeout(replica));
    let Ok(Response::ReadIndex(Some(at))) = call.await else { return None };
    // A read index is always in its leader's term.
    (at.leader_id.term == end.vote.leader_id.term).then_some(end.last)
}

/// Responds to [`Call::CommitBlank`].
pub(super) async fn commit_blank(replica: &Replica) -> Handled {
    // Without a quorum, each request would add an entry that cannot commit.
    let _ = replica.leader_read().await?;
    replica.prepare_change().await;
    let written = timeout(call_timeout(replica), replica.raft.write_blank()).await??;
    Ok(Response::ReadIndex(Some(written.log_id)))
}

/// Durably moves to the highest term in which this replica may have voted, without voting for
/// anyone. It then cannot vote twice in that term, or follow a leader that its lost vote deposed.
///
/// A candidate stores its term before it requests votes. The only other vote is the one that a
/// leader gives its successor in advance. `gap` covers the terms of voters that were not asked.
async fn raise_term(replica: &Replica, ends: &Ends, gap: u64) -> Result<(), Fatal<Group>> {
    let me = replica.me();
    // A sole voter has no one to vote for, and later rounds have no lost vote left to cover.
    let is_needed = gap > 0 || (ends.len() > 1 && replica.recovery.is_asking());
    let Some(own) = ends.get(&me).filter(|_| is_needed) else { return Ok(()) };
    let stored = own.vote.leader_id;
    let in_advance = stored.term + u64::from(stored.voted_for == me.to_u64());
    let term = ends.values().map(|end| end.vote.leader_id.term).fold(in_advance, u64::max) + gap;
    if term > stored.term {
        let request = VoteRequest::new(RaftVote::new(term, NO_CANDIDATE), own.last);
        // `vote_blocked` honors the lease instead.
        replica.vote_despite_lease(request).await.map_err(|_| Fatal::Stopped)?;
    }
    Ok(())
}

/// Returns the replica's vote, last entry and membership, whether or not they are durable yet.
pub(super) async fn log_end(replica: &Replica) -> Result<LogEnd, Fatal<Group>> {
    replica.raft.with_raft_state(end_of).await
}

/// Like [`log_end`], without the entries from `term` on. There is no last entry if it is purged.
pub(super) async fn log_end_before(replica: &Replica, term: u64) -> Result<LogEnd, Fatal<Group>> {
    let read = move |state: &RaftState<Group>| {
        let ids = &state.log_ids;
        let mut low = ids.purged().map_or(0, |it| it.index);
        let mut high = ids.last().map_or(0, |it| it.index + 1);
        let mut last = None;
        while low < high {
            let middle = low.midpoint(high);
            match ids.get(middle).filter(|it| it.leader_id.term < term) {
                Some(id) => (last, low) = (Some(id), middle + 1),
                None => high = middle,
            }
        }
        LogEnd { last, ..end_of(state) }
    };
    replica.raft.with_raft_state(read).await
}

fn end_of(state: &RaftState<Group>) -> LogEnd {
    LogEnd {
        vote: *state.vote_ref(),
        last: state.log_ids.last().copied(),
        members: state.membership_state.effective().membership().clone(),
    }
}
