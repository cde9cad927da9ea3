//! Listing tenants, and erasing one.

use std::time::Duration;

use duractor::{CommitStatus, Timestamp, erasure::EraseError};

use super::problems;
use crate::{
    api::{TenantErased, TenantPurge, TenantSummary, Tenants},
    routes::prelude::*,
};

/// How long one request erases, so that it ends before a proxy's timeout.
const ERASE_TIME: Duration = Duration::from_secs(10);

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Viewer, routes!(tenants));
    registry.add_for_tenants(Access::Admin, routes!(erase_tenant));
    registry.add_for_tenants(Access::Viewer, routes!(tenant_purge));
}

/// Lists the tenants that have entities. It scans all entities.
#[utoipa::path(get, path = "/api/v1/tenants", tag = "tenants",
    responses((status = OK, description = "The tenants", body = Tenants)))]
async fn tenants(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
) -> ApiResult<Tenants> {
    let mut listed = context.node()?.inspect().tenants().await;
    listed.items.retain(|it| scope.tenant.as_ref().is_none_or(|only| *only == it.tenant));
    let tenants = listed.items.into_iter();
    let tenants = tenants.map(|it| TenantSummary { tenant: it.tenant, entities: it.entities });
    Ok(Json(Tenants { tenants: tenants.collect(), unreachable: problems(listed.gaps) }))
}

/// Erases a tenant's entities permanently, for about 10 seconds. Repeat it until `finished` is true.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/erase", tag = "tenants",
    params(("tenant" = String, Path, description = "The tenant")), request_body = Reason,
    responses((status = OK, description = "The erasures are committed", body = TenantErased)))]
async fn erase_tenant(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
    Path(tenant): Path<String>,
    JsonBody(_): JsonBody<Reason>,
) -> ApiResult<TenantErased> {
    let tenant = context.node()?.tenant(scope.select(&tenant)?);
    match tenant.erase_all_for(ERASE_TIME).await {
        Ok(it) => Ok(Json(TenantErased {
            erased: it.erased,
            finished: it.is_finished,
            committed_ms: it.committed.0,
        })),
        Err(EraseError::Ask(error)) => Err(error.into()),
        Err(error) if error.commit_status() == CommitStatus::Unknown => {
            Err(ErrorCode::OutcomeUnknown.because(error))
        }
        Err(error) => Err(ErrorCode::Rejected.because(error)),
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PurgeParams {
    /// The `committed_ms` of the erasure. Defaults to now.
    committed_ms: Option<u64>,
}

/// Returns whether the data of a tenant's erased entities is gone from every node.
///
/// Erasures do not record their tenant, so this waits for the earlier ones of all tenants.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/purge", tag = "tenants",
    params(("tenant" = String, Path, description = "The tenant"), PurgeParams),
    responses((status = OK, description = "The progress", body = TenantPurge)))]
async fn tenant_purge(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
    Path(tenant): Path<String>,
    Query(PurgeParams { committed_ms }): Query<PurgeParams>,
) -> ApiResult<TenantPurge> {
    scope.select(&tenant)?;
    let committed = committed_ms.map_or_else(|| context.env.clock.now(), Timestamp);
    Ok(Json(TenantPurge { purged: context.node()?.is_purged(committed).await? }))
}
