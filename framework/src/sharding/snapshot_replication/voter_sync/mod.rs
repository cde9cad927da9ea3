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

use duractor_journal::{Member, ShardId, Term, transport::Class};
use tokio::time::{Instant, timeout};

use super::{Answer, Inner, Replicas, wire::Frame};
use crate::support::task::until;

/// How long an attempt waits for responses. It must be short, because the group's leadership cannot
/// be transferred in the meantime.
const ANSWERS: Duration = Duration::from_secs(6);
/// How long the proposed voters stay registered after a failed attempt, because other groups with
/// slow copies may take their turn before the next one. If no attempt follows, deletions stay
/// restricted for this long.
const BETWEEN: Duration = Duration::from_secs(600);

/// The proposed voters of a group that this node leads, excluding this node, and the request sent
/// to them.
pub(super) struct Called {
    members: BTreeSet<Member>,
    /// This node's leadership term. Other leaders delete events without consulting these members.
    term: Term,
    /// The id of the request to fetch missing snapshots.
    question: u64,
    /// When the registration expires. `None` while an attempt is in progress.
    until: Option<Instant>,
}

impl Called {
    fn counts(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() < until)
    }
}

/// A guard held while a snapshot is replicated and the events that it covers may be deleted.
pub(crate) struct Sharing<'a> {
    replicas: &'a Replicas,
    key: (ShardId, u64),
}

impl Drop for Sharing<'_> {
    fn drop(&mut self) {
        self.replicas.lock().sharing.remove(&self.key);
        self.replicas.shared.notify_waiters();
    }
}

/// A guard that keeps the proposed voters registered. They stay registered for some time after it
/// is dropped if they may still be fetching snapshots.
pub(crate) struct Coming {
    replicas: Arc<Replicas>,
    shard: ShardId,
    is_over: bool,
}

impl Drop for Coming {
    fn drop(&mut self) {
        let mut inner = self.replicas.lock();
        if self.is_over {
            inner.coming.remove(&self.shard);
        } else if let Some(called) = inner.coming.get_mut(&self.shard) {
            called.until = Some(Instant::now() + BETWEEN);
        }
    }
}

impl Inner {
    /// Registers the proposed voters, and returns the id of the request to send them. The previous
    /// attempt's id is reused if they have been registered continuously since then.
    fn call(&mut self, shard: ShardId, term: Term, members: BTreeSet<Member>) -> u64 {
        let last = self
            .coming
            .get(&shard)
            .filter(|last| last.counts() && last.term == term && last.members == members);
        let last = last.map(|last| last.question);
        let question = last.unwrap_or_else(|| self.number());
        self.coming.insert(shard, Called { members, term, question, until: None });
        question
    }
}

impl Replicas {
    pub(super) fn sharing(&self, shard: ShardId) -> Sharing<'_> {
        let mut inner = self.lock();
        let key = (shard, inner.number());
        inner.sharing.insert(key);
        drop(inner);
        Sharing { replicas: self, key }
    }

    /// Returns the proposed voters of a group that this node leads, excluding this node.
    pub(super) fn coming(&self, shard: ShardId) -> BTreeSet<Member> {
        let inner = self.lock();
        let called = inner.coming.get(&shard).filter(|called| called.counts());
        called.map(|called| called.members.clone()).unwrap_or_default()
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
    ) -> Result<Coming, String> {
        let mut coming = voters.clone();
        coming.remove(&self.transport.me());
        let (question, before) = {
            let mut inner = self.lock();
            let question = inner.call(shard, term, coming);
            let of_shard = inner.sharing.iter().filter(|(of, _)| *of == shard);
            (question, of_shard.copied().collect::<BTreeSet<_>>())
        };
        let mut guard = Coming { replicas: self.clone(), shard, is_over: false };
        // Replications that started earlier may delete events without consulting the new voters.
        until(&self.shared, || self.lock().sharing.is_disjoint(&before).then_some(())).await;
        let complete = self.all_complete(shard, question, voters).await;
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
    pub(crate) fn nobody_comes(&self, shard: ShardId) {
        self.lock().coming.remove(&shard);
    }

    /// Asks the reachable members whether they have all snapshots. Members that do not respond are
    /// absent from the result.
    async fn all_complete(
        self: &Arc<Self>,
        shard: ShardId,
        id: u64,
        members: &BTreeSet<Member>,
    ) -> BTreeMap<Member, Option<String>> {
        let mut question = self.wait_for(id);
        let (me, frame) = (self.transport.me(), Frame::Complete { id, shard });
        if members.contains(&me) {
            self.look((me, id), shard);
        }
        let is_asked = |m: &Member| *m == me || self.send(*m, Class::Control, &frame);
        let asked: BTreeSet<Member> = members.iter().copied().filter(is_asked).collect();
        let mut heard = BTreeMap::new();
        let hear = async {
            while heard.len() < asked.len() {
                let Some((from, answer)) = question.answers.recv().await else { return };
                if let Answer::Completed(problem) = answer
                    && asked.contains(&from)
                {
                    heard.insert(from, problem);
                }
            }
        };
        // Members that have not responded by then are absent from the result.
        let _ = timeout(ANSWERS, hear).await;
        heard
    }
}
