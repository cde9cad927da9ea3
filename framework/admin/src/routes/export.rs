//! Exporting and importing events as JSON lines.

use std::{
    io::{self, Cursor},
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    http::{header, request::Parts},
    response::{IntoResponse, Response},
};
use duractor::{
    AskError, CommitStatus, Timestamp,
    export::{Import, ImportBatch, ImportError, ImportStep, Marker, Selection},
    tenant::Tenant,
};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::Instant;

use crate::{api::Imported, routes::prelude::*};

/// How long an export may be silent before it sends a space, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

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
        ("since_ms" = Option<u64>, Query, description = "Only events at or after this time"),
        ("until_ms" = Option<u64>, Query, description = "Only events before this time")),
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

fn respond(
    context: Shared,
    user: User,
    request: Parts,
    chunks: BoxStream<'static, Result<Bytes, AskError>>,
) -> Response {
    tracing::info!(user = user.name, "exporting events");
    let download = Download { context, request, limited_to: user.tenant, chunks: Some(chunks) };
    let body = stream::try_unfold(download, |mut download| async move {
        Ok::<_, io::Error>(download.next().await?.map(|chunk| (chunk, download)))
    });
    ([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(body)).into_response()
}

fn select(selection: Selection, (name, value): (String, String)) -> Result<Selection, ApiError> {
    let invalid = |why: &str| ErrorCode::InvalidRequest.because(format!("{name:?} {why}"));
    let time = || value.parse().map(Timestamp).map_err(|_| invalid("must be a number"));
    match name.as_str() {
        "kind" => Ok(selection.kind(&value)),
        "key" => Ok(selection.key(&value)),
        "since_ms" => Ok(selection.since(time()?)),
        "until_ms" => Ok(selection.until(time()?)),
        _ => Err(invalid("is not one of the parameters tenant, kind, key, since_ms and until_ms")),
    }
}

struct Download {
    context: Shared,
    request: Parts,
    /// The tenant to which the user was limited when the export began.
    limited_to: Option<Tenant>,
    /// `None` after a failure.
    chunks: Option<BoxStream<'static, Result<Bytes, AskError>>>,
}

impl Download {
    /// Returns the next part of the response. After a failure, that is a line with the cause, and
    /// then an error, which breaks the connection so that no client takes the response as complete.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let Some(chunks) = &mut self.chunks else {
            // Let the server send the cause first.
            tokio::task::yield_now().await;
            return Err(io::Error::other("the export failed"));
        };
        let started = Instant::now();
        let error = loop {
            let user = self.context.policy().users.authenticate(&self.request);
            if !user.is_ok_and(|user| user.payloads && user.tenant == self.limited_to) {
                break "the credentials were revoked".to_owned();
            }
            if self.context.stopping.get().is_some() {
                break "this node is stopping; use another node".to_owned();
            }
            match chunks.next().await {
                None => return Ok(None),
                Some(Err(error)) => break error.to_string(),
                Some(Ok(lines)) if !lines.is_empty() => return Ok(Some(lines)),
                Some(Ok(_)) if started.elapsed() >= KEEP_ALIVE => return Ok(Some(" ".into())),
                Some(Ok(_)) => {}
            }
        };
        self.chunks = None;
        Ok(Some(Marker::Failed { error }.to_line().into()))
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
