//! Writing imported lines on their shard's owner, and scheduling the work that they leave pending.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{EntityId, JournalError, Seq, ShardId, Term, erasure::is_erased};
use duractor_snapshot::{Retention, Saved, Snapshot};
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::join_all, stream};
use tokio::{
    sync::{Mutex, oneshot},
    time::timeout,
};

use super::{
    Transfers,
    plan::{self, Plan},
    prepare::check_kind,
    report::ImportReport,
    wire::Stream,
};
use crate::{
    BoxError,
    entity::{
        error::AskError,
        state_machine::image,
        system_state::{
            SystemState,
            imported::{IMPORT_KEY, creates_work},
            is_reserved,
        },
    },
    runtime::{
        imported_work,
        mailbox::Suspension,
        node_context::{NodeContext, OwnershipGuard},
    },
    services::{inspect::system_state, query::gaps},
};

/// How long an entity has to finish the commands in flight.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of a shard's snapshots that are replicated concurrently. A node drops snapshots that
/// do not fit its queue, which all shards share.
const SNAPSHOTS_AT_ONCE: usize = 4;
/// The number of entities whose pending work is scheduled concurrently.
const WAKEUPS_AT_ONCE: usize = 64;

fn failed(shared: &NodeContext, shard: ShardId, error: JournalError) -> AskError {
    shared.on_journal_error(&error);
    match error {
        // Make the caller retry.
        JournalError::StaleEpoch { .. } | JournalError::Busy { .. } => {
            AskError::unavailable(shard, error)
        }
        error => AskError::journal(error),
    }
}

/// Checks that this node may write the streams. Both a check and a write start with this.
fn admit(shared: &NodeContext, shard: ShardId, streams: &[Stream]) -> Result<(), AskError> {
    shared.admission.check_active(shard)?;
    for Stream { entity, .. } in streams {
        // The caller's node may have other settings.
        shared.registry(entity.kind()).map_or(Ok(()), |kind| check_kind(&kind, entity))?;
        if shared.map.of(entity) != shard {
            return Err(AskError::unavailable(shard, "it was split during the import"));
        }
    }
    Ok(())
}

/// Reports what a write would do, and fails if it would.
pub(super) async fn check(
    shared: &NodeContext,
    shard: ShardId,
    streams: Vec<Stream>,
) -> Result<ImportReport, AskError> {
    admit(shared, shard, &streams)?;
    let report = plan::all(shared, streams, true).await?.report;
    let is_full = shared.journal.shortage(shard).is_some_and(|it| it.is_disk_full());
    if is_full && report.events + report.snapshots > 0 {
        return Err(AskError::unavailable(shard, "its owner's disk is full"));
    }
    Ok(report)
}

/// Writes the lines that are new, unless any line conflicts.
///
/// The entities are suspended from the comparison until the commit, so no command can write in
/// between. The epoch keeps other owners out.
pub(super) async fn write(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    streams: Vec<Stream>,
) -> Result<ImportReport, AskError> {
    let owned = shared.shard(shard).ok_or(AskError::ShuttingDown)?;
    let transfers = shared.state::<Transfers>();
    let importing = transfers.importing.get_or_grow(shard, || shard.0 + 1, |_| Mutex::default());
    // Two imports could each suspend an entity that the other waits for.
    let _turn = importing.ok_or(AskError::ShuttingDown)?.lock().await;
    let epoch = owned.hold.epoch().ok_or(AskError::NotOwner { shard, leader: None })?;
    admit(shared, shard, &streams)?;
    let import = match streams.iter().any(Stream::may_have_work) {
        true => imported_work::check(shared, None).await?.next,
        false => 0,
    };
    let suspending: Vec<_> = streams.iter().map(|it| suspend(shared, shard, it).boxed()).collect();
    let _suspended = join_all(suspending).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let Plan { mut snapshots, mut records, report } = plan::all(shared, streams, false).await?;
    if !report.bad_lines.is_empty() {
        return Ok(ImportReport { bad_lines: report.bad_lines, ..ImportReport::default() });
    }
    for record in records.iter_mut().filter(|it| creates_work(&it.event.name)) {
        record.event.metadata.insert(IMPORT_KEY.into(), import.to_string());
    }
    for (Snapshot { entity, state, .. }, _) in &mut snapshots {
        let failed = |reason| AskError::unavailable(shard, format!("{entity}: {reason}"));
        *state = with_import(state, import).map_err(failed)?;
    }
    let _handoff_waits = OwnershipGuard::enter(shared, shard);
    if !owned.hold.is_held(epoch) {
        return Err(AskError::NotOwner { shard, leader: None });
    }
    // Older snapshots stay until the entity's next one, because they are needed if this fails.
    install(shared, (shard, epoch), snapshots, 0).await?;
    if !records.is_empty() {
        let imported = shared.feeds.import(&*shared.journal, records, epoch).await;
        imported.map_err(|error| failed(shared, shard, error))?;
    }
    transfers.imported.fetch_add(report.events, Relaxed);
    Ok(report)
}

