//! Tests of `cluster.bootstrap_expect`, and of nodes that form a cluster at the same time.

use duractor::cluster::{
    Phase,
    discovery::{Discovery, DiscoveryError},
};
use futures_util::{future::try_join_all, stream};

use crate::{
    cluster_world::{Place, address, wipe},
    common::*,
};

const TIMEOUT: Duration = secs(60);
/// Longer than `timing.join_timeout_ms`.
const LONG: Duration = secs(40);

type Starting = JoinHandle<Result<Cluster, ClusterError>>;

/// Returns the components of a node whose seeds are the nodes 1 to 6, including itself.
fn parts(place: &Place, node: u32, expect: u32) -> ClusterComponents {
    let mut config = place.config(node);
    config.bootstrap_expect = expect;
    config.discovery.seeds = (1..=6).map(address).collect();
    place.parts_of(config)
}

fn start(place: &Place, node: u32, expect: u32) -> Starting {
    tokio::spawn(Cluster::start_with(parts(place, node, expect)))
}

/// Waits until the nodes are ready, and checks that they are in one cluster.
async fn one_cluster(starting: impl IntoIterator<Item = Starting>) -> Vec<Cluster> {
    let mut clusters = Vec::new();
    for node in starting {
        let cluster = timeout(TIMEOUT, node).await.unwrap().unwrap().unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        clusters.push(cluster);
    }
    let ids: BTreeSet<_> = clusters.iter().map(|cluster| cluster.status().cluster_id).collect();
    assert_eq!(ids.len(), 1);
    clusters
}

async fn all_keep_waiting(starting: &[Starting]) {
    sleep(LONG).await;
    assert!(!starting.iter().any(JoinHandle::is_finished));
}

async fn stop_all(clusters: &[Cluster]) {
    join_all(clusters.iter().map(Cluster::shutdown)).await;
}

fn joining(node: u32) -> Member {
    Member::new(node, Member::JOINING)
}

#[tokio::test(start_paused = true)]
async fn one_expected_node_forms_a_cluster_once() {
    let place = Place::new(2);
    let first = one_cluster([start(&place, 1, 1)]).await;
    stop_all(&first).await;
    let again = one_cluster([start(&place, 1, 1), start(&place, 2, 1)]).await;
    assert_eq!(again[0].status().cluster_id, first[0].status().cluster_id);
    stop_all(&again).await;
}

#[tokio::test(start_paused = true)]
async fn neither_half_of_six_nodes_forms_without_all_founders() {
    let place = Place::new(3);
    for (one, other) in [1, 2, 4].into_iter().flat_map(|one| [3, 5, 6].map(|other| (one, other))) {
        place.network.cut(joining(one), joining(other));
    }
    let starting: Vec<_> = (1..=6).map(|node| start(&place, node, 3)).collect();
    all_keep_waiting(&starting).await;
    place.network.restore_links();
    stop_all(&one_cluster(starting).await).await;
}

#[tokio::test(start_paused = true)]
async fn shards_are_replicated_before_the_first_node_starts() {
    let place = Place::new(3);
    let [first, second, third] = [1, 2, 3].map(|node| start(&place, node, 3));
    // Node 3 is counted, but cannot reach node 1 once that has formed the cluster.
    place.network.cut(Member::new(1, 1), joining(3));
    sleep(LONG).await;
    let second = second.await.unwrap().unwrap();
    assert!(!first.is_finished() && !second.status().ready);
    place.network.restore_links();
    let first = timeout(TIMEOUT, first).await.unwrap().unwrap().unwrap();
    assert!(place.world.groups().iter().all(|group| group.voters.len() == 3));
    stop_all(&one_cluster([third]).await).await;
    stop_all(&[first, second]).await;
}

