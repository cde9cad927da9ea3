//! Routes that list tables and stream their rows.

use axum::{http::request::Parts, response::Response};
use duractor::{Timestamp, inspect::RowFilter};

use crate::{
    api::{Column, ReadRows, Table, Tables},
    routes::{download::respond, prelude::*},
};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Viewer, routes!(tables));
    registry.add_for_tenants(Access::Payloads, routes!(rows));
}

/// Lists the tables that `duractor sql` can query, with their columns.
#[utoipa::path(get, path = "/api/v1/tables", tag = "entities",
    responses((status = OK, description = "The tables", body = Tables)))]
async fn tables(State(context): State<Shared>) -> ApiResult<Tables> {
    let tables = context.node()?.inspect().tables().await?.into_iter().map(|table| Table {
        name: table.name,
        contents: table.contents,
        of: table.of,
        columns: table.columns.into_iter().map(|it| Column { name: it.name, ty: it.ty }).collect(),
    });
    Ok(Json(Tables { tables: tables.collect() }))
}

/// Streams a table's rows as JSON lines, with an array for each. The request is audited.
///
/// A line such as `{"warning": "..."}` says that some rows are missing. The response is complete only
/// if its last line starts with `{"export":"end"`.
#[utoipa::path(post, path = "/api/v1/tables/{table}/rows", tag = "entities",
    params(("table" = String, Path, description = "The table")), request_body = ReadRows,
    responses((status = OK, description = "The lines", body = String,
        content_type = "application/x-ndjson")))]
async fn rows(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Path(name): Path<String>,
    request: Parts,
    JsonBody(read): JsonBody<ReadRows>,
) -> Result<Response, ApiError> {
    let inspector = context.node()?.inspect();
    let table = inspector.tables().await?.into_iter().find(|table| table.name == name);
    let missing = |what: &str, name| ErrorCode::NotFound.because(format!("no {what} {name:?}"));
    let mut table = table.ok_or_else(|| missing("table", name))?;
    if let Some(names) = read.columns {
        let mut all = std::mem::take(&mut table.columns);
        for name in names {
            let at = all.iter().position(|column| column.name == name);
            table.columns.push(all.swap_remove(at.ok_or_else(|| missing("column", name))?));
        }
    }
    let mut filter = RowFilter::default();
    (filter.tenant, filter.key) = (scope.tenant, read.key);
    (filter.since, filter.until) = (read.since_ms.map(Timestamp), read.until_ms.map(Timestamp));
    filter.skips_unreadable = read.skip_unreadable;
    let lines = inspector.rows(table, filter).await?;
    Ok(respond(context, user, request, lines))
}
