//! Answering a query on the owner of its shard.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::ShardId;
use tokio::time::{Instant, sleep};

use super::{
    cut, read,
    wire::{Query, Transfer, decode, encode, malformed},
    write,
};
use crate::{
    entity::error::AskError,
    runtime::{node_context::NodeContext, service::Inbound},
};

/// The bytes of one entity's events after which a read ends.
const READ_BYTES: usize = 2 << 20;

/// Handles a query for a shard that this node owns. It runs to its end even if the caller has
/// stopped waiting, because entities must stay suspended while a write is in flight.
pub(super) async fn inbound(inbound: Inbound<Transfer>) -> Result<Bytes, AskError> {
    let (shared, query) = (&inbound.shared, decode(&inbound.command.query)?);
    // A confirmation could wait behind the hold, which itself fails on a deposed owner.
    if !matches!(query, Query::Hold | Query::Release(_)) {
        shared.confirm(inbound.shard).await?;
    }
    let is_export = matches!(
        query,
        Query::Scan { .. }
            | Query::ScanTenant { .. }
            | Query::Read { .. }
            | Query::ScanAt { .. }
            | Query::ReadAt { .. }
    );
    let began = Instant::now();
    let reply = answer(shared, inbound.shard, query).await?;
    let rest = is_export.then(|| shared.journal.rest_after(began.elapsed()));
    if let Some(rest) = rest.filter(|it| !it.is_zero()) {
        sleep(rest).await;
    }
    Ok(reply)
}

async fn answer(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    query: Query,
) -> Result<Bytes, AskError> {
    let report = match query {
        Query::Scan { filter, after } => {
            return encode(&read::scan(shared, shard, (&filter, &[]), None, after).await?);
        }
        Query::ScanTenant { filter, after, tenant } => {
            return encode(&read::scan(shared, shard, (&filter, &[]), Some(tenant), after).await?);
        }
        Query::Read { filter, entity, range } => {
            return encode(&read::piece(shared, (&filter, &[]), entity, range, READ_BYTES).await?);
        }
        Query::ScanAt { filter, after, tenant, cut } => {
            return encode(&read::scan(shared, shard, (&filter, &cut), tenant, after).await?);
        }
        Query::ReadAt { filter, entity, range, cut } => {
            return encode(&read::piece(shared, (&filter, &cut), entity, range, READ_BYTES).await?);
        }
        Query::WasCommitted { coordinator, prepared, cut } => {
            return encode(&read::was_committed(shared, coordinator, &prepared, &cut).await?);
        }
        Query::Mark => return encode(&cut::mark(shared, shard).await?),
        Query::Hold => return encode(&cut::hold(shared, shard)),
        Query::Release(hold) => return encode(&cut::release(shared, hold).await),
        Query::Check(streams) => write::check(shared, shard, streams).await?,
        Query::Write(streams) => write::write(shared, shard, streams).await?,
        Query::Wake(entities) => write::wake(shared, shard, entities).await?,
    };
    serde_json::to_vec(&report).map(Bytes::from).map_err(malformed)
}
