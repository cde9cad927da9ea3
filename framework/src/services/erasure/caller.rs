//! The caller's side of erasure.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId, erasure::Erasure};
use futures_util::future::{BoxFuture, join_all};

use super::{
    expiry::with_backups,
    model::{EraseError, ErasureStatus},
    wire::{AskErasure, Request, Response},
};
use crate::{
    codec::json::Json,
    entity::{error::AskError, event_sourced::EventSourced},
    runtime::{dispatch, entity_ref::EntityRef, node_context::NodeContext, wakeups::shard_address},
    services::inspect::{Gap, Listed},
    support::task::deadline,
};

const READ_TIMEOUT: Duration = Duration::from_secs(3);
const ERASE_TIMEOUT: Duration = Duration::from_secs(15);

impl<E: EventSourced> EntityRef<E> {
    /// Erases the entity. See [`Node::erase`](crate::Node::erase).
    ///
    /// # Errors
    ///
    /// The same as for `Node::erase`.
    pub async fn erase(&self) -> Result<ErasureStatus, EraseError> {
        erase(&self.kind.shared, &self.id, false).await
    }
}

/// Sends a request to a shard's owner. Every request can be repeated. It fails if the shard is split
/// meanwhile, because no owner would accept it.
pub(super) async fn ask(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    request: Request,
    timeout: Duration,
) -> Result<Response, AskError> {
    let map = shared.map.get();
    let index = shard_address(&duractor_journal::Tenant::DEFAULT, shard, &map)?;
    let command = AskErasure { request: Json(request) };
    let tries = (true, deadline(timeout));
    let asked = dispatch::ask(shared, &index, &command, tries);
    let reply = shared.map.unless_split(shard, &map, asked).await;
    Ok(reply.ok_or_else(|| AskError::unavailable(shard, "it was split"))??.0)
}

pub(super) fn unexpected(shard: ShardId, response: Response) -> AskError {
    let reason = match response {
        Response::Unsupported(reason) => reason,
        _ => "its owner sent an unexpected response".to_owned(),
    };
    AskError::Unavailable { shard, reason }
}

/// Sends a request that changes nothing, so that its outcome cannot be unknown.
async fn read(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    request: Request,
) -> Result<Response, AskError> {
    ask(shared, shard, request, READ_TIMEOUT).await.map_err(|error| match error {
        AskError::Timeout { .. } | AskError::Lost { .. } | AskError::OutcomeUnknown { .. } => {
            AskError::unavailable(shard, "its owner did not reply")
        }
        error => error,
    })
}

pub(crate) fn erase<'a>(
    shared: &'a Arc<NodeContext>,
    entity: &EntityId,
    force: bool,
) -> BoxFuture<'a, Result<ErasureStatus, EraseError>> {
    let entity = entity.clone();
    Box::pin(async move {
        let request = Request::Erase { entity: entity.clone(), force };
        match ask_about(shared, &entity, |shard| ask(shared, shard, request.clone(), ERASE_TIMEOUT))
            .await?
        {
            Response::Status(status) => Ok(with_backups(shared, status).await),
            Response::NotFound => Err(EraseError::NotFound { entity }),
            Response::Deliveries(count) => Err(EraseError::PendingDeliveries { entity, count }),
            Response::Locked => Err(EraseError::Locked { entity }),
            Response::Unsupported(reason) => Err(EraseError::Unsupported { reason }),
            other => Err(unexpected(shared.map.of(&entity), other).into()),
        }
    })
}

/// Sends a request to an entity's shard, and again if that shard is split meanwhile.
async fn ask_about<F: Future>(
    shared: &NodeContext,
    entity: &EntityId,
    ask: impl Fn(ShardId) -> F,
) -> F::Output {
    loop {
        let map = shared.map.get();
        if let Some(response) =
            shared.map.unless_split(map.of(entity), &map, ask(map.of(entity))).await
        {
            return response;
        }
    }
}

pub(crate) async fn status(
    shared: &Arc<NodeContext>,
    entity: &EntityId,
) -> Result<Option<ErasureStatus>, AskError> {
    let Erasure { shard, digest } = Erasure::of(entity, &shared.map);
    match ask_about(shared, entity, |shard| read(shared, shard, Request::Status { digest })).await?
    {
        Response::Status(status) => Ok(Some(with_backups(shared, status).await)),
        Response::NotFound | Response::Unsupported(_) => Ok(None),
        other => Err(unexpected(shard, other)),
    }
}

pub(crate) async fn pending(shared: &Arc<NodeContext>, limit: usize) -> Listed<ErasureStatus> {
    let shards = || (0..shared.journal.shards()).map(ShardId);
    let responses = join_all(shards().map(|shard| read(shared, shard, Request::Pending { limit })));
    let mut listed = Listed { items: Vec::new(), total: 0, gaps: Vec::new() };
    for (shard, response) in shards().zip(responses.await) {
        match response {
            Ok(Response::Pending { oldest, total }) => {
                listed.items.extend(oldest);
                listed.total += total;
            }
            Ok(_) => {}
            Err(error) => listed.gaps.push(Gap { shard, reason: error.to_string() }),
        }
    }
    listed.items.sort_by_key(|status| (status.requested, status.erasure));
    listed.items.truncate(limit);
    listed
}
