//! Tests of reachability and health: partial partitions and unhealthy nodes.

use duractor::cluster::sight::MemberHealth;

use crate::{
    cluster_world::{Place, start_all, stop_all},
    common::*,
};

const REPLACE_AFTER_MS: u64 = 3_000;

/// Starts a cluster that replaces unreachable nodes quickly.
async fn start(place: &Place, nodes: u32) -> Vec<Cluster> {
    let parts = |node| {
        let mut config = place.config(node);
        config.cluster.replace_after_ms = REPLACE_AFTER_MS;
        place.parts_of(config)
    };
    let clusters = start_all(nodes, parts).await;
    place.settled(3).await;
    let balanced =
        || clusters[0].status().balance.is_some_and(|b| b.in_place == usize::from(place.shards));
    place.until("the placement to be balanced", balanced).await;
    clusters
}

fn sight(cluster: &Cluster, member: Member) -> Option<MemberHealth> {
    let balance = cluster.status().balance?;
    balance.sights.into_iter().find(|sight| sight.member == member.to_string())
}

fn is_absent(cluster: &Cluster, member: Member) -> bool {
    cluster.state().members[&member].absent_since_ms.is_some()
}

/// The cluster leader may be the only node that cannot reach a member. Acting on its view alone
/// would move all data off a healthy node, so a member is absent only if no node can reach it.
#[tokio::test(start_paused = true)]
async fn node_unreachable_only_from_leader_is_not_replaced() {
    let place = Place::new(6);
    let clusters = start(&place, 4).await;
    let leader = place.world.group_of(0).leader.unwrap();
    let (at, other) = match clusters.iter().position(|cluster| cluster.me() == leader).unwrap() {
        3 => (3, 2),
        at => (at, 3),
    };
    let cut_off = clusters[other].me();
    let before = place.kept(cut_off);
    assert!(before > 0);
    place.network.cut(leader, cut_off);
    sleep(millis(10 * REPLACE_AFTER_MS)).await;
    assert!(!is_absent(&clusters[at], cut_off), "{:#?}", clusters[at].status());
    assert_eq!(place.kept(cut_off), before);
    let seen = sight(&clusters[at], cut_off).unwrap();
    assert_eq!((seen.reached_by.len(), &seen.missed_by[..]), (2, &[leader.to_string()][..]));
    assert_eq!(seen.sick, None, "one broken link does not make a node unhealthy");

    // Once it is cut off from all nodes, it is marked absent.
    for cluster in clusters.iter().filter(|cluster| cluster.me() != cut_off) {
        place.network.cut(cluster.me(), cut_off);
    }
    place.until("the node to be marked absent", || is_absent(&clusters[at], cut_off)).await;
    place.network.restore_links();
    place.until("the node to return", || !is_absent(&clusters[at], cut_off)).await;
    stop_all(clusters).await;
}

/// A node with a full disk counts as unhealthy and reports the reason, although its log is not
/// slow.
#[tokio::test(start_paused = true)]
async fn node_with_full_disk_transfers_leaderships() {
    let place = Place::new(6);
    let clusters = start(&place, 3).await;
    let full = place.world.group_of(0).leader.unwrap();
    let itself = clusters.iter().find(|cluster| cluster.me() == full).unwrap();
    place.world.full.lock().unwrap().insert(full);
    let problems = itself.status().problems;
    assert!(problems.contains(&"the disk is full: injected".to_owned()), "{problems:?}");
    place.until("the full node to lead nothing", || place.led(full) == 0).await;
    let unhealthy_reason = |cluster: &Cluster| sight(cluster, full).and_then(|sight| sight.sick);
    let known =
        || clusters.iter().all(|one| unhealthy_reason(one).as_deref() == Some("its disk is full"));
    place.until("all nodes to see it as unhealthy", known).await;
    place.world.full.lock().unwrap().clear();
    place.until("the node to lead again", || place.led(full) > 0).await;
    stop_all(clusters).await;
}

mod slow {
    use super::*;

    /// The slow node is the cluster leader, which has to detect its own condition.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn node_with_slow_log_loses_leaderships_and_regains_them() {
        let place = Place::new(6);
        let clusters = start(&place, 3).await;
        let unhealthy = place.world.group_of(0).leader.unwrap();
        let (voted, before) = (place.kept(unhealthy), place.led(unhealthy));
        assert!(before > 0);
        let transfers = || place.world.transfers.lock().unwrap().len();
        let first = transfers();
        place.world.delays.lock().unwrap().insert(unhealthy, 3_000);
        sleep(secs(4)).await;
        assert_eq!(transfers(), first, "a brief slowdown causes no transfer");
        place.until("the unhealthy node to lead nothing", || place.led(unhealthy) == 0).await;
        assert_eq!(place.kept(unhealthy), voted, "it keeps its replicas and votes");
        // The new cluster leader reaches the same conclusion.
        let report_count =
            || clusters.iter().filter_map(|cluster| sight(cluster, unhealthy)?.sick).count();
        place.until("all nodes to see it as unhealthy", || report_count() == clusters.len()).await;
        let what = format!(
            "node {unhealthy}: unhealthy and will not lead shards until it recovers: its log is slow"
        );
        let has_problem = |cluster: &Cluster| cluster.status().problems.contains(&what);
        place.until("all nodes to report the problem", || clusters.iter().all(has_problem)).await;
        let moved = transfers();
        sleep(secs(120)).await;
        let to_it =
            |transfers: &[(ShardId, Member)]| transfers.iter().any(|(_, to)| *to == unhealthy);
        assert!(
            !to_it(&place.world.transfers.lock().unwrap()[moved..]),
            "no leadership returns to it"
        );
        let others: BTreeSet<_> = place.world.groups().iter().filter_map(|g| g.leader).collect();
        assert_eq!(others.len(), 2, "both healthy nodes lead");

        place.world.delays.lock().unwrap().clear();
        sleep(secs(25)).await;
        assert_eq!(place.led(unhealthy), 0, "it must stay healthy for longer first");
        place.until("the node to lead again", || place.led(unhealthy) == before).await;
        stop_all(clusters).await;
    }
}
