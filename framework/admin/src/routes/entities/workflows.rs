//! Routes that restart and terminate workflows.

use duractor::{EntityId, workflow::WorkflowChange};

use super::{EntityPath, KeyParams, failed_change, require_stored};
use crate::{api::Done, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Operator, routes!(restart_workflow));
    registry.add_for_tenants(Access::Operator, routes!(terminate_workflow));
}

/// Continues a quarantined workflow from the first step that does not match its code.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/workflow/restart", tag = "entities",
    params(EntityPath, KeyParams), request_body = Reason,
    responses((status = OK, description = "The workflow continues", body = Done)))]
async fn restart_workflow(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Path(path): Path<EntityPath>,
    Query(KeyParams { key }): Query<KeyParams>,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    let id = path.id(&scope, key)?;
    match change(&context, &user, &id, WorkflowChange::Restart, &reason).await? {
        true => Ok(Json(Done { message: format!("restarted {id}") })),
        false => Err(ErrorCode::Rejected.because(format!("{id} is not quarantined"))),
    }
}

/// Ends a workflow without running its code, even if it is quarantined.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/workflow/terminate", tag = "entities",
    params(EntityPath, KeyParams), request_body = Reason,
    responses((status = OK, description = "The workflow has ended", body = Done)))]
async fn terminate_workflow(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Path(path): Path<EntityPath>,
    Query(KeyParams { key }): Query<KeyParams>,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    let id = path.id(&scope, key)?;
    let message = match change(&context, &user, &id, WorkflowChange::Terminate, &reason).await? {
        true => format!("terminated {id}"),
        false => format!("{id} is not running"),
    };
    Ok(Json(Done { message }))
}

async fn change(
    context: &Shared,
    user: &User,
    id: &EntityId,
    change: WorkflowChange,
    reason: &str,
) -> Result<bool, ApiError> {
    let node = context.node()?;
    require_stored(node, id).await?;
    let changed = node.inspect().change_workflow(id, change, reason).await;
    changed.map_err(|error| failed_change(id, error, user, format!("{id} is not a workflow")))
}
