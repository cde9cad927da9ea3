//! Deleting an entity without one of its commands, even if it is quarantined.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{AppendBatch, EntityId, NewEvent, ShardId};
use tokio::time::Instant;

use super::{
    stored,
    wire::{InspectShard, Query},
};
use crate::{
    codec::{event::Event, json::Json},
    entity::{
        error::AskError,
        event_sourced::EventSourced,
        system_state::{Reserved, is_reserved},
    },
    runtime::{
        dispatch,
        entity_ref::EntityRef,
        node_context::{DynRegistry, NodeContext},
        system_commands::{self, Removal},
        wakeups::shard_address,
    },
    support::task::deadline,
};

impl<E: EventSourced> EntityRef<E> {
    /// Deletes the entity, as a handler does with [`Effect::delete`](crate::Effect::delete).
    /// Returns `false` if it did not exist. Can be called on any node, and also deletes a
    /// quarantined entity.
    ///
    /// # Errors
    ///
    /// Fails like [`ask`](Self::ask) without a request id. Repeating the call is harmless unless
    /// the entity was created again in between.
    pub async fn delete(&self) -> Result<bool, AskError> {
        request(&self.kind.shared, &self.id, self.kind.settings().ask_timeout).await
    }
}

/// Asks the owner of the entity's shard to delete it.
pub(super) async fn request(
    shared: &Arc<NodeContext>,
    entity: &EntityId,
    timeout: Duration,
) -> Result<bool, AskError> {
    let map = shared.map.get();
    let index = shard_address(&duractor_journal::Tenant::DEFAULT, map.of(entity), &map)?;
    let command = InspectShard { query: Json(Query::Delete { entity: entity.clone() }) };
    // Not safe to retry: the entity may have been created again.
    match dispatch::ask(shared, &index, &command, (false, deadline(timeout))).await {
        Err(AskError::Timeout { .. }) => Err(AskError::Timeout { entity: entity.clone() }),
        reply => reply?.parse(),
    }
}

/// Deletes an entity of a shard that this node owns.
pub(super) async fn execute(
    shared: &NodeContext,
    shard: ShardId,
    entity: &EntityId,
    until: Option<Instant>,
) -> Result<bool, AskError> {
    let Some(kind) = shared.registry(entity.kind()).filter(|_| !is_reserved(entity.kind())) else {
        return Err(AskError::unknown_command(entity.kind(), "delete"));
    };
    system_commands::announce_removal(&kind, entity, Removal::Deletion).await?;
    match system_commands::delete(&kind, entity, until).await {
        Err(AskError::Quarantined { .. }) if !kind.settings().multi_site => {
            // Recovery still finds the pending deliveries if it can read them.
            let event = Reserved::Deleted { settled: true };
            append_to_quarantined(shared, shard, entity, &event).await?;
            shared.observed.deletions.fetch_add(1, Relaxed);
        }
        deleted => return deleted,
    }
    kind.release(entity);
    // The deletion is committed. Recovering the entity takes the snapshot that replaces its data.
    if let Err(error) = system_commands::inspect_system_state(&kind, entity, |_| ()).await {
        tracing::warn!(%entity, %error, "failed to recover an entity after its deletion");
    }
    Ok(true)
}

/// Appends an event to a quarantined entity, which has no actor to do that.
pub(crate) async fn append_to_quarantined(
    shared: &NodeContext,
    shard: ShardId,
    entity: &EntityId,
    event: &impl Event,
) -> Result<(), AskError> {
    let epoch = shared.shard(shard).and_then(|it| it.hold.epoch());
    let epoch = epoch.ok_or(AskError::NotOwner { shard, leader: None })?;
    shared.admission.check_active(shard)?;
    let expected_seq = shared.journal.head(entity).await.map_err(AskError::journal)?.last_seq;
    let system_state = stored::system_state(shared, entity).await.unwrap_or_default();
    if let Some(held) = system_state.held() {
        let reason = format!("it must first apply the outcome of the transaction {:?}", held.id);
        return Err(AskError::Quarantined { entity: entity.clone(), reason: reason.into() });
    }
    let schema = event.schema();
    let payload = event.encode().map_err(AskError::Codec)?;
    let events = vec![NewEvent::new(schema.name, schema.version, payload)];
    let timestamp = shared.env.clock.now();
    let batch = AppendBatch {
        entity: entity.clone(),
        epoch,
        expected_seq,
        timestamp,
        request: None,
        events,
    };
    shared.journal.append(batch).await.map_err(|error| shared.journal_error(error))?;
    shared.feeds.written(entity, None);
    Ok(())
}
