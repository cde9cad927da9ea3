//! Hibernation: an idle entity keeps its state in memory, but gives up its actor.
//!
//! An actor takes several times as much memory as a small entity, and spawning one costs more than
//! a command. The actor of an idle entity therefore becomes a spare, and the next entity of that
//! kind that has work takes it. A hibernated entity still counts as active and needs no recovery.
//!
//! An entity that only waits for the commit of one write gives up its actor too. The thread that
//! learns of the commit then sends the reply.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use duractor_journal::Seq;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use ractor::{ActorProcessingErr, ActorRef};

use super::{Inner, Mailbox, Phase, Wake};
use crate::runtime::node_context::Spawn;

/// The number of spare actors per kind that are kept although they are not used.
const KEPT_SPARES: usize = 16;

/// An incarnation that has recovered its state. Its actor owns it, or its mailbox if it has none.
pub(crate) trait Resident: Send {
    /// Processes the mailbox for a limited time.
    fn run(&mut self) -> Result<Turn, ActorProcessingErr>;

    /// Recovers the state again, after [`Turn::Failed`].
    fn roll_back(&mut self) -> BoxFuture<'_, ()>;

    /// Waits for the journal, after [`Turn::Searching`].
    fn finish_search(&mut self) -> BoxFuture<'_, ()>;

    /// Sends the reply of the write that ends with `last` and has committed, after
    /// [`Turn::Committing`]. Returns whether the incarnation is then idle.
    fn commit(&mut self, last: Seq) -> bool;

    /// Returns an estimate of the incarnation's memory.
    fn bytes(&self) -> usize;

    /// Returns whether the incarnation can end without an actor.
    fn can_end_without_actor(&self) -> bool;

    /// Returns whether this node still owns the shard under the incarnation's epoch.
    fn is_owner(&self) -> bool;
}

/// The state of an incarnation after it has processed its mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// More work may be queued.
    Unfinished,
    /// It waits for something, such as a commit or a timer.
    Waiting,
    /// It waits for the commit of one write, which does nothing but release a reply.
    Committing,
    /// Nothing is in flight, so it can hibernate.
    Idle,
    /// A command has failed, and nothing is in flight, so it can be rolled back.
    Failed,
    /// The next command waits until the journal has searched for its request id.
    Searching,
    Ended,
}

/// The entity that an actor runs, and its generation. Nothing else is locked under this lock.
#[derive(Default)]
pub(crate) struct Seat(Mutex<Option<(Arc<Mailbox>, u32)>>);

impl Seat {
    pub(crate) fn occupant(&self) -> Option<(Arc<Mailbox>, u32)> {
        self.0.lock().clone()
    }

    pub(crate) fn vacate(&self) -> Option<(Arc<Mailbox>, u32)> {
        self.0.lock().take()
    }
}

/// The actors of one kind that have no entity. Nothing else is locked under this lock.
#[derive(Default)]
pub(crate) struct SpareActors(Mutex<Spares>);

#[derive(Default)]
struct Spares {
    /// The most recently used one is last, and is used next because it is still in the CPU's cache.
    stack: Vec<(ActorRef<Wake>, Arc<Seat>)>,
    /// The number of actors that have not been used since the last sweep.
    unused: usize,
}

impl SpareActors {
    pub(crate) fn add(&self, actor: ActorRef<Wake>, seat: Arc<Seat>) {
        self.0.lock().stack.push((actor, seat));
    }

    fn take(&self) -> Option<(ActorRef<Wake>, Arc<Seat>)> {
        let mut spares = self.0.lock();
        let spare = spares.stack.pop();
        spares.unused = spares.unused.min(spares.stack.len());
        spare
    }

    /// Stops the actors that have not been used since the last sweep.
    pub(crate) fn sweep(&self) {
        let mut spares = self.0.lock();
        let excess = spares.unused.saturating_sub(KEPT_SPARES);
        spares.stack.drain(..excess).for_each(|(actor, _)| actor.stop(None));
        spares.unused = spares.stack.len();
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.lock().stack.len()
    }
}

impl Mailbox {
    /// Makes a spare or a new actor run this generation.
    pub(super) fn assign_actor(self: Arc<Self>, generation: u32) {
        let Some((actor, seat)) = self.kind.spares.take() else {
            let Some(entities) = self.kind.shared.entities.get() else { return };
            let supervisor = entities.supervisor.clone();
            let seat = Seat(Mutex::new(Some((self, generation))));
            // This fails only if the supervisor has stopped, which means that the node has too.
            return drop(supervisor.cast(Spawn(Arc::new(seat))));
        };
        *seat.0.lock() = Some((self, generation));
        // A spare actor also dies only with the node.
        if actor.cast(Wake).is_err() {
            seat.vacate();
        }
    }

