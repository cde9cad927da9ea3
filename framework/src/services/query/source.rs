//! The caller's side of requests to shard owners, on a node or on a client.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId, ShardMap, SharedShardMap, Tenant};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::wire::{NodeRead, Reply, Request};
use crate::{
    codec::json::Json,
    entity::error::AskError,
    runtime::{dispatch, node_context::NodeContext, wakeups::shard_address},
    support::{stream_budget::StreamBudget, task::deadline},
};

/// A client's connection to the cluster.
pub(crate) trait Remote: Send + Sync {
    fn map(&self) -> &SharedShardMap;

    fn is_closed(&self) -> bool;

    fn budget(&self) -> &Arc<StreamBudget>;

    /// Sends a request to the owner of an entity's shard.
    fn ask<'a>(
        &'a self,
        to: &'a EntityId,
        request: Request,
        until: Instant,
    ) -> BoxFuture<'a, Result<Reply, AskError>>;
}

/// The process from which a query reads.
#[derive(Clone)]
pub(crate) enum Source {
    Node(Arc<NodeContext>),
    Client(Arc<dyn Remote>),
}

impl Source {
    pub(crate) fn map(&self) -> &SharedShardMap {
        match self {
            Self::Node(shared) => &shared.map,
            Self::Client(client) => client.map(),
        }
    }

    pub(super) fn budget(&self) -> &Arc<StreamBudget> {
        match self {
            Self::Node(shared) => &shared.capacity.memory.streams,
            Self::Client(client) => client.budget(),
        }
    }

    pub(super) fn node(&self) -> Option<&Arc<NodeContext>> {
        match self {
            Self::Node(shared) => Some(shared),
            Self::Client(_) => None,
        }
    }

    /// Returns why this node or client can no longer read, if that is so.
    pub(crate) fn closed_error(&self) -> Option<AskError> {
        match self {
            Self::Node(shared) => shared.status.closed_error(),
            Self::Client(client) => client.is_closed().then_some(AskError::ShuttingDown),
        }
    }

    /// Sends a request about an entity to its owner, and follows the entity if a split moves it.
    pub(super) async fn ask_about(
        &self,
        entity: &EntityId,
        request: Request,
        timeout: Duration,
    ) -> Result<Reply, AskError> {
        loop {
            let map = self.map().get();
            let asked = self.ask((map.of(entity), &map), request.clone(), timeout);
            if let Some(reply) = self.map().unless_split(map.of(entity), &map, asked).await {
                return reply;
            }
        }
    }

    /// Sends a request to a shard's owner, and follows the shard if it moves. It fails if the shard
    /// was split after `map`.
    pub(super) fn ask(
        &self,
        (shard, map): (ShardId, &ShardMap),
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Reply, AskError>> {
        let address = shard_address(&Tenant::DEFAULT, shard, map);
        Box::pin(async move {
            let index = address?;
            let until = deadline(timeout);
            match self {
                Self::Node(shared) => {
                    let read = NodeRead { request: Json(request) };
                    dispatch::ask(shared, &index, &read, (true, until)).await
                }
                Self::Client(client) => client.ask(&index, request, until).await,
            }
        })
    }
}

pub(super) fn unexpected(shard: ShardId) -> AskError {
    AskError::unavailable(shard, "its owner sent an unexpected reply")
}
