//! A cluster client, which sends commands to entities without being a member.

mod projections;
mod query;
mod stale;
mod store;
pub(crate) mod transaction;
mod watch;
mod workflow;

use std::{
    collections::BTreeMap,
    future::IntoFuture,
    marker::PhantomData,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    Ack, EntityId, Env, Member, RequestId, Seq, SharedShardMap, Tenant, wait::Boxed,
};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::{
    cluster::{ClientComponents, ClientConnection, ClusterError},
    codec::{command::Command, declare::CommandLayout},
    config::Config,
    entity::{
        caller::{Recipient, TryAsk},
        command_set::check_known,
        effect::Handle,
        erased_effect::{Options, Source},
        error::AskError,
        event_sourced::EventSourced,
        metadata::Metadata,
        system_state::is_reserved,
        trace::Tracer,
    },
    net::link::Certificates,
    runtime::entity_ref::{ask_options, recipient},
    services::{
        query::keys::{Keys, REQUEST_TIMEOUT, Search},
        schemas::client::ClientShapes,
        store::{backend::ShapeCheck, totals::Stores},
        watch::reader::Limits,
    },
    sharding::router::{
        ClientCommands, Outgoing, Precondition, Route, Router, decode_remote_reply,
    },
    support::{
        load_shedder::{LoadShedder, Owner},
        stream_budget::StreamBudget,
        task::deadline,
    },
};

/// The default ask timeout. Equals the default of
/// [`EntitySettings::ask_timeout`](crate::EntitySettings::ask_timeout).
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long connecting waits for the shapes that the cluster recorded.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of unfinished tells for one entity, whose mailbox size a client does not
/// know.
const MAX_TELLS: usize = 1 << 14;

/// A cluster client: a process that sends commands to entities, joins no Raft group and stores
/// nothing.
///
/// A client is not a member. No shards are placed on it, it counts toward no quorum, and it can
/// connect and disconnect without affecting the cluster. It connects to one of the seed nodes,
/// learns the membership from that node, and keeps a link to every member as nodes join and leave.
/// It therefore survives the loss of any member.
///
/// A client's certificate must name `duractor://CLUSTER/client/NAME`. A node certificate is
/// rejected for a client, and a client certificate for a node. Each node accepts at most
/// `net.max_clients` clients; any further client is rejected and retries.
///
/// A client can only address user-defined entities. The framework's own entities, such as locks,
/// trust their callers to be nodes and reject a client with [`AskError::UnknownCommand`]. A client
/// cannot [list](Self::keys) them either.
///
/// To disconnect, call [`shutdown`](Self::shutdown), or drop the client and all its entity
/// references inside a Tokio runtime.
///
/// # Examples
///
/// ```no_run
/// # use duractor::prelude::*;
/// # #[derive(Event)] enum Changed { Added { by: i64 } }
/// # #[derive(Command)] #[command(reply = i64)] struct Add { by: i64 }
/// # #[derive(Default)] struct Counter;
/// # impl EventSourced for Counter {
/// #     const KIND: &'static str = "counter";
/// #     type State = i64;
/// #     type Event = Changed;
/// #     type Commands = (Add,);
/// #     fn apply(_: &mut i64, _: &Changed) {}
/// # }
/// # impl Handle<Add> for Counter {
/// #     fn handle(&self, _: &i64, add: Add, _: &Context) -> Effect<Self, i64> {
/// #         Effect::persist(Changed::Added { by: add.by }).reply(|total| *total)
/// #     }
/// # }
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use duractor::{Client, Env, RequestId, config::Loader};
///
/// let config = Loader::new()
///     .set("cluster.name", "shop")
///     .set("discovery.seeds", "node1.example.org:7400,node2.example.org:7400")
///     .set("tls.ca", "ca.pem")
///     .set("tls.cert", "client-web.pem")
///     .set("tls.key", "client-web.key")
///     .load()?;
/// let client = Client::connect(config, Env::production()).await?;
/// let add = client.entity::<Counter>("visits")?.ask(Add { by: 1 });
/// let total = add.request_id(RequestId::new("visit-17")?).await?;
/// # let _ = total;
/// client.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// The connection that stale reads try first.
    preferred: Option<Arc<Inner>>,
}

