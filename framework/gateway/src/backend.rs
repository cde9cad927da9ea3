//! The node or client through which a gateway reaches entities.

use std::time::Duration;

use duractor::{
    AskError, Command, EntityRef, EventSourced, Handle, Node, RequestId,
    client::{Client, ClientRef},
    entities::Metadata,
    projection::ConsistencyToken,
    query::{Change, PastState},
    tenant::Tenant,
    watch::{Source, Watch},
    workflow::{Progress, Run, Workflow, WorkflowError},
};

/// A [`Node`] or a [`Client`].
///
/// A client does not know the settings of a kind. Do not expose a kind whose
/// [`dedup_count`](duractor::EntitySettings::dedup_count) is 0 through one, because a command with
/// an `Idempotency-Key` could be executed twice. A node rejects that header for such a kind.
#[derive(Clone)]
#[non_exhaustive]
pub enum Backend {
    /// A node, which may be a member of a cluster.
    Node(Node),
    /// A client of a cluster.
    Client(Client),
}

impl From<Node> for Backend {
    fn from(node: Node) -> Self {
        Self::Node(node)
    }
}

impl From<Client> for Backend {
    fn from(client: Client) -> Self {
        Self::Client(client)
    }
}

impl Backend {
    pub(crate) fn entity<E: EventSourced>(
        &self,
        tenant: Tenant,
        key: &str,
    ) -> Result<Entity<E>, AskError> {
        match self {
            Self::Node(node) => node.tenant(tenant).entity(key).map(Entity::Node),
            Self::Client(client) => client.tenant(tenant).entity(key).map(Entity::Client),
        }
    }
}

/// A reference to an entity through either backend.
pub(crate) enum Entity<E: EventSourced> {
    Node(EntityRef<E>),
    Client(ClientRef<E>),
}

/// Evaluates the same expression for either kind of reference.
macro_rules! either {
    ($entity:expr, $it:ident => $expression:expr) => {
        match $entity {
            Entity::Node($it) => $expression,
            Entity::Client($it) => $expression,
        }
    };
}

impl<E: EventSourced> Entity<E> {
    /// Returns whether the entity is known to ignore request ids.
    pub(crate) fn ignores_request_ids(&self) -> bool {
        matches!(self, Self::Node(entity) if entity.ignores_request_ids())
    }

    pub(crate) async fn ask<C: Command>(
        self,
        command: C,
        request_id: Option<RequestId>,
        metadata: Metadata,
        (timeout, wants_token): (Duration, bool),
    ) -> Result<(C::Reply, Option<ConsistencyToken>), AskError>
    where
        E: Handle<C>,
    {
        either!(self, entity => {
            let ask = entity.ask(command).metadata(metadata).timeout(timeout);
            let ask = match request_id {
                Some(id) => ask.request_id(id),
                None => ask,
            };
            match wants_token {
                true => ask.with_token().await.map(|(reply, token)| (reply, Some(token))),
                false => ask.await.map(|reply| (reply, None)),
            }
        })
    }

    pub(crate) fn source(&self) -> Source {
        either!(self, entity => entity.into())
    }

    pub(crate) fn watch(&self) -> Watch<Change<E::Event>> {
        either!(self, entity => entity.watch())
    }

    pub(crate) fn watch_state(&self) -> Watch<PastState<E::State>> {
        either!(self, entity => entity.watch_state())
    }
}

impl<W: Workflow> Entity<Run<W>> {
    pub(crate) async fn result(&self) -> Result<W::Reply, WorkflowError> {
        either!(self, run => run.result().await)
    }
}

impl<W: Progress> Entity<Run<W>> {
    pub(crate) async fn progress(&self) -> Result<Option<W::Value>, AskError> {
        either!(self, run => run.progress().await)
    }
}
