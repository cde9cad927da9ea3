//! Tests of the checks that protect a data directory from an operator's mistakes.

mod environment;
mod old_copy;
mod snapshot_file;

use crate::common::*;

/// Returns a builder for a standalone node with small files, whose accounts delete their events.
fn standalone(dir: &Path) -> NodeBuilder {
    let config = Loader::new().set("log.segment_bytes", "65536").load().unwrap();
    let settings = EntitySettings::default().snapshot_every(2).keep_snapshots(1);
    let account = Account { settings: settings.delete_events(true) };
    Node::builder(dir).storage(&config).shards(2).register(account)
}

#[tokio::test]
async fn standalone_node_creates_only_the_last_component_of_its_path() {
    let mount_point = tempfile::tempdir().unwrap();
    let parent = mount_point.path().join("services");
    let error = standalone(&parent.join("orders")).start().await.err().unwrap();
    assert!(error.to_string().contains("mount its volume"), "{error}");
    fs::create_dir(&parent).expect("nothing was created");
    standalone(&parent.join("orders")).start().await.unwrap().shutdown().await;
}
