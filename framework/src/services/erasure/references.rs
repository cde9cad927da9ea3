//! Removing erased entities from the framework's own entities: wakeup indexes name them, and
//! transaction coordinators also keep their replies.
//!
//! Such an entity first forgets them with an ordinary event. It is then *trimmed*: a snapshot
//! replaces all of its events, and the register tells the nodes to purge those and the older
//! snapshots. Every step can be repeated after a failure.
//!
//! A fenced site accepts no commands and never writes again, so its coordinators forget with the
//! snapshot alone.

use std::{fmt::Display, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, JournalError, Seq, ShardId};
use duractor_snapshot::{Criteria, Retention, Snapshot};
use tokio::time::Instant;

use super::{
    register::Step,
    service::{Digests, Erasures},
    state::ErasureState,
    wire::Response,
};
use crate::{
    codec::write_state,
    entity::{
        error::AskError,
        state_machine::image,
        system_state::SystemState,
        txn_coordinator::{
            COORDINATOR, Coordinator, Decisions, REDACTED, Redact, shared::is_shared,
        },
    },
    runtime::{
        actor::detached::{self, Recovered},
        dispatch,
        mailbox::EntityRegistry,
        wakeups::{forget_erased, wakeup_index_of},
    },
    sharding::snapshot_replication::Fetched,
    support::task::deadline,
};

/// The number of entities that are listed at a time.
const PAGE: usize = 1024;
/// How long one request scans further coordinators.
const SCAN_TIME: Duration = Duration::from_secs(5);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Removes erased entities from a shard's wakeup index. It is trimmed even if it has no entry for
/// them, because it may have had one.
pub(super) async fn clean_wakeup_index(
    service: &Erasures,
    shard: ShardId,
    erased: &Digests,
) -> Result<(), AskError> {
    let journal = &service.shared.journal;
    let index = wakeup_index_of(shard, &service.map())?;
    if journal.head_from(&index, Seq::MAX).await.map_err(AskError::journal)?.last_seq == Seq::ZERO {
        return Ok(());
    }
    let kind = service.shared.registry(index.kind()).ok_or(AskError::ShuttingDown)?;
    let erased = erased.clone();
    forget_erased(&kind, &index, move |entity| erased.contains(entity)).await?;
    trim(service, &kind, &index).await
}

/// Removes erased entities from the coordinators of a shard after `after`, for a limited time.
pub(super) async fn redact_coordinators(
    service: &Erasures,
    shard: ShardId,
    erased: &Digests,
    mut after: Option<EntityId>,
) -> Result<Response, AskError> {
    let kind = service.shared.registry(COORDINATOR).ok_or(AskError::ShuttingDown)?;
    let until = deadline(SCAN_TIME);
    let next = 'scan: loop {
        let page = service.shared.journal.entities(shard, after.as_ref(), PAGE).await;
        let page = page.map_err(AskError::journal)?;
        let is_last = page.len() < PAGE;
        for entity in page {
            if entity.kind() == COORDINATOR {
                redact(service, &kind, &entity, erased).await?;
                // Reads from the page cache never yield.
                tokio::task::yield_now().await;
            }
            after = Some(entity);
            if Instant::now() >= until {
                break 'scan after;
            }
        }
        if is_last {
            break None;
        }
    };
    Ok(Response::Redacted { next, needs: service.register(shard).await?.to_purge })
}

async fn redact(
    service: &Erasures,
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    erased: &Digests,
) -> Result<(), AskError> {
    if let Some(site) =
        service.shared.state::<ErasureState>().sites.get().and_then(|it| it.fenced())
    {
        return redact_fenced(service, kind, id, erased, site.diverged_after.is_none()).await;
    }
    let (erased, has_traces) = {
        let core = detached::complete(kind, id).await?;
        mentions(id, core.state().typed::<Coordinator>(), erased)
    };
    if !erased.is_empty() {
        let tries = (true, deadline(COMMAND_TIMEOUT));
        dispatch::ask(&service.shared, id, &Redact { erased }, tries).await?;
    } else if !has_traces {
        return Ok(());
    }
    trim(service, kind, id).await
}

/// Returns the erased entities that a coordinator's state names, and whether its events may name
/// others.
fn mentions(id: &EntityId, decisions: &Decisions, erased: &Digests) -> (Vec<EntityId>, bool) {
    // The events of a shared coordinator also name participants that its state has forgotten.
    let has_traces = is_shared(id) || decisions.participants().any(|it| it.kind() == REDACTED);
    (decisions.participants().filter(|it| erased.contains(it)).cloned().collect(), has_traces)
}

