//! Clusters in a new lineage, on real files and links.

use super::{standalone::Totals, *};

struct Site {
    home: TempDir,
    files: [TlsFiles; 3],
    addresses: Vec<String>,
}

impl Site {
    fn new() -> Self {
        let (home, ca) = home_with_ca();
        let addresses = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
        Self { home, files: [1, 2, 3].map(|node| ca.node(node).unwrap()), addresses }
    }

    fn config(&self, generation: &str, node: u32, expect: u32) -> Config {
        let settings =
            tls_settings(&self.files[node as usize - 1], SHARDS, &self.addresses.join(","))
                .set("cluster.bootstrap_expect", expect.to_string())
                .set("cluster.hand_over_ms", "0")
                .set("log.segment_bytes", "65536")
                .set("timing.settle_ms", "200")
                .set("net.listen", self.addresses[node as usize - 1].clone());
        node_config(settings, node, &self.home.path().join(format!("{generation}-{node}")))
    }
}

fn member(config: Config) -> NodeBuilder {
    with_kinds(Node::clustered(config))
}

async fn start_all(builders: impl IntoIterator<Item = NodeBuilder>) -> Vec<Node> {
    let started = timeout(TIMEOUT, join_all(builders.into_iter().map(NodeBuilder::start))).await;
    let nodes: Vec<_> = started.unwrap().into_iter().map(Result::unwrap).collect();
    until("readiness", async || nodes.iter().all(|node| node.readiness().is_ok())).await;
    nodes
}

async fn restore_error(builder: NodeBuilder) -> RestoreError {
    match timeout(TIMEOUT, builder.start()).await.unwrap() {
        Err(NodeError::Cluster(ClusterError::Restore(error))) => error,
        other => panic!("{:?}", other.err()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_restores_and_the_others_receive_the_data() {
    let (site, mut backup) = (Site::new(), Backup::of_counters().await);
    backup.plan.paused = true;
    let backup = Arc::new(backup);
    let builder = |node| member(site.config("new", node, 3)).restore_if_empty(backup.clone());
    let nodes = start_all([1, 2, 3].map(builder)).await;
    let lineage = nodes[0].lineage();
    assert!(lineage.number() > 0 && nodes[0].journal().shards() == backup.plan.shards);
    let is_paused = |node: &Node| node.lineage() == lineage && node.is_work_paused();
    until("the lineage", async || nodes.iter().all(is_paused)).await;
    assert!(nodes[2].resume_work().await.unwrap());
    until("the resumption", async || !nodes.iter().any(Node::is_work_paused)).await;

    nodes[0].kill().await;
    nodes[0].cluster().unwrap().shutdown().await;
    check_counters(&nodes[1]).await;
    // A wiped founder joins the running cluster instead of restoring.
    std::fs::remove_dir_all(site.home.path().join("new-1")).unwrap();
    let first = timeout(TIMEOUT, builder(1).start()).await.unwrap().unwrap();
    assert_eq!((first.lineage(), backup.uses.load(SeqCst)), (lineage, 1));
    join_all([&first, &nodes[1], &nodes[2]].map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_nodes_prevent_the_first_start_and_do_not_disturb_later() {
    let (site, backup) = (Site::new(), Backup::of_counters().await);
    let old = start_all([1, 2].map(|node| member(site.config("old", node, 2)))).await;
    old[0].shutdown().await;
    for node in [1, 3] {
        backup.restore_into(&site.config("new", node, 0).node.data_dir).await.unwrap();
    }
    let error = restore_error(member(site.config("new", 3, 0))).await;
    assert!(matches!(error, RestoreError::NotFirstNode { .. }), "{error}");
    let error = restore_error(member(site.config("new", 1, 0))).await;
    assert!(matches!(error, RestoreError::ClusterIsRunning { .. }), "{error}");
    old[1].shutdown().await;

    let mut first = start_all([member(site.config("new", 1, 0))]).await.remove(0);
    // The old node 2 returns at another address, with the member id that the new one will get.
    let mut returning = site.config("old", 2, 2);
    returning.net.listen = site.addresses[2].clone();
    let returned = Cluster::start(returning, Env::production()).await.unwrap();
    // With this timeout, a busy test machine does not break links.
    let patient = |node| {
        let mut config = site.config("new", node, 0);
        config.timing.peer_timeout_ms = 10_000;
        member(config)
    };
    for restarts in [true, false] {
        let problems = || first.cluster().unwrap().status().problems.concat();
        until("the rejection", async || problems().contains("before this cluster was")).await;
        until("readiness", async || first.readiness().is_ok()).await;
        until("the old node", async || returned.readiness() == Err(NotReady::SecondCluster)).await;
        if restarts {
            first.shutdown().await;
            first = start_all([patient(1)]).await.remove(0);
        }
    }

    let second = start_all([patient(2)]).await.remove(0);
    for _ in 0..100 {
        assert_eq!(first.cluster().unwrap().transport().peers(), [Member::new(2, 1)]);
        sleep(millis(10)).await;
    }
    check_counters(&second).await;
    tokio::join!(first.shutdown(), second.shutdown(), returned.shutdown());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_cluster_is_a_new_lineage() {
    let (site, totals) = (Site::new(), Totals::default());
    let config = |generation| {
        let mut config = site.config(generation, 1, 1);
        config.discovery.seeds.clear();
        config
    };
    let start = async |generation| {
        start_all([member(config(generation)).projection(totals.clone())]).await.remove(0)
    };
    let node = start("a").await;
    account(&node, "a").ask(Add { by: 1 }).await.unwrap();
    node.shutdown().await;
    // The copy stands for a replica that misses the last writes.
    for sub in ["", "log"] {
        let [from, to] = ["a-1", "b-1"].map(|name| site.home.path().join(name).join(sub));
        std::fs::create_dir(&to).unwrap();
        for file in std::fs::read_dir(from).unwrap().map(|entry| entry.unwrap().path()) {
            if file.is_file() {
                std::fs::copy(&file, to.join(file.file_name().unwrap())).unwrap();
            }
        }
    }
    let node = start("a").await;
    account(&node, "a").ask(Add { by: 10 }).await.unwrap();
    until("the projection", async || totals.total() == 11).await;
    let before = tokens(&node).await;
    node.shutdown().await;

    Cluster::force_new_cluster(config("b"), Env::production(), "test/1").await.unwrap();
    let node = start("b").await;
    assert_higher(tokens(&node).await, before);
    let lineage = node.lineage();
    assert!(lineage.number() > 0 && lineage.restore_point().is_none(), "{lineage:?}");
    let is_rebuilt = || totals.total() == 1 && totals.resets.load(SeqCst) == usize::from(SHARDS);
    until("the rebuild", async || is_rebuilt()).await;
    node.shutdown().await;
}
