//! Sending a caller's command: to a mailbox on this node, or to the node that runs its entity.
//!
//! Every pair of an entity and a command instantiates the generic functions here, so they only
//! convert between the command's types and the code that is compiled once.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{Ack, EntityId, Member};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    codec::{
        CodecError, Schema,
        command::{Command, transmitted},
    },
    entity::{
        command_set::check_known,
        effect::Handle,
        envelope::{Answered, LocalReply, asked, into_reply},
        erased_effect::{BoxEnvelope, Options},
        error::AskError,
        system_state::is_reserved,
    },
    runtime::{all_voters, dispatch::await_reply, mailbox::EntityRegistry},
    sharding::router::{Behind, Outgoing, Route, Router, decode_remote_reply},
    support::{
        load_shedder::{Admitted, Owner},
        task::deadline_from,
    },
};

type ReplyFuture<C> = BoxFuture<'static, Result<<C as Command>::Reply, AskError>>;
/// The result of putting a command in a mailbox.
type Offered = Result<oneshot::Receiver<Result<Answered, AskError>>, AskError>;
/// Puts an encoded command in an envelope.
type Reopen = fn(u16, &[u8], Options, LocalReply) -> Result<BoxEnvelope, CodecError>;

/// The receiver of a command, and its caller's options.
pub(super) struct Destination {
    kind: Arc<EntityRegistry>,
    id: EntityId,
    options: Options,
    deadline: Instant,
    admitted: Option<Admitted>,
}

impl Destination {
    /// Fails if `may_shed` and the entity's owner is overloaded.
    pub(super) fn new(
        kind: Arc<EntityRegistry>,
        id: EntityId,
        mut options: Options,
        (timeout, may_shed): (Duration, bool),
    ) -> Result<Self, AskError> {
        let now = *options.arrived.insert(Instant::now());
        let may_shed = may_shed && !is_reserved(id.kind());
        let admitted = may_shed.then(|| admit(&kind, &id, (now, timeout))).transpose()?;
        let deadline = deadline_from(now, timeout);
        options.deadline = Some(deadline);
        join_current_trace(&kind, &id, &mut options);
        Ok(Self { kind, id, options, deadline, admitted })
    }

    /// Sends the command, and returns a future that waits for the reply. If this node runs the
    /// entity, the command is enqueued immediately to preserve command order.
    pub(super) fn send<E: Handle<C>, C: Command>(mut self, command: C) -> ReplyFuture<C> {
        // The handler gets the decoded command even here, so that it behaves alike on every node.
        let sent =
            check_known::<E, C>().and_then(|()| transmitted(&command).map_err(AskError::Codec));
        let (command, version, payload) = match sent {
            Ok(sent) => sent,
            Err(error) => return Box::pin(ready(Err(error))),
        };
        let Some(router) = self.kind.shared.router.clone() else {
            let (reply, receiver) = oneshot::channel();
            let envelope = asked::<E, C>(command, std::mem::take(&mut self.options), reply);
            let offered = self.offer(envelope, receiver);
            let Self { kind, id, deadline, mut admitted, .. } = self;
            return Box::pin(async move {
                admitted.iter_mut().for_each(Admitted::begin_waiting);
                let waiting = Waiting::begin(&kind, &id);
                receive::<E, C>(waiting.end(wait(offered, &id, deadline).await), admitted, &kind)
            });
        };
        let encoded = (Schema { name: C::NAME, version }, payload);
        let mut routed = Routed::new(self, router, encoded, reopen::<E, C>);
        if routed.behind.is_none() && routed.is_here() {
            let (reply, receiver) = oneshot::channel();
            let envelope = asked::<E, C>(command, routed.to.options.clone(), reply);
            routed.first = Some(routed.to.offer(envelope, receiver));
        }
        Box::pin(async move {
            routed.to.admitted.iter_mut().for_each(Admitted::begin_waiting);
            let kind = routed.to.kind.clone();
            let waiting = Waiting::begin(&kind, &routed.to.id);
            receive::<E, C>(waiting.end(routed.run().await), routed.to.admitted.take(), &kind)
        })
    }

    /// Puts a command in its entity's mailbox on this node.
    fn offer(
        &self,
        envelope: BoxEnvelope,
        receiver: oneshot::Receiver<Result<Answered, AskError>>,
    ) -> Offered {
        self.kind.offer(&self.id, envelope)?;
        Ok(receiver)
    }
}

/// Counts a command against the limit of its entity's owner.
fn admit(
    kind: &EntityRegistry,
    id: &EntityId,
    times: (Instant, Duration),
) -> Result<Admitted, AskError> {
    let shared = &kind.shared;
    let owner = match shared.router.as_ref().map(|router| (router, shared.map.of(id))) {
        Some((router, shard)) if !kind.owns(shard) => Owner::Remote(router.known(shard)),
        _ => Owner::Local,
    };
    let admitted =
        shared.capacity.shedder.admit(owner, times).map_err(|open| AskError::NodeBusy { open });
    admitted.inspect_err(|error| shared.observed.counters.refuse(error))
}

