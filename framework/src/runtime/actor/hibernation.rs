//! The incarnation's side of [hibernation](crate::runtime::mailbox::Hibernated).

use std::{mem, sync::Arc};

use futures_util::future::BoxFuture;
use ractor::{ActorCell, ActorRef};
use tokio::time::Instant;

use super::{Incarnation, background::BackgroundWork};
use crate::{
    entity::state_machine::StateMachine,
    runtime::{
        mailbox::{Hibernated, Mailbox, Signal},
        node_context::Spawned,
    },
    sharding::ownership::OwnershipEpoch,
};

/// What an idle incarnation needs to continue. It must not refer to the mailbox, which owns it.
struct State {
    core: Option<Box<StateMachine>>,
    background_work: BackgroundWork,
    ownership_epoch: OwnershipEpoch,
    next_timer: u64,
    unproven: bool,
    can_end_without_actor: bool,
}

impl Incarnation {
    /// Lets the sweep find a new actor, which may displace others.
    pub(super) fn count_actor(&self) {
        let kind = &self.mailbox.kind;
        kind.actors.add(&self.mailbox, self.generation);
        kind.actors.examine(2, kind.shared.millis(Instant::now()));
    }

    /// Hibernates the incarnation if it is idle, and returns whether it did.
    pub(super) fn hibernate(&mut self, myself: &ActorRef<Signal>) -> bool {
        // The actor must have seen the end of a snapshot's save, because that signal wakes nothing.
        let is_saving = self.core.as_ref().is_some_and(|core| core.is_saving());
        if !self.is_idle() || is_saving || self.watch.is_some() {
            return false;
        }
        let can_end_without_actor = self.can_end_without_actor();
        let is_hibernated = self.mailbox.hibernate(|| {
            Box::new(State {
                core: self.core.take(),
                background_work: mem::take(&mut self.background_work),
                ownership_epoch: self.ownership_epoch,
                next_timer: self.next_timer,
                unproven: self.unproven,
                can_end_without_actor,
            })
        });
        if is_hibernated {
            myself.stop(None);
        }
        is_hibernated
    }
}

impl Hibernated for State {
    fn can_end_without_actor(&self) -> bool {
        self.can_end_without_actor
    }

    fn resume(
        self: Box<Self>,
        mailbox: Arc<Mailbox>,
        shard: ActorCell,
    ) -> BoxFuture<'static, Option<Spawned>> {
        let mut incarnation = Incarnation::new(mailbox);
        (incarnation.core, incarnation.background_work) = (self.core, self.background_work);
        (incarnation.next_timer, incarnation.unproven) = (self.next_timer, self.unproven);
        incarnation.ownership_epoch = self.ownership_epoch;
        Box::pin(incarnation.spawn(shard))
    }
}
