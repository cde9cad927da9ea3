//! The registration of singleton actors.

use super::NodeBuilder;
use crate::services::{
    actor::{ActorService, SingletonActor, shapes},
    singleton::{Singleton, SingletonService},
};

impl NodeBuilder {
    /// Registers a ractor actor as a [`singleton`](Self::singleton). Register it on every node. See
    /// [`SingletonActor`] for an example.
    ///
    /// For each run, `create` returns the actor and the arguments of its `pre_start`. The
    /// [`Singleton`] that it receives has the run's fencing token.
    ///
    /// An actor that stops, fails or panics is restarted like any singleton, without its state or
    /// mailbox. Before a shutdown or a planned move, it has the grace period to handle its queued
    /// messages and run `post_stop`. Otherwise it is killed with its children, at its next `await`.
    /// It has its own task, so after a suspend of the machine it can take steps before that.
    pub fn singleton_actor<A: SingletonActor>(
        mut self,
        create: impl Fn(Singleton) -> (A, A::Arguments) + Send + Sync + 'static,
    ) -> Self {
        self.declared.shapes.extend(shapes::<A>());
        let spec = self.services.get_mut::<ActorService>().add(create);
        self.services.get_mut::<SingletonService>().specs.push(spec);
        self
    }
}
