//! What happened to the cluster, as people read it.

use duractor_journal::{Seq, Timestamp};
use serde::Serialize;

use super::{
    controller::state_store::changes,
    handle::Cluster,
    model::{error::ClusterError, event::ClusterEvent},
};

/// A change of the cluster: see [`Cluster::history`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterChange {
    /// Its number, from 1: the revision of the cluster's state that it led to.
    pub revision: u64,
    /// When it was recorded, in milliseconds since 1970, by the clock of the node that led shard 0.
    pub at_ms: u64,
    /// What happened, as `node 2.1 joined`.
    pub what: String,
    /// Why.
    pub reason: String,
}

impl Cluster {
    /// What happened to the cluster: who joined, left or was drained, what was bound or paused, when and why.
    /// At most `max` changes from the revision `from` on (the first has 1), the newest last, as far as this
    /// node has them. [`ClusterState::revision`](super::ClusterState::revision) is that of the newest one.
    ///
    /// # Errors
    /// [`ClusterError::Journal`] where they cannot be read, [`ClusterError::State`] where one is of a newer
    /// release.
    pub async fn history(&self, from: u64, max: u64) -> Result<Vec<ClusterChange>, ClusterError> {
        let changes = changes(&*self.shared.groups, Seq(from.max(1)), max).await?;
        Ok(changes.iter().map(ClusterChange::of).collect())
    }
}

impl ClusterChange {
    fn of((seq, at, event): &(Seq, Timestamp, ClusterEvent)) -> Self {
        let (what, reason) = (describe(event), reason(event).to_owned());
        Self { revision: seq.0, at_ms: at.0, what, reason }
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
    | E::LeaderPreferred { reason, .. }) = event;
    reason
}

fn describe(event: &ClusterEvent) -> String {
    use ClusterEvent as E;
    match event {
        E::Formed { member, shards, replication, .. } => {
            format!("node {member} formed the cluster: {shards} shards, {replication} replicas")
        }
        E::Joining { member, address, .. } => format!("node {member} was let in at {address}"),
        E::Joined { member, .. } => format!("node {member} joined"),
        E::Moved { member, address, .. } => format!("node {member} is at {address} now"),
        E::Leaving { member, .. } => format!("node {member} began to leave"),
        E::Removing { member, .. } => format!("node {member} began to be removed"),
        E::Removed { member, .. } => format!("node {member} is no member any more"),
        E::Recovered { member, .. } => format!("a new cluster was made of node {member} alone"),
        E::Described { member, roles, zone, rack, version, weight, .. } => format!(
            "node {member} said what it is: zone {zone:?}, rack {rack:?}, roles {roles:?}, \
             version {version:?}, weight {weight}"
        ),
        E::Draining { member, decommission: false, .. } => {
            format!("node {member} was drained of its leaderships")
        }
        E::Draining { member, .. } => format!("node {member} was decommissioned"),
        E::Resumed { member, .. } => format!("node {member} was resumed"),
        E::Absent { member, .. } => format!("node {member} was gone for long: others replace it"),
        E::Returned { member, .. } => format!("node {member} is back, and gets its share again"),
        E::Paused { .. } => "nothing is moved for balance any more".to_owned(),
        E::Unpaused { .. } => "what is out of balance is moved again".to_owned(),
        E::PlacementChosen { modulo: true, .. } => "shards are placed in turn".to_owned(),
        E::PlacementChosen { .. } => "shards are placed by hash, weight and zone".to_owned(),
        E::NewestPreferred { on: true, .. } => "the newest version is to lead".to_owned(),
        E::NewestPreferred { .. } => "any version may lead".to_owned(),
        E::Bound { shard, nodes, role, zone, .. } => {
            match (nodes.is_empty(), role.is_empty(), zone.is_empty()) {
                (false, _, _) => {
                    let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
                    format!("{shard} was bound to nodes {}", nodes.join(", "))
                }
                (_, false, _) => format!("{shard} was bound to nodes of the role {role:?}"),
                (_, _, false) => format!("{shard} was bound to the zone {zone:?}"),
                _ => format!("{shard} may be anywhere again"),
            }
        }
        E::LeaderPreferred { shard, node: Some(node), .. } => {
            format!("node {node} is to lead {shard}")
        }
        E::LeaderPreferred { shard, .. } => format!("anybody may lead {shard} again"),
    }
}
