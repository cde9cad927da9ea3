//! Advice on which shards to split. Pure.

use duractor_journal::{ShardId, ShardMap};
use serde::Serialize;

use super::balance_status::BalanceStatus;
use crate::cluster::model::mirror::DEFAULT_STATE_REPLICAS;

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
    /// `cluster.state_replicas` puts shard 0 on every member of a large cluster, and its leader
    /// sends more than a node's share of all replicated writes.
    #[error("every node stores it, and it is large for a cluster of this size")]
    OnEveryNode,
    /// The shard gets far more commands than the others, and not because of a few entities.
    #[error("it gets far more commands than the other shards")]
    Hot,
}

/// Returns the shards that are worth splitting in a cluster of this many nodes.
pub(crate) fn advise(
    map: &ShardMap,
    (nodes, replication, state_replicas): (u64, u64, u16),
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
    // If every node stores every shard, more groups than nodes would only make entries smaller.
    let lacks_leaders = nodes > replication || u64::from(map.count()) < nodes;
    let followers = replication.saturating_sub(1).max(1);
    let small = replication.max(DEFAULT_STATE_REPLICAS.into());
    let is_everywhere = nodes > small && nodes <= state_replicas.into();
    let advice = |shard| {
        let parts = u64::from(map.initial()) << map.depth(shard);
        let reason = match shard {
            _ if parts < nodes && lacks_leaders => SplitReason::Oversized,
            ShardId(0) if is_everywhere && parts * followers < nodes * (nodes - 1) => {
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
        let shards_for = |initial, nodes, state_replicas| {
            let mut map = ShardMap::new(initial);
            while let Some(advice) =
                advise(&map, (nodes, 3, state_replicas), &BalanceStatus::default()).first()
            {
                map = map.split(advice.shard, []).unwrap();
            }
            (map.count(), map.depth(ShardId(0)))
        };
        let grown = |initial| [1, 3, 5, 16, 64].map(|nodes| shards_for(initial, nodes, 5).0);
        assert_eq!(grown(1), [1, 3, 8, 16, 64]);
        assert_eq!(grown(3), [3, 3, 6, 24, 96]);
        assert_eq!(grown(12), [12, 12, 12, 24, 96]);
        assert_eq!(shards_for(3, 64, 64), (101, 10));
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
        assert_eq!(advise(&ShardMap::new(12), (3, 3, 5), &balance), [expected]);
    }
}
