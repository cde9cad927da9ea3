//! Loading, refreshing and reading of [cached replica states](crate::runtime::replica_cache).
//!
//! This is not a lifecycle phase. It uses [`snapshot`](super::snapshot) and
//! [`replay`](super::replay) as recovery does, and [`recover`](super::Incarnation::recover) takes
//! over the state that it built.

use duractor_journal::Seq;
use tokio::time::Instant;

use super::{Halt, load, permit, replay};
use crate::{
    entity::{erased_effect::BoxEnvelope, error::AskError, state_machine::StateMachine},
    runtime::mailbox::Mailbox,
};

/// Updates an entity's cached state from the local replica.
pub(super) async fn refresh(slot: &Mailbox) {
    let (kind, now) = (&slot.kind, slot.kind.shared.millis(Instant::now()));
    let shadow = kind.shadows.get(&slot.id, now);
    let mut held = shadow.lock().await;
    match read(slot, held.take()).await {
        Ok(core) => *held = Some(core),
        Err(halt) => {
            tracing::debug!(entity = %slot.id, ?halt, "failed to refresh the cached replica state")
        }
    }
}

/// Runs a read-only command against the cached state and sends its reply. Returns the revision that
/// it read.
pub(super) async fn look(slot: &Mailbox, mut envelope: BoxEnvelope) -> Seq {
    let shared = &slot.kind.shared;
    let shadow = slot.kind.shadows.get(&slot.id, shared.millis(Instant::now()));
    let mut held = shadow.lock().await;
    let mut revision = Seq::ZERO;
    match read(slot, held.take()).await {
        Ok(mut core) => {
            revision = core.seq();
            if core.look(&slot.kind.rules, shared.env.clock.now(), envelope.as_mut()) {
                *held = Some(core);
            }
        }
        Err(halt) => envelope.refuse(refusal(slot, halt)),
    }
    envelope.send();
    revision
}

/// Replays the newest events onto the cached state. If there is none or that fails, recovers from
/// scratch.
pub(super) async fn read(
    slot: &Mailbox,
    known: Option<Box<StateMachine>>,
) -> Result<Box<StateMachine>, Halt> {
    if let Some(core) = known
        && let Ok(core) = replay::replay(slot, core, true).await
    {
        return Ok(core);
    }
    let _permit = permit::acquire(slot).await?;
    load(slot, true).await
}

fn refusal(slot: &Mailbox, halt: Halt) -> AskError {
    let (entity, shard) = (slot.id.clone(), slot.shard);
    match halt {
        Halt::Quarantine(reason) => AskError::Quarantined { entity, reason: reason.into() },
        Halt::NodeFailed(cause) => AskError::NodeFailed { cause: cause.into() },
        Halt::Refuse(error) => error,
        Halt::Deposed => AskError::NotOwner { shard, leader: None },
        Halt::Missing { reason, .. } | Halt::Retry(reason) => {
            AskError::Unavailable { shard, reason }
        }
    }
}
