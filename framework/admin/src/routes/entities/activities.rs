//! Routes for pending calls to activities.

use duractor::{
    EntityId,
    inspect::{CallChange, CallInfo},
};

use super::{Addressed, EntityPath, KeyParams, PageParams, failed_change, name, problems, visible};
use crate::{
    api::{CallChanged, CallPage, CallRequest, PendingCall},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(pending_calls));
    registry.add_for_tenants(Access::Operator, routes!(retry_call));
    registry.add_for_tenants(Access::Operator, routes!(fail_call));
}

/// Scans for pending calls to activities. A page can be empty and still have a `next`.
#[utoipa::path(get, path = "/api/v1/calls", tag = "entities", params(PageParams),
    responses((status = OK, description = "One step of the scan", body = CallPage)))]
async fn pending_calls(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Query(page): Query<PageParams>,
) -> ApiResult<CallPage> {
    let (from, limit) = (page.cursor()?, context.page_size(page.limit)?);
    let node = context.node()?;
    let found = node.inspect().calls(from, limit).await;
    Ok(Json(CallPage {
        calls: found.items.into_iter().map(|call| pending_call(call, node, &user)).collect(),
        next: found.next.map(|next| next.to_string()),
        unreachable: problems(found.gaps),
    }))
}

pub(super) fn pending_call(call: CallInfo, node: &Node, user: &User) -> PendingCall {
    PendingCall {
        from: name(&call.from),
        number: call.number,
        activity: call.activity,
        since_ms: call.since.0,
        failures: call.failures,
        last_error: call.last_error.map(|error| visible(&error, user).0),
        retry_at_ms: (call.due > node.env().clock.now()).then_some(call.due.0),
    }
}

/// Makes a call's next attempt due at once.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/calls/retry", tag = "entities",
    params(EntityPath, KeyParams), request_body = CallRequest,
    responses((status = OK, description = "The change is committed", body = CallChanged)))]
async fn retry_call(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(CallRequest { number, .. }): JsonBody<CallRequest>,
) -> ApiResult<CallChanged> {
    change(&context, &user, &id, number, CallChange::Retry).await?;
    Ok(Json(CallChanged { message: format!("call {number} is due now") }))
}

/// Ends a call without another attempt. Its entity receives the failure.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/calls/fail", tag = "entities",
    params(EntityPath, KeyParams), request_body = CallRequest,
    responses((status = OK, description = "The change is committed", body = CallChanged)))]
async fn fail_call(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(CallRequest { number, reason }): JsonBody<CallRequest>,
) -> ApiResult<CallChanged> {
    change(&context, &user, &id, number, CallChange::Fail { reason }).await?;
    let message = format!("call {number} will fail, unless an attempt that is running succeeds");
    Ok(Json(CallChanged { message }))
}

async fn change(
    context: &Shared,
    user: &User,
    id: &EntityId,
    number: u64,
    change: CallChange,
) -> Result<(), ApiError> {
    let changed = context.node()?.inspect().change_call(id, number, change).await;
    let if_unknown = format!("the node that runs {id} has not registered its kind");
    match changed.map_err(|error| failed_change(id, error, user, if_unknown))? {
        true => Ok(()),
        false => Err(ErrorCode::NotFound.because(format!("{id} has no pending call {number}"))),
    }
}
