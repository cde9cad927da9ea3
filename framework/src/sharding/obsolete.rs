//! Recognizing late work that would put purged data back on disk.

use duractor_journal::{EntityId, Journal, Seq};

/// Returns whether a snapshot or a deletion at `seq` is older than the entity's deleted events, in
/// a shard that has had an erasure. This is true of everything of an erased entity.
pub(crate) async fn is_obsolete(journal: &dyn Journal, entity: &EntityId, seq: Seq) -> bool {
    let Some(purger) = journal.purger() else { return false };
    purger.registered(journal.shard_map().of(entity)).await.is_ok_and(|last| last > Seq::ZERO)
        && journal.head_from(entity, seq).await.is_ok_and(|head| head.deleted_to > seq)
}
