//! The PostgreSQL sink.

use std::{cell::RefCell, sync::Arc, time::Duration};

use duractor::{
    BoxError, EntityId, Node, NodeBuilder,
    projection::{Batch, ProjectionSpec, Resume, Sink, SinkError, Worker},
    query::{Action, Change, EventQuery},
};
use duractor_sinks::postgres::{
    Handler, Postgres, PostgresSink, Transaction, tokio_postgres::Client,
};

use super::{
    postgres_server::{PASSWORD, PostgresServer},
    proxy::{Fault, Proxy},
};
use crate::contract::{
    self, Backend, Poison, Rig, errors, eventually, id,
    tally::{Add, Added, Tally, Totals},
};

/// Amounts that make the handler misbehave.
const VIOLATES: i64 = 1001;
const IGNORES_SERVER_ERROR: i64 = 1002;
const IGNORES_CLIENT_ERROR: i64 = 1003;
const ROLLS_BACK: i64 = 1004;
const FAILS_AT_COMMIT: i64 = 1005;

pub(super) struct Sums(Poison);

impl Handler<Added> for Sums {
    const TABLES: &'static str = "
        CREATE TABLE totals (key text PRIMARY KEY, shard smallint, events bigint, sum bigint);
        CREATE TABLE amounts (
            key text REFERENCES totals DEFERRABLE INITIALLY DEFERRED,
            shard integer,
            amount bigint CHECK (amount <> 1001)
        )";

    async fn apply(&self, tx: &Transaction<'_>, changes: &[Change<Added>]) -> Result<(), BoxError> {
        const UPSERT: &str = "INSERT INTO totals AS t (key, events, sum) VALUES ($1, 1, $2)
            ON CONFLICT (key) DO UPDATE SET events = t.events + 1, sum = t.sum + $2";
        const INSERT: &str = "INSERT INTO amounts (key, amount) VALUES ($1, $2)";
        for change in changes {
            let key = change.entity.key();
            let Action::Event(added) = &change.action else {
                tx.execute("DELETE FROM amounts WHERE key = $1", &[&key]).await?;
                tx.execute("DELETE FROM totals WHERE key = $1", &[&key]).await?;
                continue;
            };
            tx.execute(UPSERT, &[&key, &added.amount]).await?;
            tx.execute(INSERT, &[&key, &added.amount]).await?;
            self.0.check(added)?;
            match added.amount {
                IGNORES_SERVER_ERROR => drop(tx.client().batch_execute("SELECT 1 / 0").await),
                IGNORES_CLIENT_ERROR => drop(tx.execute(INSERT, &[&key, &"text"]).await),
                ROLLS_BACK => return Ok(tx.client().batch_execute("ROLLBACK").await?),
                FAILS_AT_COMMIT => drop(tx.execute(INSERT, &[&"nobody", &0_i64]).await?),
                _ => {}
            }
        }
        Ok(())
    }
}

pub(super) struct Database {
    server: RefCell<Option<PostgresServer>>,
    reader: RefCell<Arc<Client>>,
    pub(super) sinks: Postgres,
}

impl Database {
    pub(super) async fn new(server: PostgresServer) -> Self {
        let (sinks, reader) = (Postgres::new(&server.url()).unwrap(), server.client().await);
        Self { server: Some(server).into(), reader: Arc::new(reader).into(), sinks }
    }

    fn with<T>(&self, access: impl FnOnce(&mut PostgresServer) -> T) -> T {
        access(self.server.borrow_mut().as_mut().unwrap())
    }

    fn client(&self) -> Arc<Client> {
        self.reader.borrow().clone()
    }

    async fn execute(&self, sql: &str) {
        self.client().batch_execute(sql).await.unwrap();
    }

    /// Returns the number that a query yields, or `None` if it fails.
    async fn number(&self, sql: &str) -> Option<i64> {
        self.client().query_one(sql, &[]).await.ok()?.get(0)
    }
}

impl Backend for Database {
    type Sink = PostgresSink<Sums>;

    fn sink(&self, _: &'static str, _: u32, poison: Poison) -> Self::Sink {
        self.sinks.sink(Sums(poison))
    }

    async fn read(&self, name: &'static str, entity: &EntityId) -> Option<Totals> {
        let schema = name.replace('"', "\"\"");
        let sql = format!("SELECT events, sum FROM \"{schema}\".totals WHERE key = $1");
        let row = self.client().query_opt(&sql, &[&entity.key()]).await.unwrap()?;
        Some(Totals { events: row.get(0), sum: row.get(1) })
    }

