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
/// The reply is in the format of [`encode_reply`](crate::encode_reply), or empty if it is no longer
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
    from: (Option<Origin>, Metadata),
    (repeatable, deadline): (bool, Instant),
) -> Result<Bytes, AskError> {
    if let Some(Origin::Delivery { from: sender, .. }) = &from.0 {
        check_delivery(sender, to, call)?;
    }
    let (reply, _) =
        EncodedCommand::new(shared, to, call, from, (repeatable, deadline)).run().await?;
    Ok(reply)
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

/// Sends a command that is safe to repeat, like [`dispatch`], with a caller's options.
///
/// # Errors
///
/// Fails like an ask.
pub(crate) async fn repeat(
    shared: &Arc<NodeContext>,
    to: &EntityId,
    call: &Call,
    options: Options,
    deadline: Instant,
) -> Result<Bytes, AskError> {
    let mut command =
        EncodedCommand::new(shared, to, call, (None, Metadata::new()), (true, deadline));
    command.options = Options { deadline: Some(deadline), ..options };
    Ok(command.run().await?.0)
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
    let reply = dispatch(shared, to, &call, (None, Metadata::new()), tries).await?;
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
    let (reply, unknown) =
        EncodedCommand::new(shared, to, &call, (None, metadata.clone()), tries).run().await?;
    Ok((decode_reply::<C>(&reply).map_err(AskError::Codec)?, unknown))
}

impl<'a> EncodedCommand<'a> {
    fn new(
        shared: &'a Arc<NodeContext>,
        to: &'a EntityId,
        call: &'a Call,
        (origin, metadata): (Option<Origin>, Metadata),
        (repeatable, deadline): (bool, Instant),
    ) -> Self {
        let origin = origin.map(Box::new);
        let options = Options { deadline: Some(deadline), origin, metadata, ..Options::default() };
        let shard = shared.map.of(to);
        let way = Route::new(shared.router.clone(), shard, repeatable, deadline);
        Self { shared, to, call, options, deadline, way }
    }

    /// Returns the reply, and whether an earlier attempt may have taken effect.
    #[inline(never)]
    fn run(self) -> Boxed<'a, Result<(Bytes, bool), AskError>> {
        Boxed::new(self.run_inner())
    }

    async fn run_inner(mut self) -> Result<(Bytes, bool), AskError> {
        loop {
            match self.attempt().await {
                Ok(reply) => return Ok((reply, self.way.unknown())),
                Err(error) => self.way.failed(error, || self.shared.closed_error()).await?,
            }
        }
    }

    async fn attempt(&mut self) -> Result<Bytes, AskError> {
        self.way.set_shard(self.shared.map.of(self.to));
        let Some(shard) = self.shared.shard(self.way.shard()) else {
            return Err(AskError::ShuttingDown);
        };
        if self.shared.router.is_none() || shard.hold.check().is_ok() {
            return self.here().await;
        }
        let outgoing = Outgoing {
            entity: self.to,
            command: &self.call.command,
            version: self.call.version,
            payload: &self.call.payload,
            options: &self.options,
        };
        let (_, reply) = self.way.try_remote(&outgoing, shard.hold.known_leader()).await?;
        Ok(reply)
    }

    async fn here(&mut self) -> Result<Bytes, AskError> {
        self.way.try_local();
        let (sender, receiver) = oneshot::channel();
        let reply = RemoteReply::new(self.to.clone(), move |reply_result| {
            // A caller that stopped waiting will retry.
            let _ = sender.send(reply_result);
        });
        let Call { command, version, payload } = self.call.clone();
        let (entity, options) = (self.to.clone(), self.options.clone());
        let host = self.shared.host.get().ok_or(AskError::ShuttingDown)?;
        host.inbound(InboundCommand { entity, command, version, payload, options, reply });
        match timeout_at(self.deadline, receiver).await {
            Ok(reply_result) => {
                reply_result.unwrap_or(Err(AskError::Lost { entity: self.to.clone() }))
            }
            Err(_) => Err(AskError::Timeout { entity: self.to.clone() }),
        }
    }
}
