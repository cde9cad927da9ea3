//! Erasing an entity, and the progress of erasures.

use duractor::erasure::{self, EraseError, ErasureStatus};

use super::{Addressed, EntityPath, KeyParams, problems, window::Window};
use crate::{
    api::{EraseRequest, ErasureInfo, ErasureStage, Erasures},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Admin, routes!(erase_entity));
    registry.add_for_tenants(Access::Viewer, routes!(erasure_status));
    registry.add(Access::Viewer, routes!(pending_erasures));
}

/// Erases an entity permanently. Every node then removes its data in the background.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/erase", tag = "entities",
    params(EntityPath, KeyParams), request_body = EraseRequest,
    responses((status = OK, description = "The erasure is committed", body = ErasureInfo)))]
async fn erase_entity(
    State(context): State<Shared>,
    Addressed(id): Addressed,
    JsonBody(EraseRequest { force, .. }): JsonBody<EraseRequest>,
) -> ApiResult<ErasureInfo> {
    let node = context.node()?;
    match if force { node.force_erase(&id).await } else { node.erase(&id).await } {
        Ok(status) => Ok(Json(info(status))),
        Err(EraseError::Ask(error)) => Err(error.into()),
        Err(error @ EraseError::NotFound { .. }) => Err(ErrorCode::NotFound.because(error)),
        Err(error) => Err(ErrorCode::Rejected.because(error)),
    }
}

/// Returns the progress of an entity's erasure.
#[utoipa::path(get, path = "/api/v1/entities/{kind}/{key}/erasure", tag = "entities",
    params(EntityPath, KeyParams),
    responses((status = OK, description = "The progress", body = ErasureInfo)))]
async fn erasure_status(
    State(context): State<Shared>,
    Addressed(id): Addressed,
) -> ApiResult<ErasureInfo> {
    let status = context.node()?.erasure_status(&id).await?;
    let not_erased = || ErrorCode::NotFound.because(format!("{id} has not been erased"));
    status.map(info).map(Json).ok_or_else(not_erased)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Params {
    /// The number of erasures to leave out at the start.
    #[param(maximum = 10_000)]
    skip: Option<usize>,
    /// The maximum number of erasures. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

/// Lists the erasures that are not yet purged, oldest first.
#[utoipa::path(get, path = "/api/v1/erasures", tag = "entities", params(Params),
    responses((status = OK, description = "A page of the erasures", body = Erasures)))]
async fn pending_erasures(
    State(context): State<Shared>,
    Query(Params { skip, limit }): Query<Params>,
) -> ApiResult<Erasures> {
    let window = Window::new(&context, skip, limit)?;
    let listed = context.node()?.pending_erasures(window.needed()).await;
    let (found, _) = window.select(listed.items);
    Ok(Json(Erasures {
        erasures: found.map(info).collect(),
        total: listed.total as u64,
        unreachable: problems(listed.gaps),
    }))
}

fn info(status: ErasureStatus) -> ErasureInfo {
    let nodes = status.pending_nodes.into_iter();
    ErasureInfo {
        id: status.erasure.to_string(),
        shard: status.erasure.shard.0,
        stage: match status.stage {
            erasure::ErasureStage::Complete => ErasureStage::Complete,
            erasure::ErasureStage::Expiring => ErasureStage::Expiring,
            erasure::ErasureStage::Purging => ErasureStage::Purging,
            _ => ErasureStage::Preparing,
        },
        requested_ms: status.requested.0,
        deadline_ms: status.deadline.0,
        overdue: status.overdue,
        purged_ms: status.purged.map(|at| at.0),
        pending_nodes: nodes.map(|it| Problem { node: it.node.0, message: it.reason }).collect(),
        waiting_for: status.waiting_for,
    }
}
