//! Tests that released directories can be split, and that split directories keep opening.

use std::{fs, path::Path};

use duractor::{Node, cluster::Cluster, storage::ShardId};
use futures_util::future::join_all;

use super::{
    app::{App, Mode, TIMEOUT},
    archive, check_contents, member_dir, shut_down, unpack_fixture,
};

async fn start(app: &App, root: &Path) -> Vec<Node> {
    let start = async |number| {
        let dir = member_dir(root, number);
        let cluster = Cluster::start_with(app.member(&dir, number)).await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        assert_eq!(cluster.me().incarnation, 1);
        app.node(&dir).cluster(&cluster).start().await.unwrap()
    };
    join_all((1..=3).map(start)).await
}

/// Splits the released cluster into eight shards, at a time when none of its work is due.
async fn split_released(root: &Path) {
    let (app, _activity) = App::new(Mode::Write);
    let nodes = start(&app, root).await;
    for shard in [0, 1, 0, 1, 2, 3] {
        nodes[0].cluster().unwrap().split(ShardId(shard), "a test").await.unwrap();
    }
    shut_down(&nodes).await;
}

async fn check(root: &Path) {
    let (app, mut activity) = App::new(Mode::Read);
    let nodes = start(&app, root).await;
    check_contents(&nodes, &mut activity, &super::B8B50E1).await;
    assert_eq!(nodes[2].cluster().unwrap().shard_map().count(), 8);
    shut_down(&nodes).await;
}

#[tokio::test]
async fn released_cluster_is_split_with_everything_in_it() {
    let root = unpack_fixture(&super::B8B50E1);
    split_released(root.path()).await;
    if let Some(output) = std::env::var_os("DURACTOR_SPLIT_FIXTURE") {
        fs::remove_dir_all(root.path().join("standalone")).unwrap();
        fs::write(output, archive::pack(root.path())).unwrap();
    }
    check(root.path()).await;
}

#[tokio::test]
async fn split_cluster_directories_open() {
    let (root, dir) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
    let fixture = fs::read(Path::new(dir).join("it/stored_data/split.bin")).unwrap();
    archive::unpack(&fixture, root.path());
    check(root.path()).await;
}
