//! Removing the tiered objects that nobody owns.

use duractor_backup::Location;

use crate::{
    api::{CleanTierRequest, UnownedTier},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Admin, routes!(clean_tier));
}

/// Removes the tiered objects that no member and no running node needs, which takes about half a
/// minute. A stopped node that is not a member, such as the original of a copied data directory,
/// loses its tiered events.
#[utoipa::path(post, path = "/api/v1/tier/clean", tag = "backup", request_body = Option<CleanTierRequest>,
    responses((status = OK, description = "What was removed, or would be", body = UnownedTier)))]
async fn clean_tier(
    State(context): State<Shared>,
    JsonBody(request): JsonBody<CleanTierRequest>,
) -> ApiResult<UnownedTier> {
    let node = context.node()?;
    let url = node.journal().tier().map(|tier| tier.status().url).filter(|url| !url.is_empty());
    let url = url.ok_or_else(|| ErrorCode::Rejected.because("this node has no tier.url"))?;
    let clean = async {
        Location::open(&url, None, context.env.clone())?.clean_tier(node, request.dry_run).await
    };
    let unowned = clean.await.map_err(|error| ErrorCode::Unavailable.because(error))?;
    Ok(Json(UnownedTier { location: url, logs: unowned.logs, claims: unowned.claims }))
}
