//! The route that deletes an entity.

use duractor::AskError;

use super::{Addressed, EntityPath, KeyParams, failed_change, require_stored};
use crate::{api::Deleted, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Operator, routes!(delete_entity));
}

/// Deletes an entity, even a quarantined one. Its key can be used again.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/delete", tag = "entities",
    params(EntityPath, KeyParams), request_body = Reason,
    responses((status = OK, description = "The entity is deleted", body = Deleted)))]
async fn delete_entity(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(_): JsonBody<Reason>,
) -> ApiResult<Deleted> {
    let node = context.node()?;
    let deleted = node.inspect().delete(&id).await;
    if matches!(deleted, Ok(false) | Err(AskError::UnknownCommand { .. })) {
        require_stored(node, &id).await?;
    }
    let if_unknown = format!(
        "cannot delete {id}: its kind belongs to the framework, or is not registered on the node \
         that owns its shard"
    );
    let deleted = deleted.map_err(|error| failed_change(&id, error, &user, if_unknown))?;
    let message =
        if deleted { format!("deleted {id}") } else { format!("{id} is already deleted") };
    Ok(Json(Deleted { deleted, message }))
}
