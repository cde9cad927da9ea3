//! The sink's transactions.
//!
//! Each one that changes a shard's data first updates the shard's row in the positions table. That
//! checks the token, and the row's lock orders the transaction against every other worker's.

use std::{
    fmt,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use duractor::{
    projection::{Batch, Resume, Sink, SinkError, Worker},
    storage::Position,
};
use futures_util::future::{join, try_join};
use tokio_postgres::{
    Client,
    error::SqlState,
    types::{ToSql, Type},
};

use super::{
    database::Postgres,
    error::{classify, from_handler, unavailable},
    handler::{Handler, Transaction},
    schema::{Names, execute},
    session::{CURRENT_SHARD, Connections, Scope},
    views::publish,
};

/// How long a worker waits for an earlier worker's transaction before it ends that session.
const TAKEOVER: Duration = Duration::from_secs(1);
/// A reset may take this many times as long as a batch.
const RESET_FACTOR: u32 = 20;

/// A [`Sink`] that passes each batch to a [`Handler`], in a transaction that also stores the
/// position. Create it with [`Postgres::sink`].
pub struct PostgresSink<H> {
    handler: H,
    connections: Connections,
    timeout: Duration,
    schema: Option<String>,
    /// The active version, as the worker of shard 0 last read or set it.
    seen_active: AtomicI64,
}

impl Postgres {
    /// Creates a sink for one version of a projection, with its own connections.
    pub fn sink<H>(&self, handler: H) -> PostgresSink<H> {
        let connections = Connections::new(self);
        let seen_active = AtomicI64::new(0);
        PostgresSink { handler, connections, timeout: self.timeout, schema: None, seen_active }
    }
}

impl<H> PostgresSink<H> {
    /// Sets the name of the readers' schema, from which those of the versions are derived. Defaults
    /// to the projection's name. Clusters that share a database need different names.
    #[must_use]
    pub fn schema(self, name: impl Into<String>) -> Self {
        Self { schema: Some(name.into()), ..self }
    }

    fn names(&self, worker: &Worker) -> Result<Names<'_>, SinkError> {
        Names::new(self.schema.as_deref(), worker)
    }

    fn scope<'a>(&self, names: &'a Names<'_>, worker: &Worker) -> Scope<'a> {
        let timeout = self.timeout;
        Scope { schema: &names.tables, shard: worker.shard(), timeout, lock_timeout: timeout }
    }

    /// Creates whatever is missing of the projection's schemas, also after they were dropped.
    async fn set_up(
        &self,
        client: &Client,
        names: &Names<'_>,
        scope: Scope<'_>,
        statements: &str,
        kept: &[&str],
    ) -> Result<(), SinkError> {
        let was_active = self.seen_active.load(Relaxed) == names.version;
        let lost_views = |active: Option<i64>| was_active && active.unwrap_or(0) == 0;
        let found = try_join(names.active_version(client), names.has_tables(client)).await?;
        if matches!(found, (active @ Some(_), true) if !lost_views(active)) {
            return Ok(());
        }
        scope.begin(client).await.map_err(unavailable)?;
        names.lock(client).await?;
        let active = names.active_version(client).await?;
        let is_new = !names.has_tables(client).await?;
        if active.is_none() {
            names.create_active(client).await?;
        }
        if is_new {
            names.create_tables(client, statements, kept).await?;
        }
        // Dropping a version's schema also drops the views of its tables.
        if lost_views(active) || (is_new && active == Some(names.version)) {
            publish(client, names, 0).await?;
        }
        execute(client, "COMMIT").await
    }
}

impl<H> fmt::Debug for PostgresSink<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresSink").field("schema", &self.schema).finish_non_exhaustive()
    }
}

impl<V: Send + Sync + 'static, H: Handler<V>> Sink<V> for PostgresSink<H> {
    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        let names = &self.names(worker)?;
        let scope = self.scope(names, worker);
        let position = self.connections.run(self.timeout + TAKEOVER, |client| async move {
            self.set_up(&client, names, scope, H::TABLES, H::KEPT_ON_RESET).await?;
            let position = claim(&client, names, scope, worker).await?;
            execute(&client, "COMMIT").await?;
            Ok(position)
        });
        position.await.map(Resume::After)
    }

    async fn apply(&self, batch: Batch<V>, worker: &Worker) -> Result<(), SinkError> {
        let names = &self.names(worker)?;
        let batch = &batch;
        let scope = self.scope(names, worker);
        let applied = self.connections.run(self.timeout, |client| async move {
            advance(&client, names, scope, worker, [batch.after, batch.through]).await?;
            if !batch.changes.is_empty() {
                let tx = Transaction::new(&client);
                let handled = self.handler.apply(&tx, &batch.changes).await;
                tx.finish().map_or(handled.map_err(from_handler), Err)?;
            }
            commit(&client).await
        });
        applied.await
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        let names = &self.names(worker)?;
        let timeout = self.timeout * RESET_FACTOR;
        let scope = Scope { timeout, ..self.scope(names, worker) };
        let reset = self.connections.run(timeout, |client| async move {
            self.set_up(&client, names, scope, H::TABLES, H::KEPT_ON_RESET).await?;
            claim(&client, names, scope, worker).await?;
            names.clear(&client, H::KEPT_ON_RESET).await?;
            let table = &names.positions;
            let sql =
                format!("UPDATE {table} SET position = 0 WHERE shard = {CURRENT_SHARD}; COMMIT");
            execute(&client, &sql).await
        });
        reset.await
    }

    async fn activate(&self, worker: &Worker) -> Result<(), SinkError> {
        let names = &self.names(worker)?;
        let scope = self.scope(names, worker);
        let activated = self.connections.run(self.timeout, |client| async move {
            self.set_up(&client, names, scope, H::TABLES, H::KEPT_ON_RESET).await?;
            claim(&client, names, scope, worker).await?;
            names.lock(&client).await?;
            let active = names.active_version(&client).await?.unwrap_or(0);
            // Only a worker that knows of a later version may roll it back.
            if active > names.version && active != self.seen_active.load(Relaxed) {
                return Err(SinkError::unavailable(format!("version {active} has taken over")));
            }
            if active != names.version {
                publish(&client, names, active).await?;
            }
            execute(&client, "COMMIT").await
        });
        activated.await?;
        self.seen_active.store(names.version, Relaxed);
        Ok(())
    }

    async fn active_version(&self, worker: &Worker) -> Result<Option<u32>, SinkError> {
        let names = &self.names(worker)?;
        let version = self
            .connections
            .run(self.timeout, |client| async move { names.active_version(&client).await });
        let version = version.await?.unwrap_or(0);
        self.seen_active.store(version, Relaxed);
        u32::try_from(version).map(Some).map_err(SinkError::unavailable)
    }

    async fn close(&self) {
        self.connections.close();
    }
}

