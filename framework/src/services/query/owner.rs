//! Answering a query on the owner of its shard.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, ReplayRange, ShardId,
    erasure::Erasure,
    follow::{Filter, Page},
};
use futures_util::{FutureExt, TryStreamExt};
use tokio::time::{timeout, timeout_at};

use super::{
    QueryCounters, gaps, live, states,
    wire::{Body, ClientRead, End, NodeRead, Reply, Request, StateImage, size},
};
use crate::{
    codec::command::{Command, encode_reply},
    entity::{
        error::AskError,
        system_state::{deletion::is_deletion, is_reserved},
    },
    runtime::{
        actor::past::{self, AsOf, NoState},
        history::skip_earlier_lives,
        node_context::NodeContext,
    },
    sharding::{ownership::ShardOwnership, router::InboundCommand},
    support::task::{begin, deadline},
};

/// How long a request for a page waits for a commit.
pub(super) const LONG_POLL: Duration = Duration::from_secs(2);
/// How long a page is extended once it has advanced. Without this, each commit that does not match
/// would cost a request.
const GATHER: Duration = Duration::from_millis(50);
/// The size at which a page is not extended further.
pub(super) const PAGE_BYTES: usize = 256 << 10;
/// How long the owner tries to rule out that a deletion concerns a query.
const GAP_SEARCH: Duration = Duration::from_millis(500);

/// Handles a query for a shard that this node owns.
pub(crate) fn inbound(shared: Arc<NodeContext>, inbound: InboundCommand) {
    let InboundCommand { entity, command, version, payload, options, reply } = inbound;
    let answer = async move {
        // Both commands have the same fields.
        let request = NodeRead::decode(version, &payload).map_err(AskError::Codec)?.request.0;
        let shard = shared.map.of(&entity);
        let is_client = command != NodeRead::NAME;
        let until = options.deadline.unwrap_or_else(|| deadline(2 * LONG_POLL));
        let answer = tokio::select! {
            biased;
            () = shared.status.closing() => Err(AskError::ShuttingDown),
            answer = timeout_at(until, answer(&shared, shard, request, is_client)) => {
                answer.unwrap_or(Err(AskError::Timeout { entity }))
            }
        };
        let encode = if is_client { encode_reply::<ClientRead> } else { encode_reply::<NodeRead> };
        encode(&answer?).map_err(AskError::Codec)
    };
    // The first step reads the shard's end, before any command that arrives later can commit.
    begin(async move { reply.send(answer.await) }.boxed());
}

async fn answer(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    request: Request,
    is_client: bool,
) -> Result<Reply, AskError> {
    let hold = &shared.shard(shard).ok_or(AskError::ShuttingDown)?.hold;
    if let Request::History { entity, .. } | Request::State { entity, .. } = &request
        && (shared.map.of(entity) != shard || (is_client && is_reserved(entity.kind())))
    {
        return Err(AskError::unknown_command(entity.kind(), "(query)"));
    }
    // Every replica's pages are valid, and `end` confirms for itself.
    if !matches!(request, Request::Page { .. } | Request::End) {
        shared.confirm(shard).await?;
    }
    shared.lineage.known(hold.settled_epoch().await?.epoch).await;
    let send = |page: Page| {
        shared.state::<QueryCounters>().sent.fetch_add(page.records.len() as u64, Relaxed);
        Body::from(page)
    };
    let body = match request {
        Request::End => Body::End(end(shared, hold).await?),
        Request::Page { filter, after, patience_ms, bytes } => {
            let patience = Duration::from_millis(patience_ms).min(LONG_POLL);
            let bytes = bytes.map_or(PAGE_BYTES, |it| it.clamp(1, PAGE_BYTES));
            send(page(shared, shard, (filter, after), (patience, bytes), is_client).await?)
        }
        Request::States { filter, after } => {
            send(states::page(shared, shard, filter, after).await?)
        }
        Request::Superseded { filter, end } => {
            Body::Extended(states::superseded(shared, shard, filter, end).await?)
        }
        Request::History { entity, mut from, skips_earlier_lives } => {
            if skips_earlier_lives {
                from = skip_earlier_lives(shared, &entity, from).await?;
            }
            let chunk = shared.journal.replay(&entity, ReplayRange::from(from)).try_next().await;
            let mut records = chunk.map_err(AskError::journal)?.unwrap_or_default();
            // A history needs only the request id of a system event.
            for record in records.iter_mut().filter(|it| is_reserved(&it.event.name)) {
                record.event = NewEvent::new("duractor.system", 1, Bytes::new());
            }
            send(Page { records, through: Position::ZERO })
        }
        Request::State { entity, point } => Body::State(state(shared, &entity, point).await?),
        Request::Gap { filter, after } => Body::Gap(has_gap(shared, shard, filter, after).await?),
    };
    Ok(Reply { lineage: shared.current_lineage().number(), body })
}