    fn kill(&self) {
        self.with(PostgresServer::kill);
    }

    async fn revive(&self) {
        let mut server = self.server.take().unwrap();
        server.run().await;
        self.reader.replace(Arc::new(server.client().await));
        self.server.replace(Some(server));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn postgres_meets_the_contract() {
    contract::check(&Database::new(PostgresServer::start().await).await).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn broken_connections_and_pauses_neither_lose_nor_repeat() {
    let server = PostgresServer::start().await;
    let proxy = Proxy::start(server.address).await;
    let url = server.url_at(proxy.address);
    let mut database = Database::new(server).await;
    // The server's timeout cannot be what frees the stranded lock.
    database.sinks = Postgres::new(&url).unwrap().timeout(Duration::from_secs(600));
    let mut rig = Rig::start(&database, "broken").await;
    rig.add_to_all(1).await;
    for fault in [Fault::LoseReply, Fault::LoseCommit, Fault::Strand] {
        rig.verify().await;
        *proxy.fault.lock().unwrap() = Some(fault);
        rig.add("a1", 2).await;
        rig.verify().await;
        assert!(proxy.fault.lock().unwrap().is_none(), "{fault:?}");
    }
    rig.finish().await;

    database.sinks = database.sinks.clone().timeout(Duration::from_millis(500));
    let mut rig = Rig::start(&database, "paused").await;
    rig.add_to_all(1).await;
    rig.verify().await;
    database.with(|server| server.pause());
    rig.add_to_all(2).await;
    assert!(!rig.error_with("within").await.contains(PASSWORD));
    database.with(|server| server.resume());
    rig.verify().await;

    // A lock that another session holds is not the event's fault.
    let other = database.sinks.connect().await.unwrap();
    other.batch_execute("BEGIN; LOCK paused_v1.totals").await.unwrap();
    rig.add_to_all(3).await;
    rig.error_with("PostgreSQL").await;
    drop(other);
    rig.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn failed_statements_are_rejected_even_if_ignored() {
    let database = Database::new(PostgresServer::start().await).await;
    // The name also shows that identifiers are quoted.
    let mut rig = Rig::start(&database, "Odd \"name\"; --").await;
    let cases = [
        (VIOLATES, "violates check constraint"),
        (IGNORES_SERVER_ERROR, "the handler ignored the error"),
        (IGNORES_CLIENT_ERROR, "error serializing parameter"),
        (ROLLS_BACK, "the handler ended"),
        (FAILS_AT_COMMIT, "violates foreign key"),
    ];
    for (amount, reason) in cases {
        let key = format!("k{amount}");
        rig.add(&key, amount).await;
        eventually(reason, async || rig.parked().await.contains_key(&key)).await;
        let error = &rig.parked().await[&key];
        assert!(error.contains(reason), "{error}");
        assert_eq!(rig.read(&key).await, None);
    }
    rig.expected.clear();
    rig.add_to_all(1).await;
    rig.verify().await;
    rig.node.shutdown().await;
}

/// Returns the last batch, changed so that the sink applies it once more.
async fn again(rig: &Rig<'_, Database>) -> (Batch<Added>, Worker) {
    let (mut batch, worker) = rig.last_batch();
    let Ok(Resume::After(position)) = rig.sink.resume(&worker).await else { panic!("no position") };
    batch.after = position;
    (batch, worker)
}

/// Batches succeed even if a pooler changes the session between transactions.
#[tokio::test]
#[ignore = "needs PgBouncer; .ci/servers installs it"]
async fn no_batch_fails_behind_transaction_pooling() {
    let server = PostgresServer::start().await;
    let (_pooler, url) = server.pooler().await;
    let mut database = Database::new(server).await;
    database.sinks = Postgres::new(&url).unwrap().max_connections(1);
    let mut rig = Rig::start(&database, "pooled").await;
    rig.add("a1", 1).await;
    rig.verify().await;
    rig.node.shutdown().await;
    // Without the node, no retry hides a failure.
    for events in 2..6 {
        let (batch, worker) = again(&rig).await;
        rig.sink.apply(batch, &worker).await.unwrap();
        assert_eq!(rig.read("a1").await.unwrap().events, events);
    }
}

/// A batch that a failover could undo must not count as applied.
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_batch_whose_wait_for_the_standby_is_cancelled_fails() {
    let mut server = PostgresServer::create();
    server.configure("client_min_messages = error\nsynchronous_commit = local");
    server.run().await;
    let mut standby = server.synchronous_standby().await;
    let database = Database::new(server).await;
    let mut rig = Rig::start(&database, "cancelled").await;
    rig.add("a1", 1).await;
    rig.verify().await;
    rig.node.shutdown().await;
    let (batch, worker) = again(&rig).await;
    standby.kill();
    let server = database.server.take().unwrap();
    let applied = tokio::select! {
        biased;
        applied = rig.sink.apply(batch, &worker) => applied,
        never = server.interrupt_waits("pg_cancel_backend") => never,
    };
    assert!(matches!(applied, Err(SinkError::Unavailable(_))), "{applied:?}");
    // The server sends its warning before the commit becomes visible.
    let is_visible = async || database.read("cancelled", &id("a1")).await.unwrap().events == 2;
    eventually("the batch has committed", is_visible).await;
}

/// Defines a handler that has tables and writes nothing.
macro_rules! tables {
    ($name:ident, $sql:literal) => {
        struct $name;

        impl Handler<Added> for $name {
            const TABLES: &'static str = $sql;
            const KEPT_ON_RESET: &'static [&'static str] = &["rates"];

            async fn apply(
                &self,
                _: &Transaction<'_>,
                _: &[Change<Added>],
            ) -> Result<(), BoxError> {
                Ok(())
            }
        }
    };
}

tables!(Reshaped, "CREATE TABLE totals (shard int, sum text); CREATE TABLE rates AS SELECT 1 AS n");
tables!(Unsharded, "CREATE TABLE customers (name text)");

fn project(
    builder: NodeBuilder,
    name: &'static str,
    version: u32,
    sink: impl Sink<Added>,
) -> NodeBuilder {
    builder.project(ProjectionSpec::new(name, EventQuery::of::<Tally>(), sink).version(version))
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn schemas_are_created_once_and_keep_their_grants() {
    let mut database = Database::new(PostgresServer::start().await).await;
    database
        .execute("CREATE ROLE app LOGIN PASSWORD 'app'; GRANT CREATE ON DATABASE postgres TO app")
        .await;
    let url = database.with(|server| format!("postgres://app:app@{}/postgres", server.address));
    // All twelve workers set up at once.
    database.sinks = Postgres::new(&url).unwrap().max_connections(12);
    let (dir, sinks) = (tempfile::tempdir().unwrap(), &database.sinks);
    let builder = || {
        let sink = sinks.sink(Sums(Poison::default()));
        project(Node::builder(dir.path()).shards(12).register(Tally), "sales", 1, sink)
    };
    let node = builder().start().await.unwrap();
    let is_set_up = async || {
        assert_eq!(errors(&node).await.concat(), "");
        database.number("SELECT count(*) FROM sales_v1.duractor_positions").await == Some(12)
    };
    eventually("every shard is claimed", is_set_up).await;
    let sum = async || database.number("SELECT sum(sum)::bigint FROM sales.totals").await;
    node.entity::<Tally>("a").unwrap().ask(Add(1)).await.unwrap();
    eventually("the event is visible", async || sum().await == Some(1)).await;

    // Dropping the data also drops the positions, so the projection starts over.
    database.execute("DROP SCHEMA sales_v1 CASCADE").await;
    node.entity::<Tally>("a").unwrap().ask(Add(2)).await.unwrap();
    eventually("the table is rebuilt", async || sum().await == Some(3)).await;
    assert_eq!(database.read("sales", &id("a")).await.unwrap().events, 2);
    node.shutdown().await;

    database.execute("CREATE ROLE \"a b\"; GRANT SELECT ON sales.totals TO \"a b\"").await;
    let builder = project(builder(), "sales", 2, sinks.sink(Reshaped));
    let builder = project(builder, "unsharded", 1, sinks.sink(Unsharded));
    let builder = project(builder, "intruder", 1, sinks.sink(Reshaped).schema("sales"));
    let builder = project(builder, "long", 1, sinks.sink(Reshaped).schema("x".repeat(61)));
    let node = builder.start().await.unwrap();
    let rates = async || database.number("SELECT count(*) FROM sales.rates").await == Some(1);
    eventually("version 2 is active", rates).await;
    assert_eq!(database.number("SELECT count(*) FROM sales.totals").await, Some(0));
    assert_eq!(database.number("SELECT count(*) FROM sales.amounts").await, None);
    let granted = "SELECT has_table_privilege('a b', 'sales.totals', 'SELECT')::int::bigint";
    assert_eq!(database.number(granted).await, Some(1));
    for text in ["the table \"customers\"", "belongs to the projection \"sales\"", "63 bytes"] {
        eventually(text, async || errors(&node).await.concat().contains(text)).await;
    }
    node.shutdown().await;
}
