//! Comparing a standby's entities with its source's by digest.
//!
//! A scan compares every entity while the source keeps writing. After each cut, the new events are
//! compared too, so a switchover has only those of the last cut left to compare.

use std::collections::BTreeMap;

use duractor::{
    EntityId, Seq,
    site::internal::SiteRuntime,
    storage::{Position, ShardId},
};
use duractor_journal::{EventRecord, Head, NewEvent, ReplayRange};
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use super::{
    context::{Context, LONG, MAX_BYTES, Verifier},
    error::{Result, SiteError, rejected, unavailable},
    inbox::Inbox,
    source,
    wire::{Digest, OwnerRequest, PeerRequest, ScanCursor, Scanned, encode},
};
use crate::capture::reader::{self, Task};

/// The number of entities that are listed at a time, and that are read concurrently.
const PAGE: usize = 1024;
const READS_AT_ONCE: usize = 8;

/// Advances the verification, if there is one. Returns whether its scan has more to do.
pub(super) async fn step(context: &Context, inbox: &Inbox<'_>) -> Result<bool> {
    let verifier = context.state().verifier.clone().filter(|it| it.status.mismatch.is_none());
    let Some(mut verifier) = verifier.filter(|_| inbox.is_at_cursor()) else { return Ok(false) };
    match advance(context, inbox, &mut verifier).await {
        Err(SiteError::Mismatch(mismatch)) => verifier.status.mismatch = Some(mismatch),
        advanced => advanced?,
    }
    Ok(!context.state().verifier.insert(verifier).status.is_complete)
}

/// Checks that everything up to the cursor is verified. With `is_final`, the source has stopped
/// writing, so no entity may be undecided.
pub(super) async fn require(context: &Context, inbox: &Inbox<'_>, is_final: bool) -> Result<()> {
    step(context, inbox).await?;
    let Verifier { status, undecided, .. } = context.state().verifier.clone().unwrap_or_default();
    let missing =
        undecided.first().filter(|_| is_final).map(|it| format!("{} lacks events", it.entity));
    match status.mismatch.or(missing) {
        Some(mismatch) => Err(SiteError::Mismatch(mismatch)),
        None if status.is_complete => Ok(()),
        None => Err(rejected("the verification is not complete")),
    }
}

async fn advance(context: &Context, inbox: &Inbox<'_>, verifier: &mut Verifier) -> Result<()> {
    let source = &inbox.progress.feed.source;
    let positions = &inbox.progress.feed.cursor.positions;
    verifier.undecided = compare(context, std::mem::take(&mut verifier.undecided)).await?;
    if let Some(since) = verifier.since.replace(positions.clone()).filter(|it| it != positions) {
        let mut tasks = Vec::new();
        while tasks.is_empty() || !tasks.iter().all(Task::is_done) {
            let request =
                PeerRequest::Changed { since: since.clone(), through: positions.clone(), tasks };
            let digests;
            (tasks, digests) = context.ask_site(source, request, LONG).await?;
            verifier.undecided.extend(compare(context, digests).await?);
        }
    }
    let began = Instant::now();
    while !verifier.status.is_complete && began.elapsed() < context.interval() {
        let from = verifier.scan.take().unwrap_or((ShardId(0), None));
        let request = PeerRequest::Scan { from, through: positions.clone() };
        let (digests, next): Scanned = context.ask_site(source, request, LONG).await?;
        verifier.status.entities += digests.len() as u64;
        verifier.undecided.extend(compare(context, digests).await?);
        (verifier.status.is_complete, verifier.scan) = (next.is_none(), next);
    }
    Ok(())
}

async fn compare(context: &Context, digests: Vec<Digest>) -> Result<Vec<Digest>> {
    let map = context.map();
    let mut shards = BTreeMap::<_, Vec<_>>::new();
    digests.into_iter().for_each(|it| shards.entry(map.of(&it.entity)).or_default().push(it));
    let requests =
        shards.into_iter().map(|(shard, it)| (shard, OwnerRequest::Compare(it))).collect();
    Ok(context.ask_owners::<Vec<Digest>>(&map, requests).await?.concat())
}

/// Compares entities on their owner. Returns those that lack events which may be after the cut.
pub(super) async fn compare_here(context: &Context, digests: Vec<Digest>) -> Result<Vec<Digest>> {
    all(digests.into_iter().map(|theirs| compare_one(context, theirs).boxed()).collect()).await
}

