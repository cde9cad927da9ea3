//! Exporting and importing events as JSON lines.

use std::io::Cursor;

use axum::{body::Bytes, http::request::Parts, response::Response};
use duractor::{
    AskError, CommitStatus,
    export::{Import, ImportBatch, ImportError, ImportStep, Selection},
};

use super::download::respond;
use crate::{api::Imported, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Payloads, routes!(export));
    registry.add_for_tenants(Access::Upload, routes!(import));
    registry.add(Access::Payloads, routes!(export_divergent));
}

/// Streams the events of one tenant, or else of all, as JSON lines.
///
/// The export is complete only if its last line starts with `{"export":"end"`.
#[utoipa::path(get, path = "/api/v1/export", tag = "entities",
    params(
        ("kind" = Option<Vec<String>>, Query, description = "Only these kinds"),
        ("key" = Option<String>, Query, description = "Only entities with this key"),
        ("states" = Option<bool>, Query, description = "The current states instead of the events"),
        ("since_ms" = Option<String>, Query,
            description = "Only events at or after this time, or after one such as `24h` ago"),
        ("until_ms" = Option<String>, Query, description = "Only events before this time")),
    responses((status = OK, description = "The lines", body = String,
        content_type = "application/x-ndjson")))]
async fn export(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Query(parameters): Query<Vec<(String, String)>>,
    request: Parts,
) -> Result<Response, ApiError> {
    let selection = scope.tenant.into_iter().fold(Selection::default(), Selection::tenant);
    let has = |wanted: &str| parameters.iter().any(|(name, _)| name == wanted);
    if has("states") && (has("since_ms") || has("until_ms")) {
        return Err(ErrorCode::InvalidRequest.because("an export of states has no time filter"));
    }
    let select = |selection, parameter| select(&context, selection, parameter);
    let selection = parameters.into_iter().try_fold(selection, select)?;
    let chunks = context.node()?.export(selection).await.map_err(|error| match error {
        AskError::UnknownCommand { kind, .. } => ErrorCode::NotFound
            .because(format!("the application has no kind {kind:?} that can be exported")),
        error => error.into(),
    })?;
    Ok(respond(context, user, request, chunks))
}

/// Streams the events of a fenced primary that its successor lacks, as JSON lines.
#[utoipa::path(get, path = "/api/v1/site/divergent", tag = "site",
    responses((status = OK, description = "An export", body = String,
        content_type = "application/x-ndjson")))]
async fn export_divergent(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    request: Parts,
) -> Result<Response, ApiError> {
    let chunks = context.site()?.divergent_events().await?;
    Ok(respond(context, user, request, chunks))
}

fn select(
    context: &Shared,
    selection: Selection,
    (name, value): (String, String),
) -> Result<Selection, ApiError> {
    let invalid = |why: &str| ErrorCode::InvalidRequest.because(format!("{name:?} {why}"));
    let time = || context.time(&name, &value);
    match name.as_str() {
        "kind" => Ok(selection.kind(&value)),
        "key" => Ok(selection.key(&value)),
        "states" if value == "true" => Ok(selection.states()),
        "states" => Err(invalid("must be `true`, or be left out")),
        "since_ms" => Ok(selection.since(time()?)),
        "until_ms" => Ok(selection.until(time()?)),
        _ => Err(invalid(
            "is not one of the parameters tenant, kind, key, states, since_ms and until_ms",
        )),
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ImportParams {
    /// Only checks the lines.
    dry_run: Option<bool>,
    /// Why the events are imported, for the audit log.
    #[allow(dead_code, reason = "the guard records it")]
    reason: Option<String>,
    /// For `duractor import`, which sends a large file in sorted batches: `check`, `write` or
    /// `wake`.
    #[param(value_type = Option<String>)]
    step: Option<ImportStep>,
    /// With `step`: the sequence number that the first entity has reached in earlier batches.
    after: Option<u64>,
}

/// Imports a file of JSON lines, of at most 36 MiB.
///
/// Every line is checked before any is written. Events that are already stored are skipped. With a
/// tenant, all lines are imported into it, and must not name another.
#[utoipa::path(post, path = "/api/v1/import", tag = "entities", params(ImportParams),
    request_body(content = String, content_type = "application/x-ndjson"),
    responses((status = OK, description = "The result", body = Imported)))]
async fn import(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
    Query(params): Query<ImportParams>,
    body: Bytes,
) -> ApiResult<Imported> {
    let node = context.node()?;
    let dry_run = params.dry_run == Some(true);
    let report = match (params.step, params.after) {
        (Some(step), after) if !dry_run => {
            let mut batch = ImportBatch::new(step, after.unwrap_or(0), body.into());
            batch.tenant = scope.tenant;
            node.import_batch(batch).await?
        }
        (None, None) => {
            // The body is small, and a file would have its payloads without encryption.
            let read = move || Import::read(&body[..], || Ok(Cursor::new(Vec::<u8>::new())));
            let import = context.env.offload(read).await.ok_or(AskError::ShuttingDown)?;
            let import = import.map_err(failure)?.dry_run(dry_run);
            let import = scope.tenant.into_iter().fold(import, Import::into_tenant);
            node.import(import).await.map_err(failure)?
        }
        _ => {
            let why = "`after` needs `step`, and `dry_run` cannot be combined with it";
            return Err(ErrorCode::InvalidRequest.because(why));
        }
    };
    Ok(Json(report.into()))
}

fn failure(error: ImportError) -> ApiError {
    let code = match &error {
        _ if error.commit_status() == CommitStatus::Unknown => ErrorCode::OutcomeUnknown,
        ImportError::Unavailable(_) => ErrorCode::Unavailable,
        _ => ErrorCode::InvalidRequest,
    };
    let others = error.bad_lines().iter().skip(1).map(|bad| format!("\n{bad}"));
    code.because(error.to_string() + &others.collect::<String>())
}
