//! Removing erased entities from the framework's own entities: wakeup indexes name them, and
//! transaction coordinators also keep their replies.
//!
//! Such an entity first forgets them with an ordinary event. It is then *trimmed*: a snapshot
//! replaces all of its events, and the register tells the nodes to purge those and the older
//! snapshots. Every step can be repeated after a failure.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, Seq, ShardId};
use duractor_snapshot::{Retention, Snapshot};
use tokio::time::Instant;

use super::{
    register::Step,
    service::{Digests, Erasures},
    wire::Response,
};
use crate::{
    entity::{
        error::AskError,
        state_machine::{image, window::DedupWindow},
        txn_coordinator::{COORDINATOR, Coordinator, REDACTED, Redact, shared::is_shared},
    },
    runtime::{
        actor::detached,
        dispatch,
        mailbox::EntityRegistry,
        wakeups::{forget_erased, wakeup_index_of},
    },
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
    let participants: Vec<_> = {
        let core = detached::complete(kind, id).await?;
        core.state().typed::<Coordinator>().participants().cloned().collect()
    };
    // The events of a shared coordinator also name participants that its state has forgotten.
    let has_traces = is_shared(id) || participants.iter().any(|entity| entity.kind() == REDACTED);
    let erased: Vec<_> = participants.into_iter().filter(|it| erased.contains(it)).collect();
    if !erased.is_empty() {
        let tries = (true, deadline(COMMAND_TIMEOUT));
        dispatch::ask(&service.shared, id, &Redact { erased }, tries).await?;
    } else if !has_traces {
        return Ok(());
    }
    trim(service, kind, id).await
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
    let failed = |cause: String| {
        AskError::unavailable(shard, format!("cannot save a snapshot of {id}: {cause}"))
    };
    let (to, state) = {
        // These entities have no request ids and no schema changes.
        let core = detached::complete(kind, id).await?;
        let state = core.state().encode().map_err(failed)?;
        let image = image::encode(None, &state, &DedupWindow::default(), core.meta());
        (core.seq(), image.map_err(failed)?)
    };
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
    shared.journal.delete_to(id, to, epoch).await.map_err(AskError::journal)?;
    let trimmed = Step::Trimmed { entity: id.clone(), to }.to_event().map_err(AskError::Codec)?;
    service.append(shard, vec![trimmed]).await
}
