//! Tests that commands which wait for calls, and the metadata of calls, keep opening as cluster
//! level 9 stores them.

use std::{fs, future::pending, path::Path};

use duractor::{
    Metadata, RequestId,
    activity::{ActivityError, ActivitySettings, Attempt, Finished, Resumed},
    cluster::Cluster,
    prelude::*,
};
use futures_util::future::{Either, join_all, ready};

use super::{
    B8B50E1,
    app::{App, Mode, TIMEOUT},
    archive, member_dir, shut_down, unpack_fixture, until,
};

/// The first account waits in a snapshot, and the second in its events.
const KEYS: [&str; 2] = ["snapshot", "events"];

#[derive(Event)]
struct Withdrawn(u64);

#[derive(Command)]
#[command(reply = ())]
struct Clear(u64);

struct Teller;

#[entity(kind = "teller")]
impl Teller {
    fn apply(total: &mut u64, Withdrawn(cents): &Withdrawn) {
        *total += cents;
    }

    fn wants_snapshot(&self, _: &u64, Withdrawn(cents): &Withdrawn, _: duractor::Seq) -> bool {
        *cents == 0
    }

    #[command]
    fn withdraw(cents: u64, fee: u64) -> Effect<Self, u64> {
        Self::persist(Withdrawn(fee)).wait_for(Clear(cents))
    }

    #[handle]
    fn cleared(clear: Resumed<Withdraw, Clear>) -> Effect<Self, u64> {
        Self::persist(Withdrawn(clear.input.0)).reply(|total| *total)
    }

    #[command]
    fn audit() -> Effect<Self, ()> {
        Self::persist(Withdrawn(0)).call(Clear(1)).no_reply()
    }

    #[handle]
    fn audited(_: Finished<Clear>) -> Effect<Self, ()> {
        Self::persist(Withdrawn(1)).no_reply()
    }
}

async fn start(root: &Path, clears: bool) -> Node {
    let clear = move |_: Clear, _: Attempt| match clears {
        true => Either::Left(ready(Ok::<_, ActivityError>(()))),
        false => Either::Right(pending()),
    };
    let settings = ActivitySettings::default().shutdown_grace(Default::default());
    let mut config = duractor::config::Config::default();
    config.log.segment_bytes = super::app::SEGMENT_BYTES;
    let node = Node::builder(root).storage(&config).register(Teller).activity(settings, clear);
    node.start().await.unwrap()
}

fn withdraw(node: &Node, fee: usize) -> duractor::entities::Ask<Teller, Withdraw> {
    let teller = node.entity::<Teller>(KEYS[fee]).unwrap();
    teller.withdraw(50, fee as u64).request_id(RequestId::new("w").unwrap()).timeout(TIMEOUT)
}

pub(super) async fn write(root: &Path) {
    let node = start(root, false).await;
    for (fee, key) in KEYS.into_iter().enumerate() {
        drop(withdraw(&node, fee).into_future());
        let teller = node.entity::<Teller>(key).unwrap();
        assert_eq!(teller.pending_work().await.unwrap().calls.len(), 1);
    }
    node.shutdown().await;
}

pub(super) async fn write_metadata(root: &Path) {
    let node = start(root, false).await;
    let metadata = Metadata::new().with("user", "ada").unwrap();
    node.entity::<Teller>("a").unwrap().audit().metadata(metadata).await.unwrap();
    node.shutdown().await;
}

pub(super) fn unpack(file: &str) -> tempfile::TempDir {
    let (root, dir) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
    let fixture = fs::read(Path::new(dir).join("it/stored_data").join(file)).unwrap();
    archive::unpack(&fixture, root.path());
    root
}

async fn open(file: &str) -> (tempfile::TempDir, Node) {
    let root = unpack(file);
    let node = start(root.path(), true).await;
    (root, node)
}

#[tokio::test]
async fn result_gets_the_metadata_from_a_stored_snapshot() {
    let (_root, node) = open("metadata.bin").await;
    let teller = node.entity::<Teller>("a").unwrap();
    let snapshot = node.covering_snapshot(teller.id(), duractor::Seq(2)).await.unwrap();
    assert!(snapshot.is_some());
    until("the call has ended", async || teller.pending_work().await.unwrap().calls.is_empty())
        .await;
    let events = teller.history_with_metadata(duractor::Seq(3), 1).await.unwrap();
    assert_eq!(events[0].1.get("user"), Some("ada"));
    node.shutdown().await;
}

#[tokio::test]
async fn retry_gets_the_reply_of_a_stored_wait() {
    let (_root, node) = open("waiters.bin").await;
    for (fee, key) in KEYS.into_iter().enumerate() {
        let id = duractor::EntityId::new(Teller::KIND, key).unwrap();
        let snapshot = node.covering_snapshot(&id, duractor::Seq(1)).await.unwrap();
        assert_eq!(snapshot.is_some(), key == "snapshot");
        assert_eq!(withdraw(&node, fee).await.unwrap(), 50 + fee as u64);
    }
    node.shutdown().await;
}

/// The member that is down never reports a later level than the one that is stored.
#[tokio::test]
async fn command_waits_in_a_cluster_of_level_2_with_one_member_down() {
    let (root, (app, _activity)) = (unpack_fixture(&B8B50E1), App::new(Mode::Read));
    let start = async |number| {
        let dir = member_dir(root.path(), number);
        let cluster = Cluster::start_with(app.member(&dir, number)).await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        let clear = |_: Clear, _: Attempt| ready(Ok::<_, ActivityError>(()));
        let node = app.node(&dir).register(Teller).activity(ActivitySettings::default(), clear);
        node.cluster(&cluster).start().await.unwrap()
    };
    let nodes = join_all([1, 2].map(start)).await;
    assert_eq!(withdraw(&nodes[1], 1).await.unwrap(), 51);
    let state = nodes[0].cluster().unwrap().state();
    assert_eq!(state.members[&duractor::cluster::Member::new(3, 1)].level, 2);
    nodes[0].check_level(9).unwrap();
    shut_down(&nodes).await;
}
