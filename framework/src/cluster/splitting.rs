//! Splitting shards, and advice on which ones to split.

use duractor_journal::{ShardId, ShardMap, wait::Boxed};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::{
    handle::Cluster, model::error::ClusterError, planner::balance_status::BalanceStatus,
    protocol::wire::Operation,
};

/// How many times more data than that of shard 0 a node should store.
const OWN_DATA_FACTOR: u64 = 10;

/// A shard that is worth splitting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SplitAdvice {
    /// The shard.
    pub shard: ShardId,
    /// Why it should be split.
    pub reason: SplitReason,
}

/// The reason to split a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SplitReason {
    /// The shard has more than one node's share of the keys, so some nodes lead nothing.
    #[error("it has more than one node's share of the keys")]
    Oversized,
    /// Shard 0, which every member stores, has more than a tenth of a node's share of the data.
    #[error("every node stores it, and it is large for a cluster of this size")]
    OnEveryNode,
    /// The shard gets far more commands than the others, and not because of a few entities.
    #[error("it gets far more commands than the other shards")]
    Hot,
}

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
    /// - [`OlderRelease`](super::RejectReason::OlderRelease) if a member cannot split shards.
    ///
    /// After [`ClusterError::TimedOut`], the split may continue. Check
    /// [`shard_map`](Self::shard_map) before you repeat the call, which would split the shard again
    /// if it has completed.
    pub async fn split(&self, shard: ShardId, reason: &str) -> Result<ShardId, ClusterError> {
        Boxed::new(async move {
            self.reject_first_release()?;
            let map = self.shared.groups.shard_map();
            let what = "splitting a shard";
            let before = map.get();
            self.operate(what, Operation::Split { shard, depth: before.depth(shard) }, reason)
                .await?;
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
            child.ok_or_else(|| {
                self.timed_out(what, "the cluster's status says why it waits".to_owned())
            })
        })
        .await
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
        if state.has_shared_storage() {
            return Vec::new();
        }
        advise(
            &self.shard_map(),
            (state.placed_nodes().len() as u64, state.replication.into()),
            &balance,
        )
    }
}

fn advise(
    map: &ShardMap,
    (nodes, replication): (u64, u64),
    balance: &BalanceStatus,
) -> Vec<SplitAdvice> {
    let is_hot = |shard: ShardId| {
        let entities = balance.hot_entities.iter().filter(|it| it.shard == shard.0);
        let of_entities: u64 = entities.map(|it| it.commands_per_s).sum();
        balance
            .hot_shards
            .iter()
            .any(|it| it.shard == shard.0 && it.commands_per_s > 2 * of_entities)
    };
    let advice = |shard| {
        let parts = u64::from(map.initial()) << map.depth(shard);
        let reason = match shard {
            _ if parts < nodes => SplitReason::Oversized,
            ShardId(0) if nodes > replication && parts * replication < OWN_DATA_FACTOR * nodes => {
                SplitReason::OnEveryNode
            }
            _ if is_hot(shard) => SplitReason::Hot,
            _ => return None,
        };
        map.split(shard, []).is_ok().then_some(SplitAdvice { shard, reason })
    };
    map.shards().filter_map(advice).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::planner::balance_status::{HotEntity, HotShard};

    #[test]
    fn following_the_advice_gives_every_node_a_shard() {
        let shards_for = |nodes| {
            let mut map = ShardMap::new(12);
            while let Some(advice) = advise(&map, (nodes, 3), &BalanceStatus::default()).first() {
                map = map.split(advice.shard, []).unwrap();
            }
            (map.count(), map.depth(ShardId(0)))
        };
        assert_eq!([3, 5, 16, 64].map(shards_for), [(12, 0), (13, 1), (26, 3), (98, 5)]);
    }

    #[test]
    fn a_shard_that_is_hot_because_of_one_entity_is_not_advised() {
        let hot = |shard| HotShard { shard, commands_per_s: 1000 };
        let entity = HotEntity { shard: 2, entity: "k/1".into(), commands_per_s: 800 };
        let balance = BalanceStatus {
            hot_shards: vec![hot(1), hot(2)],
            hot_entities: vec![entity],
            ..Default::default()
        };
        let expected = SplitAdvice { shard: ShardId(1), reason: SplitReason::Hot };
        assert_eq!(advise(&ShardMap::new(12), (3, 3), &balance), [expected]);
    }
}
