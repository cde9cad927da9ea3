//! Holding back the reply to a command with [`Ack::All`] until all voters have its events.
//!
//! The wait happens after the entity has replied, so a voter that is down delays no other command.
//! It also covers a duplicate request, whose events an earlier attempt wrote.

use std::sync::Arc;

use duractor_journal::{Ack, EntityId};
use futures_util::FutureExt;
use tokio::time::{Instant, timeout_at};

use crate::{
    entity::{envelope::RemoteReply, error::AskError},
    runtime::node_context::NodeContext,
    sharding::router::InboundCommand,
};

/// Waits until all voters have what this node has committed to the entity's shard. The command has
/// been executed, so every error has an unknown commit status.
pub(crate) async fn wait(
    shared: &NodeContext,
    entity: &EntityId,
    until: Instant,
) -> Result<(), AskError> {
    let shard = shared.map.of(entity);
    match timeout_at(until, shared.journal.on_all_voters(shard)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(AskError::outcome_unknown(shard, error)),
        Err(_) => Err(AskError::Timeout { entity: entity.clone() }),
    }
}

/// Makes the reply to an encoded command [`wait`], if its caller asked for that.
pub(crate) fn hold_reply(shared: &Arc<NodeContext>, inbound: InboundCommand) -> InboundCommand {
    let (Ack::All, Some(until)) = (inbound.options.ack, inbound.options.deadline) else {
        return inbound;
    };
    let shared = shared.clone();
    let entity = inbound.entity.clone();
    let caller = inbound.reply;
    let reply = RemoteReply::new(entity.clone(), move |result| {
        let Ok(reply) = result else { return caller.send(result) };
        let runtime = shared.runtime.clone();
        let held = async move { caller.send(wait(&shared, &entity, until).await.map(|()| reply)) };
        runtime.spawn(held.boxed());
    });
    InboundCommand { reply, ..inbound }
}
