//! Reading a shard's records for queries and projections.

use std::sync::Arc;

use duractor_journal::{
    Position, ShardId,
    follow::{Filter, Page},
};
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};

use crate::{entity::error::AskError, runtime::node_context::NodeContext};

/// Streams a shard's matching records after a position, like
/// [`Journal::follow`](duractor_journal::Journal::follow). The stream ends when the node stops.
pub(crate) fn pages(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    filter: Filter,
    after: Position,
) -> BoxStream<'static, Result<Page, AskError>> {
    shared.journal.follow(shard, filter, after).map_err(AskError::journal).boxed()
}
