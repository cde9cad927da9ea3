//! Connection pools, and statements with a time limit.
//!
//! Each statement is unnamed and is its own transaction, so it takes one round trip and works
//! behind PgBouncer.

use std::{fmt, time::Duration};

use deadpool_postgres::{Object, Pool, PoolError};
use duractor::config::backend::BackendSettings;
use duractor_journal::{JournalError, ShardId};
use duractor_postgres_connect::{Endpoint, describe};
use tokio::time::timeout;
use tokio_postgres::{
    Row,
    error::{Severity, SqlState},
    types::{ToSql, Type},
};

/// The purpose of a statement. Each has its own pool, so that reads cannot delay commits or leases.
#[derive(Clone, Copy)]
pub(crate) enum Use {
    Lease,
    Commit,
    Read,
}

/// The reason that a statement failed.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// Nothing was written, for example because there was no connection.
    Unavailable(String),
    /// The server rolled the statement back.
    Rejected(SqlState, String),
    /// The statement may have committed, or may still commit.
    Unknown(String),
    /// The stored data is not what this release expects.
    Invalid(String),
}

impl Failure {
    /// Returns the error of a read, or of a write that had no effect.
    pub(crate) fn in_shard(self, shard: ShardId) -> JournalError {
        match self {
            Self::Rejected(SqlState::DISK_FULL, message) => JournalError::DiskFull { message },
            Self::Invalid(what) => JournalError::corrupt("the database of journal.url", 0, what),
            other => JournalError::Unavailable { shard, reason: other.to_string() },
        }
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        // A pooler reports a lost server in class 08, and a fatal error can follow a commit.
        let rolled_back = error.as_db_error().filter(|it| {
            it.parsed_severity() == Some(Severity::Error) && !it.code().code().starts_with("08")
        });
        match rolled_back {
            Some(cause) => Self::Rejected(cause.code().clone(), describe(&error)),
            None => Self::Unknown(describe(&error)),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Unavailable(text)
        | Self::Rejected(_, text)
        | Self::Unknown(text)
        | Self::Invalid(text)) = self;
        f.write_str(text)
    }
}

/// A statement's parameter, whose SQL type follows from its Rust type.
pub(crate) trait Parameter: Sync {
    fn typed(&self) -> (&(dyn ToSql + Sync), Type);
}

macro_rules! parameters {
    ($($rust:ty => $sql:ident),*) => {$(
        impl Parameter for $rust {
            fn typed(&self) -> (&(dyn ToSql + Sync), Type) {
                (self, Type::$sql)
            }
        }
    )*};
}

parameters! {
    bool => BOOL, i32 => INT4, i64 => INT8, &str => TEXT, String => TEXT, &[u8] => BYTEA,
    Vec<i32> => INT4_ARRAY, Vec<i64> => INT8_ARRAY, Vec<Option<i64>> => INT8_ARRAY,
    Vec<&str> => TEXT_ARRAY, Vec<String> => TEXT_ARRAY,
    Vec<&[u8]> => BYTEA_ARRAY, Vec<Vec<u8>> => BYTEA_ARRAY
}

/// Returns one column of some rows, to pass as an array.
pub(crate) fn column<'a, R, T>(rows: &'a [R], field: impl Fn(&'a R) -> T) -> Vec<T> {
    rows.iter().map(field).collect()
}

/// Converts the bound of a range to a `bigint`. No stored value is beyond that type.
pub(crate) fn bound(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(crate) struct Database {
    pub(crate) address: Endpoint,
    /// The quoted name of the schema.
    pub(crate) schema: String,
    /// The pool and the statement timeout for each [`Use`].
    pools: [(Pool, Duration); 3],
    connect_timeout: Duration,
}

/// A connection that is closed when dropped, because its statement may still be running.
struct InUse(Option<Object>);

impl Drop for InUse {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

impl Database {
    pub(crate) fn new(settings: &BackendSettings) -> Result<Self, String> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !(1..=63).contains(&settings.schema.len()) || !settings.schema.chars().all(is_plain) {
            return Err("journal.schema must be 1 to 63 letters, digits, '-', '_' or '.'".into());
        }
        let address =
            Endpoint::parse(settings.url.expose()).map_err(|it| it.to_string())?.primary();
        let pool = |size| {
            Pool::builder(address.manager()).max_size(size).build().map_err(|it| it.to_string())
        };
        let pools = [
            (pool(1)?, settings.timeout.min(settings.lease)),
            (pool(1)?, settings.timeout),
            (pool(settings.connections.max(1))?, settings.timeout),
        ];
        let schema = format!("\"{}\"", settings.schema);
        Ok(Self { address, schema, pools, connect_timeout: settings.timeout })
    }

    /// Runs a statement, in which `$s` stands for the schema.
    pub(crate) async fn query(
        &self,
        purpose: Use,
        sql: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Vec<Row>, Failure> {
        let (pool, limit) = &self.pools[purpose as usize];
        let mut in_use = InUse(None);
        let client = in_use.0.insert(match timeout(self.connect_timeout, pool.get()).await {
            Ok(Ok(client)) => client,
            Ok(Err(PoolError::Backend(error))) => {
                return Err(Failure::Unavailable(describe(&error)));
            }
            Ok(Err(error)) => return Err(Failure::Unavailable(describe(&error))),
            Err(_) => return Err(Failure::Unavailable(late("connection", self.connect_timeout))),
        });
        let sql = sql.replace("$s", &self.schema);
        let typed = column(parameters, |it| it.typed());
        let failure = match timeout(*limit, client.query_typed(&sql, &typed)).await {
            Ok(Ok(rows)) => {
                drop(in_use.0.take());
                return Ok(rows);
            }
            Ok(Err(error)) => error.into(),
            Err(_) => Failure::Unknown(late("response", *limit)),
        };
        // After a failover, the other connections also lead to the former primary.
        if let Failure::Unknown(_) | Failure::Rejected(SqlState::READ_ONLY_SQL_TRANSACTION, _) =
            failure
        {
            self.close_idle();
        }
        Err(failure)
    }

    /// Runs a statement that returns one row.
    pub(crate) async fn one(
        &self,
        purpose: Use,
        sql: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Row, Failure> {
        let row = self.query(purpose, sql, parameters).await?.pop();
        row.ok_or_else(|| Failure::Invalid(format!("{sql:?} returned no row")))
    }

    pub(crate) fn close_idle(&self) {
        self.pools.iter().for_each(|(pool, _)| drop(pool.retain(|_, _| false)));
    }
}

fn late(what: &str, limit: Duration) -> String {
    format!("PostgreSQL: no {what} within {} ms", limit.as_millis())
}
