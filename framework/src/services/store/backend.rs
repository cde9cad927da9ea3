//! What a store needs from the node or client that it runs on.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, Env, Tenant};
use futures_util::future::BoxFuture;

use crate::{
    codec::{
        command::{Command, decode_reply},
        declare::CommandLayout,
    },
    entity::{erased_effect::Options, error::AskError, system_state::Call},
    runtime::{dispatch::dispatch, node_context::NodeContext},
    services::{
        query::{
            keys::{Deleted, Search},
            source::Source,
        },
        store::totals::Stores,
        transaction::{TransactionError, TransactionReplies, remote::Plan},
    },
    support::task::deadline,
};

/// A kind and one of its commands, whose shape a client compares with the recorded one.
pub(crate) type ShapeCheck = Option<(&'static str, CommandLayout)>;

/// A node or a client.
pub(crate) trait Backend: Send + Sync {
    fn env(&self) -> &Env;

    fn shared(&self) -> &Arc<Stores>;

    /// Returns the source for reading events.
    fn source(&self) -> Source;

    /// Counts an operation against its tenant's rate limit, unless the entity's owner does that.
    fn admit(&self, entity: &EntityId) -> Result<(), AskError>;

    /// Sends a command that is safe to repeat, and returns the encoded reply.
    fn send<'a>(
        &'a self,
        target: &'a Target<'a>,
        call: &'a Call,
        options: Options,
    ) -> BoxFuture<'a, Result<Bytes, AskError>>;

    /// Lists keys like [`Node::keys`](crate::Node::keys).
    fn keys<'a>(
        &'a self,
        of: (&'a Tenant, &'a str),
        after: Option<&'a str>,
        max: usize,
    ) -> BoxFuture<'a, Result<Vec<String>, AskError>>;

    fn transact(&self, plan: Plan) -> BoxFuture<'_, Result<TransactionReplies, TransactionError>>;
}

/// A key's entity, and how to reach it.
pub(crate) struct Target<'a> {
    pub(crate) backend: &'a dyn Backend,
    pub(crate) entity: &'a EntityId,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
    pub(crate) shape: ShapeCheck,
}

impl Target<'_> {
    /// Sends a command that is safe to repeat without a request id.
    pub(super) async fn ask<C: Command + Sync>(&self, command: &C) -> Result<C::Reply, AskError> {
        self.send::<C>(&Call::of(command).map_err(AskError::Codec)?, Options::default()).await
    }

    pub(super) async fn send<C: Command>(
        &self,
        call: &Call,
        options: Options,
    ) -> Result<C::Reply, AskError> {
        let reply = self.backend.send(self, call, options).await?;
        decode_reply::<C>(&reply).map_err(|error| {
            let shard = self.backend.source().map().of(self.entity);
            AskError::outcome_unknown(shard, format!("the reply cannot be decoded: {error}"))
        })
    }
}

/// The backend of a store on a node.
pub(crate) struct NodeBackend(pub(crate) Arc<NodeContext>);

impl Backend for NodeBackend {
    fn env(&self) -> &Env {
        &self.0.env
    }

    fn shared(&self) -> &Arc<Stores> {
        self.0.state()
    }

    fn source(&self) -> Source {
        Source::Node(self.0.clone())
    }

    fn admit(&self, entity: &EntityId) -> Result<(), AskError> {
        self.0.admit_caller(entity, 1)
    }

    fn send<'a>(
        &'a self,
        target: &'a Target<'a>,
        call: &'a Call,
        mut options: Options,
    ) -> BoxFuture<'a, Result<Bytes, AskError>> {
        options.metadata.join_current_trace(self.0.tracer.as_ref());
        Box::pin(async move {
            dispatch(&self.0, target.entity, call, options, (true, deadline(target.timeout))).await
        })
    }

    fn keys<'a>(
        &'a self,
        (tenant, kind): (&'a Tenant, &'a str),
        after: Option<&'a str>,
        max: usize,
    ) -> BoxFuture<'a, Result<Vec<String>, AskError>> {
        Box::pin(async move {
            self.0.admit_tenant(tenant, 1)?;
            Search::begin(tenant, kind, after, max, &self.0.map)?
                .run_on(&self.0, Deleted::Omitted)
                .await
        })
    }

    fn transact(&self, plan: Plan) -> BoxFuture<'_, Result<TransactionReplies, TransactionError>> {
        Box::pin(plan.run(self.0.clone()))
    }
}
