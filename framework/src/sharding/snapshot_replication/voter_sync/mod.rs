//! Before a group gets other voters, each of them gets the snapshots that make up for deleted events:
//! the group's log, which Raft brings them, does not hold what is in those.
//!
//! The node that leads the group asks all who are to vote, itself too. Whoever is asked gets what it
//! lacks ([`missing`](super::missing)). From before that on, and until the group has its new voters, events
//! are deleted only where the new ones have the snapshot as well.
//!
//! Where a shard has very many entities with deleted events, that takes longer than an attempt to change
//! the group. So whoever is asked goes on, events stay between two attempts as well, and the next one asks
//! the same question again: whenever that is answered, it is for all that was deleted.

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

/// How long an attempt waits for answers. It must not be long: the group is not handed over meanwhile.
const ANSWERS: Duration = Duration::from_secs(6);
/// How long those who are to vote count after an attempt that came to nothing: other groups, whose copies
/// take their time, may have their turn before the next one. Without a next one events stay for so long.
const BETWEEN: Duration = Duration::from_secs(600);

/// Who is to vote in a group that is led here, without this node, and what they are asked.
pub(super) struct Called {
    members: BTreeSet<Member>,
    /// Under which leadership of this node: others delete events without them.
    term: Term,
    /// The number of the question whether they have what they need.
    question: u64,
    /// How long they count; `None` while an attempt goes on.
    until: Option<Instant>,
}

impl Called {
    fn counts(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() < until)
    }
}

/// A snapshot is being shared, and events below it perhaps deleted, as long as this lives.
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

/// Those who are to vote count as long as this lives, and for some time after it where they may still be
/// looking for what they lack.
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
    /// Lets those who are to vote count. Returns the number of the question to them: that of the last
    /// attempt, where they have counted ever since.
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

    /// Who is to vote in a group that is led here, without this node.
    pub(super) fn coming(&self, shard: ShardId) -> BTreeSet<Member> {
        let inner = self.lock();
        let called = inner.coming.get(&shard).filter(|called| called.counts());
        called.map(|called| called.members.clone()).unwrap_or_default()
    }

    /// Has all who are to vote in a group that is led here, in this term, get what they lack. They must be
    /// replicas of it already, and `joining` are those who do not vote yet. What this returns is to be
    /// kept until the group has its voters.
    ///
    /// # Errors
    /// What stands against the change: nothing is lost, and it is to be tried again, as some may need
    /// longer than one attempt takes.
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
        // What was begun before may delete events that the new voters were not asked about.
        until(&self.shared, || self.lock().sharing.is_disjoint(&before).then_some(())).await;
        let complete = self.all_complete(shard, question, voters).await;
        for member in joining {
            match complete.get(member) {
                Some(None) => {}
                Some(Some(problem)) => {
                    // It has stopped looking.
                    guard.is_over = true;
                    return Err(format!("{member} lacks snapshots: {problem}"));
                }
                None => return Err(format!("{member} does not say whether it has the snapshots")),
            }
        }
        let good = complete.values().filter(|problem| problem.is_none()).count();
        if good < voters.len() / 2 + 1 {
            return Err(format!("no quorum of the new voters has the snapshots: {complete:?}"));
        }
        guard.is_over = true;
        Ok(guard)
    }

    /// The group keeps its voters after all.
    pub(crate) fn nobody_comes(&self, shard: ShardId) {
        self.lock().coming.remove(&shard);
    }

    /// Asks those who are reached whether they have everything. Who does not answer is missing.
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
        // Whoever has not answered by then is missing.
        let _ = timeout(ANSWERS, hear).await;
        heard
    }
}