async fn compare_one(context: &Context, theirs: Digest) -> Result<Option<Digest>> {
    let entity = &theirs.entity;
    let head = context.node.journal().head(&theirs.entity).await?;
    if head == Head::ERASED {
        return Ok(None);
    }
    if let Some((first, last, _)) = theirs.events {
        let ours = digest(context, entity.clone(), first, Position::MAX).await?;
        // An erasure makes each site delete the events of transaction coordinators on its own.
        let differs = |ours: Digest| ours.deleted_to < first && ours.events != theirs.events;
        if head.last_seq != last || ours.is_some_and(differs) {
            return Err(SiteError::Mismatch(format!(
                "{entity} does not have the source's events {first} to {last}; its last event is {}",
                head.last_seq
            )));
        }
    }
    if head.deleted_to > Seq::ZERO {
        context.runtime.check_recovery(entity).await.map_err(|error| match error {
            duractor::AskError::Quarantined { .. } => SiteError::Mismatch(error.to_string()),
            error => error.into(),
        })?;
    }
    Ok((theirs.events.is_none() && head.last_seq < theirs.deleted_to).then_some(theirs))
}

/// Answers [`PeerRequest::Scan`].
pub(super) async fn scan(
    context: &Context,
    (shard, after): ScanCursor,
    mut through: Vec<Position>,
) -> Result<Scanned> {
    let map = context.map();
    // A split may have moved the rest of the shard.
    let shard =
        after.as_ref().filter(|it| SiteRuntime::is_shared(it)).map_or(shard, |it| map.of(it));
    map.inherit(&mut through);
    let through = through.get(usize::from(shard.0)).filter(|_| shard.0 < map.count());
    let request = OwnerRequest::Scan {
        after,
        through: *through.ok_or_else(|| unavailable(format!("{shard} is unknown")))?,
    };
    let reply = context.ask_owners(&map, vec![(shard, request)]).await?.pop();
    let (digests, after): (_, Option<EntityId>) = reply.unwrap_or_default();
    let next = if after.is_some() { Some(shard) } else { map.next(shard) };
    Ok((digests, next.map(|shard| (shard, after))))
}

pub(super) async fn scan_here(
    context: &Context,
    (shard, after): ScanCursor,
    through: Position,
) -> Result<(Vec<Digest>, Option<EntityId>)> {
    let listed = context.node.journal().entities(shard, after.as_ref(), PAGE).await?;
    let next = listed.get(PAGE - 1).cloned();
    let reads = listed.into_iter().map(|it| digest(context, it, Seq(1), through).boxed()).collect();
    Ok((all(reads).await?, next))
}

/// Answers [`PeerRequest::Changed`].
pub(super) async fn changed(
    context: &Context,
    [since, through]: [&[Position]; 2],
    mut tasks: Vec<Task>,
) -> Result<(Vec<Task>, Vec<Digest>)> {
    if tasks.is_empty() {
        tasks = Task::between(&context.map(), since, through);
    }
    let request = |task, max_bytes| OwnerRequest::Changed { task, max_bytes };
    let digests: Vec<Vec<Digest>> =
        source::advance(context, &mut tasks, MAX_BYTES, request).await?;
    Ok((tasks, digests.concat()))
}

pub(super) async fn changed_here(
    context: &Context,
    mut task: Task,
    max_bytes: usize,
) -> Result<(Task, Vec<Digest>)> {
    let (data, _) = reader::read(&context.node, std::slice::from_mut(&mut task), max_bytes).await?;
    let deleted = data.deletions.into_iter().map(|it| (it.entity, it.to));
    let first: BTreeMap<_, _> =
        deleted.chain(data.events.into_iter().rev().map(|it| (it.entity, it.seq))).collect();
    let read = |(entity, from)| digest(context, entity, from, task.through).boxed();
    let reads = first.into_iter().map(read).collect();
    Ok((task, all(reads).await?))
}

async fn all(reads: Vec<BoxFuture<'_, Result<Option<Digest>>>>) -> Result<Vec<Digest>> {
    let found: Vec<_> = stream::iter(reads).buffered(READS_AT_ONCE).try_collect().boxed().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Hashes an entity's events from a sequence number up to a position. Returns `None` if the entity
/// is erased or standbys do not copy it.
async fn digest(
    context: &Context,
    entity: EntityId,
    from: Seq,
    through: Position,
) -> Result<Option<Digest>> {
    if !context.runtime.is_copied(&entity) {
        return Ok(None);
    }
    let journal = context.node.journal();
    let mut hash = Xxh3::new();
    let mut range = None;
    let mut chunks = journal.replay(&entity, ReplayRange::from(from));
    while let Some(chunk) = chunks.try_next().await? {
        for EventRecord { seq, timestamp, request, event, .. } in
            chunk.iter().filter(|it| it.position <= through)
        {
            let NewEvent { name, schema_version, tags, metadata, payload } = event;
            let request = request.as_ref().map(|it| (&it.id, &it.reply));
            let fields = (seq, timestamp, request, name, schema_version, tags, metadata, payload);
            hash.update(&encode(&fields)?);
            range.get_or_insert((*seq, *seq)).1 = *seq;
        }
        // Reads from the page cache never yield.
        tokio::task::consume_budget().await;
    }
    let head = journal.head(&entity).await?;
    let events = range.map(|(first, last)| (first, last, hash.digest128()));
    Ok((head != Head::ERASED).then_some(Digest { entity, events, deleted_to: head.deleted_to }))
}
