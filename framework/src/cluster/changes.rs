//! The cluster's change history in human-readable form.

use duractor_journal::{Seq, Timestamp, wait::Boxed};
use serde::Serialize;

use super::{
    controller::{mirror::SystemStreams, state_store::changes},
    handle::Cluster,
    model::{error::ClusterError, event::ClusterEvent},
};

/// One change to the cluster. Returned by [`Cluster::history`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterChange {
    /// The revision of the cluster state that this change produced, starting at 1.
    pub revision: u64,
    /// When the change was recorded, in milliseconds since the Unix epoch, by the clock of shard
    /// 0's leader.
    pub at_ms: u64,
    /// A description of the change, such as `node 2.1 joined`.
    pub what: String,
    /// The reason for the change.
    pub reason: String,
}

impl Cluster {
    /// Returns the cluster's change history, such as joins, departures, drains, affinities and
    /// pauses, each with its time and reason.
    ///
    /// Returns up to `max` changes from this node's replica, oldest first, starting at revision
    /// `from`. The first change has revision 1, and the newest has
    /// [`ClusterState::revision`](super::ClusterState::revision).
    ///
    /// # Errors
    ///
    /// - [`ClusterError::Journal`] if the changes cannot be read.
    /// - [`ClusterError::State`] if a change was written by a newer release.
    pub async fn history(&self, from: u64, max: u64) -> Result<Vec<ClusterChange>, ClusterError> {
        self.history_boxed(from, max).await
    }

    #[inline(never)]
    fn history_boxed(
        &self,
        from: u64,
        max: u64,
    ) -> Boxed<'_, Result<Vec<ClusterChange>, ClusterError>> {
        Boxed::new(async move {
            let source =
                SystemStreams { journal: &*self.shared.groups, mirror: &self.shared.mirror };
            let changes = changes(source, Seq(from.max(1)), max).await?;
            Ok(changes.iter().map(ClusterChange::of).collect())
        })
    }
}

impl ClusterChange {
    fn of((seq, at, event): &(Seq, Timestamp, ClusterEvent)) -> Self {
        Self { revision: seq.0, at_ms: at.0, what: describe(event), reason: reason(event).into() }
    }
}

fn reason(event: &ClusterEvent) -> &str {
    use ClusterEvent as E;
    let (E::Formed { reason, .. }
    | E::Joining { reason, .. }
    | E::Joined { reason, .. }
    | E::Moved { reason, .. }
    | E::Leaving { reason, .. }
    | E::Removing { reason, .. }
    | E::Removed { reason, .. }
    | E::Recovered { reason, .. }
    | E::Described { reason, .. }
    | E::Draining { reason, .. }
    | E::Resumed { reason, .. }
    | E::Absent { reason, .. }
    | E::Returned { reason, .. }
    | E::Paused { reason }
    | E::Unpaused { reason }
    | E::PlacementChosen { reason, .. }
    | E::NewestPreferred { reason, .. }
    | E::Bound { reason, .. }
    | E::LeaderPreferred { reason, .. }
    | E::ReplicationChanged { reason, .. }
    | E::SplitStarted { reason, .. }) = event
    else {
        return "";
    };
    reason
}

fn describe(event: &ClusterEvent) -> String {
    use ClusterEvent as E;
    match event {
        E::Formed { member, shards, replication, .. } => {
            format!("node {member} formed the cluster: {shards} shards, {replication} replicas")
        }
        E::Joining { member, address, .. } => format!("node {member} was admitted at {address}"),
        E::Joined { member, .. } => format!("node {member} joined"),
        E::Moved { member, address, .. } => format!("node {member} moved to {address}"),
        E::Leaving { member, .. } => format!("node {member} started leaving"),
        E::Removing { member, .. } => format!("removal of node {member} started"),
        E::Removed { member, .. } => format!("node {member} is no longer a member"),
        E::Recovered { member, .. } => {
            format!("a new cluster was created from node {member} alone")
        }
        E::Described { member, roles, zone, rack, version, weight, .. } => format!(
            "node {member} reported its properties: zone {zone:?}, rack {rack:?}, roles \
             {roles:?}, version {version:?}, weight {weight}"
        ),
        E::Draining { member, decommission: false, .. } => {
            format!("node {member} was drained of its leaderships")
        }
        E::Draining { member, .. } => format!("node {member} was decommissioned"),
        E::Resumed { member, .. } => format!("node {member} was resumed"),
        E::Absent { member, .. } => {
            format!("node {member} was unreachable for too long and is being replaced")
        }
        E::Returned { member, .. } => {
            format!("node {member} returned and gets its share of shards again")
        }
        E::Paused { .. } => "rebalancing was paused".to_owned(),
        E::Unpaused { .. } => "rebalancing was resumed".to_owned(),
        E::PlacementChosen { modulo: true, .. } => "shards are placed round-robin".to_owned(),
        E::PlacementChosen { .. } => "shards are placed by hash, weight and zone".to_owned(),
        E::NewestPreferred { on: true, .. } => {
            "nodes with the newest version are preferred as leaders".to_owned()
        }
        E::NewestPreferred { .. } => "nodes of any version may lead".to_owned(),
        E::Bound { shard, nodes, role, zone, .. } => {
            match (nodes.is_empty(), role.is_empty(), zone.is_empty()) {
                (false, _, _) => {
                    let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
                    format!("{shard} was bound to nodes {}", nodes.join(", "))
                }
                (_, false, _) => format!("{shard} was bound to nodes with the role {role:?}"),
                (_, _, false) => format!("{shard} was bound to the zone {zone:?}"),
                _ => format!("{shard} may be placed on any node again"),
            }
        }
        E::LeaderPreferred { shard, node: Some(node), .. } => {
            format!("node {node} is the preferred leader of {shard}")
        }
        E::LeaderPreferred { shard, .. } => format!("{shard} no longer has a preferred leader"),
        E::ReplicationChanged { factor, .. } => {
            format!("the replication factor was set to {factor}")
        }
        E::SplitStarted { shard, .. } => format!("a split of {shard} was requested"),
        E::ShardSplit { split } => format!("{} was split", split.parent),
    }
}
