//! The reference through which any node reaches a singleton actor.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use super::{
    api::{Accept, SingletonActor},
    host::{ASK_TIMEOUT, address, member, split_reply, unreadable_reply},
};
use crate::{
    codec::command::{Command, decode_reply},
    entity::{erased_effect::Options, error::AskError, system_state::Call},
    runtime::{dispatch::dispatch, node_context::NodeContext},
    services::singleton::{Singleton, shard_of},
    support::task::deadline,
};

/// A reference to a [`SingletonActor`], on whichever node that runs. Cheap to clone.
///
/// Created by [`Node::singleton_actor`](crate::Node::singleton_actor).
pub struct SingletonRef<A> {
    shared: Arc<NodeContext>,
    timeout: Duration,
    actor: PhantomData<fn() -> A>,
}

/// An actor's reply, with the fencing token of the instance that sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fenced<R> {
    /// The reply.
    pub reply: R,
    /// The instance's [token](Singleton::token). It is at least that of every reply that any node
    /// had received before the command was sent. A higher one means that the actor has restarted.
    pub token: u64,
}

impl<A: SingletonActor> SingletonRef<A> {
    pub(crate) fn new(shared: Arc<NodeContext>) -> Self {
        Self { shared, timeout: ASK_TIMEOUT, actor: PhantomData }
    }

    /// Sets how long [`ask`](Self::ask) waits. Defaults to 5 s.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends a command and waits for the reply. While the actor moves or restarts, the command is
    /// retried until the timeout.
    ///
    /// The actor receives the command at most once, possibly after the timeout or after this future
    /// is dropped. Concurrent commands arrive in any order.
    ///
    /// # Errors
    ///
    /// - [`AskError::Unavailable`] or [`AskError::NotOwner`] if no instance was running in time,
    ///   or a member's release has no singleton actors.
    /// - [`AskError::Lost`] if the actor stopped, or dropped the reply port, without replying.
    /// - [`AskError::Timeout`] or [`AskError::OutcomeUnknown`] if no reply arrived.
    /// - [`AskError::Busy`] if the actor has 1,024 commands that it has not answered.
    /// - [`AskError::UnknownCommand`] if the actor is not registered on its shard's owner, or the
    ///   command is not in its `Commands`.
    /// - [`AskError::Standby`] if this site is not the primary.
    ///
    /// [`AskError::commit_status`] reports whether the actor may have received the command.
    pub async fn ask<C: Command>(&self, command: C) -> Result<Fenced<C::Reply>, AskError>
    where
        A: Accept<C>,
    {
        let shared = &self.shared;
        shared.status.check_open()?;
        let shard = shard_of(A::NAME, A::ON_LEADER, shared.map.initial())?;
        let to = address(A::NAME, shard, &shared.map.get())?;
        let call = Call::of(&command).map_err(AskError::Codec)?;
        let tries = (planted!(ActorAskedAgain), deadline(self.timeout));
        let reply = dispatch(shared, &to, &call, Options::default(), tries).await?;
        // An empty reply never decodes.
        let (token, reply) = split_reply(&reply).unwrap_or_default();
        match decode_reply::<C>(reply) {
            Ok(reply) => Ok(Fenced { reply, token }),
            Err(error) => Err(unreadable_reply(member(shared), &error)),
        }
    }
}

impl<A> Clone for SingletonRef<A> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), timeout: self.timeout, actor: PhantomData }
    }
}

impl<A: SingletonActor> fmt::Debug for SingletonRef<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SingletonRef").field(&A::NAME).finish()
    }
}

impl Singleton {
    /// Returns a reference to a singleton actor, like
    /// [`Node::singleton_actor`](crate::Node::singleton_actor).
    ///
    /// # Errors
    ///
    /// Returns [`AskError::ShuttingDown`] if the node has shut down and been dropped.
    pub fn singleton_actor<A: SingletonActor>(&self) -> Result<SingletonRef<A>, AskError> {
        self.shared().map(SingletonRef::new)
    }
}
