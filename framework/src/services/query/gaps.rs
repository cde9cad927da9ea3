//! Detection of events that were deleted before a reader received them.
//!
//! The log does not keep the positions of deleted events. Before a node deletes any, it therefore
//! raises a [stored position](super::progress) for their kind and shard.

use std::sync::Arc;

use duractor_journal::{
    EntityId, Head, Journal, JournalError, Position, ReplayRange, ShardId, follow::Filter,
};
use futures_util::{TryStreamExt, future::BoxFuture};

use super::progress::reach;
use crate::{
    entity::{error::AskError, system_state::deletion::is_deletion},
    runtime::node_context::NodeContext,
};

fn name(kind: &str) -> String {
    format!("~deleted~{kind}")
}

fn skipped(kind: &str) -> String {
    format!("~skipped~{kind}")
}

/// Records that an entity's events up to a position are about to be deleted.
pub(super) fn record<'a>(
    shared: &'a Arc<NodeContext>,
    entity: &'a EntityId,
    position: Position,
) -> BoxFuture<'a, Result<(), AskError>> {
    Box::pin(async move {
        reach(shared, &name(entity.kind()), shared.map.of(entity), position).await.map(drop)
    })
}

/// Records that a kind's entities in a shard are about to skip events that this log never had.
pub(crate) async fn record_skip(
    shared: &Arc<NodeContext>,
    kind: &str,
    shard: ShardId,
) -> Result<(), AskError> {
    let end = shared.journal.end(shard).await.map_err(AskError::journal)?;
    reach(shared, &name(kind), shard, Position::from_u64(end.to_u64() + 1)).await?;
    reach(shared, &skipped(kind), ShardId(0), Position::MAX).await.map(drop)
}

/// Returns whether an entity of a kind has skipped events, which no reader can have received.
pub(crate) async fn has_skipped(shared: &Arc<NodeContext>, kind: &str) -> Result<bool, AskError> {
    Ok(reach(shared, &skipped(kind), ShardId(0), Position::ZERO).await? != Position::ZERO)
}

/// Returns those of the kinds that have deleted an event after a position.
pub(crate) async fn deleting_after(
    shared: &Arc<NodeContext>,
    kinds: &[&str],
    shard: ShardId,
    after: Position,
) -> Result<Vec<String>, AskError> {
    let map = shared.map.get();
    let mut found = Vec::new();
    for kind in kinds {
        // A shard that was split off has its parent's events up to the split.
        let mut source = Some((shard, Position::MAX));
        while let Some((shard, _)) = source.filter(|(_, end)| *end > after) {
            if reach(shared, &name(kind), shard, Position::ZERO).await? > after {
                found.push((*kind).to_owned());
                break;
            }
            source = map.origin(shard).map(|split| (split.parent, split.position()));
        }
    }
    Ok(found)
}

/// Finds a selected entity whose deleted events may have come after a position. They precede its
/// oldest remaining event. A filter without kinds selects nothing here.
pub(crate) async fn find_entity(
    journal: &dyn Journal,
    filter: &Filter,
    shard: ShardId,
    after: Position,
) -> Result<Option<EntityId>, JournalError> {
    if filter.kinds.is_empty() {
        return Ok(None);
    }
    let mut deletions = journal.deletions(shard);
    while let Some(chunk) = deletions.try_next().await? {
        for (entity, to) in chunk {
            if to == Head::ERASED.deleted_to || !filter.matches_entity(&entity) {
                continue;
            }
            let oldest = ReplayRange { max: 1, ..ReplayRange::ALL };
            let oldest = journal.replay(&entity, oldest).try_concat().await?;
            // The reader gets the entity's deletion, which supersedes the events before it.
            if oldest.first().is_none_or(|it| it.position > after && !is_deletion(it)) {
                return Ok(Some(entity));
            }
        }
    }
    Ok(None)
}
