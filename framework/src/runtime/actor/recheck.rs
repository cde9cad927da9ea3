//! Comparing an entity's snapshot with a replay of its events, without starting the entity.

use std::sync::Arc;

use duractor_journal::{EntityId, Seq};
use duractor_snapshot::{Criteria, SnapshotError};

use super::{deletion, past::replay_to, snapshot};
use crate::{
    entity::{error::AskError, state_machine::StateMachine},
    runtime::mailbox::{EntityRegistry, Mailbox},
};

/// How an entity's newest snapshot relates to its events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// It has the state that they produce, or a newer release has taken it, or there is none.
    Agrees,
    Differs,
    /// Some of the events are deleted, will be, or cannot be applied.
    Unknown,
}

pub(crate) async fn compare(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
) -> Result<Comparison, AskError> {
    let mailbox = &Mailbox::new(id, kind);
    let (stored, _) = snapshot::load_stored(mailbox, Seq::MAX).await;
    if stored.seq() == Seq::ZERO || stored.is_deleted() {
        return Ok(Comparison::Agrees);
    }
    if !snapshot::is_replaceable(mailbox, &stored).await {
        return Ok(Comparison::Unknown);
    }
    let initial = deletion::initial(mailbox, Seq::ZERO, Default::default());
    let Ok(replayed) = replay_to(mailbox, initial, stored.seq()).await? else {
        return Ok(Comparison::Unknown);
    };
    if replayed.has_ignored_fields {
        return Ok(Comparison::Agrees);
    }
    let digest = |core: &StateMachine| core.stored_digest(&kind.rules);
    Ok(match digest(&stored).zip(digest(&replayed)) {
        None => Comparison::Unknown,
        Some((stored, replayed)) if stored == replayed => Comparison::Agrees,
        Some(_) => Comparison::Differs,
    })
}

/// Deletes an entity's snapshots, if its events can take their place.
pub(crate) async fn discard(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
) -> Result<(), SnapshotError> {
    let mailbox = &Mailbox::new(id, kind);
    let (stored, _) = snapshot::load_stored(mailbox, Seq::MAX).await;
    if stored.seq() > Seq::ZERO && snapshot::is_replaceable(mailbox, &stored).await {
        kind.shared.snapshots.delete(id, Criteria::up_to(stored.seq())).await?;
    }
    Ok(())
}
