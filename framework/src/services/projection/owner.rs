//! Requests to a shard's owner about its log and its workers.

use std::{sync::Arc, time::Duration};

use duractor_journal::{Position, ShardId, ShardMap, Tenant, follow::Backlog};
use tokio::time::timeout;

use super::wire::{AskProjection, Request, Response};
use crate::{
    cluster::model::lineage::Lineage,
    codec::json::Json,
    entity::error::AskError,
    runtime::{
        dispatch,
        node_context::NodeContext,
        readers::{Reader, Readers},
        service::Inbound,
        wakeups::shard_address,
    },
    support::task::{deadline, until},
};

/// The timeout for a request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the owner holds a request to wait before it answers.
const LONG_POLL: Duration = Duration::from_millis(500);

pub(super) async fn ask(
    shared: &Arc<NodeContext>,
    (shard, map): (ShardId, &ShardMap),
    request: Request,
) -> Result<Response, AskError> {
    let index = shard_address(&Tenant::DEFAULT, shard, map)?;
    let command = AskProjection { request: Json(request) };
    let tries = (true, deadline(REQUEST_TIMEOUT));
    let response = dispatch::ask(shared, &index, &command, tries).await;
    Ok(response.map_err(|error| error.into_read(shard))?.0)
}

pub(super) fn unexpected(shard: ShardId) -> AskError {
    AskError::unavailable(shard, "its owner sent an unexpected response")
}

/// Returns a position after everything that a shard has committed, and the lineage.
pub(super) async fn end(
    shared: &Arc<NodeContext>,
    shard: ShardId,
) -> Result<(Position, Lineage), AskError> {
    loop {
        let map = shared.map.get();
        if let Some(end) = shared.map.unless_split(shard, &map, end_in(shared, (shard, &map))).await
        {
            return end;
        }
    }
}

/// Like [`end`], but fails if the shard was split after `map`.
pub(super) async fn end_in(
    shared: &Arc<NodeContext>,
    (shard, map): (ShardId, &ShardMap),
) -> Result<(Position, Lineage), AskError> {
    match ask(shared, (shard, map), Request::End).await? {
        Response::End { position, lineage } => Ok((position, lineage)),
        _ => Err(unexpected(shard)),
    }
}

/// Counts the records of a projection after a position.
pub(super) async fn backlog(
    shared: &Arc<NodeContext>,
    reader: &Reader,
    shard: ShardId,
    after: Position,
) -> Result<Backlog, AskError> {
    if shared.journal.has_replica(shard) {
        let backlog = shared.journal.backlog(shard, reader.filter.clone(), after);
        return backlog.await.map_err(AskError::journal);
    }
    let request = Request::Backlog { name: reader.name.to_owned(), version: reader.version, after };
    match ask(shared, (shard, &shared.map.get()), request).await? {
        Response::Backlog(backlog) => Ok(backlog),
        _ => Err(unexpected(shard)),
    }
}

/// Handles a request for a shard that this node owns.
pub(super) async fn inbound(inbound: Inbound<AskProjection>) -> Result<Json<Response>, AskError> {
    answer(&inbound.shared, inbound.shard, inbound.command.request.0).await.map(Json)
}

async fn answer(
    shared: &NodeContext,
    shard: ShardId,
    request: Request,
) -> Result<Response, AskError> {
    let readers = &shared.observed.readers;
    match request {
        Request::End => {
            shared.confirm(shard).await?;
            if let Some(epoch) = shared.shard(shard).and_then(|it| it.hold.epoch()) {
                shared.lineage.known(epoch).await;
            }
            let position = shared.journal.end(shard).await.map_err(AskError::journal)?;
            Ok(Response::End { position, lineage: shared.current_lineage() })
        }
        Request::Backlog { name, version, after } => {
            let reader = readers.versions(&name).into_iter().find(|it| it.version == version);
            let Some(reader) = reader else { return Ok(Response::Unknown) };
            let backlog = shared.journal.backlog(shard, reader.filter.clone(), after).await;
            Ok(Response::Backlog(backlog.map_err(AskError::journal)?))
        }
        Request::Wait { name, position, entity } => {
            if readers.versions(&name).first().is_none_or(|reader| reader.is_local) {
                return Ok(Response::Unknown);
            }
            Ok(wait_here(readers, &name, (shard, position), entity).await)
        }
    }
}

/// Waits briefly until this node's workers have made an entity's events up to a position visible.
pub(super) async fn wait_here(
    readers: &Readers,
    name: &str,
    (shard, position): (ShardId, Position),
    entity: u64,
) -> Response {
    let versions = readers.versions(name);
    let check = || {
        // An announced version can take over before the caller reads.
        let mut shown = readers.announced(name);
        if planted!(TokenIgnoresTakeover) {
            shown.clear();
        }
        shown.insert(readers.active(name));
        let obstacle = |version: u32| {
            let Some(reader) = versions.iter().find(|reader| reader.version == version) else {
                return Some(Response::Behind(None));
            };
            readers.read(reader, shard, |report| {
                if report.parked_entities.contains(&entity) {
                    Some(Response::Parked)
                } else {
                    let is_behind = report.reached < position || !report.has_started;
                    is_behind.then(|| Response::Behind(report.error.clone()))
                }
            })
        };
        shown.into_iter().find_map(obstacle).unwrap_or(Response::Reached)
    };
    let settled = || Some(check()).filter(|it| !matches!(it, Response::Behind(_)));
    timeout(LONG_POLL, until(&readers.progressed, settled)).await.unwrap_or_else(|_| check())
}
