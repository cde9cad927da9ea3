//! Tests of forming a cluster, and of nodes joining, leaving, being removed or replaced, and
//! restarting.

use duractor::cluster::{
    Phase,
    discovery::{Discovery, DiscoveryError},
};

use crate::{
    cluster_world::{self, Place, Wire, address, balanced_cluster, new_cluster, stop_all, wipe},
    common::*,
};

const TIMEOUT: Duration = secs(10);

fn phase(cluster: &Cluster, member: Member) -> Option<Phase> {
    cluster.state().phase_of(member)
}

#[tokio::test(start_paused = true)]
async fn single_node_forms_a_cluster() {
    let place = Place::new(3);
    let cluster = place.bootstrap().await;
    let status = cluster.status();
    assert!(status.ready, "{status:?}");
    assert_eq!((status.me.as_str(), status.members.len(), status.groups.len()), ("1.1", 1, 3));
    assert_eq!(status.problems, Vec::<String>::new());
    let json = serde_json::to_value(&status).unwrap();
    assert_eq!(json["members"][0]["phase"], "joined");
    assert_eq!(json["groups"][2]["role"], "leader");
    cluster.shutdown().await;
    let again = place.start(1).await.unwrap();
    assert_eq!(again.status().cluster_id, status.cluster_id);
    again.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn cluster_can_be_formed_only_once() {
    let place = Place::new(1);
    let cluster = place.bootstrap().await;
    // In the same directory, whether or not the node is running.
    assert_err!(Cluster::bootstrap_with(place.parts(1)).await, ClusterError::AlreadyFormed { .. });
    // On another node, which can reach the first.
    assert_err!(Cluster::bootstrap_with(place.parts(2)).await, ClusterError::ClusterExists { .. });
    assert!(!place.data(2).exists(), "nothing was written");
    // In a directory that contains other files.
    std::fs::create_dir_all(place.data(3)).unwrap();
    std::fs::write(place.data(3).join("letter.txt"), "dear").unwrap();
    let mut alone = place.parts(3);
    alone.discovery.clear();
    assert_err_contains(Cluster::bootstrap_with(alone.clone()).await, "it contains letter.txt");
    assert_err!(Cluster::start_with(alone).await, ClusterError::NotEmpty { .. });
    cluster.shutdown().await;
}

/// Discovery that returns the address of node 1 after a delay.
struct Slow;

impl Discovery for Slow {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        Box::pin(async {
            sleep(secs(2)).await;
            Ok(vec![address(1)])
        })
    }
}

/// The timeout for detecting an existing cluster starts after name resolution.
#[tokio::test(start_paused = true)]
async fn slow_discovery_does_not_hide_existing_cluster() {
    let place = Place::new(1);
    let cluster = place.bootstrap().await;
    let parts = ClusterComponents { discovery: vec![Arc::new(Slow)], ..place.parts(2) };
    assert_err!(Cluster::bootstrap_with(parts).await, ClusterError::ClusterExists { .. });
    cluster.shutdown().await;
}

/// Links whose first name lookups finish at the given time.
struct SlowLookups(Arc<dyn Connect>, Instant);

impl Connect for SlowLookups {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        self.0.connect(me)
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        self.0.disconnect()
    }

    fn is_resolving(&self, _: &str) -> bool {
        Instant::now() < self.1
    }
}

/// The timeout for detecting an existing cluster starts after the seeds' host names are looked up.
#[tokio::test(start_paused = true)]
async fn slow_seed_lookup_does_not_hide_existing_cluster() {
    let place = Place::new(1);
    let cluster = place.bootstrap().await;
    place.network.cut(cluster.me(), Member::new(2, u32::MAX));
    let (mut parts, resolved) = (place.parts(2), Instant::now() + secs(10));
    parts.connect = Arc::new(SlowLookups(parts.connect, resolved));
    let later = async {
        tokio::time::sleep_until(resolved).await;
        place.network.restore_links();
    };
    let (formed, ()) = tokio::join!(Cluster::bootstrap_with(parts), later);
    assert_err!(formed, ClusterError::ClusterExists { .. });
    cluster.shutdown().await;
}

