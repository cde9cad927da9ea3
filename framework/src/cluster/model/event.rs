//! The events of the cluster state, which is an entity of shard 0.

use duractor_journal::{EntityId, InvalidId, Member, NodeId, ShardId, shard_map::Split};

use crate::Event;

/// The kind of the entity that holds the cluster state. Application kinds cannot start with
/// `duractor.`.
pub const STATE_KIND: &str = "duractor.cluster";

/// The cluster level of this release, which says what stored data and messages it understands.
///
/// Nodes write what a level adds only once every member has that level, so that nodes of two
/// releases can share a cluster.
pub const LEVEL: u16 = 10;

/// The level of the previous release. Only nodes of at least this level are admitted, so every member
/// counts as having it, even one that last ran an older release.
pub(crate) const OLDEST_LEVEL: u16 = 9;

/// Returns the id of the entity that holds the cluster state, given the initial number of shards.
///
/// Its key is the first of `members`, `members-2`, `members-3` and so on that hashes to shard 0.
///
/// # Errors
///
/// Never fails in practice, because the kind and the keys are valid.
pub fn state_entity(shards: u16) -> Result<EntityId, InvalidId> {
    let mut id = EntityId::new(STATE_KIND, "members")?;
    for n in 2_u32.. {
        if id.shard(shards) == ShardId(0) {
            break;
        }
        id = EntityId::new(STATE_KIND, &format!("members-{n}"))?;
    }
    Ok(id)
}

/// Returns the first of the keys `{prefix}0-0`, `{prefix}0-1` and so on that hashes to shard 0.
pub(crate) fn in_shard_0(kind: &str, prefix: &str, shards: u16) -> Result<EntityId, InvalidId> {
    let mut n = 0_u32;
    loop {
        let id = EntityId::new(kind, &format!("{prefix}0-{n}"))?;
        if id.shard(shards) == ShardId(0) {
            return Ok(id);
        }
        n += 1;
    }
}

