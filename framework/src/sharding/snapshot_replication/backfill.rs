//! A node that is to vote in a group, or does, makes sure that it has the snapshots that make up for
//! deleted events: it goes through the deletions in its own replica of the log, and gets what it lacks
//! from those who vote now.
//!
//! Before: [`complete`](super::complete), at whoever leads the group, which asks for it.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, Member, Seq, ShardId, transport::Class};
use duractor_snapshot::Criteria;
use futures_util::{StreamExt, future::BoxFuture, stream};
use tokio::time::sleep;

use super::{AT_ONCE, Answer, Fetched, Replicas, wire::Frame};
use crate::support::task::AbortOnDrop;

/// The wait between two attempts at what may be otherwise in a moment.
const AGAIN: Duration = Duration::from_millis(100);
/// How many attempts, before whoever asked hears of the problem.
const ATTEMPTS: usize = 20;

/// A look at all deletions of a shard, which goes on or has ended.
pub(super) struct Look {
    /// Who asked for it, and the question's number.
    question: (Member, u64),
    /// It has ended, and nothing is missing.
    complete: bool,
    task: AbortOnDrop,
}

impl Replicas {
    /// Answers a question, which may be this node's own, when nothing of the shard is missing here. Asked
    /// again, it goes on with what it does, or says at once that it is done.
    ///
    /// Another question ends the look for the last one: events may have been deleted in between. What was
    /// got stays.
    pub(super) fn look(self: &Arc<Self>, question: (Member, u64), shard: ShardId) {
        let mut inner = self.lock();
        let last = inner.looks.get(&shard).filter(|last| last.question == question);
        if last.is_some_and(|last| last.complete) {
            drop(inner);
            return self.completed(question, None);
        }
        if last.is_some_and(|last| !last.task.is_finished()) {
            return;
        }
        // It waits for answers that come as frames, and must not stand in their way.
        let replicas = self.clone();
        let task = tokio::spawn(async move {
            let problem = replicas.complete(shard).await.err();
            replicas.looked(question, shard, problem);
        });
        let look = Look { question, complete: false, task: AbortOnDrop::new(&task) };
        let last = inner.looks.insert(shard, look);
        drop(inner);
        drop(last);
    }

    fn looked(&self, question: (Member, u64), shard: ShardId, problem: Option<String>) {
        if let Some(look) = self.lock().looks.get_mut(&shard)
            && look.question == question
        {
            look.complete = problem.is_none();
        }
        self.completed(question, problem);
    }

    fn completed(&self, (from, id): (Member, u64), problem: Option<String>) {
        if from == self.transport.me() {
            self.answer(from, id, Answer::Completed(problem));
        } else {
            self.send(from, Class::Control, &Frame::Completed { id, problem });
        }
    }

    /// Gets the snapshots of a shard that this node lacks.
    ///
    /// # Errors
    /// Why it may lack some.
    async fn complete(&self, shard: ShardId) -> Result<(), String> {
        let mut problem = String::new();
        for _ in 0..ATTEMPTS {
            match self.journal.barrier(shard).await {
                Ok(_) => return self.have_all(shard).await,
                Err(error) => problem = error.to_string(),
            }
            sleep(AGAIN).await;
        }
        Err(problem)
    }

    async fn have_all(&self, shard: ShardId) -> Result<(), String> {
        let mut pieces = self.journal.deletions(shard);
        while let Some(piece) = pieces.next().await {
            let piece = piece.map_err(|error| error.to_string())?;
            let each = stream::iter(piece).map(|(entity, to)| self.have(shard, entity, to));
            let mut had = each.buffered(AT_ONCE);
            while let Some(had) = had.next().await {
                had?;
            }
        }
        Ok(())
    }

    /// Makes sure that a snapshot is here that makes up for the events up to `to`. It is tried again here,
    /// for whoever begins from the front each time never gets through many entities.
    fn have(&self, shard: ShardId, entity: EntityId, to: Seq) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let mut problem = String::new();
            for _ in 0..ATTEMPTS {
                match self.try_have(shard, &entity, to).await {
                    Ok(()) => return Ok(()),
                    Err(error) => problem = error,
                }
                sleep(AGAIN).await;
            }
            Err(problem)
        })
    }

    async fn try_have(&self, shard: ShardId, entity: &EntityId, to: Seq) -> Result<(), String> {
        let wanted = Criteria { min_seq: to, ..Criteria::ALL };
        match self.snapshots.load(entity, wanted).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => {}
            Err(error) => return Err(error.to_string()),
        }
        match self.fetch(shard, entity, to, usize::MAX).await {
            Fetched::Found(snapshot) => self.save(snapshot, usize::MAX).await,
            Fetched::Nothing => {
                // It is lost already, and whoever runs it says so: other voters change nothing.
                tracing::error!(%entity, %to, "no voter has a snapshot of an entity with deleted events");
                Ok(())
            }
            Fetched::Unknown => Err(format!("not all voters say whether they have {entity}")),
        }
    }
}