/// Returns a snapshot whose pending work belongs to an import.
fn with_import(snapshot: &Bytes, import: u64) -> Result<Bytes, BoxError> {
    let image::Parts { system, state, .. } = image::split(image::generation(snapshot).1)?;
    // An image ends with the system state and the state.
    let replaced = postcard::to_allocvec(&system)?.len() + state.len();
    let mut system = SystemState::unpack(system)?;
    system.set_import(import);
    if system.pending_import().is_none() {
        return Ok(snapshot.clone());
    }
    let start = &snapshot[..snapshot.len() - replaced];
    Ok([start, &postcard::to_allocvec(&system.pack()?)?, state].concat().into())
}

/// Waits for the import that is writing to a shard, if there is one.
pub(crate) async fn await_import(shared: &NodeContext, shard: ShardId) {
    if let Some(importing) = shared.state::<Transfers>().importing.get(shard) {
        drop(importing.lock().await);
    }
}

/// Suspends a stream's entity, unless it has all of the stream's sequence numbers.
async fn suspend(
    shared: &NodeContext,
    shard: ShardId,
    Stream { entity, entries, .. }: &Stream,
) -> Result<Option<Suspension>, AskError> {
    // Nothing runs an entity whose kind is not registered here.
    let Some(kind) = shared.registry(entity.kind()) else { return Ok(None) };
    if kind.find(entity).is_some() {
        let head = shared.journal.head(entity).await.map_err(AskError::journal)?;
        if entries.last().is_none_or(|last| last.item.seq <= head.last_seq) {
            return Ok(None);
        }
    }
    let suspended = timeout(SUSPEND_TIMEOUT, kind.suspend(entity)).await;
    let busy = |_| AskError::unavailable(shard, format!("{entity} is busy or locked"));
    suspended.map(Some).map_err(busy)
}

/// Saves snapshots on a quorum, and then moves their entities' streams past the deleted events.
/// Each entity keeps its newest `keep` snapshots, or all if that is 0.
pub(crate) async fn install(
    shared: &Arc<NodeContext>,
    owner: (ShardId, Term),
    snapshots: Vec<(Snapshot, Seq)>,
    keep: usize,
) -> Result<(), AskError> {
    if snapshots.is_empty() {
        return Ok(());
    }
    record_gaps(shared, owner.0, &snapshots).await?;
    let images = snapshots.iter().map(|(snapshot, _)| snapshot.clone()).collect();
    let saved = shared.snapshots.save(images, Retention::newest(keep)).await;
    saved.map_err(|error| {
        AskError::unavailable(owner.0, format!("cannot save a snapshot: {error}"))
    })?;
    let skips: Vec<_> =
        snapshots.into_iter().map(|it| skip_to(shared, owner, it, keep).boxed()).collect();
    let at_once = if shared.replicator.is_some() { SNAPSHOTS_AT_ONCE } else { skips.len() };
    let results: Vec<_> = stream::iter(skips).buffered(at_once).boxed().collect().await;
    results.into_iter().collect()
}

