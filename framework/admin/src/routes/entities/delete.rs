//! The route that deletes an entity.

use axum::{Extension, Json, extract::State};
use duractor::{AskError, EntityId, Seq, inspect::EventRange};
use utoipa_axum::routes;

use super::{EntityPath, KeyParams, not_stored, visible};
use crate::{
    access::{Access, Scope},
    api::{Deleted, ErrorCode, Reason, User},
    context::Shared,
    error::{ApiError, ApiResult},
    http::extract::{JsonBody, Path, Query},
    registry::Registry,
};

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
    Extension(scope): Extension<Scope>,
    Path(path): Path<EntityPath>,
    Query(KeyParams { key }): Query<KeyParams>,
    JsonBody(_): JsonBody<Reason>,
) -> ApiResult<Deleted> {
    let (id, inspector) = (path.id(&scope, key)?, context.node()?.inspect());
    let deleted = inspector.delete(&id).await;
    if matches!(deleted, Ok(false) | Err(AskError::UnknownCommand { .. })) {
        let stored = inspector.timeline(&id, EventRange::From(Seq::MAX), 1).await?;
        stored.ok_or_else(|| not_stored(&id))?;
    }
    let deleted = deleted.map_err(|error| failed(&id, error, &user))?;
    let message =
        if deleted { format!("deleted {id}") } else { format!("{id} is already deleted") };
    Ok(Json(Deleted { deleted, message }))
}

fn failed(id: &EntityId, error: AskError, user: &User) -> ApiError {
    match error {
        AskError::Quarantined { reason, .. } => ErrorCode::Rejected
            .because(format!("{id} is quarantined: {}", visible(&reason, user).0)),
        AskError::UnknownCommand { .. } => ErrorCode::Rejected.because(format!(
            "cannot delete {id}: its kind belongs to the framework, or is not registered on the \
             node that owns its shard"
        )),
        error => error.into(),
    }
}
