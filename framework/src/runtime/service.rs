//! The interface through which a feature plugs into a node.
//!
//! A node's builder creates one value of each [`Service`], and its methods store the application's
//! settings there. The node then calls each method of the trait on all services, in the order of
//! their list, before it calls the next method.

use std::{any::Any, path::PathBuf, sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId, Transport};
use futures_util::{FutureExt, future::BoxFuture};

use crate::{
    cluster::{Cluster, model::readiness::NotReady},
    codec::{
        catalog::{Catalog, Declared},
        command::{Command, encode_reply},
    },
    config::Config,
    entity::{
        erased_effect::Options, error::AskError, event_sourced::EventSourced,
        system_state::is_reserved,
    },
    runtime::{
        error::NodeError,
        inbound::{Handler, Handlers, RateLimit},
        kind::Kind,
        metrics::collect::Collector,
        node_context::{Admission, NodeContext, States},
        split::SplitRules,
        supervisor::Root,
    },
    sharding::router::{ClientAccess, ClientCommands, InboundCommand},
    support::task::{AbortOnDrop, spawn},
};

/// An asynchronous step of a node's startup.
pub(crate) type Starting<'a> = BoxFuture<'a, Result<(), NodeError>>;

/// A feature of a node, such as locks or projections.
///
/// The value belongs to the `Node`, and may hold its context. Anything that commands and tasks
/// need belongs in the service's [state](Declarations::state), because they reach only the
/// context.
pub(crate) trait Service: Any + Send + Sync {
    /// Takes its settings from a standalone node's configuration, if the application passes one.
    fn configure(&mut self, _: &Config) {}

    /// Declares the service's commands, kinds, state and hooks.
    fn declare(&self, _: &mut Declarations) {}

    /// Validates what the application has registered. Nothing has been written yet.
    fn check(&mut self, _: &Declarations) -> Result<(), NodeError> {
        Ok(())
    }

    /// Connects the service to the node, whose stores have just been opened.
    fn attach(&mut self, _: &Startup) {}

    /// Reads what must be known before any entity runs.
    fn prepare<'a>(&'a mut self, _: &'a mut Startup) -> Starting<'a> {
        Box::pin(async { Ok(()) })
    }

    /// Starts the service's tasks, and passes them to the root actor to
    /// [`keep`](super::supervisor::keep). The node already serves commands.
    fn start<'a>(&'a mut self, _: &'a Startup, _: &'a Root) -> Starting<'a> {
        Box::pin(async { Ok(()) })
    }

    /// Checks that the program has attached the components that the service's settings ask for.
    fn check_attached(&self, _: &NodeContext) -> Result<(), NotReady> {
        Ok(())
    }

    /// Stops starting work, and waits at most `limit` for the work that is running. This is the
    /// first step of a working node's shutdown, so the node still owns its shards.
    fn drain(&self, _limit: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Runs when a shutdown begins, while everything else still runs.
    fn begin_shutdown<'a>(&'a self, _: &'a NodeContext) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    /// Runs after the singletons have ended, just before a working node stops accepting commands.
    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Runs after the last command, while the journal is still open. An error makes the shutdown
    /// fail.
    fn finish<'a>(&'a self, _: &'a NodeContext, _limit: Duration) -> Starting<'a> {
        Box::pin(async { Ok(()) })
    }
}

/// A node's services, in order.
pub(crate) struct Services(pub(crate) Vec<Box<dyn Service>>);

impl Services {
    pub(crate) fn get<S: Service>(&self) -> &S {
        let found = self.0.iter().find_map(|it| (&**it as &dyn Any).downcast_ref());
        found.expect("every service is in the list")
    }

    pub(crate) fn get_mut<S: Service>(&mut self) -> &mut S {
        let found = self.0.iter_mut().find_map(|it| (&mut **it as &mut dyn Any).downcast_mut());
        found.expect("every service is in the list")
    }
}

