//! Two-node clusters that a release wrote: one in which a member has only a mirror of shard 0, and
//! one in which a member was continuing alone with a witness.

use std::{
    fs,
    io::{ErrorKind, Write},
    path::{Path, PathBuf},
};

use duractor::{
    Node, Seq,
    cluster::{Cluster, ClusterComponents, state::Phase},
    config::witness::{WitnessFuture, WitnessStore},
};

use futures_util::future::{self, join_all};
use tempfile::TempDir;

use super::{
    app::{Account, App, Deposit, Deposited, Mode, TIMEOUT, request_id},
    archive, member_dir, shut_down, until,
};

/// A witness with a file for each version. The golden files of `duractor-backup` pin its objects.
struct Versions(PathBuf);

impl WitnessStore for Versions {
    fn newest(&self, cluster_id: u64) -> WitnessFuture<Option<(u64, Vec<u8>)>> {
        let read = |n| Some((n, fs::read(self.0.join(format!("{cluster_id}-{n}"))).ok()?));
        Box::pin(future::ok((1..).map_while(read).last()))
    }

    fn create(&self, cluster_id: u64, version: u64, contents: Vec<u8>) -> WitnessFuture<bool> {
        let created = match fs::File::create_new(self.0.join(format!("{cluster_id}-{version}"))) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            file => file.and_then(|mut file| file.write_all(&contents)).map(|()| true),
        };
        Box::pin(future::ready(created.map_err(Into::into)))
    }
}

struct Pair<'a> {
    app: App,
    root: &'a Path,
    configure: fn(&mut ClusterComponents, &Path),
}

impl<'a> Pair<'a> {
    fn with_mirror(root: &'a Path, mode: Mode) -> Self {
        let configure = |parts: &mut ClusterComponents, _: &Path| {
            (parts.config.cluster.replication, parts.config.state_replicas) = (1, 1);
        };
        Self { app: App::new(mode).0, root, configure }
    }

    fn with_witness(root: &'a Path, mode: Mode) -> Self {
        let configure = |parts: &mut ClusterComponents, root: &Path| {
            parts.config.witness.url = "test://witness".into();
            parts.config.witness.set_store(Versions(root.into()));
        };
        Self { app: App::new(mode).0, root, configure }
    }

    async fn cluster(&self, number: u32) -> Cluster {
        let dir = member_dir(self.root, number);
        let mut parts = self.app.member(&dir, number);
        (self.configure)(&mut parts, self.root);
        match number == 1 && !dir.exists() {
            true => Cluster::bootstrap_with(parts).await.unwrap(),
            false => Cluster::start_with(parts).await.unwrap(),
        }
    }

    async fn node(&self, cluster: &Cluster) -> Node {
        cluster.wait_ready(TIMEOUT).await.unwrap();
        assert_eq!(cluster.me().incarnation, 1);
        let dir = member_dir(self.root, cluster.me().node.0);
        self.app.node(&dir).cluster(cluster).start().await.unwrap()
    }

    async fn start(&self, number: u32) -> Node {
        self.node(&self.cluster(number).await).await
    }
}

fn unpack(fixture: &[u8]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    archive::unpack(fixture, root.path());
    root
}

/// Accounts in both shards.
const KEYS: [&str; 4] = ["alice", "bob", "carol", "dave"];

/// Makes the `n`th deposit into each account.
async fn deposit(node: &Node, n: u64) {
    for key in KEYS {
        let account = node.entity::<Account>(key).unwrap();
        let balance = account.ask(Deposit(n)).request_id(request_id(n)).await.unwrap();
        assert_eq!(balance, n * (n + 1) / 2, "{key}");
    }
}

async fn assert_has_deposits(node: &Node, count: u64) {
    for key in KEYS {
        let history = node.entity::<Account>(key).unwrap().history(Seq(1), 9).await.unwrap();
        assert!(
            history.into_iter().map(|it| it.event).eq((1..=count).map(Deposited::new)),
            "{key}"
        );
    }
}

async fn until_protected(nodes: &[Node]) {
    let is_protected = |node: &Node| node.cluster().unwrap().status().witness.unwrap().protected;
    until("both nodes are in sync", async || nodes.iter().all(is_protected)).await;
}

#[tokio::test]
async fn released_mirror_lets_its_member_restart_without_shard_0() {
    let root = unpack(include_bytes!("8e684baf-mirror.bin"));
    let pair = Pair::with_mirror(root.path(), Mode::Read);
    let second = pair.cluster(2).await;
    let knows_members = async || second.state().in_phase(&[Phase::Joined]).count() == 2;
    until("the mirror supplies the cluster's state", knows_members).await;

    let first = pair.cluster(1).await;
    let nodes = join_all([pair.node(&first), pair.node(&second)]).await;
    assert_has_deposits(&nodes[1], 1).await;
    deposit(&nodes[1], 2).await;
    shut_down(&nodes).await;
}

#[tokio::test]
async fn released_claim_to_the_witness_lets_its_member_continue_alone() {
    check_claim(include_bytes!("8e684baf-witness.bin"), 1).await;
    check_claim(include_bytes!("98f1b5a0-witness.bin"), 2).await;
}

async fn check_claim(fixture: &[u8], identity_format: u32) {
    let root = unpack(fixture);
    let identity = fs::read_to_string(member_dir(root.path(), 1).join("identity")).unwrap();
    assert!(identity.starts_with(&format!(r#"{{"format":{identity_format},"#)), "{identity}");
    let pair = Pair::with_witness(root.path(), Mode::Read);
    let first = pair.start(1).await;
    assert_has_deposits(&first, 2).await;
    deposit(&first, 3).await;
    assert!(first.cluster().unwrap().status().witness.unwrap().single_copy);

    let nodes = [first, pair.start(2).await];
    until_protected(&nodes).await;
    assert_has_deposits(&nodes[1], 3).await;
    shut_down(&nodes).await;
}

pub(super) async fn write_mirror(root: &Path) {
    let pair = Pair::with_mirror(root, Mode::Write);
    let nodes = [pair.start(1).await, pair.start(2).await];
    deposit(&nodes[1], 1).await;
    until("the mirror is saved", async || member_dir(root, 2).join("mirror").exists()).await;
    // The member drops its replica of shard 0 in the background.
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    shut_down(&nodes).await;
}

pub(super) async fn write_witness(root: &Path) {
    let pair = Pair::with_witness(root, Mode::Write);
    let nodes = [pair.start(1).await, pair.start(2).await];
    until_protected(&nodes).await;
    deposit(&nodes[0], 1).await;
    shut_down(&nodes[1..]).await;
    deposit(&nodes[0], 2).await;
    shut_down(&nodes[..1]).await;
    assert!(member_dir(root, 1).join("log/WITNESS").exists());
}
