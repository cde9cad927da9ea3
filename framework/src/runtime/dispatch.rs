//! Dispatch of encoded commands from one entity to another, on any node.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, wait::Boxed};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use crate::{
    codec::command::{Command, decode_reply},
    entity::{
        envelope::RemoteReply,
        erased_effect::Options,
        error::AskError,
        metadata::Metadata,
        system_state::{Call, Origin, is_reserved},
    },
    runtime::node_context::NodeContext,
    sharding::router::{InboundCommand, Outgoing, Route},
};

/// An encoded command in transit.
struct EncodedCommand<'a> {
    shared: &'a Arc<NodeContext>,
    to: &'a EntityId,
    call: &'a Call,
    options: Options,
    deadline: Instant,
    way: Route,
}

/// Sends a command to an entity and waits for the reply.
///
/// The reply is in the format of [`encode_reply`](crate::codec::command::encode_reply), or empty if it is no longer
/// known. While leadership moves, the command is retried until the deadline: always if the attempt
/// cannot have taken effect, and otherwise only if it is `repeatable`.
///
/// # Errors
///
/// Fails like an ask.
pub(crate) async fn dispatch(
    shared: &Arc<NodeContext>,
    to: &EntityId,
    call: &Call,
    options: Options,
    tries: (bool, Instant),
) -> Result<Bytes, AskError> {
    if let Some(Origin::Delivery { from: sender, .. }) = options.origin() {
        check_delivery(sender, to, call)?;
    }
    Ok(EncodedCommand::new(shared, to, call, options, tries).run().await?.0)
}

/// Rejects a delivery that no handler can have made. An import can store one, and the user who may
/// import into one tenant must not reach others through it.
fn check_delivery(from: &EntityId, to: &EntityId, call: &Call) -> Result<(), AskError> {
    let is_internal = is_reserved(to.kind()) || is_reserved(&call.command);
    if from.tenant() != to.tenant() || (is_internal && !is_reserved(from.kind())) {
        return Err(AskError::DeliveryForbidden);
    }
    Ok(())
}

/// Sends one of the framework's own commands, like [`dispatch`], and decodes the reply.
///
/// # Errors
///
/// Fails like an ask.
pub(crate) async fn ask<C: Command>(
    shared: &Arc<NodeContext>,
    to: &EntityId,
    command: &C,
    tries: (bool, Instant),
) -> Result<C::Reply, AskError> {
    let call = Call::of(command).map_err(AskError::Codec)?;
    let reply = dispatch(shared, to, &call, Options::default(), tries).await?;
    decode_reply::<C>(&reply).map_err(AskError::Codec)
}

/// Sends a command like [`ask`], and also returns whether an earlier attempt may have taken effect
/// or still may. If so, a negative reply applies only to the last attempt.
///
/// # Errors
///
/// Fails like an ask.
pub(crate) async fn ask_tracking_attempts<C: Command>(
    shared: &Arc<NodeContext>,
    to: &EntityId,
    command: &C,
    metadata: &Metadata,
    tries: (bool, Instant),
) -> Result<(C::Reply, bool), AskError> {
    let call = Call::of(command).map_err(AskError::Codec)?;
    let options = Options { metadata: metadata.clone(), ..Options::default() };
    let (reply, unknown) = EncodedCommand::new(shared, to, &call, options, tries).run().await?;
    Ok((decode_reply::<C>(&reply).map_err(AskError::Codec)?, unknown))
}

impl<'a> EncodedCommand<'a> {
    fn new(
        shared: &'a Arc<NodeContext>,
        to: &'a EntityId,
        call: &'a Call,
        mut options: Options,
        (repeatable, deadline): (bool, Instant),
    ) -> Self {
        options.deadline = Some(deadline);
        let shard = shared.map.of(to);
        let way = Route::new(shared.router.clone(), shard, repeatable, deadline);
        Self { shared, to, call, options, deadline, way }
    }

    /// Returns the reply, and whether an earlier attempt may have taken effect.
    #[inline(never)]
    fn run(mut self) -> Boxed<'a, Result<(Bytes, bool), AskError>> {
        Boxed::new(async move {
            loop {
                match self.attempt().await {
                    Ok(reply) => return Ok((reply, self.way.unknown())),
                    Err(error) => {
                        self.way.failed(error, || self.shared.status.closed_error()).await?
                    }
                }
            }
        })
    }

    async fn attempt(&mut self) -> Result<Bytes, AskError> {
        self.way.set_shard(self.shared.map.of(self.to));
        let shard = self.shared.shard(self.way.shard()).ok_or(AskError::ShuttingDown)?;
        if self.shared.router.is_none()
            || shard.hold.check().is_ok()
            || self.shared.stands_in(self.way.shard(), &self.call.command)
        {
            return self.here().await;
        }
        let Call { ref command, version, ref payload } = *self.call;
        let outgoing =
            Outgoing { entity: self.to, command, version, payload, options: &self.options };
        let (_, reply) = self.way.try_remote(&outgoing, shard.hold.known_leader()).await?;
        Ok(reply)
    }

    async fn here(&mut self) -> Result<Bytes, AskError> {
        self.way.try_local();
        let (reply, receiver) = RemoteReply::channel(self.to.clone());
        let Call { command, version, payload } = self.call.clone();
        let (entity, options) = (self.to.clone(), self.options.clone());
        let host = &self.shared.entities.get().ok_or(AskError::ShuttingDown)?.host;
        host.inbound(InboundCommand { entity, command, version, payload, options, reply });
        await_reply(receiver, self.to, self.deadline).await
    }
}

/// Waits for the reply of an entity on this node.
pub(super) async fn await_reply<R>(
    reply: oneshot::Receiver<Result<R, AskError>>,
    entity: &EntityId,
    deadline: Instant,
) -> Result<R, AskError> {
    match timeout_at(deadline, reply).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(_)) => Err(AskError::Lost { entity: entity.clone() }),
        Err(_) => Err(AskError::Timeout { entity: entity.clone() }),
    }
}
