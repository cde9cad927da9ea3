//! Hibernation: stopping the actor of a rarely used entity while its state stays in memory.
//!
//! An actor takes several times as much memory as a small entity. A hibernated entity still counts as
//! active and needs no recovery: the next signal spawns a new actor for the same incarnation.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, Weak},
};

use futures_util::future::BoxFuture;
use ractor::ActorCell;

use super::{Inner, Mailbox, Phase, Signal};
use crate::{
    runtime::node_context::{ShardMessage, Spawned},
    support::locks::lock,
};

/// The number of actors per kind up to which none is hibernated.
const KEPT_ACTORS: usize = 1024;
/// An entity with more recent uses than this keeps its actor, because spawning one costs about as
/// much as a command.
const MAX_COLD_USES: u64 = 2;
/// Each sweep examines this fraction of the actors.
const SWEEPS_PER_ROUND: usize = 8;

/// The state of a hibernated incarnation.
pub(crate) trait Hibernated: Send {
    /// Returns whether the incarnation can end without an actor.
    fn can_end_without_actor(&self) -> bool;

    /// Spawns an actor that continues the incarnation.
    fn resume(
        self: Box<Self>,
        mailbox: Arc<Mailbox>,
        shard: ActorCell,
    ) -> BoxFuture<'static, Option<Spawned>>;
}

/// The entities of one kind that have an actor, with their generations, in the order in which they
/// are examined. Entries of actors that have stopped are dropped when they are examined.
///
/// Never lock a mailbox while holding this lock.
#[derive(Default)]
pub(crate) struct Actors(Mutex<VecDeque<(Weak<Mailbox>, u32)>>);

impl Actors {
    /// Records an actor.
    pub(crate) fn add(&self, mailbox: &Arc<Mailbox>, generation: u32) {
        lock(&self.0).push_back((Arc::downgrade(mailbox), generation));
    }

    /// Examines a part of the actors.
    pub(crate) fn sweep(&self, now: u64) {
        let count = lock(&self.0).len() / SWEEPS_PER_ROUND;
        self.examine(count, now);
    }

    /// Asks the cold entities among the next `count` to hibernate, while there are too many actors.
    pub(crate) fn examine(&self, count: usize, now: u64) {
        for _ in 0..count {
            let next = Some(lock(&self.0)).filter(|all| all.len() > KEPT_ACTORS);
            let Some((mailbox, generation)) = next.and_then(|mut all| all.pop_front()) else {
                return;
            };
            let Some(mailbox) = mailbox.upgrade() else { continue };
            let inner = mailbox.lock();
            match &inner.phase {
                Phase::Active(actor) if inner.generation == generation => {
                    if mailbox.usage.heat(now) <= MAX_COLD_USES {
                        // An actor that declines records itself again.
                        let _ = actor.cast(Signal::Hibernate);
                    } else {
                        drop(inner);
                        self.add(&mailbox, generation);
                    }
                }
                _ => {}
            }
        }
    }
}

impl Mailbox {
    /// Hibernates the incarnation if it has no work at all. Its actor must then stop.
    pub(crate) fn hibernate(self: &Arc<Self>, state: impl FnOnce() -> Box<dyn Hibernated>) -> bool {
        let mut inner = self.lock();
        if self.is_busy() || inner.awake || !inner.notices.is_empty() || self.is_suspending() {
            return false;
        }
        inner.phase = Phase::Hibernated(Arc::downgrade(self));
        inner.hibernated = Some(state());
        inner.hibernated_actors += 1;
        true
    }

    /// Passivates a hibernated entity, unless that needs an actor. Returns whether it did.
    pub(super) fn drop_if_hibernated(self: &Arc<Self>) -> bool {
        let mut inner = self.lock();
        let is_idle = matches!(inner.phase, Phase::Hibernated(_)) && !self.is_busy();
        let Some(state) = inner.hibernated.take_if(|it| is_idle && it.can_end_without_actor())
        else {
            return false;
        };
        self.unregister(&mut inner);
        drop(inner);
        // The application's state may panic when it is dropped, and no actor would contain that.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(state)));
        tracing::debug!(entity = %self.id, "passivated");
        true
    }

    /// Returns the state for the actor that is being spawned, if the incarnation was hibernated.
    pub(crate) fn take_hibernated(&self) -> Option<Box<dyn Hibernated>> {
        self.lock().hibernated.take()
    }

    /// Returns whether the end of one of this generation's actors is explained by hibernation.
    pub(crate) fn ended_by_hibernation(&self, generation: u32) -> bool {
        let mut inner = self.lock();
        let is_explained = inner.generation == generation && inner.hibernated_actors > 0;
        inner.hibernated_actors -= u32::from(is_explained);
        is_explained
    }
}

impl Inner {
    /// Has an actor spawned if the incarnation is hibernated.
    pub(super) fn resume(&mut self) {
        let Phase::Hibernated(mailbox) = &self.phase else { return };
        let Some(mailbox) = mailbox.upgrade() else { return };
        self.phase = Phase::Resuming;
        if let Some(shard) = mailbox.kind.shared.shard(mailbox.shard()) {
            // This fails only if the shard's actor has stopped, which means that the node has too.
            let _ = shard.actor.cast(ShardMessage::Start(mailbox.clone()));
        }
    }
}