    /// Takes the incarnation from its actor, unless more work has arrived.
    pub(crate) fn hibernate(
        self: &Arc<Self>,
        turn: Turn,
        resident: &mut Option<Box<dyn Resident>>,
    ) {
        let mut inner = self.lock();
        if !inner.awake {
            let phase =
                if turn == Turn::Committing { Phase::Committing } else { Phase::Hibernated };
            inner.phase = phase(Arc::downgrade(self));
            inner.hibernated = resident.take();
        }
    }

    /// Completes a committed write on this thread, if that is all that the incarnation waits for.
    /// Returns whether it did. `before` runs first in that case.
    pub(crate) fn commit(
        self: &Arc<Self>,
        (generation, last): (u32, Seq),
        before: impl FnOnce(),
    ) -> bool {
        let mut inner = self.lock();
        let is_waiting = matches!(inner.phase, Phase::Committing(_))
            && inner.generation == generation
            && inner.queue.is_empty();
        let Some(mut resident) = inner.hibernated.take_if(|_| is_waiting) else { return false };
        inner.phase = Phase::Resuming;
        drop(inner);
        before();
        // A reply whose caller has gone is dropped here, which runs the application's code.
        let is_idle = catch_unwind(AssertUnwindSafe(|| resident.commit(last))).unwrap_or(false);
        let mut inner = self.lock();
        (inner.phase, inner.hibernated) = (Phase::Hibernated(Arc::downgrade(self)), Some(resident));
        if inner.awake || !is_idle {
            inner.wake();
        }
        drop(inner);
        if self.kind.shared.status.was_killed() {
            self.abandon();
        }
        true
    }

    /// Gives a hibernated incarnation to an actor, which must process the mailbox next.
    pub(crate) fn resume(&self, actor: &ActorRef<Wake>) -> Option<Box<dyn Resident>> {
        let mut inner = self.lock();
        let resident = inner.hibernated.take()?;
        inner.activate(actor);
        Some(resident)
    }

    /// Returns an estimate of a hibernated entity's memory.
    pub(crate) fn hibernated_bytes(&self) -> Option<usize> {
        /// The entity's id, and its entries in the registry and the idle tracker.
        const ENTRIES: usize = 192;
        Some(self.lock().hibernated.as_ref()?.bytes() + size_of::<Self>() + ENTRIES)
    }

    /// Returns whether the entity is hibernated under an epoch that has not ended.
    pub(super) fn is_hibernated_as_owner(&self) -> bool {
        let inner = self.lock();
        matches!(inner.phase, Phase::Hibernated(_))
            && inner.hibernated.as_ref().is_some_and(|it| it.is_owner())
    }

    /// Passivates a hibernated entity, unless that needs an actor. Returns whether it did.
    pub(super) fn drop_if_hibernated(self: &Arc<Self>) -> bool {
        let mut inner = self.lock();
        let is_idle = matches!(inner.phase, Phase::Hibernated(_)) && !self.is_busy();
        if !is_idle || !inner.hibernated.as_ref().is_some_and(|it| it.can_end_without_actor()) {
            return false;
        }
        let resident = inner.hibernated.take();
        self.unregister(&mut inner);
        drop(inner);
        drop_without_actor(resident);
        tracing::debug!(entity = %self.id, "passivated");
        true
    }

    /// Drops a hibernated incarnation, which refers to this mailbox, because no actor will take it.
    pub(crate) fn abandon(&self) {
        let resident = self.lock().hibernated.take();
        drop_without_actor(resident);
    }
}

/// The application's state may panic when it is dropped, and no actor would contain that.
fn drop_without_actor(resident: Option<Box<dyn Resident>>) {
    let _ = catch_unwind(AssertUnwindSafe(|| drop(resident)));
}

impl Inner {
    /// Requests an actor if the incarnation is hibernated.
    pub(super) fn end_hibernation(&mut self) {
        let (Phase::Hibernated(mailbox) | Phase::Committing(mailbox)) = &self.phase else { return };
        let Some(mailbox) = mailbox.upgrade() else { return };
        self.phase = Phase::Resuming;
        mailbox.assign_actor(self.generation);
    }
}
