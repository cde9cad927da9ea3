//! The state of the backups, and taking a full one.

use duractor::{Timestamp, site::SiteRole};
use duractor_backup::{Backup, BackupError, BackupStatus};

use crate::{
    api::{BackupProgress, BackupRequest, Backups},
    context::Context,
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(backups));
    registry.add(Access::Operator, routes!(create_backup));
    registry.add(Access::Admin, routes!(take_over_backups));
}

/// Returns the full backups, the restorable periods and the archiver's problems.
#[utoipa::path(get, path = "/api/v1/backup", tag = "backup",
    responses((status = OK, description = "The state of the backups", body = Backups)))]
async fn backups(State(context): State<Shared>) -> ApiResult<Backups> {
    // Only the primary site takes backups.
    let is_primary = matches!(context.node()?.site_role(), SiteRole::Primary | SiteRole::Paused);
    match context.backup.get().filter(|_| is_primary) {
        Some(backup) => respond(backup.status().await),
        None => Ok(Json(Backups { now_ms: context.env.clock.now().0, ..Backups::default() })),
    }
}

/// Starts a full backup, and returns without waiting for it. It is complete when `fulls` has one
/// whose `time_ms` is at least this response's `now_ms`.
#[utoipa::path(post, path = "/api/v1/backup", tag = "backup", request_body = Option<BackupRequest>,
    responses((status = OK, description = "The state before the backup", body = Backups)))]
async fn create_backup(
    State(context): State<Shared>,
    JsonBody(request): JsonBody<BackupRequest>,
) -> ApiResult<Backups> {
    respond(enabled(&context)?.request_full(request.since_ms.map(Timestamp)).await)
}

/// Lets this cluster continue the backups of another with the same origin, such as the one that it
/// was restored from. That cluster stops backing up.
#[utoipa::path(post, path = "/api/v1/backup/take-over", tag = "backup", request_body = Option<Reason>,
    responses((status = OK, description = "The state before the change", body = Backups)))]
async fn take_over_backups(
    State(context): State<Shared>,
    _: JsonBody<Reason>,
) -> ApiResult<Backups> {
    respond(enabled(&context)?.take_over().await)
}

fn enabled(context: &Context) -> Result<&Backup, ApiError> {
    context.node()?;
    let off = || ErrorCode::Rejected.because("backups are off; set backup.url on every node");
    context.backup.get().ok_or_else(off)
}

fn respond(status: Result<BackupStatus, BackupError>) -> ApiResult<Backups> {
    let status = status.map_err(|error| ErrorCode::Unavailable.because(error))?;
    let running = status.running.map(|it| BackupProgress {
        shards_done: it.shards_done,
        shards: it.shards,
        events: it.events,
        bytes: it.bytes,
    });
    Ok(Json(Backups {
        location: Some(status.location),
        active: status.active,
        now_ms: status.now.0,
        running,
        problems: status.problems,
        spare_locations: status.spare_locations,
        read_back_ms: status.read_back.map(|time| time.0),
        ..status.catalog.into()
    }))
}
