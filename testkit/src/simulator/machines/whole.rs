//! The check that a cluster is fully replicated.

use std::collections::BTreeSet;

use duractor::cluster::{Cluster, Phase, status::MemberStatus};
use duractor_journal::{Member, Role, ShardId};

use super::Site;

/// Returns whether every node is up and has joined, and every group has all of its replicas. Only
/// then can any one disk be lost without losing acknowledged data.
pub fn is_fully_replicated<S: Site>(site: &S, shards: u16) -> bool {
    let clusters = site.machines().nodes.keys().map(|id| site.cluster(*id));
    let Some(clusters) = clusters.collect::<Option<Vec<_>>>() else { return false };
    let joined = |cluster: &Cluster| {
        let status = cluster.status();
        let settled = |member: &MemberStatus| member.phase == Phase::Joined && member.up;
        let members = &status.members;
        status.ready && members.len() == clusters.len() && members.iter().all(settled)
    };
    let present: BTreeSet<Member> = clusters.iter().map(Cluster::me).collect();
    let copies = |cluster: &Cluster| match cluster.status().replication {
        // With a database, every node counts as a voter.
        0 => clusters.len(),
        replication => clusters.len().min(replication.into()),
    };
    let led = |shard| {
        let leads = |cluster: &&Cluster| cluster.groups().group(shard).role == Role::Leader;
        clusters.iter().filter(leads).max_by_key(|cluster| cluster.groups().group(shard).term)
    };
    let replicated = |shard| {
        led(shard).is_some_and(|leader| {
            let group = leader.groups().group(shard);
            let voters = &group.voters;
            !group.changing && voters.len() == copies(leader) && voters.is_subset(&present)
        })
    };
    let shards = clusters.iter().map(|cluster| cluster.shard_map().count()).fold(shards, u16::max);
    let is_current = |cluster: &Cluster| {
        cluster.state().shards == shards && cluster.shard_map().count() == shards
    };
    clusters.iter().all(|it| joined(it) && is_current(it))
        && (0..shards).map(ShardId).all(replicated)
}
