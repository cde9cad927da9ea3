//! Recovery of a state for inspection, without starting the entity or writing anything.
//!
//! This is not a lifecycle phase. It uses [`snapshot`](super::snapshot) and
//! [`replay`](super::replay) as recovery does.

use std::sync::Arc;

use duractor_journal::{EntityId, ReplayRange, Seq};
use futures_util::StreamExt;
use tokio::time::Instant;

use super::{Halt, deletion, load, permit, replay, replica_state::rejection, snapshot};
use crate::{
    codec::command::{Command, decode_reply},
    entity::{
        command_set::{RawCommand, door},
        envelope::RemoteReply,
        erased_effect::Options,
        error::AskError,
        state_machine::StateMachine,
    },
    runtime::mailbox::{EntityRegistry, Mailbox},
    sharding::snapshot_replication::Fetched,
};

/// The result of a recovery for inspection.
pub(crate) enum Recovered {
    Complete(Box<StateMachine>),
    /// The stored data would quarantine the entity. `last` is the last state that it produces.
    Failed {
        reason: String,
        last: Option<Box<StateMachine>>,
    },
}

/// Recovers an entity's committed state from this node's replica.
pub(crate) async fn recover(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
) -> Result<Recovered, AskError> {
    // The mailbox is not added to the directory, so this does not start the entity.
    let mailbox = Mailbox::new(id, kind);
    let _permit = permit::acquire(&mailbox).await.map_err(|halt| rejection(&mailbox, halt))?;
    let loaded = match load(&mailbox, true).await {
        Err(missing @ Halt::Missing { least, .. }) => match fetch(&mailbox, least).await {
            Some(core) => replay::replay(&mailbox, core, true).await,
            None => Err(missing),
        },
        loaded => loaded,
    };
    let loaded = match loaded {
        Err(halt @ (Halt::Quarantine(_) | Halt::Missing { .. })) => {
            deletion::restart(&mailbox, true).await.ok_or(halt)
        }
        loaded => loaded,
    };
    match loaded {
        Ok(core) => Ok(Recovered::Complete(core)),
        Err(Halt::Missing { reason, .. }) => Ok(Recovered::Failed { reason, last: None }),
        Err(Halt::Quarantine(reason)) => {
            // An event that fails may have changed part of the state, so replay again without it.
            let good = replay_to(&mailbox, Seq::MAX).await.seq();
            Ok(Recovered::Failed { reason, last: Some(replay_to(&mailbox, good).await) })
        }
        Err(halt) => Err(rejection(&mailbox, halt)),
    }
}

/// Recovers a state like [`recover`], and fails if the entity would be quarantined.
pub(crate) async fn complete(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
) -> Result<Box<StateMachine>, AskError> {
    match recover(kind, id).await? {
        Recovered::Complete(core) => Ok(core),
        Recovered::Failed { reason, .. } => {
            Err(AskError::Quarantined { entity: id.clone(), reason: reason.into() })
        }
    }
}

/// Passes the state that [`complete`] recovers to `read`. The state stays
/// [cached](crate::runtime::replica_cache) for a while, so the next call replays only newer events.
pub(crate) async fn with_newest<T>(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    read: impl FnOnce(&StateMachine) -> T,
) -> Result<T, AskError> {
    let cached = kind.shadows.get(id, kind.shared.time.millis(Instant::now()));
    let mut cached = cached.lock().await;
    let refreshed = match cached.take() {
        Some(core) => replay::replay(&Mailbox::new(id, kind), core, true).await.ok(),
        None => None,
    };
    let core = match refreshed {
        Some(core) => core,
        None => complete(kind, id).await?,
    };
    Ok(read(cached.insert(core)))
}

/// Checks that an entity of the kind could recover from a snapshot.
pub(crate) fn check(
    kind: &Arc<EntityRegistry>,
    image: &duractor_snapshot::Snapshot,
) -> Result<(), String> {
    snapshot::decode(&Mailbox::new(&image.entity, kind), image).map(drop)
}

/// Runs a read-only command against the recovered state.
pub(crate) async fn read<C: Command>(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    command: C,
) -> Result<C::Reply, AskError> {
    let payload = command.encode().map_err(AskError::Codec)?;
    let mut core = complete(kind, id).await?;
    let (reply, receiver) = RemoteReply::channel(id.clone());
    let raw = RawCommand { version: C::VERSION, payload, options: Options::default(), reply };
    if let Some(mut envelope) = door(&*kind.rules.entity, C::NAME).and_then(|door| door(raw)) {
        core.inspect(&kind.rules, kind.shared.env.clock.now(), envelope.as_mut());
        envelope.send();
    }
    let reply = receiver.await.unwrap_or_else(|_| Err(AskError::Lost { entity: id.clone() }))?;
    decode_reply::<C>(&reply).map_err(AskError::Codec)
}

pub(super) async fn fetch(mailbox: &Mailbox, least: Seq) -> Option<Box<StateMachine>> {
    let Some(replicator) = &mailbox.kind.shared.replicator else {
        // The entity may have saved a snapshot and deleted its events during the recovery.
        return Some(snapshot::load(mailbox).await.0).filter(|core| core.seq() >= least);
    };
    let keep = mailbox.kind.settings().keep_snapshots;
    match replicator.fetch(mailbox.shard(), &mailbox.id, least, keep).await {
        Fetched::Found(found) => snapshot::decode(mailbox, &found).ok(),
        Fetched::Nothing | Fetched::Unknown => None,
    }
}

/// Replays the events up to `to`, or up to the first that fails.
async fn replay_to(mailbox: &Mailbox, to: Seq) -> Box<StateMachine> {
    let (mut core, _) = snapshot::load(mailbox).await;
    let range = ReplayRange { to, ..ReplayRange::from(core.seq().next()) };
    if range.from > to {
        return core;
    }
    let mut chunks = mailbox.kind.shared.journal.replay(&mailbox.id, range);
    while let Some(Ok(records)) = chunks.next().await {
        let rules = &mailbox.kind.rules;
        if records.into_iter().any(|record| replay::take(&mut core, record, rules).is_err()) {
            break;
        }
    }
    core
}
