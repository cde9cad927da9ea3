//! The trait that users implement, and the transaction that it gets.

use std::fmt;

use deadpool_postgres::ClientWrapper;
use duractor::{BoxError, projection::SinkError, query::Change};
use parking_lot::Mutex;
use tokio_postgres::{Client, Error, Row, types::ToSql};

use super::error::classify;

/// The tables of a read model, and the SQL that applies changes to them.
pub trait Handler<V>: Send + Sync + 'static {
    /// The statements that create the tables, indexes and views, without naming a schema. They run
    /// once per version, so raise the projection's version when you change them.
    ///
    /// Every table needs an integer column `shard`, by which a reset finds its rows. The sink fills
    /// it in. If a row sums up several entities, make `shard` part of its key, and add up the
    /// shards in a view.
    const TABLES: &'static str;

    /// The tables that need no `shard` column because a reset leaves them alone, such as those with
    /// constant data.
    const KEPT_ON_RESET: &'static [&'static str] = &[];

    /// Applies one or more changes of a shard, which are in order for each entity. The sink commits
    /// the transaction. Effects outside the transaction happen at least once.
    ///
    /// # Errors
    ///
    /// An error rolls the batch back. It counts as [`SinkError::Rejected`], unless it comes from
    /// the connection or the state of the server, or is itself a [`SinkError::Unavailable`].
    fn apply(
        &self,
        tx: &Transaction<'_>,
        changes: &[Change<V>],
    ) -> impl Future<Output = Result<(), BoxError>> + Send;
}

/// The transaction of one batch. Unqualified names refer to the tables of the handler's version.
///
/// Statements are constant strings, so values can only be passed as parameters. Each is prepared
/// once per batch. If one fails, so does the batch, even if the handler ignores the error.
pub struct Transaction<'a> {
    client: &'a ClientWrapper,
    failure: Mutex<Option<SinkError>>,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(client: &'a ClientWrapper) -> Self {
        Self { client, failure: Mutex::new(None) }
    }

    /// Executes a statement, and returns the number of rows that it changed.
    ///
    /// # Errors
    ///
    /// Fails if a parameter has the wrong type, or if the statement or the connection fails.
    pub async fn execute(
        &self,
        sql: &'static str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<u64, Error> {
        let statement = self.record(self.client.prepare_cached(sql).await)?;
        self.record(self.client.execute(&statement, parameters).await)
    }

    /// Executes a statement, and returns its rows.
    ///
    /// # Errors
    ///
    /// Fails like [`execute`](Self::execute).
    pub async fn query(
        &self,
        sql: &'static str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, Error> {
        let statement = self.record(self.client.prepare_cached(sql).await)?;
        self.record(self.client.query(&statement, parameters).await)
    }

    /// Returns the connection, for `COPY` or for recovering from an error with a savepoint. Do not
    /// end the transaction. A statement that the server rejects still fails the batch, unless the
    /// handler rolls back to a savepoint.
    #[must_use]
    pub fn client(&self) -> &Client {
        self.client
    }

    fn record<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(error) = &result {
            let mut failure = self.failure.lock();
            failure.get_or_insert_with(|| classify(error));
        }
        result
    }

    /// Closes the prepared statements, and returns the first error of a statement.
    pub(super) fn finish(self) -> Option<SinkError> {
        // Behind a pooler, the next transaction may get another session, and another client this one.
        self.client.statement_cache.clear();
        self.failure.into_inner()
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
