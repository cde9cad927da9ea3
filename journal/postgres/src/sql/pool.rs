//! Connection pools, and statements with a time limit.
//!
//! Each statement is unnamed and is its own transaction, so it takes one round trip and works
//! behind PgBouncer.

use std::time::Duration;

use deadpool_postgres::{Object, Pool, PoolError};
use duractor::config::backend::BackendSettings;
use duractor_journal::EntityId;
use duractor_postgres_connect::{Endpoint, describe};
use tokio::time::timeout;
use tokio_postgres::{
    Row,
    error::{Severity, SqlState},
    types::{ToSql, Type},
};

use crate::database::{Failure, Use};

/// The SQLSTATE with which `renew` rejects a replaced process.
const REPLACED: &str = "DU001";
/// The SQLSTATE with which `use_key` rejects a write.
const OUTDATED_KEY: &str = "DU002";

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        // A pooler reports a lost server in class 08, and a fatal error can follow a commit.
        let rolled_back = error.as_db_error().filter(|it| {
            it.parsed_severity() == Some(Severity::Error) && !it.code().code().starts_with("08")
        });
        match rolled_back.map(|it| it.code()) {
            Some(&SqlState::DISK_FULL) => Self::DiskFull(describe(&error)),
            Some(code) if code.code() == REPLACED => Self::Replaced,
            Some(code) if code.code() == OUTDATED_KEY => Self::OutdatedKey,
            Some(_) => Self::Unavailable(describe(&error)),
            None => Self::Unknown(describe(&error)),
        }
    }
}

/// A statement's parameter, whose SQL type follows from its Rust type.
pub(super) trait Parameter: Sync {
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
pub(super) fn column<'a, R, T>(rows: &'a [R], field: impl Fn(&'a R) -> T) -> Vec<T> {
    rows.iter().map(field).collect()
}

/// Converts the bound of a range to a `bigint`. No stored value is beyond that type.
pub(super) fn bound(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Reads a `bigint` column.
pub(super) fn number(row: &Row, column: usize) -> Result<u64, Failure> {
    Ok(row.try_get::<_, i64>(column)? as u64)
}

/// Decodes a row that starts with a kind and a key.
pub(super) fn entity(row: &Row) -> Result<EntityId, Failure> {
    EntityId::from_stored(row.try_get(0)?, row.try_get(1)?)
        .map_err(|it| Failure::Invalid(it.to_string()))
}

pub(crate) struct Sql {
    pub(super) address: Endpoint,
    /// The quoted name of the schema.
    pub(super) schema: String,
    /// The pool and the statement timeout for each [`Use`].
    pools: [(Pool, Duration); 3],
    pub(super) timeout: Duration,
    pub(super) lease_ms: i64,
}

/// A connection that is closed when dropped, because its statement may still be running.
struct InUse(Option<Object>);

impl Drop for InUse {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

impl Sql {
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
        let lease_ms = settings.lease.as_millis() as i64;
        Ok(Self { address, schema, pools, timeout: settings.timeout, lease_ms })
    }

    /// Runs a statement, in which `$s` stands for the schema.
    pub(super) async fn query(
        &self,
        purpose: Use,
        sql: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Vec<Row>, Failure> {
        let (pool, limit) = &self.pools[purpose as usize];
        let mut in_use = InUse(None);
        let client = in_use.0.insert(match timeout(self.timeout, pool.get()).await {
            Ok(Ok(client)) => client,
            Ok(Err(PoolError::Backend(error))) => {
                return Err(Failure::Unavailable(describe(&error)));
            }
            Ok(Err(error)) => return Err(Failure::Unavailable(describe(&error))),
            Err(_) => return Err(Failure::Unavailable(late("connection", self.timeout))),
        });
        let sql = sql.replace("$s", &self.schema);
        let typed = column(parameters, |it| it.typed());
        let cancelled_waits = self.address.cancelled_waits();
        let mut is_read_only = false;
        let failure = match timeout(*limit, client.query_typed(&sql, &typed)).await {
            Ok(Ok(rows)) => {
                drop(in_use.0.take());
                return Ok(rows);
            }
            Ok(Err(error))
                if error.is_closed() && self.address.cancelled_waits() > cancelled_waits =>
            {
                Failure::Unreplicated
            }
            Ok(Err(error)) => {
                is_read_only = error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION);
                error.into()
            }
            Err(_) => Failure::Unknown(late("response", *limit)),
        };
        // After a failover, the other connections also lead to the former primary.
        if is_read_only || failure.is_unknown() {
            self.close_pools();
        }
        Err(failure)
    }

    /// Runs a statement that returns one row.
    pub(super) async fn one(
        &self,
        purpose: Use,
        sql: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Row, Failure> {
        let row = self.query(purpose, sql, parameters).await?.pop();
        row.ok_or_else(|| Failure::Invalid(format!("{sql:?} returned no row")))
    }

    /// Closes the idle connections.
    pub(super) fn close_pools(&self) {
        self.pools.iter().for_each(|(pool, _)| drop(pool.retain(|_, _| false)));
    }
}

fn late(what: &str, limit: Duration) -> String {
    format!("PostgreSQL: no {what} within {} ms", limit.as_millis())
}