/// Begins a transaction, stores the worker's token and returns the shard's position. This waits for
/// the outcome of any earlier transaction of the shard, such as one whose connection was lost.
async fn claim(
    client: &Client,
    names: &Names<'_>,
    scope: Scope<'_>,
    worker: &Worker,
) -> Result<Position, SinkError> {
    let table = &names.positions;
    let shard = i32::from(scope.shard.0);
    let token = token(worker);
    let values: [(&(dyn ToSql + Sync), Type); 2] = [(&shard, Type::INT4), (&token, Type::INT8)];
    let upsert = format!(
        "INSERT INTO {table} AS p VALUES ($1, $2, 0)
         ON CONFLICT (shard) DO UPDATE SET token = $2 WHERE p.token <= $2 RETURNING position"
    );
    let impatient = Scope { lock_timeout: TAKEOVER, ..scope };
    let mut claimed = try_join(impatient.begin(client), client.query_typed(&upsert, &values)).await;
    if claimed.as_ref().is_err_and(|error| error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE)) {
        execute(client, "ROLLBACK").await?;
        // The lock's holder is a worker that hangs. Without the privilege to end its session, wait
        // for its timeout.
        let terminate = format!(
            "SELECT pg_terminate_backend(pid) FROM {table} p JOIN pg_stat_activity a
             ON a.backend_xid = p.xmax AND a.usename = session_user
             WHERE shard = $1 AND token <= $2"
        );
        let _ = client.query_typed(&terminate, &values).await;
        claimed = try_join(scope.begin(client), client.query_typed(&upsert, &values)).await;
    }
    let ((), rows) = claimed.map_err(unavailable)?;
    let Some(row) = rows.first() else {
        return Err(SinkError::unavailable(format!(
            "a worker with a higher token has claimed shard {shard} in {table}; if this persists, \
             the schema belongs to another cluster, so drop it or choose another one"
        )));
    };
    Ok(Position::from_u64(row.get::<_, i64>(0).cast_unsigned()))
}

/// Begins a transaction and moves the shard's position, in one round trip.
async fn advance(
    client: &Client,
    names: &Names<'_>,
    scope: Scope<'_>,
    worker: &Worker,
    positions: [Position; 2],
) -> Result<(), SinkError> {
    let table = &names.positions;
    let shard = i32::from(scope.shard.0);
    let token = token(worker);
    let [after, through] = positions.map(|position| position.to_u64().cast_signed());
    let values: [(&(dyn ToSql + Sync), Type); 4] =
        [(&shard, Type::INT4), (&token, Type::INT8), (&after, Type::INT8), (&through, Type::INT8)];
    let update = format!(
        "UPDATE {table} SET position = $4
         WHERE shard = $1 AND token = $2 AND position = $3 RETURNING shard"
    );
    let updated = try_join(scope.begin(client), client.query_typed(&update, &values)).await;
    if updated.map_err(unavailable)?.1.is_empty() {
        return Err(SinkError::unavailable(format!(
            "shard {shard} in {table} has another token or position than this worker expects; the \
             worker was replaced, or the database lost commits"
        )));
    }
    Ok(())
}

fn token(worker: &Worker) -> i64 {
    worker.token().cast_signed()
}

/// Commits a batch. `COMMIT` also reports success for a transaction that was aborted or has already
/// ended, so a statement that fails in both cases goes first.
async fn commit(client: &Client) -> Result<(), SinkError> {
    let check = format!("SELECT {CURRENT_SHARD}");
    let (checked, committed) =
        join(client.batch_execute(&check), client.batch_execute("COMMIT")).await;
    match checked.as_ref().map_err(tokio_postgres::Error::code) {
        Ok(()) => committed.map_err(|error| classify(&error)),
        Err(Some(&SqlState::IN_FAILED_SQL_TRANSACTION)) => {
            Err(SinkError::rejected("a SQL statement failed, and the handler ignored the error"))
        }
        Err(Some(&SqlState::INVALID_TEXT_REPRESENTATION)) => {
            Err(SinkError::rejected("the handler ended the sink's transaction"))
        }
        Err(_) => checked.map_err(unavailable),
    }
}
