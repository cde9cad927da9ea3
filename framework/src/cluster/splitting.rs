//! Splitting shards, and asking which ones to split.

use duractor_journal::{ShardId, ShardMap, wait::Boxed};
use tokio::time::{sleep, timeout};

use super::{
    controller::split::size_of,
    handle::Cluster,
    model::error::ClusterError,
    planner::split_advice::{SplitAdvice, advise},
    protocol::wire::Operation,
};

impl Cluster {
    /// Splits a shard while it serves commands, and returns the new shard. Can be called on any
    /// node. A split cannot be undone.
    ///
    /// The new shard gets half of the keys and starts on the same nodes, without copying data.
    /// Rebalancing may move it afterwards. Commands to both halves wait briefly, and the shard's
    /// singletons restart. The split waits for the shard's incomplete erasures.
    ///
    /// # Errors
    ///
    /// Nothing has been done after these errors:
    ///
    /// - [`UnknownShard`](super::RejectReason::UnknownShard) if the shard does not exist.
    /// - [`CannotSplit`](super::RejectReason::CannotSplit) if a limit on the number or size of
    ///   shards is reached.
    ///
    /// After [`ClusterError::TimedOut`], the split may continue. Check
    /// [`shard_map`](Self::shard_map) before you repeat the call, which would split the shard again
    /// if it has completed.
    pub async fn split(&self, shard: ShardId, reason: &str) -> Result<ShardId, ClusterError> {
        Boxed::new(async move {
            let map = self.shared.groups.shard_map();
            let what = "splitting a shard";
            let before = map.get();
            let timed_out = |why: &str| {
                let last = format!(
                    "{why}; the split may continue, and repeating it after it has completed splits \
                     the shard again"
                );
                self.timed_out(what, last)
            };
            let operation = Operation::Split { shard, depth: before.depth(shard) };
            match self.operate(what, operation, reason).await {
                Err(ClusterError::TimedOut { last, .. }) => return Err(timed_out(&last)),
                started => started?,
            }
            let child = async {
                map.until_split(shard, &before).await;
                let child =
                    map.get().children(shard).map(|it| it.0).find(|it| it.0 >= before.count());
                while child.is_some_and(|child| self.state().shards <= child.0) {
                    sleep(super::controller::context::TICK / 4).await;
                }
                child
            };
            let child = timeout(self.shared.operation_timeout(), child).await.ok().flatten();
            child.ok_or_else(|| timed_out("the cluster's status says why it waits"))
        })
        .await
    }

    /// Returns the shard that is being split, as far as this node knows.
    #[must_use]
    pub fn splitting(&self) -> Option<ShardId> {
        *self.shared.splitting.lock()
    }

    /// Returns the mapping from entities to shards, as far as this node knows.
    #[must_use]
    pub fn shard_map(&self) -> ShardMap {
        self.shared.groups.shard_map().get()
    }

    /// Returns the shards that are worth [splitting](Self::split). Ask again afterwards, because a
    /// half may still be too large.
    #[must_use]
    pub fn split_advice(&self) -> Vec<SplitAdvice> {
        let state = self.state();
        let balance = self.shared.overview().unwrap_or_default();
        if state.has_shared_storage() && !self.shared.groups.can_split() {
            return Vec::new();
        }
        let size = size_of(&self.shared, &state, state.placed_nodes().len());
        advise(&self.shard_map(), size, &balance)
    }
}