/// Adds the caller's trace context to a command for one of the application's entities.
pub(super) fn join_current_trace(kind: &EntityRegistry, id: &EntityId, options: &mut Options) {
    let tracer = kind.shared.tracer.as_ref().filter(|_| !is_reserved(id.kind()));
    options.metadata.join_current_trace(tracer);
}

fn reopen<E: Handle<C>, C: Command>(
    version: u16,
    payload: &[u8],
    options: Options,
    reply: LocalReply,
) -> Result<BoxEnvelope, CodecError> {
    Ok(asked::<E, C>(C::decode(version, payload)?, options, reply))
}

/// A guard that counts a command as failed if its caller stops waiting for it.
struct Waiting<'a>(Option<&'a EntityRegistry>);

impl<'a> Waiting<'a> {
    /// The framework drops its own requests when it no longer needs them, so they do not count.
    fn begin(kind: &'a EntityRegistry, id: &EntityId) -> Self {
        Self((!is_reserved(id.kind())).then_some(kind))
    }

    fn end(mut self, received: Result<Received, AskError>) -> Result<Received, AskError> {
        self.0 = None;
        received
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(kind) = self.0 {
            kind.shared.observed.counters.ask_dropped();
        }
    }
}

/// A reply with its type erased.
enum Received {
    Local(Answered),
    Remote(Member, Bytes),
}

/// Restores the type of a reply, and counts a failure.
fn receive<E: Handle<C>, C: Command>(
    received: Result<Received, AskError>,
    admitted: Option<Admitted>,
    kind: &EntityRegistry,
) -> Result<C::Reply, AskError> {
    if let Some(admitted) = admitted {
        admitted.finish(received.is_ok());
    }
    let reply = match received {
        Ok(Received::Local(answered)) => Ok(into_reply::<E, C>(answered)),
        Ok(Received::Remote(node, reply)) => decode_remote_reply::<C>((node, reply)),
        Err(error) => Err(error),
    };
    if let Err(error) = &reply {
        kind.shared.observed.counters.ask_failed(error);
    }
    reply
}

async fn wait(offered: Offered, id: &EntityId, deadline: Instant) -> Result<Received, AskError> {
    await_reply(offered?, id, deadline).await.map(Received::Local)
}

/// A command that is being routed to its shard's leader in a cluster.
struct Routed {
    to: Destination,
    schema: Schema,
    payload: Bytes,
    reopen: Reopen,
    way: Route,
    /// The first attempt, if it was made on this node.
    first: Option<Offered>,
    /// Set while earlier tells from this node to the entity are unfinished.
    behind: Option<Box<Behind>>,
}

impl Routed {
    fn new(
        to: Destination,
        router: Arc<Router>,
        (schema, payload): (Schema, Bytes),
        reopen: Reopen,
    ) -> Self {
        // Without a deduplication window, a retry is executed again. The framework's own entities
        // need no window.
        let deduplicates = to.kind.settings().dedup_count > 0 || is_reserved(to.id.kind());
        let repeatable = to.options.request_id.is_some() && deduplicates;
        let (entity, options) = (&to.id, &to.options);
        let Schema { name: command, version } = schema;
        let outgoing = Outgoing { entity, command, version, payload: &payload, options };
        let behind = router.behind(&outgoing, to.deadline);
        let way = Route::new(Some(router), to.kind.shared.map.of(&to.id), repeatable, to.deadline);
        Self { to, schema, payload, reopen, way, first: None, behind }
    }

    fn is_here(&self) -> bool {
        self.to.kind.owns(self.way.shard())
    }

    async fn run(&mut self) -> Result<Received, AskError> {
        loop {
            let result = match self.first.take() {
                Some(offered) => self.here(offered).await,
                None => self.retry().await,
            };
            match result {
                Ok(reply) => return Ok(reply),
                Err(error) => {
                    self.way.failed(error, || self.to.kind.shared.status.closed_error()).await?
                }
            }
        }
    }

    async fn here(&mut self, offered: Offered) -> Result<Received, AskError> {
        self.way.try_local();
        let Destination { kind, id, options, deadline, .. } = &self.to;
        let reply = wait(offered, id, *deadline).await?;
        if options.ack == Ack::All {
            all_voters::wait(&kind.shared, id, *deadline).boxed().await?;
        }
        Ok(reply)
    }

    /// Makes another attempt on the node that currently runs the entity.
    async fn retry(&mut self) -> Result<Received, AskError> {
        if let Some(behind) = &mut self.behind
            && let Some(response) = behind.attempt().await
        {
            return response.map(|(node, reply)| Received::Remote(node, reply));
        }
        self.behind = None;
        let Destination { kind, id, options, .. } = &self.to;
        self.way.set_shard(kind.shared.map.of(id));
        if self.is_here() {
            let (reply, receiver) = oneshot::channel();
            let envelope =
                (self.reopen)(self.schema.version, &self.payload, options.clone(), reply);
            let offered = self.to.offer(envelope.map_err(AskError::Codec)?, receiver);
            return self.here(offered).await;
        }
        let Schema { name: command, version } = self.schema;
        let outgoing = Outgoing { entity: id, command, version, payload: &self.payload, options };
        let believed = kind.known_leader(self.way.shard());
        let (node, reply) = self.way.try_remote(&outgoing, believed).await?;
        Ok(Received::Remote(node, reply))
    }
}
