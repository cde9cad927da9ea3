//! Snapshot synchronization before a Raft membership change.
//!
//! Once an entity's old events are deleted, it can only recover from a snapshot. Raft replicates
//! the log but not these snapshots, so a new voter must fetch them separately.
//!
//! Before changing the voter set, the leader asks every proposed voter, including itself, to fetch
//! its missing snapshots ([`missing`](super::backfill)). From before that request until the change
//! completes, events are deleted only if the proposed voters also hold the covering snapshot.
//!
//! If a shard has very many entities with deleted events, fetching takes longer than one attempt to
//! change the group. The proposed voters therefore keep fetching, the restriction on deletion stays
//! in force between attempts, and the next attempt repeats the same request. Whenever its response
//! arrives, it covers all deletions.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{Member, ShardId, Term, transport::Priority};
use tokio::time::{Instant, timeout};

use super::{Inner, Response, SnapshotReplicator, wire::Frame};
use crate::support::task::until;

/// How long an attempt waits for responses. It must be short, because the group's leadership cannot
/// be transferred in the meantime.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long the proposed voters stay registered after a failed attempt, because other groups with
/// slow copies may take their turn before the next one. If no attempt follows, deletions stay
/// restricted for this long.
const REGISTRATION_TTL: Duration = Duration::from_secs(600);

/// The proposed voters of a group that this node leads, excluding this node, and the request sent
/// to them.
pub(super) struct ProposedVoters {
    members: BTreeSet<Member>,
    /// This node's leadership term. Other leaders delete events without consulting these members.
    term: Term,
    /// The id of the request to fetch missing snapshots.
    request: u64,
    /// When the registration expires. `None` while an attempt is in progress.
    until: Option<Instant>,
}

impl ProposedVoters {
    fn is_active(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() < until)
    }
}

/// A guard held while a snapshot is replicated and the events that it covers may be deleted.
pub(crate) struct ReplicationGuard<'a> {
    replicas: &'a SnapshotReplicator,
    key: (ShardId, u64),
}

impl Drop for ReplicationGuard<'_> {
    fn drop(&mut self) {
        self.replicas.lock().sharing.remove(&self.key);
        self.replicas.shared.notify_waiters();
    }
}

/// A guard that keeps the proposed voters registered. They stay registered for some time after it
/// is dropped if they may still be fetching snapshots.
pub(crate) struct ProposalGuard {
    replicas: Arc<SnapshotReplicator>,
    shard: ShardId,
    is_over: bool,
}

impl Drop for ProposalGuard {
    fn drop(&mut self) {
        let mut inner = self.replicas.lock();
        if self.is_over {
            inner.proposed.remove(&self.shard);
        } else if let Some(proposal) = inner.proposed.get_mut(&self.shard) {
            proposal.until = Some(Instant::now() + REGISTRATION_TTL);
        }
    }
}

impl Inner {
    /// Registers the proposed voters, and returns the id of the request to send them. The previous
    /// attempt's id is reused if they have been registered continuously since then.
    fn register_proposed(&mut self, shard: ShardId, term: Term, members: BTreeSet<Member>) -> u64 {
        let last = self
            .proposed
            .get(&shard)
            .filter(|last| last.is_active() && last.term == term && last.members == members);
        let last = last.map(|last| last.request);
        let request = last.unwrap_or_else(|| self.number());
        self.proposed.insert(shard, ProposedVoters { members, term, request, until: None });
        request
    }
}

impl SnapshotReplicator {
    pub(super) fn sharing(&self, shard: ShardId) -> ReplicationGuard<'_> {
        let mut inner = self.lock();
        let key = (shard, inner.number());
        inner.sharing.insert(key);
        drop(inner);
        ReplicationGuard { replicas: self, key }
    }

    /// Returns the proposed voters of a group that this node leads, excluding this node.
    pub(super) fn proposed(&self, shard: ShardId) -> BTreeSet<Member> {
        let inner = self.lock();
        let proposal = inner.proposed.get(&shard).filter(|proposal| proposal.is_active());
        proposal.map(|proposal| proposal.members.clone()).unwrap_or_default()
    }

    /// Makes all proposed voters fetch their missing snapshots, for a group that this node leads in
    /// `term`. They must already be replicas, and `joining` are those that do not vote yet. Hold
    /// the returned guard until the membership change completes.
    ///
    /// # Errors
    ///
    /// Returns the reason why the change cannot proceed. Nothing is lost, and the caller should
    /// retry, because fetching may take longer than one attempt.
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        shard: ShardId,
        term: Term,
        voters: &BTreeSet<Member>,
        joining: &BTreeSet<Member>,
    ) -> Result<ProposalGuard, String> {
        let mut proposed = voters.clone();
        proposed.remove(&self.transport.me());
        let (request, before) = {
            let mut inner = self.lock();
            let request = inner.register_proposed(shard, term, proposed);
            let of_shard = inner.sharing.iter().filter(|(of, _)| *of == shard);
            (request, of_shard.copied().collect::<BTreeSet<_>>())
        };
        let mut guard = ProposalGuard { replicas: self.clone(), shard, is_over: false };
        // Replications that started earlier may delete events without consulting the new voters.
        until(&self.shared, || self.lock().sharing.is_disjoint(&before).then_some(())).await;
        let complete = self.all_complete(shard, request, voters).await;
        for member in joining {
            match complete.get(member) {
                Some(None) => {}
                Some(Some(problem)) => {
                    // The member has stopped fetching.
                    guard.is_over = true;
                    return Err(format!("{member} is missing snapshots: {problem}"));
                }
                None => {
                    return Err(format!("{member} has not confirmed that it has the snapshots"));
                }
            }
        }
        let good = complete.values().filter(|problem| problem.is_none()).count();
        if good < voters.len() / 2 + 1 {
            return Err(format!("no quorum of the new voters has the snapshots: {complete:?}"));
        }
        guard.is_over = true;
        Ok(guard)
    }

    /// Deregisters the proposed voters, because the group keeps its current ones.
    pub(crate) fn cancel_preparation(&self, shard: ShardId) {
        self.lock().proposed.remove(&shard);
    }

    /// Asks the reachable members whether they have all snapshots. Members that do not respond are
    /// absent from the result.
    async fn all_complete(
        self: &Arc<Self>,
        shard: ShardId,
        id: u64,
        members: &BTreeSet<Member>,
    ) -> BTreeMap<Member, Option<String>> {
        let mut request = self.wait_for(id);
        let me = self.transport.me();
        let frame = Frame::Complete { id, shard };
        if members.contains(&me) {
            self.backfill((me, id), shard);
        }
        let is_asked = |m: &Member| *m == me || self.send(*m, Priority::Control, &frame);
        let asked: BTreeSet<Member> = members.iter().copied().filter(is_asked).collect();
        let mut results = BTreeMap::new();
        let collect_responses = async {
            while results.len() < asked.len() {
                let Some((from, response)) = request.responses.recv().await else { return };
                if let Response::Completed(problem) = response
                    && asked.contains(&from)
                {
                    results.insert(from, problem);
                }
            }
        };
        // Members that have not responded by then are absent from the result.
        let _ = timeout(RESPONSE_TIMEOUT, collect_responses).await;
        results
    }
}
