//! Two real processes and a witness, which lose each node and then their link, under load.

use std::{collections::BTreeMap, os::unix::fs::symlink, sync::Mutex};

use duractor::{Env, config::witness::WitnessStore};
use duractor_backup::witness::Witness;
use orders_lab::process::{Cut, Proxy};
use tokio::task::JoinSet;

use super::s3::{PASSWORD, USER, start_minio};
use crate::prelude::*;

/// The number of writes that show that a node serves.
const ENOUGH: usize = 20;
/// The number of writers on each node.
const WRITERS: usize = 4;

/// What the writers have seen since the last [`Pair::step`].
#[derive(Default, Clone, Copy)]
struct Counts {
    acknowledged: [usize; 2],
    failed: [usize; 2],
}

#[derive(Default)]
struct Load {
    step: usize,
    counts: Counts,
    /// The customer of each acknowledged order, by the order's id.
    orders: BTreeMap<String, String>,
}

/// Places orders on one node forever.
async fn write(address: SocketAddr, (at, writer): (usize, usize), load: Arc<Mutex<Load>>) {
    let url = format!("http://{address}/orders");
    for n in 0..u64::MAX {
        let (key, step) = (format!("c{at}-{writer}-{n}"), load.lock().unwrap().step);
        // Immediate failures would say little, because a takeover needs some time.
        let pace = sleep(Duration::from_secs(3));
        let reply = attempt(&Method::POST, &url, &key, &order_of(&key), PATIENCE).await;
        let id: Option<String> =
            reply.filter(|it| it.0.is_success()).map(|it| it.1["id"].as_str().unwrap().into());
        if id.is_none() {
            pace.await;
        }
        {
            let mut load = load.lock().unwrap();
            // A write that began before a fault says nothing about the time after it.
            let weight = usize::from(load.step == step);
            let Counts { acknowledged, failed } = &mut load.counts;
            (if id.is_some() { acknowledged } else { failed })[at] += weight;
            load.orders.extend(id.map(|id| (id, key)));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

struct Pair {
    cluster: Cluster,
    proxy: Proxy,
    load: Arc<Mutex<Load>>,
    writers: JoinSet<()>,
}

impl Pair {
    /// Starts both nodes with `variables`, which `overrides` replaces on node 1.
    async fn start(variables: &[(&str, &str)], overrides: &[(&str, &str)]) -> Self {
        let (mut cluster, proxy) = (members(2, variables), Proxy::start(2).await.unwrap());
        cluster[0].set(overrides);
        let seeds = [1, 2].map(|number| proxy.open_address(number).unwrap().to_string());
        for (at, node) in cluster.iter_mut().enumerate() {
            proxy.set_target(at as u32 + 1, node.link);
            node.set(&[
                ("DURACTOR_NET_ADVERTISE", &seeds[at]),
                ("DURACTOR_DISCOVERY_SEEDS", &seeds.join(",")),
                // The command can then be repeated, although it has `--bootstrap`.
                ("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", "2"),
                ("DURACTOR_CLUSTER_SHARDS", "3"),
            ]);
        }
        cluster.spawn().unwrap();
        let load = Arc::<Mutex<Load>>::default();
        let mut writers = JoinSet::new();
        for id in (0..2).flat_map(|at| (0..WRITERS).map(move |writer| (at, writer))) {
            writers.spawn(write(cluster[id.0].service, id, load.clone()));
        }
        let pair = Self { cluster, proxy, load, writers };
        pair.until_protected().await;
        pair
    }

    /// Cuts all connections to both nodes. The proxy knows no process, so they come from node 0.
    fn cut(&self, how: Cut) {
        [(0, 1), (1, 0), (0, 2), (2, 0)].into_iter().for_each(|(a, b)| self.proxy.cut(a, b, how));
    }

    async fn status(&self, at: usize) -> Value {
        self.cluster[at].get(STATUS).await
    }

    async fn is_alone(&self, at: usize) -> bool {
        self.status(at).await["witness"]["single_copy"] == true
    }

    /// Counts the writes that begin from now on, until the counts meet a condition.
    async fn step(&self, what: &str, holds: impl Fn(Counts) -> bool) -> Counts {
        {
            let mut load = self.load.lock().unwrap();
            (load.step, load.counts) = (load.step + 1, Counts::default());
        }
        let began = Instant::now();
        let counts = async || Some(self.load.lock().unwrap().counts).filter(|it| holds(*it));
        let counts = eventually(what, counts).await;
        println!("{what}: after {:?}", began.elapsed());
        counts
    }

    async fn until_protected(&self) {
        for at in 0..2 {
            let is_protected = async || {
                let status = self.status(at).await;
                status["witness"]["protected"] == true && status["failures_survived"] == 1
            };
            until("both nodes are in sync", is_protected).await;
        }
        self.step("both nodes serve", |it| it.acknowledged.iter().all(|n| *n >= ENOUGH)).await;
    }

    /// Kills a node, or else cuts the link.
    async fn fail(&self, victim: Option<usize>) {
        match victim {
            Some(at) => self.cluster[at].kill().await.unwrap(),
            None => {
                self.cut(Cut::Stall);
                for at in 0..2 {
                    let is_down = async || self.status(at).await["nodes"][1 - at]["up"] == false;
                    until("the link is down", is_down).await;
                }
            }
        }
    }

    async fn repair(&mut self, victim: Option<usize>) {
        match victim {
            Some(at) => self.cluster[at].spawn().unwrap(),
            None => self.cut(Cut::Reset),
        }
        self.proxy.heal();
        self.until_protected().await;
    }

    /// Checks that exactly one node serves and says that writes have one copy, and returns it.
    async fn expect_one_alone(&self) -> usize {
        let first = self.step("a node takes over", |it| it.acknowledged != [0, 0]).await;
        let at = usize::from(first.acknowledged[1] > 0);
        let is_clear = |it: Counts| it.acknowledged[at] >= ENOUGH && it.failed[1 - at] >= WRITERS;
        let counts = self.step("it serves alone", is_clear).await;
        assert_eq!(first.acknowledged[1 - at] + counts.acknowledged[1 - at], 0, "both serve");
        let status = self.status(at).await;
        assert_eq!(status["witness"]["single_copy"], true, "{status}");
        assert!(status["problems"].to_string().contains("have only one copy"), "{status}");
        let metrics = self.cluster[at].get("/metrics").await;
        let is_set =
            |it: &str| it.starts_with("duractor_witness_single_copy") && it.ends_with(" 1");
        assert!(metrics.as_str().unwrap().lines().any(is_set), "{metrics}");
        assert!(metrics.as_str().unwrap().contains("\nduractor_witness_reachable"), "{metrics}");
        at
    }

    async fn expect_no_writes(&self) {
        let counts = self.step("writes fail", |it| it.failed.iter().all(|n| *n >= WRITERS)).await;
        assert_eq!(counts.acknowledged, [0, 0]);
        for at in 0..2 {
            assert_ne!(self.status(at).await["witness"]["single_copy"], true);
        }
    }

    async fn until_expired(&self, at: usize) {
        let says_why =
            async || self.status(at).await["problems"].to_string().contains("witness.max_gap_ms");
        until("a node reports its expired seat", says_why).await;
    }

    /// Checks that one node has every acknowledged order.
    async fn check_orders(&self, at: usize) {
        let orders = self.load.lock().unwrap().orders.clone();
        for (id, customer) in &orders {
            let url = format!("http://{}/orders/{id}", self.cluster[at].service);
            let read = async || {
                request(Method::GET, &url, &Value::Null).await.filter(|it| !it.0.is_server_error())
            };
            let (status, order) = eventually("an order can be read", read).await;
            assert_eq!((status, &order["customer"]), (StatusCode::OK, &json!(customer)), "{id}");
        }
        println!("node {} has all {} acknowledged orders", at + 1, orders.len());
    }
}

/// Runs each fault with the witness, and then without it.
async fn drill(variables: &[(&str, &str)], set_reachable: impl Fn(bool)) {
    let mut pair = Pair::start(variables, &[]).await;
    for has_witness in [true, false] {
        for victim in [Some(0), Some(1), None] {
            println!("witness: {has_witness}; killed: {victim:?}");
            if !has_witness {
                set_reachable(false);
                let is_reported = async || pair.status(0).await["witness"]["reachable"] == false;
                until("the outage is reported", is_reported).await;
                let serve = |it: Counts| it.acknowledged.iter().all(|n| *n >= ENOUGH);
                pair.step("both nodes serve without the witness", serve).await;
            }
            pair.fail(victim).await;
            if has_witness {
                assert_ne!(Some(pair.expect_one_alone().await), victim);
            } else {
                pair.expect_no_writes().await;
                pair.until_expired(usize::from(victim == Some(0))).await;
                set_reachable(true);
            }
            pair.repair(victim).await;
        }
    }
    pair.writers.shutdown().await;
    // Each node is read while it is the only one.
    for at in 0..2 {
        pair.fail(Some(1 - at)).await;
        pair.check_orders(at).await;
        pair.cluster[1 - at].spawn().unwrap();
        for at in 0..2 {
            let is_protected = async || pair.status(at).await["witness"]["protected"] == true;
            until("both nodes are in sync", is_protected).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow; .ci/servers runs it"]
async fn one_node_continues_with_a_witness_in_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::create_dir(dir.join("up")).unwrap();
    fs::write(dir.join("down"), "a path through a file cannot be used").unwrap();
    let set_reachable = |is_reachable| {
        symlink(if is_reachable { "up" } else { "down" }, dir.join("next")).unwrap();
        fs::rename(dir.join("next"), dir.join("share")).unwrap();
    };
    set_reachable(true);
    let url = format!("file://{}/share/orders", dir.display());
    drill(&[("DURACTOR_WITNESS_URL", &url)], set_reachable).await;
}

/// Pauses node 2 while node 1 takes over, then pauses node 1, and makes the witness forget that.
/// Node 2 sets no limit for its seat, so node 1's `max_gap` applies to both.
async fn hide_takeover(witness: &Path, max_gap: &str) -> Pair {
    let url = format!("file://{}", witness.display());
    let gap = |value| ("DURACTOR_WITNESS_MAX_GAP_MS", value);
    let mut pair = Pair::start(&[("DURACTOR_WITNESS_URL", &url), gap("0")], &[gap(max_gap)]).await;
    pair.writers.shutdown().await;
    let record = witness.read_dir().unwrap().next().unwrap().unwrap().path();
    let versions = || Vec::from_iter(record.read_dir().unwrap().map(|it| it.unwrap().path()));
    let earlier = versions();
    pair.cluster[1].freeze().unwrap();
    until("node 1 is alone", async || pair.is_alone(0).await).await;
    pair.cluster[0].freeze().unwrap();
    for version in versions().iter().filter(|it| !earlier.contains(it)) {
        fs::remove_file(version).unwrap();
    }
    pair
}

/// Lets node 2 take over as well, with a seat that never expires. Node 1 stays paused.
async fn let_both_continue_alone(witness: &Path) -> Pair {
    let pair = hide_takeover(witness, "0").await;
    pair.cluster[1].thaw().unwrap();
    until("node 2 is alone", async || pair.is_alone(1).await).await;
    pair
}

#[tokio::test]
#[ignore = "slow; .ci/servers runs it"]
async fn node_that_was_paused_during_a_takeover_does_not_trust_a_restored_witness() {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = hide_takeover(dir.path(), "10s").await;
    pair.cluster[1].thaw().unwrap();
    pair.writers.spawn(write(pair.cluster[1].service, (1, WRITERS), pair.load.clone()));
    let after_takeover = Instant::now() + Duration::from_secs(20);
    let is_over =
        |it: Counts| it.failed[1] + it.acknowledged[1] > 0 && Instant::now() > after_takeover;
    let counts = pair.step("writes fail for longer than a takeover needs", is_over).await;
    assert_eq!(counts.acknowledged, [0, 0]);
    pair.until_expired(1).await;
    pair.cluster[0].thaw().unwrap();
    let is_protected = async || pair.status(1).await["witness"]["protected"] == true;
    until("node 2 has a new seat", is_protected).await;
    pair.fail(Some(0)).await;
    pair.check_orders(1).await;
}

const BOTH_ALONE: &str = "have both continued alone";

async fn assert_refuses_to_start(pair: &mut Pair, at: usize, reason: &str) {
    assert!(pair.cluster[at].refusal().await.unwrap().contains(reason), "{reason}");
}

#[tokio::test]
#[ignore = "slow; .ci/servers runs it"]
async fn node_stops_for_good_if_both_have_continued_alone() {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = let_both_continue_alone(dir.path()).await;
    pair.cluster[0].thaw().unwrap();
    let has_stopped = async || pair.status(0).await.to_string().contains(BOTH_ALONE);
    until("node 1 says why it stops", has_stopped).await;
    pair.cluster[0].kill().await.unwrap();
    assert_refuses_to_start(&mut pair, 0, BOTH_ALONE).await;
    pair.cluster[0].env.remove("DURACTOR_WITNESS_URL");
    assert_refuses_to_start(&mut pair, 0, BOTH_ALONE).await;
}

#[tokio::test]
#[ignore = "slow; .ci/servers runs it"]
async fn node_that_returns_after_both_were_alone_keeps_its_directory_and_stops_the_other() {
    for (is_repeated, is_running) in [(true, true), (false, true), (false, false)] {
        let dir = tempfile::tempdir().unwrap();
        let mut pair = let_both_continue_alone(dir.path()).await;
        pair.cluster[0].kill().await.unwrap();
        if is_repeated {
            // A node does this if it gets no response to its first write.
            add_version(dir.path(), |_| {}).await;
        }
        if !is_running {
            pair.cluster[1].kill().await.unwrap();
        }
        // The second start finds this node's own claim in the witness.
        for _ in 0..2 {
            assert_refuses_to_start(&mut pair, 0, BOTH_ALONE).await;
        }
        if is_running {
            let has_stopped = async || pair.status(1).await.to_string().contains(BOTH_ALONE);
            until("node 2 says why it stops", has_stopped).await;
            pair.cluster[1].kill().await.unwrap();
        }
        assert_refuses_to_start(&mut pair, 1, BOTH_ALONE).await;
    }
}

/// Node 2 and a replacement of node 1 write such records after a restart, or in an emptied witness.
#[tokio::test]
#[ignore = "slow; .ci/servers runs it"]
async fn node_that_was_alone_keeps_its_directory_if_a_later_record_does_not_name_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = let_both_continue_alone(dir.path()).await;
    pair.cluster[0].kill().await.unwrap();
    add_version(dir.path(), |it| (it["claim"], it["excluded"]) = (Value::Null, Value::Null)).await;
    assert_refuses_to_start(&mut pair, 0, "now names node 2.1").await;
    add_version(dir.path(), |it| it["in_sync"] = json!([])).await;
    assert_refuses_to_start(&mut pair, 0, "empty or older").await;
    assert!(pair.cluster.data(0).join("log/WITNESS").exists());
}

/// Writes a changed copy of the newest record as the next version.
async fn add_version(dir: &Path, change: impl FnOnce(&mut Value)) {
    let name = dir.read_dir().unwrap().next().unwrap().unwrap().file_name().into_string().unwrap();
    let cluster_id = u64::from_str_radix(name.trim_start_matches("witness-"), 16).unwrap();
    let witness = Witness::open(&format!("file://{}", dir.display()), &Env::production()).unwrap();
    let (version, record) = witness.newest(cluster_id).await.unwrap().unwrap();
    let mut record: Value = serde_json::from_slice(&record).unwrap();
    change(&mut record);
    assert!(witness.create(cluster_id, version + 1, record.to_string().into()).await.unwrap());
}

#[tokio::test]
#[ignore = "slow; .ci/servers runs it"]
async fn node_that_lost_its_claim_refuses_to_start_beside_another_sole_voter() {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = let_both_continue_alone(dir.path()).await;
    pair.cluster[0].kill().await.unwrap();
    let claim = pair.cluster.data(0).join("log/WITNESS");
    fs::write(&claim, "damaged").unwrap();
    assert_refuses_to_start(&mut pair, 0, "missing or damaged").await;
    fs::remove_file(claim).unwrap();
    pair.cluster[0].env.remove("DURACTOR_WITNESS_URL");
    assert_refuses_to_start(&mut pair, 0, "missing or damaged").await;
}

#[tokio::test]
#[ignore = "needs minio; .ci/servers installs it"]
async fn one_node_continues_with_a_witness_in_s3() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).unwrap()[0]);
    fs::create_dir_all(dir.path().join("store/witness")).unwrap();
    let minio = start_minio(dir.path(), address).await;
    // A paused server keeps the requests that it has received, and executes them late.
    let set_reachable =
        |is_reachable| if is_reachable { minio.thaw() } else { minio.freeze() }.unwrap();
    let url = format!("s3://witness/orders?endpoint=http://{address}");
    let variables = [
        ("DURACTOR_WITNESS_URL", url.as_str()),
        ("AWS_ACCESS_KEY_ID", USER),
        ("AWS_SECRET_ACCESS_KEY", PASSWORD),
    ];
    drill(&variables, set_reachable).await;
}
