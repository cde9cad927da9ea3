//! Pooled connections, and transactions with time limits on both sides.

use std::{sync::Arc, time::Duration};

use deadpool_postgres::{Object, Pool, PoolError};
use duractor::{projection::SinkError, storage::ShardId};
use futures_util::future::try_join;
use tokio::time::timeout;
use tokio_postgres::{
    Client, Error,
    types::{ToSql, Type},
};

use super::{database::Postgres, error::unavailable};

/// An expression for the shard of the current transaction. It fails outside of one.
pub(super) const CURRENT_SHARD: &str = "current_setting('duractor.shard')::smallint";

/// A sink's connections.
pub(super) struct Connections {
    pool: Pool,
}

/// A connection that is closed when dropped, which also rolls back its transaction.
struct Lease(Option<Arc<Object>>);

impl Drop for Lease {
    fn drop(&mut self) {
        drop(self.0.take().and_then(Arc::into_inner).map(Object::take));
    }
}

impl Connections {
    pub(super) fn new(database: &Postgres) -> Self {
        let manager = database.clone().primary().manager();
        let pool = Pool::builder(manager).max_size(database.connections).build();
        Self { pool: pool.expect("only a pool with timeouts can fail to build") }
    }

    /// Runs `work` on a connection. Getting the connection and the work may each take `limit`.
    pub(super) async fn run<T, F: Future<Output = Result<T, SinkError>>>(
        &self,
        limit: Duration,
        work: impl FnOnce(Arc<Object>) -> F,
    ) -> Result<T, SinkError> {
        let late = |what: &str| {
            // The idle connections may lead to a server that is gone.
            self.close();
            SinkError::unavailable(format!("PostgreSQL: {what} within {limit:?}"))
        };
        let client = match timeout(limit, self.pool.get()).await {
            Ok(Ok(client)) => client,
            Ok(Err(PoolError::Backend(error))) => return Err(unavailable(error)),
            Ok(Err(error)) => return Err(SinkError::unavailable(error.to_string())),
            Err(_) => return Err(late("no connection was available")),
        };
        // `work` borrows the lease, so its clone is dropped first.
        let mut lease = Lease(None);
        let client = &*lease.0.insert(Arc::new(client));
        let work = async {
            let result = work(client.clone()).await;
            if let Err(SinkError::Rejected(_)) = &result {
                // If this fails, the connection was the real cause.
                client.batch_execute("ROLLBACK").await.map_err(unavailable)?;
            }
            result
        };
        let result = timeout(limit, work).await;
        let result = result.map_err(|_| late("the transaction did not finish"))?;
        if !matches!(result, Err(SinkError::Unavailable(_))) {
            // Returns the connection to the pool.
            lease.0 = None;
        }
        result
    }

    /// Closes the idle connections.
    pub(super) fn close(&self) {
        let _ = self.pool.retain(|_, _| false);
    }
}

/// The settings of a transaction.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    /// The quoted schema in which names are looked up first.
    pub(super) schema: &'a str,
    pub(super) shard: ShardId,
    /// How long a statement may run, and how long the server waits for the next one.
    pub(super) timeout: Duration,
    pub(super) lock_timeout: Duration,
}

impl Scope<'_> {
    /// Begins the transaction. Both statements are sent when the future is first polled.
    ///
    /// The commit waits for any synchronous standby, and warns if that wait is cancelled.
    pub(super) async fn begin(self, client: &Client) -> Result<(), Error> {
        const SETTINGS: &str = "SELECT set_config('duractor.shard', $1, true),
            set_config('search_path',
                concat_ws(', ', $2, nullif(current_setting('search_path'), '')), true),
            set_config('statement_timeout', $3, true),
            set_config('idle_in_transaction_session_timeout', $3, true),
            set_config('lock_timeout', $4, true),
            set_config('client_min_messages', 'warning', true),
            CASE WHEN current_setting('synchronous_commit') <> 'remote_apply'
                THEN set_config('synchronous_commit', 'on', true) END";
        let shard = self.shard.0.to_string();
        let [timeout, lock] = [self.timeout, self.lock_timeout].map(|t| t.as_millis().to_string());
        let values: [&(dyn ToSql + Sync); 4] = [&shard, &self.schema, &timeout, &lock];
        let values = values.map(|value| (value, Type::TEXT));
        let settings = client.query_typed(SETTINGS, &values);
        try_join(client.batch_execute("BEGIN ISOLATION LEVEL READ COMMITTED"), settings).await?;
        Ok(())
    }
}
