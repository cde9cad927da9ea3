//! The names of a version's objects, and creating and clearing its tables.

use duractor::projection::{SinkError, Worker};
use tokio_postgres::{Client, types::Type};

use super::{error::unavailable, session::CURRENT_SHARD};

/// PostgreSQL silently truncates longer identifiers.
const MAX_IDENTIFIER_BYTES: usize = 63;

/// Quotes an identifier.
pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The quoted names of one version's objects.
pub(super) struct Names<'a> {
    base: &'a str,
    pub(super) projection: &'static str,
    pub(super) version: i64,
    /// The schema of the views that readers use.
    pub(super) views: String,
    /// The schema of the version's tables.
    pub(super) tables: String,
    /// The table of each shard's token and position. It is dropped together with the data.
    pub(super) positions: String,
    /// The table whose only row has the projection's name and its active version.
    pub(super) active: String,
}

impl<'a> Names<'a> {
    pub(super) fn new(schema: Option<&'a str>, worker: &Worker) -> Result<Self, SinkError> {
        let base = schema.unwrap_or(worker.name());
        let version = i64::from(worker.version());
        let tables = format!("{base}_v{version}");
        if base.is_empty() || base.contains('\0') || tables.len() > MAX_IDENTIFIER_BYTES {
            return Err(SinkError::unavailable(format!(
                "cannot use {base:?} as a PostgreSQL schema: it must not be empty or contain NUL, \
                 and may have {MAX_IDENTIFIER_BYTES} bytes including \"_v{version}\""
            )));
        }
        let views = quote(base);
        let tables = quote(&tables);
        let positions = format!("{tables}.duractor_positions");
        let active = format!("{views}.duractor_active");
        Ok(Self { base, projection: worker.name(), version, views, tables, positions, active })
    }

    /// Returns the schema of another version's tables.
    pub(super) fn tables_of(&self, version: i64) -> String {
        quote(&format!("{}_v{version}", self.base))
    }

    /// Excludes other changes to the projection's schemas until the transaction ends.
    pub(super) async fn lock(&self, client: &Client) -> Result<(), SinkError> {
        const LOCK: &str = "SELECT pg_advisory_xact_lock(hashtextextended($1, 0))";
        let locked = client.query_typed(LOCK, &[(&self.active, Type::TEXT)]).await;
        locked.map(drop).map_err(unavailable)
    }

    /// Returns the active version, which is 0 if there is none, or `None` before the first setup.
    pub(super) async fn active_version(&self, client: &Client) -> Result<Option<i64>, SinkError> {
        if !has_table(client, &self.views, "duractor_active").await? {
            return Ok(None);
        }
        let sql = format!("SELECT projection, version FROM {}", self.active);
        let rows = client.query_typed(&sql, &[]).await.map_err(unavailable)?;
        let Some(row) = rows.first() else { return Ok(None) };
        match row.try_get::<_, &str>(0).map_err(unavailable)? {
            owner if owner == self.projection => row.try_get(1).map_err(unavailable),
            owner => Err(SinkError::unavailable(format!(
                "the PostgreSQL schema {} belongs to the projection {owner:?}; choose another one",
                self.views
            ))),
        }
    }

    /// Returns whether the version's tables have been created.
    pub(super) async fn has_tables(&self, client: &Client) -> Result<bool, SinkError> {
        has_table(client, &self.tables, "duractor_positions").await
    }

    /// Creates the schema of the views, with no active version.
    pub(super) async fn create_active(&self, client: &Client) -> Result<(), SinkError> {
        create_schema(client, &self.views).await?;
        let active = &self.active;
        let columns = "projection text PRIMARY KEY, version bigint NOT NULL";
        execute(client, &format!("CREATE TABLE IF NOT EXISTS {active} ({columns})")).await?;
        let insert = format!("INSERT INTO {active} VALUES ($1, 0)");
        let inserted = client.query_typed(&insert, &[(&self.projection, Type::TEXT)]).await;
        inserted.map(drop).map_err(unavailable)
    }

