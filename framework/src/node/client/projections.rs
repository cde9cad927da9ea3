//! Reading your own writes from a client.

use std::time::Duration;

use duractor_journal::{Ack, ShardId, ShardMap, SharedShardMap, Tenant};
use futures_util::future::BoxFuture;

use super::{Client, ClientAsk, Inner};
use crate::{
    codec::{command::Command, json::Json},
    entity::{
        caller::{CommandError, TryAsk},
        effect::Handle,
        error::AskError,
    },
    runtime::wakeups::shard_address,
    services::projection::{
        ConsistencyToken, ProjectionError,
        owner::REQUEST_TIMEOUT,
        token::{Owners, token_of, wait_for},
        wire::{AskProjection, Request, Response},
    },
    support::task::deadline,
};

impl Client {
    /// Waits until readers of a projection see the writes of a token, like
    /// [`Projections::wait_for`](crate::projection::Projections::wait_for).
    ///
    /// # Errors
    ///
    /// Fails like that method. A projection with a local sink is [`ProjectionError::Unknown`],
    /// because a client has no copy of its read model.
    pub async fn wait_for_projection(
        &self,
        name: &str,
        token: &ConsistencyToken,
        timeout: Duration,
    ) -> Result<(), ProjectionError> {
        wait_for(&*self.inner, name, token, timeout).await
    }
}

impl<E: Handle<C>, C: Command> ClientAsk<E, C> {
    /// Sends the command, and returns its reply with a token, like
    /// [`Ask::with_token`](crate::entities::Ask::with_token).
    ///
    /// # Errors
    ///
    /// Fails exactly if the command does.
    pub async fn with_token(mut self) -> Result<(C::Reply, ConsistencyToken), AskError> {
        // The token covers only what is committed.
        if self.options.ack == Ack::Leader {
            self.options.ack = Ack::Quorum;
        }
        let entity = self.entity.clone();
        let reply = self.await?;
        Ok((reply, token_of(&*entity.client.inner, &entity.id).await))
    }
}

impl<E: Handle<C>, C: Command<Reply = Result<T, X>>, T, X> TryAsk<ClientAsk<E, C>> {
    /// Sends the command, and returns its successful reply with a token, like
    /// [`ClientAsk::with_token`].
    ///
    /// # Errors
    ///
    /// Fails exactly if the command does.
    pub async fn with_token(self) -> Result<(T, ConsistencyToken), CommandError<X>> {
        let (reply, token) = self.0.with_token().await?;
        Ok((reply.map_err(CommandError::Rejected)?, token))
    }
}

impl Owners for Inner {
    fn map(&self) -> &SharedShardMap {
        &self.map
    }

    fn ask<'a>(
        &'a self,
        (shard, map): (ShardId, &'a ShardMap),
        request: Request,
    ) -> BoxFuture<'a, Result<Response, AskError>> {
        Box::pin(async move {
            let address = shard_address(&Tenant::DEFAULT, shard, map)?;
            let ask = AskProjection { request: Json(request) };
            let response = self.request(&address, ask, deadline(REQUEST_TIMEOUT)).await;
            Ok(response.map_err(|error| error.into_read(shard))?.0)
        })
    }
}
