//! Derivation of the placement constraints from the cluster state. Pure.

use super::placement::{Placement, Site};
use crate::cluster::model::{state::ClusterState, view::View};

/// Returns the shards to place and the nodes available for them.
#[must_use]
pub(crate) fn placement(state: &ClusterState, view: &View) -> Placement {
    // On shared storage, a shard can go to any member that is up and reaches the database.
    let is_shared = state.has_shared_storage();
    let is_live = |member| {
        view.up.contains_key(&member) && view.groups.values().any(|group| group.has(member))
    };
    let site = |node| {
        let member = state.newest(node)?;
        let known = state.members.get(&member)?;
        let unhealthy = view.sick.contains_key(&member);
        let leads = known.drain.is_none()
            && !view.is_stopping(member)
            && !unhealthy
            && (!is_shared || is_live(member));
        Some((node, Site { properties: known.properties.clone(), leads }))
    };
    let settings = &state.settings;
    Placement {
        sites: state.placed_nodes().into_iter().filter_map(site).collect(),
        shards: state.shards,
        replication: if is_shared { u8::MAX } else { state.replication },
        modulo: settings.modulo,
        newest_leads: settings.newest_leads,
        affinity: settings.affinity.clone(),
        leaders: settings.leaders.iter().map(|(shard, request)| (*shard, request.node)).collect(),
    }
}