struct Inner {
    connection: Arc<ClientConnection>,
    router: Arc<Router>,
    map: SharedShardMap,
    shapes: ClientShapes,
    shedder: LoadShedder,
    closed: AtomicBool,
    env: Env,
    stores: Arc<Stores>,
    watches: Limits,
    streams: Arc<StreamBudget>,
    tracer: OnceLock<Arc<dyn Tracer>>,
}

impl Client {
    /// Connects to the configured cluster, and returns once a member has accepted the client.
    ///
    /// Uses the settings `cluster.name`, `tls`, `net.insecure` and `discovery`. From `timing` it
    /// uses `join_timeout_ms` (how long to keep trying) and `peer_timeout_ms` (how long a silent
    /// member still counts as reachable).
    ///
    /// The certificates, the seeds and the `deny` lists are reloaded when their files change and on
    /// SIGHUP, which therefore no longer ends the process.
    ///
    /// # Errors
    ///
    /// - [`ClusterError::TimedOut`] if no member was found that accepted the client.
    /// - [`ClusterError::Links`] if the certificates are unsuitable.
    /// - [`ClusterError::Config`] if the configuration is invalid.
    ///
    /// No background task is left running after an error.
    pub async fn connect(config: Config, env: Env) -> Result<Self, ClusterError> {
        Self::connect_with(ClientComponents::configured(config, env)?).await
    }

    /// Connects like [`connect`](Self::connect), using the given components.
    ///
    /// # Errors
    ///
    /// See [`connect`](Self::connect).
    pub async fn connect_with(parts: ClientComponents) -> Result<Self, ClusterError> {
        Self::connect_with_boxed(parts).await
    }

    #[inline(never)]
    fn connect_with_boxed(parts: ClientComponents) -> Boxed<'static, Result<Self, ClusterError>> {
        Boxed::new(async move {
            let env = parts.env.clone();
            let (connection, map) = ClientConnection::begin(parts).await?;
            let shards = map.count();
            let router =
                Router::start(connection.transport(), map.clone(), ClientCommands::default(), &env);
            let (shedder, closed, stores, watches, tracer) = Default::default();
            let shapes = ClientShapes::new(router.clone(), map.initial());
            // If this fails, the first command tries again.
            let _ = shapes.fetch(deadline(PREFETCH_TIMEOUT)).await;
            let inner = Inner {
                connection,
                router,
                map,
                shapes,
                shedder,
                closed,
                env,
                stores,
                watches,
                streams: Arc::default(),
                tracer,
            };
            let client = Self { inner: Arc::new(inner), preferred: None };
            let me = client.inner.router.me();
            tracing::info!(%me, shards, "client connected to the cluster");
            Ok(client)
        })
    }

    /// Makes commands without a trace context take that of the sender's current span. Only the
    /// first call on a client and its clones has an effect.
    #[must_use]
    pub fn with_tracer(self, tracer: impl Tracer) -> Self {
        self.inner.tracer.get_or_init(|| Arc::new(tracer));
        self
    }

    /// Returns a reference to an entity. The entity need not exist: one without events has the
    /// default state.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::InvalidId`] if the kind and `key` do not form a valid entity id.
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<ClientRef<E>, AskError> {
        self.entity_in(&Tenant::DEFAULT, key)
    }

    pub(super) fn entity_in<E: EventSourced>(
        &self,
        tenant: &Tenant,
        key: &str,
    ) -> Result<ClientRef<E>, AskError> {
        let id = tenant.entity_id(E::KIND, key)?;
        Ok(ClientRef { client: self.clone(), id, kind: PhantomData })
    }

    /// Returns the next page of keys of an entity kind, like [`Node::keys`](crate::Node::keys).
    ///
    /// # Errors
    ///
    /// See [`Node::keys`](crate::Node::keys).
    pub async fn keys<E: EventSourced>(
        &self,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        self.keys_in(&Tenant::DEFAULT, E::KIND, after, max).await
    }

    pub(super) async fn keys_in(
        &self,
        tenant: &Tenant,
        kind: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        let ask = |address: EntityId, question: Keys| -> BoxFuture<'_, _> {
            Box::pin(async move {
                self.inner.request(&address, question, deadline(REQUEST_TIMEOUT)).await
            })
        };
        Boxed::new(Search::begin(tenant, kind, after, max, &self.inner.map)?.run(&ask)).await
    }

    /// Returns the members and their addresses, as last reported by a member.
    #[must_use]
    pub fn members(&self) -> BTreeMap<Member, String> {
        self.inner.connection.members()
    }

    /// Returns the members that are currently connected.
    #[must_use]
    pub fn linked(&self) -> Vec<Member> {
        self.inner.connection.transport().peers()
    }

    /// Returns the certificates in use, or `None` with `net.insecure`.
    #[must_use]
    pub fn certificates(&self) -> Option<Certificates> {
        self.inner.connection.certificates()
    }

    /// Closes all links, after waiting up to one second for unfinished tells. Pending asks fail
    /// with an unknown outcome, and new commands fail with [`AskError::ShuttingDown`].
    pub async fn shutdown(&self) {
        self.inner.router.flush().await;
        self.inner.closed.store(true, Relaxed);
        self.inner.connection.end().await;
    }
}