/// Each node is queried for an existing cluster as soon as it connects.
#[tokio::test(start_paused = true)]
async fn unresponsive_node_does_not_hide_existing_cluster() {
    let place = Place::new(1);
    let cluster = Cluster::bootstrap_with(place.parts(2)).await.unwrap();
    // This node accepts links but never responds.
    let silent = Wire::new(place.network.clone(), address(1));
    silent.connect(Member::new(1, 1)).await.unwrap();
    place.network.cut(cluster.me(), Member::new(3, u32::MAX));
    let both = Arc::new(Fixed(vec![address(1), address(2)]));
    let forming =
        Cluster::bootstrap_with(ClusterComponents { discovery: vec![both], ..place.parts(3) });
    let later = async {
        sleep(millis(200)).await;
        place.network.restore_links();
    };
    let (formed, ()) = tokio::join!(forming, later);
    assert_err!(formed, ClusterError::ClusterExists { .. });
    cluster.shutdown().await;
}

/// Joining nodes are linked to each other but cannot admit each other. Waiting for their responses
/// would delay startup by 3 s per node.
#[tokio::test(start_paused = true)]
async fn concurrently_joining_nodes_do_not_query_each_other() {
    let place = Place::new(1);
    let all = Arc::new(Fixed((1..=3).map(address).collect()));
    let parts = |node| ClusterComponents { discovery: vec![all.clone()], ..place.parts(node) };
    let joining = [2, 3].map(|node| tokio::spawn(Cluster::start_with(parts(node))));
    // They connect and try to join before there is a member that could admit them.
    sleep(millis(200)).await;
    let began = Instant::now();
    let mut clusters = vec![Cluster::bootstrap_with(parts(1)).await.unwrap()];
    for cluster in joining {
        clusters.push(cluster.await.unwrap().unwrap());
    }
    assert!(began.elapsed() < secs(3), "{:?}", began.elapsed());
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn empty_directory_without_seeds_gets_helpful_error() {
    let place = Place::new(1);
    let Err(error) = Cluster::start_with(place.parts(1)).await else { panic!("started") };
    assert!(error.to_string().contains("form a new cluster on one node, or set"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn joining_nodes_get_an_even_share() {
    let (place, clusters) = new_cluster(12, 4).await;
    let first = &clusters[0];
    // 36 replicas spread evenly over 4 nodes, and 12 leaders, 3 per node.
    let groups = place.world.groups();
    let mut kept = BTreeMap::new();
    for voter in groups.iter().flat_map(|group| &group.voters) {
        *kept.entry(voter.node.0).or_insert(0) += 1;
    }
    assert_eq!(kept.values().copied().collect::<Vec<_>>(), [9; 4], "{groups:#?}");
    let are_spread = || {
        let mut led = BTreeMap::new();
        for leader in place.world.groups().iter().filter_map(|group| group.leader) {
            *led.entry(leader.node.0).or_insert(0) += 1;
        }
        led.len() == 4 && led.values().all(|count| (2..=4).contains(count))
    };
    place.until("the leaders to spread", are_spread).await;
    // Every node has the cluster state: those that do not vote in shard 0 are learners.
    let all = |group: cluster_world::Group| group.voters.len() + group.learners.len();
    assert_eq!(all(place.world.group_of(0)), 4);
    assert!((1..12).all(|shard| place.world.group_of(shard).learners.is_empty()));
    for cluster in &clusters {
        let is_current = || cluster.state().revision == first.state().revision;
        place.until("the cluster state to replicate", is_current).await;
        assert_eq!(cluster.state(), first.state());
        assert_eq!(cluster.state().in_phase(&[Phase::Joined]).count(), 4);
    }
    // The placement is stable.
    let transfers = place.world.transfers.lock().unwrap().len();
    sleep(secs(20)).await;
    assert_eq!(place.world.transfers.lock().unwrap().len(), transfers);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_restart_in_any_order() {
    let (place, clusters) = new_cluster(4, 3).await;
    let before = clusters[0].status().cluster_id;
    stop_all(clusters).await;
    // The seed starts last, and the others find each other without it.
    let third = Cluster::start_with(place.parts(3)).await.unwrap();
    let second = Cluster::start_with(place.parts(2)).await.unwrap();
    second.wait_ready(TIMEOUT).await.unwrap();
    third.wait_ready(TIMEOUT).await.unwrap();
    let first = place.start(1).await.unwrap();
    assert_eq!(first.status().cluster_id, before);
    assert_eq!(first.me(), Member::new(1, 1));
    stop_all(vec![first, second, third]).await;
}

#[tokio::test(start_paused = true)]
async fn shard_0_owner_and_manager_do_not_fence_each_other() {
    let place = Place::new(1);
    let first = place.bootstrap().await;
    let epoch = first.journal().claim(ShardId(0)).await.unwrap();
    let second = place.start(2).await.unwrap();
    let id = EntityId::new("order", "1").unwrap();
    let batch = batch(&id, epoch, Seq::ZERO, NewEvent::new("placed", 1, &b"x"[..]));
    let leader = place.world.group_of(0).leader;
    let owner = if leader == Some(first.me()) { &first } else { &second };
    owner.journal().append(batch).await.expect("the owner's epoch should still be valid");
    stop_all(vec![first, second]).await;
}

#[tokio::test(start_paused = true)]
async fn leaving_node_gives_up_all_replicas() {
    let (place, mut clusters) = new_cluster(6, 4).await;
    // Use the cluster leader, which has the most to hand off.
    let leader = place.world.group_of(0).leader.unwrap();
    let at = clusters.iter().position(|cluster| cluster.me() == leader).unwrap();
    let leaving = clusters.remove(at);
    leaving.leave().await.unwrap();
    let has = |member: Member| {
        let groups = place.world.groups();
        groups.iter().any(|g| g.voters.contains(&member) || g.learners.contains(&member))
    };
    assert!(!has(leader));
    leaving.leave().await.expect("leaving again should succeed");
    leaving.shutdown().await;
    place.settled(3).await;
    for cluster in &clusters {
        let is_removed = || phase(cluster, leader) == Some(Phase::Removed);
        place.until("the removal to replicate", is_removed).await;
    }
    // With its old disk, the node is rejected and reports why.
    let back = Cluster::start_with(place.parts(leader.node.0)).await.unwrap();
    assert_err_contains(back.wait_ready(TIMEOUT).await, "was removed from the cluster");
    assert!(back.transport().peers().is_empty(), "a removed node has no peers");
    back.shutdown().await;
    // With an empty disk, it joins as a new member.
    wipe(&place.data(leader.node.0));
    let mut parts = place.parts(leader.node.0);
    let others = clusters.iter().map(|cluster| cluster.address().to_owned());
    parts.discovery = vec![Arc::new(Fixed(others.collect()))];
    let back = Cluster::start_with(parts).await.unwrap();
    back.wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(back.me(), Member { node: leader.node, incarnation: 2 });
    clusters.push(back);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn last_node_cannot_leave() {
    let place = Place::new(2);
    let cluster = place.bootstrap().await;
    let error = cluster.leave().await.expect_err("the last node should be unable to leave");
    assert!(matches!(error, ClusterError::Refused(RejectReason::LastNode { .. })), "{error}");
    cluster.shutdown().await;
}

/// The only node with data waits for a node that is still joining, and reports why it cannot leave.
#[tokio::test(start_paused = true)]
async fn node_cannot_leave_before_another_has_joined() {
    let place = Place::new(2);
    let mut config = place.config(1);
    // With this timeout, the last node queried is the second, which knows only that it is not the
    // leader.
    config.timing.operation_timeout_ms = 1_100;
    let first = Cluster::bootstrap_with(place.parts_of(config)).await.unwrap();
    first.wait_ready(TIMEOUT).await.unwrap();
    // Adding replicas fails, so the second node never finishes joining.
    *place.world.failing.lock().unwrap() = u32::MAX;
    let second = Cluster::start_with(place.parts(2)).await.unwrap();
    let error = first.leave().await.expect_err("the other node has no data yet").to_string();
    assert!(error.contains("no other node has the data of node 1"), "{error}");
    assert_eq!(phase(&first, first.me()), Some(Phase::Joined));
    stop_all(vec![first, second]).await;
}

#[tokio::test(start_paused = true)]
async fn dead_node_can_be_removed_but_live_node_cannot() {
    let (place, mut clusters) = new_cluster(6, 4).await;
    let fourth = clusters.pop().unwrap();
    let first = clusters[0].clone();
    let error = first.remove(NodeId(4), false, "test").await.expect_err("the node is still up");
    assert!(matches!(error, ClusterError::Refused(RejectReason::StillUp { .. })), "{error}");
    let error = first.remove(NodeId(9), false, "test").await.expect_err("the node does not exist");
    assert!(matches!(error, ClusterError::Refused(RejectReason::UnknownNode { .. })), "{error}");
    let member = fourth.me();
    fourth.shutdown().await;
    first.remove(NodeId(4), false, "its machine burnt").await.unwrap();
    place.settled(3).await;
    assert!(place.world.groups().iter().all(|group| !group.voters.contains(&member)));
    place.until("the removal to replicate", || phase(&first, member) == Some(Phase::Removed)).await;
    // A caller whose first call timed out calls again, possibly after the removal has finished.
    for cluster in &clusters {
        cluster.remove(NodeId(4), false, "again").await.expect("the node is already removed");
    }

    // With two of three nodes down, removal fails with a timeout.
    let third = clusters.pop().unwrap();
    let second = clusters.pop().unwrap();
    second.shutdown().await;
    third.shutdown().await;
    let removal = timeout(TIMEOUT * 3, first.remove(NodeId(3), false, "test")).await.unwrap();
    assert!(matches!(removal, Err(ClusterError::TimedOut { .. })), "{removal:?}");
    first.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn removal_that_would_break_quorum_is_rejected() {
    let (place, mut clusters) = new_cluster(6, 5).await;
    // Nodes 4 and 5 die. Shards with replicas on both lose their quorum; the others keep it.
    let dead: Vec<_> = clusters.split_off(3);
    stop_all(dead).await;
    sleep(secs(4)).await;
    let result = clusters[0].remove(NodeId(5), false, "test").await;
    let is_broken = |shard: &u16| {
        let voters = place.world.group_of(*shard).voters;
        voters.iter().filter(|voter| voter.node.0 >= 4).count() >= 2
    };
    let broken: Vec<_> = (0..6).filter(is_broken).map(ShardId).collect();
    assert!(!broken.is_empty(), "the placement should include a shard on both nodes");
    match result {
        Err(ClusterError::Refused(RejectReason::WouldBreakQuorum { shards, .. })) => {
            assert!(broken.iter().all(|shard| shards.contains(shard)), "{broken:?} {shards:?}");
        }
        // If shard 0 is among them, there is no leader to handle the request.
        Err(ClusterError::TimedOut { .. }) => assert!(broken.contains(&ShardId(0))),
        other => panic!("{other:?}"),
    }
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn empty_disk_replaces_old_incarnation() {
    let (place, mut clusters) = balanced_cluster(6, 4).await;
    let second = clusters.remove(1);
    let kept = |node: u32| -> Vec<_> {
        let groups = place.world.groups();
        (0..6).filter(|n| groups[*n].voters.iter().any(|v| v.node.0 == node)).collect()
    };
    let before: Vec<_> = [1, 2, 3, 4].map(kept).into();

    // The old incarnation cannot be replaced while it is up.
    let mut config = place.config(2);
    config.node.data_dir = place.data(22);
    config.net.listen = address(22);
    config.timing.join_timeout_ms = 5_000;
    let twin = Cluster::start_with(place.parts_of(config)).await;
    assert!(matches!(twin, Err(ClusterError::Refused(RejectReason::StillUp { .. }))));
    assert!(!place.data(22).exists());

    let old = place.data(2).with_extension("old");
    second.shutdown().await;
    std::fs::rename(place.data(2), &old).unwrap();
    let second = place.start(2).await.unwrap();
    assert_eq!(second.me(), Member::new(2, 2));
    place.settled(3).await;
    let is_removed = || phase(&clusters[0], Member::new(2, 1)) == Some(Phase::Removed);
    place.until("the old incarnation to be removed", is_removed).await;
    assert_eq!(before, Vec::from([1, 2, 3, 4].map(kept)), "no other replica moved");

    // The old disk reappears and is rejected, because the new incarnation has replaced it.
    second.shutdown().await;
    wipe(&place.data(2));
    std::fs::rename(&old, place.data(2)).unwrap();
    let back = Cluster::start_with(place.parts(2)).await.unwrap();
    assert_err_contains(back.wait_ready(TIMEOUT).await, "2.1 was replaced by 2.2");
    back.shutdown().await;
    stop_all(clusters).await;
}

/// A node with an empty disk is admitted only once every shard has a quorum without its old disk.
#[tokio::test(start_paused = true)]
async fn empty_disk_waits_while_quorum_needs_old_disk() {
    let (place, mut clusters) = balanced_cluster(6, 5).await;
    // Pick two nodes that some shard needs for a quorum but shard 0 does not. Skip node 1, the
    // seed.
    let groups = place.world.groups();
    let keeps = |shard: usize, node| groups[shard].voters.contains(&Member::new(node, 1));
    let both = |shard, (a, b)| keeps(shard, a) && keeps(shard, b);
    let mut pairs = (2..=5).flat_map(|a| (a + 1..=5).map(move |b| (a, b)));
    let pair = pairs.find(|pair| !both(0, *pair) && (1..6).any(|shard| both(shard, *pair)));
    let (first, second) = pair.expect("each shard has three replicas");
    for node in [second, first] {
        clusters.remove(node as usize - 1).shutdown().await;
    }
    wipe(&place.data(second));
    let joining = tokio::spawn(Cluster::start_with(place.parts(second)));
    sleep(secs(5)).await;
    assert!(!joining.is_finished());
    assert_eq!(phase(&clusters[0], Member::new(second, 1)), Some(Phase::Joined));
    clusters.push(place.start(first).await.unwrap());
    let back = joining.await.unwrap().unwrap();
    assert_eq!(back.me(), Member::new(second, 2));
    clusters.push(back);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn disk_of_another_cluster_is_rejected() {
    let (place, clusters) = new_cluster(2, 2).await;
    let other = Place::new(2);
    stop_all(other.cluster(3).await).await;
    // Start node 3 of another cluster with the same name in this cluster.
    let mut config = place.config(3);
    config.node.data_dir = other.data(3);
    let stranger = Cluster::start_with(place.parts_of(config)).await.unwrap();
    assert_err_contains(stranger.wait_ready(TIMEOUT).await, "belongs to cluster \"test\" with id");
    assert!(stranger.transport().peers().is_empty());
    assert!(clusters.iter().all(|cluster| cluster.transport().peers().len() == 1));
    // The members are not ready while they see the foreign node, but they keep working.
    place.until("the conflict to be reported", || !clusters[0].status().ready).await;
    let mut clusters = clusters;
    clusters.push(place.start(4).await.expect("the cluster should still admit nodes"));
    stranger.shutdown().await;
    place.until("the problem to clear", || clusters[0].status().problems.is_empty()).await;
    assert!(clusters[0].status().ready);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn directory_of_another_node_is_rejected() {
    let place = Place::new(1);
    place.bootstrap().await.shutdown().await;
    let mut config = place.config(2);
    config.node.data_dir = place.data(1);
    let Err(error) = Cluster::start_with(place.parts_of(config)).await else { panic!("started") };
    assert!(error.to_string().contains("it belongs to node 1, but node.number is 2"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn damaged_disk_is_set_aside_and_node_rejoins() {
    let (place, mut clusters) = new_cluster(3, 3).await;
    let second = clusters.remove(1);
    second.shutdown().await;
    place.world.damage(Member::new(2, 1));
    let second = place.start(2).await.unwrap();
    assert_eq!(second.me(), Member::new(2, 2));
    let mut aside = place.data(2).into_os_string();
    aside.push(".damaged-1");
    let aside = PathBuf::from(aside);
    assert_eq!(std::fs::read_to_string(aside.join("log/META")).unwrap(), "2.1");
    assert!(aside.join("identity").exists());
    let audit = std::fs::read_to_string(place.data(2).join("audit.log")).unwrap();
    assert!(audit.contains("a flipped bit") && audit.contains("continues as 2.2"), "{audit}");
    place.settled(3).await;
    clusters.push(second);
    stop_all(clusters).await;
}

/// A node without its log has forgotten its acknowledgements and votes, so it rejoins as if its
/// disk were empty.
#[tokio::test(start_paused = true)]
async fn node_with_deleted_log_rejoins_as_new_member() {
    let (place, mut clusters) = new_cluster(3, 3).await;
    clusters.remove(1).shutdown().await;
    // The previous release did not record the log ID.
    std::fs::remove_file(place.data(2).join("log-id")).unwrap();
    let second = place.start(2).await.unwrap();
    assert_eq!(second.me(), Member::new(2, 1));
    second.shutdown().await;
    wipe(&place.data(2).join("log"));
    let second = place.start(2).await.unwrap();
    assert_eq!(second.me(), Member::new(2, 2));
    place.settled(3).await;
    clusters.push(second);
    stop_all(clusters).await;
}

/// A full disk does not prevent a start, and the log's ID is recorded at the next one.
#[tokio::test(start_paused = true)]
async fn node_starts_when_log_id_cannot_be_written() {
    let place = Place::new(1);
    place.bootstrap().await.shutdown().await;
    let path = place.data(1).join("log-id");
    std::fs::remove_file(&path).unwrap();
    // Block the temporary file with a directory.
    std::fs::create_dir(path.with_extension("tmp")).unwrap();
    place.start(1).await.unwrap().shutdown().await;
    assert!(!path.exists());
    std::fs::remove_dir(path.with_extension("tmp")).unwrap();
    place.start(1).await.unwrap().shutdown().await;
    assert!(path.exists());
}

#[tokio::test(start_paused = true)]
async fn damaged_disk_is_kept_if_data_cannot_be_restored() {
    let place = Place::new(1);
    place.bootstrap().await.shutdown().await;
    place.world.damage(Member::new(1, 1));
    assert_err_contains(Cluster::start_with(place.parts(1)).await, "a flipped bit");
    assert!(place.data(1).join("log/META").exists(), "the data was not moved");

    // It is also kept if other nodes exist but have no quorum.
    let (place, mut clusters) = new_cluster(1, 3).await;
    let third = clusters.pop().unwrap();
    third.shutdown().await;
    clusters.pop().unwrap().shutdown().await;
    place.world.damage(Member::new(3, 1));
    assert_err!(Cluster::start_with(place.parts(3)).await, ClusterError::TimedOut { .. });
    assert!(place.data(3).join("log/META").exists(), "the data was not moved");
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn new_cluster_cannot_be_forced_from_a_mirror() {
    let (place, clusters) = new_cluster(3, 6).await;
    place.until("node 6 to save its mirror", || place.data(6).join("mirror").exists()).await;
    stop_all(clusters).await;
    let forced = Cluster::force_new_cluster_with(place.parts(6), "test/6").await;
    assert_err!(forced, ClusterError::NoStateReplica);
    assert!(place.world.forced.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_cluster_can_be_forced_from_last_node() {
    let (place, clusters) = new_cluster(3, 3).await;
    let before = clusters[0].status().cluster_id;
    stop_all(clusters).await;
    let parts = |node| place.parts(node);
    let wrong = Cluster::force_new_cluster_with(parts(2), "yes").await;
    let Err(ClusterError::NotConfirmed { expected }) = wrong else { panic!("{wrong:?}") };
    assert_eq!(expected, "test/2");
    assert!(place.world.forced.lock().unwrap().is_empty());
    let lost = Cluster::force_new_cluster_with(parts(2), &expected).await.unwrap();
    assert_eq!(lost, []);
    let second = place.start(2).await.unwrap();
    let after = second.status();
    assert_ne!(after.cluster_id, before);
    let is_alone = || second.state().in_phase(&[Phase::Joined]).count() == 1;
    place.until("the cluster state to have one member", is_alone).await;
    let audit = std::fs::read_to_string(place.data(2).join("audit.log")).unwrap();
    assert_mentions(&audit, &["forcing 2.1 to be the only node", &before]);
    // A lost node that reappears is rejected.
    let mut third = parts(3);
    third.discovery = vec![Arc::new(Fixed(vec![address(2)]))];
    let third = Cluster::start_with(third).await.unwrap();
    assert_err_contains(third.wait_ready(TIMEOUT).await, "two clusters have this name");
    assert!(second.transport().peers().is_empty());
    third.shutdown().await;
    second.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn failed_changes_are_retried() {
    let place = Place::new(4);
    *place.world.failing.lock().unwrap() = 5;
    let clusters = place.cluster(3).await;
    assert_eq!(*place.world.failing.lock().unwrap(), 0);
    let are_well = || clusters.iter().all(|c| c.status().problems.is_empty());
    place.until("the problems to clear", are_well).await;
    stop_all(clusters).await;
}

/// A node with a failed replica lists the failure as a problem and is not ready.
#[tokio::test(start_paused = true)]
async fn failed_replica_is_reported_as_problem() {
    let (place, clusters) = new_cluster(2, 3).await;
    let leader = place.world.group_of(1).leader.unwrap();
    let node = clusters.iter().find(|cluster| cluster.me() != leader).unwrap();
    let what = "replica of shard 1: the engine has stopped".to_owned();
    assert!(node.status().ready && !node.status().problems.contains(&what));
    place.world.broken.lock().unwrap().insert((node.me(), ShardId(1)));
    let status = node.status();
    assert!(!status.ready && status.problems.contains(&what), "{status:#?}");
    assert!(status.groups.iter().any(|group| group.shard == 1 && group.problem.is_some()));
    place.world.broken.lock().unwrap().clear();
    assert!(node.status().ready && !node.status().problems.contains(&what));
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn former_cluster_leader_clears_leaderless_shard_problem() {
    let (place, clusters) = new_cluster(2, 3).await;
    // Pause rebalancing so that the node does not get its leadership back.
    clusters[0].rebalance_pause("test").await.unwrap();
    sleep(secs(1)).await;
    let leader = place.world.group_of(0).leader.unwrap();
    let at = clusters.iter().position(|cluster| cluster.me() == leader).unwrap();
    let has_problem =
        || clusters[at].status().problems.iter().any(|what| what.contains("no node reports"));
    let all: Vec<_> = clusters.iter().map(|cluster| (cluster.me(), ShardId(1))).collect();
    place.world.broken.lock().unwrap().extend(all);
    place.until("the problem to be reported", has_problem).await;
    let next = clusters[(at + 1) % 3].me().node;
    clusters[at].hand_over(ShardId(0), next).await.unwrap();
    place.until("the problem to clear", || !has_problem()).await;
    stop_all(clusters).await;
}

/// Nodes exchange `timing.election_max_ms`, limit their lease to each peer's value, and report
/// mismatches.
#[tokio::test(start_paused = true)]
async fn shorter_election_timeout_of_peer_is_detected() {
    let place = Place::new(1);
    let first = place.bootstrap().await;
    let mut config = place.config(2);
    config.timing.election_max_ms = 200;
    let second = Cluster::start_with(place.parts_of(config)).await.unwrap();
    second.wait_ready(TIMEOUT).await.unwrap();
    let has_problem =
        |cluster: &Cluster, what: &str| cluster.status().problems.iter().any(|p| p == what);
    let here = "the settings of 2.1: timing.election_max_ms is 200, not 300 as on 1.1";
    let there = "the settings of 1.1: timing.election_max_ms is 300, not 200 as on 2.1";
    let is_reported = || has_problem(&first, here) && has_problem(&second, there);
    place.until("both nodes to report the mismatch", is_reported).await;
    assert_eq!(place.world.leases.lock().unwrap()[&first.me()], 200);
    second.shutdown().await;
    let second = place.start(2).await.unwrap();
    let lease = || place.world.leases.lock().unwrap()[&first.me()];
    place.until("the mismatch to clear", || lease() == 300 && !has_problem(&first, here)).await;
    stop_all(vec![first, second]).await;
}
