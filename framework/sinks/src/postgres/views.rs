//! The views through which readers see the active version.

use duractor::projection::SinkError;
use tokio_postgres::{Client, error::SqlState, types::Type};

use super::{
    error::unavailable,
    schema::{Names, execute, quote},
};

/// Points the views at this version's tables, and drops those that only the `previous` version has.
pub(super) async fn publish(
    client: &Client,
    names: &Names<'_>,
    previous: i64,
) -> Result<(), SinkError> {
    // Readers queue behind a lock request, so give up soon. This is also well before the server
    // would resolve a deadlock by failing a reader.
    execute(client, "SET LOCAL lock_timeout = 250").await?;
    let new = relations(client, &names.tables).await?;
    for name in relations(client, &names.tables_of(previous)).await? {
        if !new.contains(&name) {
            execute(client, &format!("DROP VIEW IF EXISTS {}.{name}", names.views)).await?;
        }
    }
    for name in &new {
        let view = format!("{}.{name}", names.views);
        let table = format!("{}.{name}", names.tables);
        replace(client, &view, &table).await?;
    }
    let update = format!("UPDATE {} SET version = $1", names.active);
    let updated = client.query_typed(&update, &[(&names.version, Type::INT8)]).await;
    updated.map(drop).map_err(unavailable)
}

/// Returns the quoted names of the handler's tables and views in a schema.
async fn relations(client: &Client, schema: &str) -> Result<Vec<String>, SinkError> {
    const LIST: &str = "SELECT relname::text FROM pg_class
        WHERE relnamespace = to_regnamespace($1) AND relkind IN ('r', 'p', 'v', 'm')
        AND NOT relispartition AND relname <> 'duractor_positions' ORDER BY 1";
    let rows = client.query_typed(LIST, &[(&schema, Type::TEXT)]).await.map_err(unavailable)?;
    Ok(rows.iter().map(|row| quote(row.get(0))).collect())
}

/// Creates or redefines a view, and keeps the privileges that were granted on it.
async fn replace(client: &Client, view: &str, table: &str) -> Result<(), SinkError> {
    const GRANTS: &str = "SELECT format('GRANT %s ON %s TO %s%s', privilege_type, $1,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
            CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
        FROM pg_class c, aclexplode(relacl) WHERE c.oid = to_regclass($1)";
    let create = format!("CREATE OR REPLACE VIEW {view} AS SELECT * FROM {table}");
    match client.batch_execute(&format!("SAVEPOINT view; {create}")).await {
        // A view can be replaced in place only if it keeps its columns.
        Err(error) if error.code() == Some(&SqlState::INVALID_TABLE_DEFINITION) => {}
        result => return result.map_err(unavailable),
    }
    execute(client, "ROLLBACK TO SAVEPOINT view").await?;
    let grants = client.query_typed(GRANTS, &[(&view, Type::TEXT)]).await.map_err(unavailable)?;
    execute(client, &format!("DROP VIEW {view}; {create}")).await?;
    for grant in grants {
        execute(client, grant.get(0)).await?;
    }
    Ok(())
}
