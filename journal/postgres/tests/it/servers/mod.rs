//! Tests that need PostgreSQL or PgBouncer. They are ignored by default. `.ci/servers` installs
//! the servers, and the tests fail if a server is missing.

mod cluster;
mod connections;
mod contracts;
mod failover;
mod fencing;
#[path = "../../../../../framework/sinks/tests/it/servers/postgres_server.rs"]
pub(crate) mod postgres_server;
#[path = "../../../../../framework/sinks/tests/it/servers/proxy.rs"]
mod proxy;
mod stored;
mod version_3;

use std::time::Duration;

use duractor::config::{
    Loader,
    backend::{Backend, SharedStorage},
};
use duractor_journal::{
    AppendBatch, Env, JournalError, Member, NewEvent, Position, ReplayRange, Seq, Term, Timestamp,
};
use duractor_postgres::Postgres;
use futures_util::TryStreamExt;

use self::{
    postgres_server::PostgresServer,
    proxy::{Fault, Proxy},
};
use crate::common::{SHARD, batch, claim, entity, eventually, loader, seqs};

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

async fn execute(server: &PostgresServer, sql: &str) {
    server.client().await.batch_execute(sql).await.unwrap();
}

pub(crate) async fn count(server: &PostgresServer, rows: &str) -> i64 {
    let sql = format!("SELECT count(*) FROM {rows}");
    server.client().await.query_one(&sql, &[]).await.unwrap().get(0)
}

fn dump_of(server: &PostgresServer) -> String {
    let mut dump = server.command("pg_dump");
    dump.args(["--inserts", "--no-owner", "-n", "duractor", "-d", &server.url()]);
    let dump = String::from_utf8(dump.output().unwrap().stdout).unwrap();
    // Only psql understands its own commands.
    let is_sql = |line: &&str| !line.trim().is_empty() && !line.starts_with(['\\', '-']);
    dump.split_inclusive('\n').filter(is_sql).collect()
}