/// What the application and the services have added to a node.
#[derive(Default)]
pub(crate) struct Declarations {
    pub(crate) kinds: Vec<Kind>,
    /// The shapes of the application's types.
    pub(crate) shapes: Vec<Declared>,
    /// The names of all singletons, which must be unique.
    pub(crate) singleton_names: Vec<String>,
    pub(crate) handlers: Handlers,
    pub(crate) client_commands: ClientCommands,
    pub(crate) states: States,
    /// Exactly one service sets this.
    pub(crate) admission: Option<Arc<dyn Admission>>,
    pub(crate) metrics: Vec<Collector>,
    pub(crate) split: SplitRules,
}

impl Declarations {
    /// Adds a kind of entity.
    pub(crate) fn kind<E: EventSourced>(&mut self, entity: E) {
        self.add_kind(Kind::new(Arc::new(entity)));
    }

    pub(crate) fn add_kind(&mut self, kind: Kind) {
        if !is_reserved(kind.name()) {
            self.shapes.extend(kind.entity.shapes());
        }
        self.kinds.push(kind);
    }

    /// Adds a value that [`NodeContext::state`] returns. It must not keep the context alive.
    pub(crate) fn state(&mut self, state: impl Any + Send + Sync) {
        self.states.push(Box::new(state));
    }

    /// Adds a command that a shard's owner answers instead of the addressed entity. Each answer
    /// has its own task, and runs to its end even if the caller has stopped waiting.
    pub(crate) fn command<C: Command, F>(
        &mut self,
        clients: ClientAccess,
        limit: RateLimit,
        answer: fn(Inbound<C>) -> F,
    ) where
        F: Future<Output = Result<C::Reply, AskError>> + Send + 'static,
    {
        let handler = move |shared: Arc<NodeContext>, inbound| {
            let InboundCommand { entity, version, payload, options, reply, .. } = inbound;
            let answer = async move {
                let command = C::decode(version, &payload).map_err(AskError::Codec)?;
                let shard = shared.map.of(&entity);
                let reply = answer(Inbound { shared, entity, shard, options, command }).await?;
                encode_reply::<C>(&reply).map_err(AskError::Codec)
            };
            spawn(async move { reply.send(answer.await) }.boxed());
        };
        self.raw_command(C::NAME, clients, limit, Box::new(handler));
    }

    /// Like [`command`](Self::command), for a handler that decodes, spawns and replies by itself.
    pub(crate) fn raw_command(
        &mut self,
        name: &'static str,
        clients: ClientAccess,
        limit: RateLimit,
        handler: Handler,
    ) {
        self.client_commands.set(name, clients);
        self.handlers.commands.push((name, limit, handler));
    }
}

/// A service's command that has arrived at the owner of its shard.
pub(crate) struct Inbound<C> {
    pub(crate) shared: Arc<NodeContext>,
    /// The entity to which the command was addressed.
    pub(crate) entity: EntityId,
    pub(crate) shard: ShardId,
    pub(crate) options: Options,
    pub(crate) command: C,
}

/// The parts of a node that is starting.
pub(crate) struct Startup {
    pub(crate) shared: Arc<NodeContext>,
    pub(crate) cluster: Option<Cluster>,
    /// The links to other nodes, if there are any.
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) dir: PathBuf,
    /// Whether background work is disabled, for a node that only inspects entities.
    pub(crate) quiet: bool,
    /// The shapes of the application's types.
    pub(crate) shapes: Vec<Declared>,
    /// The shapes that are recorded, including this node's, once the services are prepared.
    pub(crate) catalog: Catalog,
    /// The tasks that were spawned before the root actor, which will keep them.
    pub(crate) tasks: Vec<AbortOnDrop>,
}

impl Startup {
    /// Returns the cluster's configuration, if the node has a cluster.
    pub(crate) fn config(&self) -> Option<&Config> {
        self.cluster.as_ref().map(Cluster::config)
    }
}
