//! What a node's services need from a shard split.

use std::sync::Arc;

use duractor_journal::{EntityId, InvalidId, ShardId, ShardMap};
use futures_util::future::BoxFuture;

use crate::runtime::node_context::NodeContext;

/// A function that returns why a shard cannot be split now, if that is so.
type Guard = fn(&NodeContext, ShardId) -> BoxFuture<'_, Result<(), String>>;

/// A function that returns the entities that work only in the shard that they describe.
type Pinned = fn(ShardId, &ShardMap) -> Result<Vec<EntityId>, InvalidId>;

/// The services' conditions for a split.
#[derive(Default, Clone)]
pub(crate) struct SplitRules {
    pub(crate) guards: Vec<Guard>,
    pub(crate) pinned: Vec<Pinned>,
}

impl SplitRules {
    /// Returns the entities that must stay in a shard when it is split, or why it cannot be split
    /// now.
    pub(crate) async fn check(
        self,
        shared: Arc<NodeContext>,
        shard: ShardId,
    ) -> Result<Vec<EntityId>, String> {
        for guard in self.guards {
            guard(&shared, shard).await?;
        }
        let map = shared.map.get();
        let mut all = Vec::new();
        for pinned in self.pinned {
            all.extend(pinned(shard, &map).map_err(|error| error.to_string())?);
        }
        Ok(all)
    }
}
