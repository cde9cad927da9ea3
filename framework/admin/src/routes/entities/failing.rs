//! Routes for the deliveries and reminders that keep being rejected.

use duractor::{
    EntityId,
    inspect::{Ending, FailingWork, WorkName},
};

use super::{Addressed, EntityPath, KeyParams, failed_change, name, problems, visible};
use crate::{
    api::{FailDeliveryRequest, FailReminderRequest, Failing, FailingList, WorkEnded},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(failing_work));
    registry.add_for_tenants(Access::Operator, routes!(fail_delivery));
    registry.add_for_tenants(Access::Operator, routes!(fail_reminder));
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct FailingParams {
    /// The maximum number of items. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

/// Lists the deliveries, outcomes and reminders that were rejected and are being retried.
#[utoipa::path(get, path = "/api/v1/deliveries/failing", tag = "entities", params(FailingParams),
    responses((status = OK, description = "The oldest of them", body = FailingList)))]
async fn failing_work(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Query(FailingParams { limit }): Query<FailingParams>,
) -> ApiResult<FailingList> {
    let limit = context.page_size(limit)?;
    let listed = context.node()?.inspect().failing_work(limit).await;
    let failing = |it: FailingWork| {
        let (number, reminder) = match it.work {
            WorkName::Delivery(number) => (Some(number), None),
            WorkName::Reminder(name) => (None, Some(name)),
        };
        Failing {
            from: name(&it.entity),
            number,
            reminder,
            to: name(&it.to),
            command: it.command,
            since_ms: it.since.0,
            rejections: it.rejections,
            last_error: visible(&it.error, &user).0,
        }
    };
    Ok(Json(FailingList {
        failing: listed.items.into_iter().map(failing).collect(),
        total: listed.total as u64,
        unreachable: problems(listed.gaps),
    }))
}

/// Attempts a delivery or its outcome once more, and abandons it if it is rejected.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/deliveries/fail", tag = "entities",
    params(EntityPath, KeyParams), request_body = FailDeliveryRequest,
    responses((status = OK, description = "The delivery has ended", body = WorkEnded)))]
async fn fail_delivery(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(FailDeliveryRequest { number, reason }): JsonBody<FailDeliveryRequest>,
) -> ApiResult<WorkEnded> {
    end(&context, &user, &id, WorkName::Delivery(number), &reason).await
}

/// Attempts a reminder that is due once more, and abandons that occurrence if it is rejected.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/reminders/fail", tag = "entities",
    params(EntityPath, KeyParams), request_body = FailReminderRequest,
    responses((status = OK, description = "The occurrence has ended", body = WorkEnded)))]
async fn fail_reminder(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(FailReminderRequest { name, reason }): JsonBody<FailReminderRequest>,
) -> ApiResult<WorkEnded> {
    end(&context, &user, &id, WorkName::Reminder(name), &reason).await
}

async fn end(
    context: &Shared,
    user: &User,
    id: &EntityId,
    work: WorkName,
    reason: &str,
) -> ApiResult<WorkEnded> {
    let ending = context.node()?.inspect().end_work(id, work.clone(), reason).await;
    let if_unknown = format!("the node that runs {id} has not registered its kind");
    match ending.map_err(|error| failed_change(id, error, user, if_unknown))? {
        Ending::Ended => {
            let message = format!(
                "{work} has ended: it was abandoned, unless its last attempt succeeded; `duractor \
                 deliveries` lists abandoned deliveries"
            );
            Ok(Json(WorkEnded { message }))
        }
        Ending::NotFound => Err(ErrorCode::NotFound.because(format!("{id} has no pending {work}"))),
        _ => Err(ErrorCode::Rejected.because(format!(
            "{work} is still pending; only work that `duractor deliveries failing` lists can be \
             ended, and only if it is rejected once more"
        ))),
    }
}