/// Like [`redact`], without a command: the redacted state is saved after the last event.
async fn redact_fenced(
    service: &Erasures,
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    erased: &Digests,
    was_standby: bool,
) -> Result<(), AskError> {
    let (shared, shard) = (&service.shared, service.shared.map.of(id));
    let epoch = service.epoch(shard)?;
    let head = shared.journal.head(id).await.map_err(AskError::journal)?;
    let (seq, decisions) = match detached::recover(kind, id).await? {
        Recovered::Complete(core) => (core.seq(), core.state().typed::<Coordinator>().clone()),
        // A first copy that was cut short has events without the snapshot that they follow.
        Recovered::Failed { last: None, .. }
            if was_standby && newest_snapshot(service, id).await? < head.deleted_to =>
        {
            crate::sometimes!(true, "fenced_coordinator_had_no_snapshot");
            (Seq::ZERO, Decisions::redacted())
        }
        Recovered::Failed { reason, .. } => {
            return Err(AskError::Quarantined { entity: id.clone(), reason: reason.into() });
        }
    };
    let (erased, has_traces) = mentions(id, &decisions, erased);
    // The state is ahead of the events if an earlier attempt has saved only its snapshot.
    if erased.is_empty() && seq == head.last_seq {
        return if has_traces { trim(service, kind, id).await } else { Ok(()) };
    }
    crate::sometimes!(true, "fenced_coordinator_redacted");
    // A purge keeps the snapshots from `to` on, so it must follow those of all earlier attempts.
    let to = newest_snapshot(service, id).await?.max(head.last_seq).next();
    let state = write_state(&decisions.without(&erased));
    let state = state.and_then(|state| image_of(&state, &SystemState::default()));
    replace(service, kind, (id, to), state, || shared.journal.skip_to(id, to, epoch)).await
}

/// Returns the highest sequence number of an entity's snapshots. Every voter must respond.
async fn newest_snapshot(service: &Erasures, id: &EntityId) -> Result<Seq, AskError> {
    let (shared, shard) = (&service.shared, service.shared.map.of(id));
    let failed = |cause: &dyn Display| {
        AskError::unavailable(shard, format!("cannot find the newest snapshot of {id}: {cause}"))
    };
    let local = shared.snapshots.load(id, Criteria::ALL).await.map_err(|error| failed(&error))?;
    let mut newest = local.map_or(Seq::ZERO, |snapshot| snapshot.seq);
    while let Some(replicator) = &shared.replicator {
        match replicator.fetch(shard, id, newest.next(), 1).await {
            Fetched::Found(snapshot) => newest = snapshot.seq,
            Fetched::Nothing => break,
            Fetched::Unknown => return Err(failed(&"a voter did not respond")),
        }
    }
    Ok(newest)
}

/// Replaces all events and snapshots of an entity with one snapshot of its committed state, unless
/// that was already done.
async fn trim(
    service: &Erasures,
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
) -> Result<(), AskError> {
    let shared = &service.shared;
    let shard = shared.map.of(id);
    let epoch = service.epoch(shard)?;
    let trimmed = service.register(shard).await?.trimmed_to(id);
    let head = shared.journal.head(id).await.map_err(AskError::journal)?;
    if head.last_seq <= trimmed.min(head.deleted_to) {
        return Ok(());
    }
    let (to, state) = {
        let core = detached::complete(kind, id).await?;
        (core.seq(), core.state().encode().and_then(|state| image_of(&state, core.meta())))
    };
    replace(service, kind, (id, to), state, || shared.journal.delete_to(id, to, epoch)).await
}

fn image_of(state: &[u8], meta: &SystemState) -> Result<Bytes, String> {
    // These entities have no request ids and no schema changes.
    image::encode(None, state, &[], meta)
}

/// Saves a snapshot, deletes the events that precede it, and has the nodes purge them.
async fn replace<T, F: Future<Output = Result<T, JournalError>>>(
    service: &Erasures,
    kind: &Arc<EntityRegistry>,
    (id, to): (&EntityId, Seq),
    state: Result<Bytes, String>,
    delete: impl FnOnce() -> F,
) -> Result<(), AskError> {
    let shared = &service.shared;
    let shard = shared.map.of(id);
    let failed = |cause: String| {
        AskError::unavailable(shard, format!("cannot save a snapshot of {id}: {cause}"))
    };
    let state = state.map_err(failed)?;
    let timestamp = shared.env.clock.now();
    let schema_version = kind.settings().state_version;
    let snapshot = Snapshot { entity: id.clone(), seq: to, timestamp, schema_version, state };
    let saved = shared.snapshots.save(vec![snapshot.clone()], Retention::newest(1)).await;
    let saved = saved.map_err(|error| failed(error.to_string()))?.pop();
    let _sharing = match shared.replicator.as_ref().zip(saved) {
        Some((replicator, saved)) => {
            let shared = replicator.share(shard, snapshot, 1, saved).await;
            Some(shared.ok_or_else(|| failed("it did not reach a quorum".to_owned()))?)
        }
        None => None,
    };
    delete().await.map_err(AskError::journal)?;
    let trimmed = Step::Trimmed { entity: id.clone(), to }.to_event().map_err(AskError::Codec)?;
    service.append(shard, vec![trimmed]).await
}
