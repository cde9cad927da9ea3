//! Tests that need PostgreSQL or PgBouncer. They are ignored by default. `.ci/servers` installs
//! the servers, and the tests fail if a server is missing.

mod cluster;
mod connections;
mod contracts;
mod fencing;
#[path = "../../../../../framework/sinks/tests/it/servers/postgres_server.rs"]
mod postgres_server;
#[path = "../../../../../framework/sinks/tests/it/servers/proxy.rs"]
mod proxy;
mod stored;

use std::time::Duration;

use duractor::config::{
    Loader,
    backend::{Backend, SharedStorage},
};
use duractor_journal::{
    AppendBatch, EntityId, Env, JournalError, Member, NewEvent, Position, ReplayRange, Seq,
    ShardId, Term, Timestamp,
};
use duractor_postgres::Postgres;
use futures_util::TryStreamExt;
use tokio::time::{Instant, sleep};

use self::{
    postgres_server::PostgresServer,
    proxy::{Fault, Proxy},
};

const SHARD: ShardId = ShardId(0);

/// Returns the settings of a node with one shard, whose lease does not expire during a test.
pub(crate) fn loader(url: &str) -> Loader {
    Loader::new()
        .set("journal.url", url)
        .set("journal.lease_ms", "600000")
        .set("cluster.shards", "1")
        .set("net.listen", "127.0.0.1:0")
        .set("net.insecure", "true")
}

/// Like [`loader`], for a node that does not learn of other nodes' changes.
fn unaware(url: &str) -> Loader {
    loader(url).set("journal.poll_ms", "60000").set("journal.notify", "false")
}

async fn open(loader: Loader) -> Result<SharedStorage, JournalError> {
    Postgres.open(loader.load().unwrap().backend_settings(), Env::production()).await
}

async fn join(loader: Loader, node: u32) -> SharedStorage {
    let storage = open(loader).await.unwrap();
    storage.leases.join(Member::new(node, 1), String::new()).await.unwrap();
    storage
}

/// Starts a server and joins it as node 1, with the settings that `settings` gives for its URL.
async fn one_node(settings: impl FnOnce(&str) -> Loader) -> (PostgresServer, SharedStorage) {
    let server = PostgresServer::start().await;
    let storage = join(settings(&server.url()), 1).await;
    (server, storage)
}

async fn claim(storage: &SharedStorage) -> Term {
    eventually("the shard is claimed", async || storage.journal.claim(SHARD).await.ok()).await
}

fn entity() -> EntityId {
    EntityId::new("order", "'); DROP $s.--").unwrap()
}

fn batch(epoch: Term, after: u64) -> AppendBatch {
    let (events, timestamp) = (vec![NewEvent::new("noted", 1, vec![1, 2, 3])], Timestamp(7));
    let expected_seq = Seq(after);
    AppendBatch { entity: entity(), epoch, expected_seq, timestamp, request: None, events }
}

async fn seqs(storage: &SharedStorage) -> Result<Vec<u64>, JournalError> {
    let records = storage.journal.replay(&entity(), ReplayRange::ALL).try_concat().await?;
    Ok(records.iter().map(|record| record.seq.0).collect())
}

async fn execute(server: &PostgresServer, sql: &str) {
    server.client().await.batch_execute(sql).await.unwrap();
}

async fn count(server: &PostgresServer, rows: &str) -> i64 {
    let sql = format!("SELECT count(*) FROM {rows}");
    server.client().await.query_one(&sql, &[]).await.unwrap().get(0)
}

/// Polls until `check` returns a value.
async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(45);
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
