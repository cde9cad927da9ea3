//! The route that checks a rollback.

use axum::body::Bytes;
use duractor::inspect::{self, ReleaseTypes};

use super::{PageParams, name, problems};
use crate::{
    api::{RollbackObstacle, RollbackPage},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Upload, routes!(check_rollback));
}

/// Scans for entities that an earlier release could not run.
///
/// The body is that release's schema file. This changes nothing. A page can be empty and still have
/// a `next`.
#[utoipa::path(post, path = "/api/v1/rollback-check", tag = "entities", params(PageParams),
    request_body(content = String, content_type = "application/x-ndjson"),
    responses((status = OK, description = "One step of the scan", body = RollbackPage)))]
async fn check_rollback(
    State(context): State<Shared>,
    Query(page): Query<PageParams>,
    file: Bytes,
) -> ApiResult<RollbackPage> {
    let (from, limit) = (page.cursor()?, context.page_size(page.limit)?);
    let release = String::from_utf8_lossy(&file).parse::<ReleaseTypes>();
    let release = release.map_err(|error| ErrorCode::InvalidRequest.because(error.to_string()))?;
    let found = context.node()?.inspect().rollback_obstacles(&release, from, limit).await;
    let obstacle = |it: inspect::RollbackObstacle| RollbackObstacle {
        entity: name(&it.entity),
        reason: it.reason,
    };
    Ok(Json(RollbackPage {
        obstacles: found.items.into_iter().map(obstacle).collect(),
        next: found.next.map(|next| next.to_string()),
        unreachable: problems(found.gaps),
    }))
}
