//! A data directory that was used with a database stays tied to it.

use std::{fs, path::Path, sync::Arc};

use duractor::{
    Node, NodeBuilder, NodeError,
    cluster::ClusterError,
    config::Loader,
    restore::{RestorePlan, RestoreTarget},
};
use duractor_backup::{Location, Target, store::MemoryStore};
use duractor_journal::Timestamp;
use duractor_postgres::simulated::SimulatedDatabase;

use crate::{common::nodes::*, simulated::site};

/// Format 1 of the file `database`.
const GOLDEN: &str = "{\"format\":1,\"cluster_id\":7,\"lineage\":300}\ncrc32c 671466b0\n";

fn assert_refused<T>(started: Result<T, impl Into<NodeError>>, cause: &str) {
    match started.map(drop).map_err(Into::into) {
        Err(NodeError::Cluster(ClusterError::WrongIdentity { reason, .. })) => {
            assert!(reason.contains(cause), "{reason}");
        }
        other => panic!("expected {cause:?}, but got {other:?}"),
    }
}

/// Returns each way to start a node without `journal.url`.
fn without_url(dir: &Path) -> [NodeBuilder; 4] {
    let clustered = |expect| {
        let loader = Loader::new().variables([("DURACTOR_JOURNAL_URL", " ")]);
        let loader = loader.set("node.data_dir", dir.display().to_string());
        Node::clustered(loader.set("cluster.bootstrap_expect", expect).load().unwrap())
    };
    [clustered("1"), clustered("0"), clustered("0").bootstrap(true), Node::builder(dir)]
}

/// A node whose database URL is missing must not form an empty embedded cluster.
#[tokio::test(start_paused = true)]
async fn directory_of_a_database_is_refused_without_the_url() {
    let site = site(&SimulatedDatabase::new(1), 1);
    let (dir, file) = (site.dir.path(), site.dir.path().join("database"));
    let node = site.start(1).await;
    let id = node.journal().storage_id().unwrap();
    stop(&node).await;
    for builder in without_url(dir) {
        assert_refused(builder.start().await, "journal.url is empty");
    }
    let is_other = |name: std::ffi::OsString| name != "database" && name != "program";
    assert!(!dir.read_dir().unwrap().any(|it| is_other(it.unwrap().file_name())));

    let written = fs::read_to_string(&file).unwrap();
    assert!(written.starts_with(&format!("{{\"format\":1,\"cluster_id\":{id},\"lineage\":0}}\n")));
    fs::write(&file, GOLDEN).unwrap();
    assert_refused(site.join(1, None).await, "cluster 0000000000000007");
    fs::write(&file, &GOLDEN[1..]).unwrap();
    assert_refused(Node::builder(dir).start().await, "journal.url is empty");
    stop(&site.start(1).await).await;
    assert_eq!(fs::read_to_string(&file).unwrap(), written);
}

/// Earlier releases leave only the embedded read models.
#[tokio::test]
async fn read_models_without_a_journal_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("read-models/orders")).unwrap();
    for builder in without_url(dir.path()) {
        assert_refused(builder.start().await, "journal.url is empty");
    }
    // A node that has set its damaged files aside keeps both directories.
    fs::create_dir(dir.path().join("log")).unwrap();
    Node::builder(dir.path()).start().await.unwrap().shutdown().await;
}

#[test]
fn blank_url_causes_a_warning_and_a_blank_reference_an_error() {
    let blank = || Loader::new().variables([("DURACTOR_JOURNAL_URL", " \n"), ("SECRET", " ")]);
    for loader in [blank(), Loader::new().text("a.toml", "journal.url = ''")] {
        let config = loader.load().unwrap();
        assert!(config.warnings().iter().any(|it| it.key == "journal.url"));
    }
    assert_eq!(blank().set("journal.url", "postgres://db").load().unwrap().warnings(), []);
    assert!(blank().text("a.toml", "journal.url = '${SECRET}'").load().is_err());
}

#[tokio::test(start_paused = true)]
async fn other_database_is_accepted_only_if_it_was_restored_or_is_a_standby() {
    let [first, other, restored] = [1, 2, 3].map(SimulatedDatabase::new);
    let mut own = site(&first, 1);
    stop(&own.start(1).await).await;

    own.config.journal.set_backend(other.clone());
    let backups = Location::new("none", Arc::new(MemoryStore::default()), None, own.env.clone());
    assert_refused(own.join(1, Some(Arc::new(backups.restore(Target::Latest)))).await, "is empty");
    // The first attempt has not created a cluster.
    assert_refused(own.join(1, None).await, "is empty");
    stop(&site(&other, 2).start(1).await).await;
    assert_refused(own.join(1, None).await, "another cluster");

    own.config.journal.set_backend(restored);
    let plan = RestorePlan::new("backup", 6, Timestamp(1));
    let target = RestoreTarget::open_database(&own.config, own.env.clone(), plan).await.unwrap();
    target.finish().await.unwrap();
    stop(&own.start(1).await).await;
    own.config.journal.set_backend(first);
    assert_refused(own.join(1, None).await, "another cluster");

    own.config.journal.set_backend(SimulatedDatabase::new(4));
    (own.config.site.name, own.config.site.follow) = ("west".into(), "east".into());
    own.config.site.peers = vec!["east=http://127.0.0.1:1".parse().unwrap()];
    own.join(1, None).await.unwrap().shutdown().await;
}