/// A client's reference to one entity of a cluster. Cheap to clone.
pub struct ClientRef<E: EventSourced> {
    client: Client,
    id: EntityId,
    kind: PhantomData<fn() -> E>,
}

impl<E: EventSourced> Clone for ClientRef<E> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), id: self.id.clone(), kind: PhantomData }
    }
}

impl<E: EventSourced> ClientRef<E> {
    /// Returns the entity's id.
    #[must_use]
    pub fn id(&self) -> &EntityId {
        &self.id
    }

    /// Sends a command and waits for the reply, like [`EntityRef::ask`](crate::EntityRef::ask) on a
    /// node. The [`timeout`](ClientAsk::timeout) defaults to 5 seconds.
    #[must_use = "the command is not sent until this is awaited"]
    pub fn ask<C: Command>(&self, command: C) -> ClientAsk<E, C>
    where
        E: Handle<C>,
    {
        let options = Options::default();
        ClientAsk { entity: self.clone(), command, timeout: ASK_TIMEOUT, options }
    }

    /// Sends a command without waiting for a reply, with the same order and losses as
    /// [`EntityRef::tell`](crate::EntityRef::tell).
    ///
    /// # Errors
    ///
    /// Returns an error if the command was not accepted. It has then had no effect.
    ///
    /// - [`AskError::UnknownCommand`] if the entity does not accept this command.
    /// - [`AskError::Codec`] if it cannot be encoded, or differs from the cluster's.
    /// - [`AskError::Busy`] if this client has 16,384 unfinished tells for the entity, and
    ///   [`AskError::NodeBusy`] if it has 262,144 in all.
    pub fn tell<C: Command>(&self, command: C) -> Result<(), AskError>
    where
        E: Handle<C>,
    {
        check_known::<E, C>()?;
        let inner = &self.client.inner;
        let payload = command.encode_oldest().map_err(AskError::Codec)?;
        let mut options = Options::from(Source::Tell);
        options.metadata.join_current_trace(inner.tracer.get());
        let check = inner.clone().precondition(&self.id, E::KIND, CommandLayout::of::<C>());
        inner.router.tell(&Outgoing::of::<C>(&self.id, &payload, &options), MAX_TELLS, Some(check))
    }
}

/// A client command that has not been sent yet. Await it to send the command and receive the reply.
#[must_use = "the command is not sent until this is awaited"]
pub struct ClientAsk<E: EventSourced, C: Command> {
    entity: ClientRef<E>,
    command: C,
    timeout: Duration,
    options: Options,
}

