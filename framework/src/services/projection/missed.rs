//! Detection of events that were deleted before a projection received them.
//!
//! Deletion waits for projections. A kind may still have deleted events before a projection was
//! added or reset, or on a node with other settings, so each worker checks when it starts.

use duractor_journal::{EntityId, Journal, JournalError, Position, ReplayRange, Seq, ShardId};
use futures_util::TryStreamExt;

use crate::entity::system_state::deletion::is_deletion;

/// Logs a warning if a projection that resumes after `at` may have missed events of these kinds.
pub(super) async fn warn_if_missed(
    journal: &dyn Journal,
    (projection, kinds): (&str, &[&str]),
    shard: ShardId,
    at: Position,
) {
    for kind in kinds.iter().filter(|_| journal.has_replica(shard)) {
        match missed(journal, kind, shard, at).await {
            Ok(None) | Err(JournalError::Closed) => {}
            Ok(Some(Missed { entities, example: (example, deleted_to) })) => tracing::warn!(
                projection,
                kind,
                shard = shard.0,
                entities,
                %example,
                deleted_to = deleted_to.0,
                "the read model may be incomplete: events were deleted that the projection may not \
                 have received; it continues without them"
            ),
            Err(error) => tracing::warn!(
                projection,
                shard = shard.0,
                %error,
                "failed to check whether the projection has missed deleted events"
            ),
        }
    }
}

/// The entities whose deleted events a projection may not have received.
struct Missed {
    entities: u64,
    /// One of them, with its deletion point.
    example: (EntityId, Seq),
}

/// Finds the entities of a kind whose deleted events may have come after `at`. The position of a
/// deleted event is unknown, but it precedes that of the entity's oldest remaining event.
async fn missed(
    journal: &dyn Journal,
    kind: &str,
    shard: ShardId,
    at: Position,
) -> Result<Option<Missed>, JournalError> {
    let mut found: Option<Missed> = None;
    let mut deletions = journal.deletions(shard);
    while let Some(chunk) = deletions.try_next().await? {
        for example in chunk.into_iter().filter(|(entity, _)| entity.kind() == kind) {
            let oldest = ReplayRange { max: 1, ..ReplayRange::ALL };
            let oldest = journal.replay(&example.0, oldest).try_concat().await?;
            // The projection is notified of a deletion, which supersedes the events before it.
            if oldest.first().is_none_or(|record| record.position > at && !is_deletion(record)) {
                found.get_or_insert(Missed { entities: 0, example }).entities += 1;
            }
        }
    }
    Ok(found)
}