/// A change to the cluster. Its timestamp is stored in the journal record.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
#[non_exhaustive]
pub enum ClusterEvent {
    /// The cluster was formed.
    #[event(name = "cluster-formed")]
    Formed {
        /// The cluster's randomly generated id.
        cluster_id: u64,
        /// The cluster's name.
        name: String,
        /// The number of shards.
        shards: u16,
        /// The number of nodes that store each event.
        replication: u8,
        /// The node that formed the cluster.
        member: Member,
        /// That node's address.
        address: String,
        /// The reason for the change.
        reason: String,
    },
    /// A node was admitted. It must catch up before it counts as joined.
    #[event(name = "member-joining")]
    Joining {
        /// The joining member.
        member: Member,
        /// The member's address.
        address: String,
        /// A random token that identifies the node's join attempt.
        token: u64,
        /// The reason for the change.
        reason: String,
    },
    /// A node has caught up, and gets its share of shards.
    #[event(name = "member-joined")]
    Joined {
        /// The member that joined.
        member: Member,
        /// The reason for the change.
        reason: String,
    },
    /// A node's address changed.
    #[event(name = "member-moved")]
    Moved {
        /// The member that moved.
        member: Member,
        /// The new address.
        address: String,
        /// The reason for the change.
        reason: String,
    },
    /// A node started to hand off its shards, after which it is removed.
    #[event(name = "member-leaving")]
    Leaving {
        /// The leaving member.
        member: Member,
        /// The reason for the change.
        reason: String,
    },
    /// The removal of a lost node started.
    #[event(name = "member-removing")]
    Removing {
        /// The member being removed.
        member: Member,
        /// The reason for the change.
        reason: String,
    },
    /// A node was removed, and no group depends on it any more. This incarnation must never return.
    #[event(name = "member-removed")]
    Removed {
        /// The removed member.
        member: Member,
        /// The reason for the change.
        reason: String,
    },
    /// The cluster was re-created from one node after the others were lost.
    #[event(name = "cluster-recovered")]
    Recovered {
        /// The new cluster id.
        cluster_id: u64,
        /// The surviving member.
        member: Member,
        /// The member's address.
        address: String,
        /// The reason for the change.
        reason: String,
    },
    /// A node reported its properties.
    #[event(name = "member-described")]
    Described {
        /// The member.
        member: Member,
        /// The node's roles.
        roles: Vec<String>,
        /// The node's zone.
        zone: String,
        /// The node's rack.
        rack: String,
        /// The version of the node's application.
        version: String,
        /// The node's capacity relative to other nodes.
        weight: u32,
        /// The highest event level that the node's release understands.
        level: u16,
        /// The reason for the change.
        reason: String,
    },
    /// A node is being drained of its leaderships, and possibly of its replicas.
    #[event(name = "member-draining")]
    Draining {
        /// The drained member.
        member: Member,
        /// Whether its replicas move too.
        decommission: bool,
        /// The reason for the change.
        reason: String,
    },
    /// A drained node was put back into service.
    #[event(name = "member-resumed")]
    Resumed {
        /// The resumed member.
        member: Member,
        /// The reason for the change.
        reason: String,
    },
    /// A node was unreachable for so long that its replicas move to other nodes.
    #[event(name = "member-absent")]
    Absent {
        /// The absent member.
        member: Member,
        /// The reason for the change.
        reason: String,
    },
    /// An absent node returned, and gets its share of shards again.
    #[event(name = "member-returned")]
    Returned {
        /// The member that returned.
        member: Member,
        /// The reason for the change.
        reason: String,
    },
    /// Rebalancing was paused.
    #[event(name = "rebalance-paused")]
    Paused {
        /// The reason for the change.
        reason: String,
    },
    /// Rebalancing was resumed.
    #[event(name = "rebalance-resumed")]
    Unpaused {
        /// The reason for the change.
        reason: String,
    },
    /// The placement strategy changed.
    #[event(name = "placement-chosen")]
    PlacementChosen {
        /// Whether shards are placed round-robin instead of by hash, weight and zone.
        modulo: bool,
        /// The reason for the change.
        reason: String,
    },
    /// The preference for leaders with the newest version changed.
    #[event(name = "newest-preferred")]
    NewestPreferred {
        /// Whether the preference is enabled.
        on: bool,
        /// The reason for the change.
        reason: String,
    },
    /// A shard's affinity changed. At most one of `nodes`, `role` and `zone` is set; if none is,
    /// the affinity is removed.
    #[event(name = "shard-bound")]
    Bound {
        /// The shard.
        shard: ShardId,
        /// The preferred nodes.
        nodes: Vec<NodeId>,
        /// The role of the preferred nodes.
        role: String,
        /// The zone of the preferred nodes.
        zone: String,
        /// The reason for the change.
        reason: String,
    },
    /// A shard's preferred leader changed.
    #[event(name = "leader-preferred")]
    LeaderPreferred {
        /// The shard.
        shard: ShardId,
        /// The preferred leader, or `None` to remove the preference.
        node: Option<NodeId>,
        /// Whether an operator set the preference, in which case load balancing does not change it.
        pinned: bool,
        /// The reason for the change.
        reason: String,
    },
    /// The replication factor changed.
    #[event(name = "replication-changed")]
    ReplicationChanged {
        /// The new number of nodes that store each event.
        factor: u8,
        /// The reason for the change.
        reason: String,
    },
    /// A shard is to be split. Only one split is pending at a time.
    #[event(name = "split-started")]
    SplitStarted {
        /// The shard.
        shard: ShardId,
        /// The reason for the change.
        reason: String,
    },
    /// A split was committed in its shard's log.
    #[event(name = "shard-split")]
    ShardSplit {
        /// The split.
        split: Split,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_entity_is_always_in_shard_0() {
        for shards in 1..=256 {
            assert_eq!(state_entity(shards).expect("fit").shard(shards), ShardId(0));
        }
        assert_eq!(state_entity(1).expect("fit").key(), "members");
        // Golden value: existing clusters store their state under this key.
        assert_eq!(state_entity(12).expect("fit").key(), STATE_KEY_OF_12);
    }

    const STATE_KEY_OF_12: &str = "members-20";
}