impl<E: Handle<C>, C: Command> ClientAsk<E, C> {
    ask_options!();

    fn env(&self) -> &Env {
        &self.entity.client.inner.env
    }
}

recipient!(ClientRef, ClientAsk);

impl<E: Handle<C>, C: Command> IntoFuture for ClientAsk<E, C> {
    type Output = Result<C::Reply, AskError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { entity, command, timeout, mut options } = self;
        let deadline = deadline(timeout);
        options.deadline = Some(deadline);
        options.metadata.join_current_trace(entity.client.inner.tracer.get());
        Box::pin(async move {
            check_known::<E, C>()?;
            let payload = command.encode_oldest().map_err(AskError::Codec)?;
            let ClientRef { client: Client { inner, .. }, id, .. } = entity;
            let outgoing = Outgoing::of::<C>(&id, &payload, &options);
            let shape = Some((E::KIND, CommandLayout::of::<C>()));
            let tries = (options.request_id.is_some(), deadline);
            let owner = Owner::Remote(inner.router.known(inner.map.of(&id)));
            let admitted = inner.shedder.admit(owner, (Instant::now(), timeout));
            let admitted = admitted.map_err(|open| AskError::NodeBusy { open })?;
            let reply = inner.send(&outgoing, shape, tries).await;
            admitted.finish(reply.is_ok());
            decode_remote_reply::<C>(reply?)
        })
    }
}

impl Inner {
    /// Returns the checks that [`send`](Self::send) makes before each attempt, for a tell.
    fn precondition(
        self: Arc<Self>,
        to: &EntityId,
        kind: &'static str,
        layout: CommandLayout,
    ) -> Precondition {
        let shard = self.map.of(to);
        Box::new(move || {
            let inner = self.clone();
            Box::pin(async move {
                if inner.closed.load(Relaxed) {
                    return Err(AskError::ShuttingDown);
                }
                inner.shapes.check((kind, shard), &layout, deadline(ASK_TIMEOUT)).await
            })
        })
    }

    /// Sends one of the framework's own commands, which is safe to repeat.
    async fn request<C: Command>(
        &self,
        to: &EntityId,
        command: C,
        until: Instant,
    ) -> Result<C::Reply, AskError> {
        let payload = command.encode_oldest().map_err(AskError::Codec)?;
        let options = Options::default();
        let outgoing = Outgoing::of::<C>(to, &payload, &options);
        decode_remote_reply::<C>(self.send(&outgoing, None, (true, until)).await?)
    }

    /// Sends an encoded command, after checking its shape. Returns the responding node and its
    /// reply.
    #[inline(never)]
    fn send<'a>(
        &'a self,
        outgoing: &'a Outgoing<'a>,
        shape: ShapeCheck,
        (repeatable, until): (bool, Instant),
    ) -> BoxFuture<'a, Result<(Member, Bytes), AskError>> {
        Box::pin(async move {
            let closed = || self.closed.load(Relaxed).then_some(AskError::ShuttingDown);
            closed().map_or(Ok(()), Err)?;
            let shard = self.map.of(outgoing.entity);
            let mut way = Route::new(Some(self.router.clone()), shard, repeatable, until);
            let is_ordered = !is_reserved(outgoing.command);
            let mut behind = is_ordered.then(|| self.router.behind(outgoing, until)).flatten();
            loop {
                let attempt = async {
                    if let Some((kind, layout)) = &shape {
                        self.shapes.check((*kind, shard), layout, until).await?;
                    }
                    if let Some(behind) = &mut behind
                        && let Some(response) = behind.attempt().await
                    {
                        return response;
                    }
                    way.try_remote(outgoing, None).await
                };
                match attempt.await {
                    Ok(reply) => return Ok(reply),
                    Err(error) => way.failed(error, closed).await?,
                }
            }
        })
    }
}
