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
    runtime::{mailbox::Mailbox, watchdog::Activity},
};

/// Updates an entity's cached state from the local replica.
pub(super) async fn refresh(mailbox: &Mailbox) {
    let kind = &mailbox.kind;
    let now = mailbox.kind.shared.time.millis(Instant::now());
    let replica_state = kind.shadows.get(&mailbox.id, now);
    let mut held = replica_state.lock().await;
    match read(mailbox, held.take()).await {
        Ok(core) => *held = Some(core),
        Err(halt) => {
            tracing::debug!(entity = %mailbox.id, ?halt, "failed to refresh the cached replica state")
        }
    }
}

/// Runs a read-only command against the cached state and sends its reply. Returns the revision that
/// it read.
pub(super) async fn inspect(mailbox: &Mailbox, mut envelope: BoxEnvelope) -> Seq {
    let shared = &mailbox.kind.shared;
    let replica_state = mailbox.kind.shadows.get(&mailbox.id, shared.time.millis(Instant::now()));
    let mut held = replica_state.lock().await;
    let mut revision = Seq::ZERO;
    let monotonic = shared.journal.monotonic_read(&mailbox.id);
    match read(mailbox, held.take()).await {
        Ok(mut core) => {
            revision = core.seq();
            let _watched = mailbox.watched(Activity::Command(envelope.name()));
            if core.inspect(&mailbox.kind.rules, shared.env.clock.now(), envelope.as_mut()) {
                *held = Some(core);
            }
        }
        Err(halt) => envelope.reject(rejection(mailbox, halt)),
    }
    drop(held);
    if let Err(error) = monotonic.await {
        envelope.reject(AskError::journal(error).into_read(mailbox.shard()));
    }
    envelope.send();
    revision
}

/// Replays the newest events onto the cached state. If there is none or that fails, recovers from
/// scratch.
pub(super) async fn read(
    mailbox: &Mailbox,
    known: Option<Box<StateMachine>>,
) -> Result<Box<StateMachine>, Halt> {
    if let Some(core) = known
        && let Ok(core) = replay::replay(mailbox, core, true).await
    {
        return Ok(core);
    }
    let _permit = permit::acquire(mailbox).await?;
    load(mailbox, true).await
}

pub(super) fn rejection(mailbox: &Mailbox, halt: Halt) -> AskError {
    let (entity, shard) = (mailbox.id.clone(), mailbox.shard());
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
