//! The contract suites of the journal and the snapshot store.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use duractor_journal::{
    Journal,
    contract::{Provider, cases},
};
use duractor_snapshot::{SnapshotStore, contract::Subject};
use tokio::sync::OnceCell;

use super::{PostgresServer, execute, join, loader, open};

/// Journals in the schemas `s1`, `s2` and so on.
struct Journals(PostgresServer, AtomicU32);

impl Journals {
    async fn newest(&self) -> Arc<dyn Journal> {
        let loader =
            loader(&self.0.url()).set("journal.schema", format!("s{}", self.1.load(Relaxed)));
        join(loader.set("cluster.shards", "4"), 1).await.journal
    }
}

impl Provider for Journals {
    const PERSISTS: bool = true;
    const SKIPS: bool = true;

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
        execute(&self.0, &due).await;
        journal.purger().unwrap().purge(Vec::new()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn journal() {
    let journals = Journals(PostgresServer::start().await, 0.into());
    for case in cases() {
        println!("{}", case.name);
        case.run(&journals).await;
    }
}

struct Snapshots(OnceCell<PostgresServer>);

impl Subject for Snapshots {
    fn new() -> Self {
        Self(OnceCell::new())
    }

    async fn open(&self) -> Arc<dyn SnapshotStore> {
        let url = self.0.get_or_init(PostgresServer::start).await.url();
        open(loader(&url).set("journal.timeout_ms", "120000")).await.unwrap().snapshots
    }
}

mod snapshots {
    duractor_snapshot::snapshot_store_contract!(
        #[ignore = "needs PostgreSQL; .ci/servers installs it"]
        super::Snapshots
    );
}
