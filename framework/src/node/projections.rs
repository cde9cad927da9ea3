//! The methods for operating projections and sources, and for reading your own writes.

use duractor_journal::EntityId;

use super::Node;
use crate::{
    codec::command::Command,
    entity::{
        caller::{CommandError, TryAsk},
        effect::Handle,
        error::AskError,
    },
    runtime::entity_ref::Ask,
    services::{
        broker::Sources,
        projection::{ConsistencyToken, Projections, token::token_of},
    },
};

impl Node {
    /// Returns a handle for inspecting, operating and awaiting the projections.
    #[must_use]
    pub fn projections(&self) -> Projections {
        Projections::new(self.shared.clone(), self.cluster.clone())
    }

    /// Returns a handle for inspecting and operating the [sources](crate::broker::Source).
    #[must_use]
    pub fn sources(&self) -> Sources {
        Sources(self.shared.clone())
    }

    /// Returns a token for everything that an entity has committed so far, for example in a
    /// transaction. See [`Projections::wait_for`].
    pub async fn consistency_token(&self, entity: &EntityId) -> ConsistencyToken {
        token_of(&self.shared, entity).await
    }
}

impl<E: Handle<C>, C: Command> Ask<E, C> {
    /// Sends the command, and returns its reply with a token for [`Projections::wait_for`]. The
    /// token costs one more request to the shard's owner. It needs the commit, so
    /// [`Ack::Leader`](crate::storage::Ack::Leader) is treated as `Quorum`.
    ///
    /// # Errors
    ///
    /// Fails exactly if the command does.
    pub async fn with_token(self) -> Result<(C::Reply, ConsistencyToken), AskError> {
        let (shared, id) = (self.entity.kind.shared.clone(), self.entity.id.clone());
        let reply = self.committed().await?;
        Ok((reply, token_of(&shared, &id).await))
    }
}

impl<E: Handle<C>, C: Command<Reply = Result<T, X>>, T, X> TryAsk<Ask<E, C>> {
    /// Sends the command, and returns its successful reply with a token, like
    /// [`Ask::with_token`].
    ///
    /// # Errors
    ///
    /// Fails exactly if the command does.
    pub async fn with_token(self) -> Result<(T, ConsistencyToken), CommandError<X>> {
        let (reply, token) = self.0.with_token().await?;
        Ok((reply.map_err(CommandError::Rejected)?, token))
    }
}
