//! The contract suites of the journal and the snapshot store.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use duractor_journal::{
    Journal,
    contract::{Provider, cases},
    encryption::Keyring,
};
use duractor_snapshot::{SnapshotStore, contract::Subject};
use tokio::sync::OnceCell;

use super::execute;
use crate::common::{keys::keyring, store::Store};

/// Journals in the schemas `s1`, `s2` and so on.
struct Journals(Store, AtomicU32, Option<Keyring>);

impl Journals {
    async fn newest(&self) -> Arc<dyn Journal> {
        let loader = self.0.loader().set("journal.schema", format!("s{}", self.1.load(Relaxed)));
        self.0.try_join(loader.set("cluster.shards", "4"), 1, self.2.clone()).await.unwrap().journal
    }
}

impl Provider for Journals {
    const PERSISTS: bool = true;

    async fn open(&self) -> Arc<dyn Journal> {
        self.1.fetch_add(1, Relaxed);
        self.newest().await
    }

    async fn reopen(&self, old: Arc<dyn Journal>) -> Arc<dyn Journal> {
        old.shutdown().await;
        self.newest().await
    }

    async fn maintain(&self, journal: &Arc<dyn Journal>) {
        let due = format!("UPDATE s{}.deletions SET due_at = '-infinity'", self.1.load(Relaxed));
        execute(self.0.as_server(), &due).await;
        journal.purger().unwrap().purge(Vec::new()).await.unwrap();
    }
}

async fn check_journal(keyring: Option<Keyring>) {
    let journals = Journals(Store::server().await, 0.into(), keyring);
    for case in cases() {
        println!("{}", case.name);
        case.run(&journals).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn journal() {
    check_journal(None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn encrypted_journal() {
    check_journal(keyring(1)).await;
}

struct Snapshots<const IS_ENCRYPTED: bool>(OnceCell<Store>);

impl<const IS_ENCRYPTED: bool> Subject for Snapshots<IS_ENCRYPTED> {
    fn new() -> Self {
        Self(OnceCell::new())
    }

    async fn open(&self) -> Arc<dyn SnapshotStore> {
        let store = self.0.get_or_init(Store::server).await;
        let loader = store.loader().set("journal.timeout_ms", "120000");
        store.open(loader, keyring(1).filter(|_| IS_ENCRYPTED)).await.unwrap().snapshots
    }
}

mod snapshots {
    duractor_snapshot::snapshot_store_contract!(
        #[ignore = "needs PostgreSQL; .ci/servers installs it"]
        super::Snapshots<false>
    );
}

mod encrypted_snapshots {
    duractor_snapshot::snapshot_store_contract!(
        #[ignore = "needs PostgreSQL; .ci/servers installs it"]
        super::Snapshots<true>
    );
}
