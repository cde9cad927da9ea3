//! Settings that a node rejects, and those that it must not reject.

use std::{path::Path, sync::Arc};

use duractor::{
    Env, Node, NodeBuilder,
    cluster::Cluster,
    config::{
        Config, Loader,
        backend::{Backend, BackendSettings, SharedStorage},
    },
    link::dev::free_addresses,
};
use duractor_backup::{Location, Target, store::MemoryStore};
use duractor_journal::{JournalError, Limits, MemoryJournal};
use duractor_postgres::Postgres;
use duractor_snapshot::MemorySnapshots;
use futures_util::future::BoxFuture;

use crate::common::store::Store;

on_both!(new_cluster_needs_a_name_of_its_own);

async fn new_cluster_needs_a_name_of_its_own(store: &Store) {
    let named = || store.loader().set("journal.lease_ms", "3000");
    let unnamed = || named().set("cluster.name", Config::default().cluster.name);
    let error = store.try_join(unnamed(), 1, None).await.err().unwrap();
    assert!(error.to_string().contains("needs its own cluster.name"), "{error}");

    let first = store.try_join(named(), 1, None).await.unwrap();
    let second = store.try_join(named(), 2, None).await.unwrap();
    assert_eq!(first.cluster_id, second.cluster_id);

    let error = store.try_join(unnamed(), 3, None).await.err().unwrap();
    assert!(error.to_string().contains("belongs to cluster \"shop\""), "{error}");
    let error = store.try_join(named(), 1, None).await.err().unwrap();
    assert!(matches!(error, JournalError::Locked { .. }), "{error}");
}

fn loader(dir: &Path) -> Loader {
    let unused = free_addresses(1).unwrap()[0];
    crate::common::loader(&format!("postgres://ann:hunter2@{unused}/shop"))
        .set("node.data_dir", dir.display().to_string())
}

async fn assert_rejected(builder: NodeBuilder, cause: &str) {
    let error = builder.start().await.err().unwrap().to_string();
    assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
}

#[tokio::test]
async fn no_storage_setting_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let config = loader(dir.path()).load().unwrap();
    let node = || Node::clustered(config.clone()).backend(Postgres);
    assert_rejected(Node::clustered(config.clone()), "no database backend").await;
    assert_rejected(Node::builder(dir.path()).storage(&config), "needs a cluster node").await;
    assert_rejected(node().snapshots(Arc::new(MemorySnapshots::new())), "call to `snapshots`")
        .await;
    let mut embedded = Config::default();
    embedded.node.data_dir = dir.path().into();
    let journal = MemoryJournal::new(2, Limits::default());
    assert_rejected(Node::clustered(embedded).journal(journal), "call to `journal`").await;
    assert_rejected(node(), "error connecting to server").await;
    let forced = Cluster::force_new_cluster(config.clone(), Env::production(), "duractor/1").await;
    assert!(forced.unwrap_err().to_string().contains("not possible with journal.url"));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);

    Node::builder(dir.path()).start().await.unwrap().shutdown().await;
    assert_rejected(node(), "it has an embedded journal").await;
}

#[tokio::test]
async fn invalid_settings_are_explained_without_the_password() {
    let dir = tempfile::tempdir().unwrap();
    for (key, value, cause) in [
        ("journal.url", "ann:hunter2@localhost", "no scheme"),
        ("journal.schema", "a\"; DROP", "journal.schema"),
    ] {
        let error = loader(dir.path()).set(key, value).load().unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
    let mut config = loader(dir.path()).load().unwrap();
    assert!(!format!("{config:?} {:?}", config.backend_settings()).contains("hunter2"));
    config.journal.url = "mysql://ann:hunter2@localhost".into();
    assert_rejected(Node::clustered(config.clone()).backend(Postgres), "expected postgres://")
        .await;
    config.journal.schema = "a'; DROP".into();
    assert_rejected(Node::clustered(config).backend(Postgres), "journal.schema must be").await;
}

/// A backend that has only the required method.
struct Basic;

impl Backend for Basic {
    fn open(
        &self,
        _: BackendSettings,
        _: Env,
    ) -> BoxFuture<'static, Result<SharedStorage, JournalError>> {
        Box::pin(async { Err(JournalError::Failed { cause: "it was opened".into() }) })
    }
}

#[tokio::test]
async fn a_backend_is_not_asked_for_what_it_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = loader(dir.path()).load().unwrap();
    config.encryption.set_keyring(crate::common::keys::keyring(1).unwrap());
    assert_rejected(Node::clustered(config.clone()).backend(Basic), "cannot encrypt").await;
    config.journal.allow_plaintext = true;
    let node = || Node::clustered(config.clone()).backend(Basic);
    assert_rejected(node(), "it was opened").await;
    let location =
        Location::new("empty", Arc::new(MemoryStore::default()), None, Env::production());
    let restorer = Arc::new(location.restore(Target::Latest));
    assert_rejected(node().restore_if_empty(restorer), "cannot restore").await;
}
