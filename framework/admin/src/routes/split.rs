//! Splitting shards.

use duractor::storage::ShardId;

use crate::{api::SplitAdvice, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(split_advice));
    registry.add(Access::Admin, routes!(split));
}

/// Returns the shards that are worth splitting. Splits nothing.
#[utoipa::path(get, path = "/api/v1/cluster/split-advice", tag = "shards",
    responses((status = OK, description = "The shards", body = [SplitAdvice])))]
async fn split_advice(State(context): State<Shared>) -> ApiResult<Vec<SplitAdvice>> {
    let advice = context.cluster()?.split_advice().into_iter();
    Ok(Json(
        advice.map(|it| SplitAdvice { shard: it.shard.0, reason: it.reason.to_string() }).collect(),
    ))
}

/// Splits a shard in two while it serves commands. This cannot be undone.
#[utoipa::path(post, path = "/api/v1/cluster/shards/{shard}/split", tag = "shards",
    params(("shard" = u16, Path, description = "The shard's number")),
    request_body = Reason,
    responses((status = OK, description = "The shard was split", body = Done)))]
async fn split(
    State(context): State<Shared>,
    caller: Extension<User>,
    Path(shard): Path<u16>,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    let new = context.cluster()?.split(ShardId(shard), &signed(&reason, &caller)).await?;
    done(format!("half of shard {shard} is now {new}"))
}