/// Records the kinds in which a snapshot stands in for events that no reader has received.
async fn record_gaps(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    snapshots: &[(Snapshot, Seq)],
) -> Result<(), AskError> {
    let mut recorded = Vec::new();
    for (Snapshot { entity, state, .. }, to) in snapshots {
        let kind = entity.kind();
        // Readers need no event that a later state or deletion supersedes.
        let is_superseded = || {
            let parts = image::split(image::generation(state).1).ok();
            let system = parts.and_then(|it| SystemState::unpack(it.system).ok());
            system.and_then(|it| it.obsolete_to()) >= Some(*to)
                || shared.registry(kind).is_some_and(|it| it.rules.entity.is_whole_state())
        };
        if is_reserved(kind) || recorded.contains(&kind) || is_superseded() {
            continue;
        }
        if shared.journal.head_from(entity, Seq::MAX).await.map_err(AskError::journal)?.last_seq
            < *to
        {
            gaps::record_skip(shared, kind, shard).await?;
            recorded.push(kind);
        }
    }
    Ok(())
}

async fn skip_to(
    shared: &NodeContext,
    (shard, epoch): (ShardId, Term),
    (snapshot, to): (Snapshot, Seq),
    keep: usize,
) -> Result<(), AskError> {
    let (entity, seq) = (snapshot.entity.clone(), snapshot.seq);
    if !shared.shard(shard).is_some_and(|owned| owned.hold.is_held(epoch)) {
        return Err(AskError::NotOwner { shard, leader: None });
    }
    let _replicated = match &shared.replicator {
        None => None,
        Some(replicator) => {
            let replicated = replicator.share(shard, snapshot, keep, Saved { oldest: seq }).await;
            let reason = || format!("the snapshot of {entity} did not reach a quorum");
            Some(replicated.ok_or_else(|| AskError::unavailable(shard, reason()))?)
        }
    };
    let skipped = shared.journal.skip_to(&entity, to, epoch).await;
    shared.feeds.written(&entity, None);
    skipped.map_err(|error| failed(shared, shard, error))
}

/// Adds the entities that have pending deliveries, reminders or transactions to the wakeup index,
/// and records that their work is paused.
pub(super) async fn wake(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    entities: Vec<EntityId>,
) -> Result<ImportReport, AskError> {
    let entries: Vec<_> = entities.into_iter().map(|it| enter(shared, shard, it).boxed()).collect();
    let imports: Vec<_> =
        stream::iter(entries).buffered(WAKEUPS_AT_ONCE).try_collect().boxed().await?;
    let mut report = ImportReport::default();
    if let Some(newest) = imports.iter().flatten().max().copied() {
        let next = imported_work::check(shared, Some(newest)).await?.next;
        report.paused = imports.iter().flatten().filter(|import| **import >= next).count() as u64;
    }
    Ok(report)
}

/// Returns the import that has brought the entity's pending work.
async fn enter(
    shared: &NodeContext,
    shard: ShardId,
    entity: EntityId,
) -> Result<Option<u64>, AskError> {
    if is_erased(&*shared.journal, &entity).await.map_err(AskError::journal)? {
        return Ok(None);
    }
    let work = system_state(shared, &entity).await.map(|it| (it.due(), it.pending_import()));
    let (due, import) =
        work.map_err(|reason| AskError::unavailable(shard, format!("{entity}: {reason}")))?;
    let (Some(due), Some(wakeups)) = (due, shared.wakeups()) else { return Ok(None) };
    let (sender, entered) = oneshot::channel();
    wakeups.enter(&entity, shard, Some(due), false, Box::new(|result| drop(sender.send(result))));
    entered.await.unwrap_or(Err(AskError::ShuttingDown)).map(|()| import)
}
