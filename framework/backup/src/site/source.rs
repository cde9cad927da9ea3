//! Serving a site's changes. The source keeps no state about its standbys.

use std::time::Duration;

use bytes::Bytes;
use duractor::{
    site::{SiteRole, internal::SiteRuntime},
    storage::Position,
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{
    context::{Context, LEADER, MAX_BYTES, MIN_BYTES, term_of},
    error::{Result, diverged, rejected, unavailable},
    history::Cut,
    inbox::Inbox,
    wire::{Budget, Cursor, Frame, Origin, OwnerRequest, Packed, Pulled, Trailing},
};
use crate::{
    capture::reader::{self, Task},
    format::manifest::Receipt,
};

/// Takes a cut. Returns this site's positions, the primary's cut that they equal, and its age.
pub(super) async fn cut(context: &Context) -> Result<(Vec<Position>, Cut, Duration)> {
    let epoch = context.runtime.confirm(LEADER).await?;
    let (version, record) = context.record()?;
    let taken = match record.role {
        SiteRole::Primary | SiteRole::Paused => {
            let (mut cutter, began) = (context.cutter.lock().await, Instant::now());
            let probed = cutter.probe().await?;
            let point = cutter.cut(probed, began).await?;
            let lineage = term_of(&record)?.lineage.number;
            let positions = point.positions.clone();
            (point.positions, Cut { lineage, positions, time: point.time }, Duration::ZERO)
        }
        SiteRole::Standby => {
            let _turn = context.turn.lock().await;
            let inbox = Inbox::open(context).await?;
            let is_whole = inbox.progress.applied == inbox.progress.applying;
            let current = inbox.progress.current.clone().zip(inbox.time()).filter(|_| is_whole);
            let busy = || unavailable(format!("the site {} has no complete cut yet", record.name));
            let (cut, time) = current.ok_or_else(busy)?;
            (context.ends().await?, cut, context.now().since(time))
        }
        _ => return Err(rejected(format!("the site {} is fenced", record.name))),
    };
    if context.runtime.confirm(LEADER).await? != epoch || context.record()?.0 != version {
        return Err(unavailable("the leader or the role changed during a cut"));
    }
    Ok(taken)
}

/// Checks that this site's log continues what a reader has received. An old copy of the data
/// directories has the same identity, and its positions soon pass the reader's.
pub(super) async fn check_receipt(context: &Context, receipt: Option<Receipt>) -> Result<()> {
    match receipt.filter(|_| !planted!(FollowsRollback)) {
        Some(receipt) if !context.history.holds(receipt).await? => Err(diverged()),
        _ => Ok(()),
    }
}

/// Describes the changes of a reply, with a receipt if they begin a cut.
pub(super) async fn origin(
    context: &Context,
    cut: Option<&[Position]>,
) -> Result<Trailing<Origin>> {
    let is_encrypted = context.node.keyring().is_some()
        || context.settings().allow_plaintext
            && Inbox::open(context).await?.progress.feed.is_encrypted;
    // A site whose disk is full must still be able to hand over its data.
    let is_full = context.node.journal().shortage(LEADER).is_some_and(|it| it.is_disk_full());
    let mut receipt = None;
    if let Some(cut) = cut.filter(|_| !is_full) {
        receipt = Some(context.history.receipt(context.runtime.confirm(LEADER).await?, cut).await?);
    }
    Ok(Trailing(Some(Origin { is_encrypted, receipt })))
}

pub(super) async fn pull(
    context: &Context,
    (cursor, receipt): (Cursor, Option<Receipt>),
    mut tasks: Vec<Task>,
    budget: Budget,
) -> Result<Pulled> {
    let log = context.log()?;
    if cursor.log.is_some_and(|known| known != log) {
        return Err(diverged());
    }
    check_receipt(context, receipt).await?;
    let began = if tasks.is_empty() { Some(cut(context).await?) } else { None };
    if let Some((through, ..)) = &began {
        if through.len() < cursor.positions.len() {
            return Err(unavailable("a shard is being split"));
        }
        if through.iter().zip(&cursor.positions).any(|(now, known)| now < known) {
            if let Some(receipt) = receipt.filter(|_| !planted!(FollowsRollback)) {
                context.history.disown(context.runtime.confirm(LEADER).await?, receipt).await?;
            }
            return Err(diverged());
        }
        tasks = Task::between(&context.map(), &cursor.positions, through);
    }
    let (parts, compacted) = read(context, &mut tasks, budget.max_bytes).await?;
    let data = Packed::new(&parts, budget.compress);
    let frame = Frame { log, map: context.map(), compacted, data, completes: None };
    let origin = origin(context, began.as_ref().map(|(through, ..)| &through[..])).await?;
    Ok(Pulled { began, tasks, frame, shapes: context.runtime.shape_count().await?, origin })
}

/// Advances tasks. Returns the changes, and whether they are [compacted](Frame::compacted).
pub(super) async fn read(
    context: &Context,
    tasks: &mut Vec<Task>,
    max_bytes: usize,
) -> Result<(Vec<Bytes>, bool)> {
    let request = |task, max_bytes| OwnerRequest::Read { task, max_bytes };
    let parts: Vec<(Bytes, bool)> = advance(context, tasks, max_bytes, request).await?;
    let compacted = parts.iter().any(|(_, compacted)| *compacted);
    Ok((parts.into_iter().map(|(data, _)| data).collect(), compacted))
}

/// Has the shards' owners advance tasks by about `max_bytes` in total.
pub(super) async fn advance<T: DeserializeOwned>(
    context: &Context,
    tasks: &mut Vec<Task>,
    max_bytes: usize,
    request: fn(Task, usize) -> OwnerRequest,
) -> Result<Vec<T>> {
    let map = context.map();
    let max_bytes = max_bytes.clamp(MIN_BYTES, MAX_BYTES);
    Task::follow_splits(tasks, &map);
    let open: Vec<_> =
        tasks.iter_mut().filter(|it| !it.is_done()).take(max_bytes / MIN_BYTES).collect();
    let each = max_bytes / open.len().max(1);
    let requests = open.iter().map(|task| (task.shard, request(Task::clone(task), each))).collect();
    let mut parts = Vec::new();
    for ((advanced, part), task) in context.ask_owners(&map, requests).await?.into_iter().zip(open)
    {
        *task = advanced;
        parts.push(part);
    }
    Ok(parts)
}

/// Advances a task on its shard's owner.
pub(super) async fn read_here(
    context: &Context,
    mut task: Task,
    max_bytes: usize,
) -> Result<(Task, (Bytes, bool))> {
    let (mut data, _) =
        reader::read(&context.node, std::slice::from_mut(&mut task), max_bytes).await?;
    data.events.retain(SiteRuntime::is_needed);
    // The other framework entities with deletions are the wakeup indexes.
    data.deletions.retain(|it| {
        context.runtime.is_copied(&it.entity)
            || task.compacted && !SiteRuntime::is_shared(&it.entity)
    });
    for snapshot in data.deletions.iter_mut().filter_map(|it| it.snapshot.as_mut()) {
        context.runtime.mark_outdated(snapshot);
    }
    let compacted = task.compacted && !data.deletions.is_empty()
        || !reader::erased_after(&*context.node.journal(), &task).await?.is_empty();
    Ok((task, (data.into_plain()?, compacted)))
}
