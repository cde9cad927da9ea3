//! What a node's services need from a shard split.

use std::sync::Arc;

use duractor_journal::{EntityId, InvalidId, ShardId, ShardMap};

use crate::{
    AskError,
    entity::envelope::RemoteReply,
    runtime::site_role::SiteStream,
    runtime::{
        backup_hooks::sessions_entity,
        node_context::{NodeContext, SplitCheck},
        wakeups::{is_outdated, wakeup_index_of},
    },
    services::{erasure::service::Erasures, schemas},
    sharding::router::InboundCommand,
};

/// Returns the check that precedes a split. An incomplete erasure prevents it, because its stages
/// are recorded in one shard.
pub(super) fn check(erasures: &Arc<Erasures>) -> SplitCheck {
    let erasures = Arc::downgrade(erasures);
    Box::new(move |shard| {
        let erasures = erasures.upgrade();
        Box::pin(async move {
            let erasures = erasures.ok_or("the node is shutting down")?;
            match erasures.incomplete(shard).await.map_err(|error| error.to_string())? {
                0 => pinned(shard, &erasures.map()).map_err(|error| error.to_string()),
                count => Err(format!("it has incomplete erasures ({count})")),
            }
        })
    })
}

/// Returns the entities that work only in the shard that they describe.
fn pinned(shard: ShardId, map: &ShardMap) -> Result<Vec<EntityId>, InvalidId> {
    let mut pinned = vec![wakeup_index_of(shard, map)?];
    if shard == ShardId(0) {
        pinned.push(schemas::store::entity(map.initial())?);
        for stream in SiteStream::ALL {
            pinned.push(stream.entity(map)?);
        }
        pinned.extend(sessions_entity(map.initial()));
    }
    Ok(pinned)
}

/// Rejects a request about a whole shard if its sender has another map of that shard. Otherwise
/// returns it, with a reply that fails if the shard is split meanwhile.
pub(super) fn check_address(
    shared: &NodeContext,
    inbound: InboundCommand,
) -> Option<InboundCommand> {
    // The wakeup index has the same kind as the addresses, but only its commands are not reserved.
    if !crate::entity::system_state::is_reserved(&inbound.command)
        || !crate::runtime::wakeups::is_address(&inbound.entity)
    {
        return Some(inbound);
    }
    let (map, known) = (shared.map.clone(), shared.map.get());
    let shard = known.of(&inbound.entity);
    if is_outdated(&inbound.entity, &known) {
        let reason = "it was split, and the sender or its owner does not know that yet".to_owned();
        inbound.reply.send(Err(AskError::Unavailable { shard, reason }));
        return None;
    }
    let sender = inbound.reply;
    let reply = RemoteReply::new(inbound.entity.clone(), move |result| {
        let reason = || "it was split during the request".to_owned();
        sender.send(match map.was_split(shard, &known) {
            true => Err(AskError::OutcomeUnknown { shard, reason: reason() }),
            false => result,
        });
    });
    Some(InboundCommand { reply, ..inbound })
}