#[tokio::test(start_paused = true)]
async fn wiped_first_node_waits_for_its_cluster_despite_new_nodes() {
    let place = Place::new(3);
    let before = one_cluster([1, 2, 3].map(|node| start(&place, node, 3))).await;
    stop_all(&before).await;
    wipe(&place.data(1));
    let mut starting = Vec::from([1, 4, 5].map(|node| start(&place, node, 3)));
    all_keep_waiting(&starting).await;
    starting.extend([2, 3].map(|node| start(&place, node, 3)));
    let after = one_cluster(starting).await;
    assert_eq!(after[0].me(), Member::new(1, 2));
    assert_eq!(after[0].status().cluster_id, before[0].status().cluster_id);
    stop_all(&after).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_expect_different_numbers_wait_until_corrected() {
    let place = Place::new(1);
    let mut starting = vec![start(&place, 1, 2), start(&place, 2, 3)];
    all_keep_waiting(&starting).await;
    starting.pop().unwrap().abort();
    place.until("the dropped start to close its links", || !place.network.is_up(joining(2))).await;
    assert!(!place.data(2).exists());
    starting.push(start(&place, 2, 2));
    stop_all(&one_cluster(starting).await).await;
}

#[tokio::test(start_paused = true)]
async fn raising_the_number_does_not_affect_a_formed_cluster() {
    let place = Place::new(1);
    stop_all(&one_cluster([1, 2].map(|node| start(&place, node, 2))).await).await;
    stop_all(&one_cluster([1, 2, 3].map(|node| start(&place, node, 5))).await).await;
}

#[tokio::test(start_paused = true)]
async fn bootstrap_flag_is_ignored_if_nodes_are_expected() {
    let place = Place::new(2);
    let bootstrap = |node| tokio::spawn(Cluster::bootstrap_with(parts(&place, node, 3)));
    for _ in ["first start", "restart"] {
        stop_all(&one_cluster([3, 2, 1].map(bootstrap)).await).await;
    }
}

/// Of the nodes that bootstrap at the same time, only the one with the lowest number proceeds.
#[tokio::test(start_paused = true)]
async fn only_one_of_several_bootstrapping_nodes_forms_a_cluster() {
    let place = Place::new(1);
    let bootstrap = |node| tokio::spawn(Cluster::bootstrap_with(parts(&place, node, 0)));
    let [third, second, first] = [3, 2, 1].map(bootstrap);
    for other in [second, third] {
        assert_err!(other.await.unwrap(), ClusterError::FormingElsewhere { .. });
    }
    stop_all(&one_cluster([first]).await).await;
}

/// Returns the configuration of a real node. Only the number, and the files and the address that
/// follow from it, differ between nodes.
fn tcp_config(dir: &Path, ca: &DevCa, node: u32, seeds: &[String]) -> Config {
    let settings = tls_settings(&ca.node(node).unwrap(), 2, &seeds.join(","))
        .set("cluster.bootstrap_expect", "3")
        .set("cluster.hand_over_ms", "0")
        .set("log.segment_bytes", "65536")
        .set("net.listen", seeds[node as usize - 1].clone());
    node_config(settings, node, &dir.join(format!("node-{node}")))
}

fn tcp_seeds(count: usize) -> Vec<String> {
    free_addresses(count).unwrap().iter().map(ToString::to_string).collect()
}

/// Starts three nodes, each after a delay of up to half a second that `seed` determines.
async fn start_in_random_order(seed: u64) {
    let (home, ca) = home_with_ca();
    let seeds = tcp_seeds(3);
    let starting = [1, 2, 3].map(|node: u32| {
        let config = tcp_config(home.path(), &ca, node, &seeds);
        let bits = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - 9 * node);
        tokio::spawn(async move {
            sleep(millis(bits % 512)).await;
            let node = Node::clustered(config).start().await.unwrap();
            let joined = node.cluster().unwrap().state().in_phase(&[Phase::Joined]).count();
            (node, joined)
        })
    });
    let started = timeout(TIMEOUT, try_join_all(starting)).await;
    let started = started.unwrap_or_else(|_| panic!("seed {seed}: no cluster was formed"));
    let (nodes, joined): (Vec<Node>, Vec<usize>) = started.unwrap().into_iter().unzip();
    assert_eq!(joined, [3; 3], "seed {seed}: a node started before the others had joined");
    let clusters: Vec<_> = nodes.iter().map(|node| node.cluster().unwrap()).collect();
    let ids: BTreeSet<_> = clusters.iter().map(|cluster| cluster.status().cluster_id).collect();
    assert_eq!(ids.len(), 1, "seed {seed}");
    for cluster in clusters {
        let group = cluster.groups().group(ShardId(1));
        assert!(group.role != Role::Leader || group.voters.len() == 3, "seed {seed}: {group:?}");
    }
    join_all(nodes.iter().map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_directory_is_converted_although_nodes_are_expected() {
    let (home, ca) = home_with_ca();
    let config = tcp_config(home.path(), &ca, 1, &tcp_seeds(1));
    Node::builder(&config.node.data_dir).shards(3).start().await.unwrap().shutdown().await;
    for _ in ["conversion", "restart with the flag"] {
        let starting = Node::clustered(config.clone()).bootstrap(true).start();
        let node = timeout(TIMEOUT, starting).await.unwrap().unwrap();
        assert_eq!(node.cluster().unwrap().state().shards, 3);
        node.shutdown().await;
    }
}

/// Seeds that a test can change.
struct Seeds(Mutex<Vec<String>>);

impl Discovery for Seeds {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        std::future::ready(Ok(self.0.lock().unwrap().clone())).boxed()
    }
}

/// A node that sees a second cluster drops addresses that discovery stops returning, so correcting
/// a wrong seed makes it ready again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_not_ready_while_they_see_a_second_cluster() {
    let (home, ca) = home_with_ca();
    let seeds = tcp_seeds(2);
    let config = |node| {
        let mut config = tcp_config(home.path(), &ca, node, &seeds);
        config.bootstrap_expect = 0;
        config.discovery.retry_max_ms = 100;
        config
    };
    let discovered = Arc::new(Seeds(seeds.clone().into()));
    let until = async |cluster: &Cluster, done: &dyn Fn(&Cluster) -> bool| {
        let reached = async {
            while !done(cluster) {
                sleep(millis(10)).await;
            }
        };
        assert!(timeout(TIMEOUT, reached).await.is_ok(), "{:#?}", cluster.status());
    };
    let mut clusters = Vec::new();
    for node in [1, 2] {
        // The second node cannot find the first, as in a partition. The first dials it later.
        let mut parts = ClusterComponents::configured(config(node), Env::production()).unwrap();
        parts.discovery = match node {
            1 => vec![discovered.clone()],
            _ => vec![Arc::new(Fixed(Vec::new()))],
        };
        parts.entities = false;
        // A rotated audit log does not count as data.
        let dir = &parts.config.node.data_dir;
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join("admin-audit.jsonl.000000000001-000000000009"), "").unwrap();
        clusters.push(Cluster::bootstrap_with(parts).await.unwrap());
    }
    let sees_other = |cluster: &Cluster| {
        let status = cluster.status();
        !status.ready && status.problems.iter().any(|it| it.contains("two clusters are named"))
    };
    for cluster in &clusters {
        until(cluster, &sees_other).await;
        assert_eq!(cluster.readiness(), Err(NotReady::SecondCluster));
    }
    let is_ready = |cluster: &Cluster| cluster.status().ready && cluster.readiness().is_ok();
    discovered.0.lock().unwrap().clear();
    for cluster in &clusters {
        until(cluster, &is_ready).await;
    }
    discovered.0.lock().unwrap().clone_from(&seeds);
    until(&clusters[0], &sees_other).await;
    clusters[1].shutdown().await;
    until(&clusters[0], &is_ready).await;
    clusters[0].shutdown().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow; .ci/full runs it"]
    async fn identical_nodes_form_one_cluster_in_any_order() {
        let given = std::env::var("SEED").ok().map(|seed| seed.parse().unwrap());
        let first: u64 = given.unwrap_or_else(|| Env::production().entropy.next_u64());
        println!("replay with SEED={first}");
        let rounds =
            stream::iter(0..20).map(|round| start_in_random_order(first.wrapping_add(round)));
        assert_eq!(rounds.buffer_unordered(5).count().await, 20);
    }
}