async fn end(shared: &NodeContext, hold: &ShardOwnership) -> Result<End, AskError> {
    let (shard, epoch) = (hold.shard(), hold.epoch());
    let first = shared.journal.end(shard).await.map_err(AskError::journal)?;
    shared.confirm(shard).await?;
    let committed = shared.journal.end(shard).await.map_err(AskError::journal)?;
    let was_owner = epoch.is_some_and(|epoch| hold.is_held(epoch));
    Ok(End { acknowledged: if was_owner { first } else { committed }, committed })
}

async fn has_gap(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    mut filter: Filter,
    after: Position,
) -> Result<bool, AskError> {
    let all = shared.all_kinds().ok_or(AskError::ShuttingDown)?;
    let mut kinds: Vec<_> = all.iter().map(|it| it.name()).filter(|it| !is_reserved(it)).collect();
    kinds.retain(|kind| filter.kinds.is_empty() || filter.kinds.iter().any(|it| it == kind));
    filter.kinds = gaps::deleting_after(shared, &kinds, shard, after).await?;
    match timeout(GAP_SEARCH, gaps::find_entity(&*shared.journal, &filter, shard, after)).await {
        Ok(found) => Ok(found.map_err(AskError::journal)?.is_some()),
        Err(_) => Ok(true),
    }
}

/// Reads a page, waiting for a commit if there is nothing after `after`. With `patience`, it waits
/// at least that long for one that matches.
async fn page(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    (filter, after): (Filter, Position),
    (patience, max_bytes): (Duration, usize),
    is_client: bool,
) -> Result<Page, AskError> {
    let is_visible = |record: &EventRecord| {
        !is_client
            // A store's cache needs these. They name the entity only by its digest.
            || Erasure::recorded_by(record, 1).is_some()
            || !is_reserved(record.entity.kind())
                && (!is_reserved(&record.event.name) || is_deletion(record))
    };
    let end = shared.journal.end(shard).await.map_err(AskError::journal)?;
    let mut pages = live::follow(shared, shard, (filter, after), patience);
    let mut page = Page { records: Vec::new(), through: after };
    let mut bytes = 0;
    let mut until = deadline(if after < end { Duration::MAX } else { LONG_POLL });
    let patient_until = deadline(patience);
    while let Ok(next) = timeout_at(until, pages.try_next()).await {
        let mut next = next.map_err(AskError::journal)?.ok_or(AskError::ShuttingDown)?;
        next.records.retain(is_visible);
        bytes += next.records.iter().map(size).sum::<usize>();
        page.records.append(&mut next.records);
        page.through = next.through;
        let waits = bytes == 0 && !patience.is_zero();
        if bytes >= max_bytes || (!waits && page.through >= end && (after < end || bytes > 0)) {
            break;
        }
        until = until.min(if waits { patient_until } else { deadline(GATHER) });
    }
    // The replica may have been dropped during the read.
    match shared.journal.has_replica(shard) {
        true => Ok(page),
        false => Err(AskError::NotOwner { shard, leader: None }),
    }
}

async fn state(
    shared: &NodeContext,
    entity: &EntityId,
    point: AsOf,
) -> Result<Result<StateImage, NoState>, AskError> {
    let Some(kind) = shared.registry(entity.kind()) else {
        let reason = format!("the kind {:?} is not registered on its owner", entity.kind());
        return Ok(Err(NoState::Unreadable(reason)));
    };
    let version = kind.settings().state_version;
    Ok(past::recover(&kind, entity, point).await?.and_then(|core| {
        let image = core.bare_image(&kind.rules).map_err(NoState::Unreadable)?;
        let (revision, is_deleted) = (core.seq(), core.is_deleted());
        Ok(StateImage { revision, is_deleted, version, image })
    }))
}
