//! Tests that the released standalone directory becomes the first node of a cluster.

use std::{path::Path, time::Duration};

use duractor::{
    Node, NodeError,
    cluster::{Cluster, ClusterComponents, ClusterError},
    storage::JournalError,
};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    app::{App, Mode, SHARDS, TIMEOUT},
    check_account, check_background_work, check_counters, check_events, check_lock, member_dir,
    shut_down, unpack_fixture,
};

/// Returns a member whose configured number of shards differs from the standalone node's.
fn member(app: &App, dir: &Path, number: u32) -> ClusterComponents {
    let mut parts = app.member(dir, number);
    parts.config.cluster.shards = SHARDS + 3;
    parts
}

async fn start_node(app: &App, dir: &Path, cluster: Result<Cluster, ClusterError>) -> Node {
    let cluster = cluster.unwrap();
    cluster.wait_ready(TIMEOUT).await.unwrap();
    let node = app.node(dir).cluster(&cluster).start().await.unwrap();
    until(|| node.readiness().is_ok()).await;
    node
}

async fn until(is_done: impl Fn() -> bool) {
    let poll = async {
        while !is_done() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, poll).await.unwrap();
}

#[tokio::test]
async fn standalone_directory_grows_to_three_nodes_that_outlive_it() {
    let root = unpack_fixture(&super::B8B50E1);
    let dir = root.path().join("standalone");
    let (app, mut activity) = App::new(Mode::Read);
    let first = start_node(&app, &dir, Cluster::bootstrap_with(member(&app, &dir, 1)).await).await;
    assert_eq!(first.cluster().unwrap().state().shards, SHARDS);
    timeout(TIMEOUT, check_background_work(&mut activity)).await.unwrap();
    let guard = first.lock("fence").unwrap().acquire().await.unwrap();
    let token = guard.token();
    guard.release().await.unwrap();

    let join = async |number| {
        let dir = root.path().join(format!("new-{number}"));
        start_node(&app, &dir, Cluster::start_with(member(&app, &dir, number)).await).await
    };
    let others = join_all([2, 3].map(join)).await;
    // Readiness alone says that the new nodes can do without the first.
    first.kill().await;
    first.cluster().unwrap().shutdown().await;

    for node in &others {
        check_events(node).await;
    }
    check_account(&others[0]).await;
    check_counters(&others[1], &super::B8B50E1).await;
    check_lock(&others[0]).await;
    assert!(others[1].lock("fence").unwrap().acquire().await.unwrap().token() > token);
    assert!(others[0].stored_schemas().await.unwrap().kinds().contains(&"account"));
    shut_down(&others).await;

    let Err(error) = app.node(&dir).start().await else { panic!("a member ran standalone") };
    assert!(matches!(error, NodeError::Journal(JournalError::Incompatible { .. })), "{error}");
    assert!(error.to_string().contains("it belongs to a cluster"), "{error}");
}

#[tokio::test]
async fn standalone_directory_is_converted_only_on_request() {
    let root = unpack_fixture(&super::B8B50E1);
    let dir = root.path().join("standalone");
    let (app, _activity) = App::new(Mode::Read);
    let failure = |result: Result<Cluster, ClusterError>| {
        assert!(!dir.join("identity").exists());
        result.err().unwrap()
    };
    let error = failure(Cluster::start_with(member(&app, &dir, 1)).await);
    assert!(error.to_string().contains("as node 1 with `bootstrap`"), "{error}");
    let error = failure(Cluster::bootstrap_with(member(&app, &dir, 2)).await);
    assert!(error.to_string().contains("can only become node 1"), "{error}");

    let node = app.node(&dir).start().await.unwrap();
    let error = failure(Cluster::bootstrap_with(member(&app, &dir, 1)).await);
    assert!(matches!(error, ClusterError::Journal(JournalError::Locked { .. })), "{error}");
    check_events(&node).await;
    node.shutdown().await;
}

#[tokio::test]
async fn member_without_its_identity_is_not_taken_for_a_standalone_node() {
    let root = unpack_fixture(&super::B8B50E1);
    let dir = member_dir(root.path(), 1);
    let (app, _activity) = App::new(Mode::Read);
    for (lost, expected) in [("identity", "is not empty"), ("log-id", "belongs to a cluster")] {
        std::fs::remove_file(dir.join(lost)).unwrap();
        let error = Cluster::bootstrap_with(member(&app, &dir, 1)).await.err().unwrap();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
