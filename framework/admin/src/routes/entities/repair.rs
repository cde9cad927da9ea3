//! Routes for quarantined entities and abandoned deliveries.

use duractor::{EntityId, inspect::Retry};

use super::{
    Addressed, EntityPath, KeyParams, PageParams, abandoned, failed_change, invalid_after,
    not_stored, problems, quarantined, require_stored,
};
use crate::{
    api::{
        AbandonedPage, DiscardRequest, QuarantinePage, Released, Retried, Retries, RetryRequest,
        WorkEnded,
    },
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(quarantine));
    registry.add_for_tenants(Access::Operator, routes!(release));
    registry.add(Access::Viewer, routes!(abandoned_deliveries));
    registry.add_for_tenants(Access::Operator, routes!(retry_deliveries));
    registry.add_for_tenants(Access::Operator, routes!(discard_deliveries));
}

/// Lists the quarantined entities.
#[utoipa::path(get, path = "/api/v1/quarantine", tag = "entities", params(PageParams),
    responses((status = OK, description = "One page of entities", body = QuarantinePage)))]
async fn quarantine(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Query(page): Query<PageParams>,
) -> ApiResult<QuarantinePage> {
    let limit = context.page_size(page.limit)?;
    let node = context.node()?;
    let after = page.after().map(str::parse::<EntityId>).transpose().map_err(invalid_after)?;
    let mut listed = node.inspect().quarantined(after.as_ref(), limit + 1).await;
    let has_more = listed.items.len() > limit;
    listed.items.truncate(limit);
    let next = listed.items.last().filter(|_| has_more).map(|last| last.entity.to_string());
    Ok(Json(QuarantinePage {
        entities: listed.items.into_iter().map(|it| quarantined(it, node, &user)).collect(),
        total: listed.total as u64,
        next,
        unreachable: problems(listed.gaps),
    }))
}

/// Clears an entity's quarantine, so that its next command recovers it again.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/release", tag = "entities",
    params(EntityPath, KeyParams), request_body = Reason,
    responses((status = OK, description = "The entity is not quarantined", body = Released)))]
async fn release(
    State(context): State<Shared>,
    Addressed(id): Addressed,
    JsonBody(_): JsonBody<Reason>,
) -> ApiResult<Released> {
    let node = context.node()?;
    let released = node.inspect().clear_quarantine(&id).await?;
    let message = if released {
        format!(
            "cleared the quarantine of {id}; if the cause remains, its next command restores it"
        )
    } else {
        require_stored(node, &id).await?;
        format!("{id} is not quarantined")
    };
    Ok(Json(Released { released, message }))
}

/// Scans for abandoned deliveries. A page can be empty and still have a `next`.
#[utoipa::path(get, path = "/api/v1/deliveries/abandoned", tag = "entities", params(PageParams),
    responses((status = OK, description = "One step of the scan", body = AbandonedPage)))]
async fn abandoned_deliveries(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Query(page): Query<PageParams>,
) -> ApiResult<AbandonedPage> {
    let from = page.cursor()?;
    let limit = context.page_size(page.limit)?;
    let found = context.node()?.inspect().abandoned(from, limit).await;
    Ok(Json(AbandonedPage {
        deliveries: found.items.into_iter().map(|it| abandoned(it, &user)).collect(),
        next: found.next.map(|next| next.to_string()),
        unreachable: problems(found.gaps),
    }))
}

/// Sends one abandoned delivery of an entity again, or all of them. Each is retried at most once.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/deliveries/retry", tag = "entities",
    params(EntityPath, KeyParams), request_body = RetryRequest,
    responses((status = OK, description = "The retries are committed", body = Retries)))]
async fn retry_deliveries(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(RetryRequest { number: only, force, .. }): JsonBody<RetryRequest>,
) -> ApiResult<Retries> {
    let results = context.node()?.inspect().retry_deliveries(&id, only, force).await;
    let if_unknown = format!(
        "the node that runs {id} has not registered its kind, or runs a release that cannot retry \
         deliveries"
    );
    let results = results.map_err(|error| failed_change(&id, error, &user, if_unknown))?;
    let (mut retried, mut skipped) = (Vec::new(), Vec::new());
    for (number, retry) in results.ok_or_else(|| not_stored(&id))? {
        match retry {
            Retry::Queued(new_number) | Retry::AlreadyQueued(new_number) => {
                let already = matches!(retry, Retry::AlreadyQueued(_));
                retried.push(Retried { number, new_number, already });
            }
            Retry::NeedsForce(risk) if only.is_some() => {
                return Err(ErrorCode::Rejected.because(format!("{risk}; use `force` to retry it")));
            }
            Retry::NeedsForce(_) => skipped.push(number),
            _ if only.is_some() => {
                let why = format!("{id} has no abandoned delivery with the number {number}");
                return Err(ErrorCode::NotFound.because(why));
            }
            _ => {}
        }
    }
    let message = summarize(&retried, skipped.len());
    Ok(Json(Retries { retried, skipped, message }))
}

/// Discards one abandoned delivery of an entity, or all of them. They can then never be retried.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/deliveries/discard", tag = "entities",
    params(EntityPath, KeyParams), request_body = DiscardRequest,
    responses((status = OK, description = "The deliveries are discarded", body = WorkEnded)))]
async fn discard_deliveries(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(DiscardRequest { number, .. }): JsonBody<DiscardRequest>,
) -> ApiResult<WorkEnded> {
    let node = context.node()?;
    require_stored(node, &id).await?;
    let discarded = node.inspect().discard_deliveries(&id, number).await;
    let if_unknown = format!("the node that runs {id} has not registered its kind");
    match (discarded.map_err(|error| failed_change(&id, error, &user, if_unknown))?, number) {
        (0, Some(number)) => {
            let why = format!("{id} has no abandoned delivery with the number {number}");
            Err(ErrorCode::NotFound.because(why))
        }
        (count, _) => Ok(Json(WorkEnded { message: format!("deliveries discarded: {count}") })),
    }
}

fn summarize(retried: &[Retried], skipped: usize) -> String {
    let already = retried.iter().filter(|it| it.already).count();
    let mut message = format!("deliveries queued again: {}", retried.len() - already);
    if already > 0 {
        message += &format!("; already retried: {already}");
    }
    if skipped > 0 {
        message += &format!("; skipped because they need `force`: {skipped}");
    }
    message
}