    /// Creates the version's schema, and runs the handler's statements in it.
    pub(super) async fn create_tables(
        &self,
        client: &Client,
        statements: &str,
        kept: &[&str],
    ) -> Result<(), SinkError> {
        create_schema(client, &self.tables).await?;
        let columns = "shard smallint PRIMARY KEY, token bigint NOT NULL, position bigint NOT NULL";
        execute(client, &format!("CREATE TABLE {} ({columns})", self.positions)).await?;
        execute(client, statements).await?;
        for table in self.sharded_tables(client, kept).await? {
            let alter = format!("ALTER TABLE {table} ALTER shard SET DEFAULT {CURRENT_SHARD}");
            execute(client, &alter).await?;
        }
        Ok(())
    }

    /// Deletes the rows of the transaction's shard.
    pub(super) async fn clear(&self, client: &Client, kept: &[&str]) -> Result<(), SinkError> {
        let delete = |(n, table)| {
            format!("d{n} AS (DELETE FROM {table} WHERE shard = (SELECT {CURRENT_SHARD}))")
        };
        let tables = self.sharded_tables(client, kept).await?;
        let deletes: Vec<_> = tables.into_iter().enumerate().map(delete).collect();
        if deletes.is_empty() {
            return Ok(());
        }
        // Foreign keys are checked at the end of a statement, so one statement needs no order.
        execute(client, &format!("WITH {} SELECT", deletes.join(", "))).await
    }

    /// Returns the qualified names of the tables that a reset clears.
    async fn sharded_tables(
        &self,
        client: &Client,
        kept: &[&str],
    ) -> Result<Vec<String>, SinkError> {
        const TABLES: &str = "SELECT relname::text, EXISTS (
                SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'shard'
                AND atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype))
            FROM pg_class c WHERE relnamespace = to_regnamespace($1) AND relkind IN ('r', 'p')
            AND NOT relispartition AND relname <> 'duractor_positions' ORDER BY 1";
        let rows = client.query_typed(TABLES, &[(&self.tables, Type::TEXT)]).await;
        let mut tables = Vec::new();
        for row in rows.map_err(unavailable)? {
            match (row.get::<_, &str>(0), row.get::<_, bool>(1)) {
                (name, _) if kept.contains(&name) => {}
                (name, true) => tables.push(format!("{}.{}", self.tables, quote(name))),
                (name, false) => {
                    return Err(SinkError::unavailable(format!(
                        "a reset cannot find a shard's rows in the table {name:?}; add the column \
                         `shard smallint` to it, or list it in `Handler::KEPT_ON_RESET`"
                    )));
                }
            }
        }
        Ok(tables)
    }
}

/// Executes statements that have no values.
pub(super) async fn execute(client: &Client, sql: &str) -> Result<(), SinkError> {
    client.batch_execute(sql).await.map_err(unavailable)
}

/// Queries the catalog itself, because the session's cache of it may not yet show a table that
/// another node has just created.
async fn has_table(client: &Client, schema: &str, table: &str) -> Result<bool, SinkError> {
    const FIND: &str = "SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname = (parse_ident($1))[1] AND relname = $2::name";
    let rows = client.query_typed(FIND, &[(&schema, Type::TEXT), (&table, Type::TEXT)]).await;
    Ok(!rows.map_err(unavailable)?.is_empty())
}

/// Creates a schema unless it exists. `IF NOT EXISTS` would need the privilege in either case.
async fn create_schema(client: &Client, schema: &str) -> Result<(), SinkError> {
    const FIND: &str = "SELECT FROM pg_namespace WHERE nspname = (parse_ident($1))[1]";
    let rows = client.query_typed(FIND, &[(&schema, Type::TEXT)]).await.map_err(unavailable)?;
    match rows.is_empty() {
        true => execute(client, &format!("CREATE SCHEMA {schema}")).await,
        false => Ok(()),
    }
}
