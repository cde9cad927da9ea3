//! Routes for locks, singletons, schedules and open transactions.

use duractor::{
    Timestamp,
    coordination::HolderInfo,
    inspect::{LockInfo, ScheduleInfo, SingletonInfo, TransactionInfo},
};

use super::{PageParams, name, named, number_of, problems};
use crate::{
    api::{
        LockHolder, LockPage, LockStatus, OpenTransaction, ScheduleStatus, Schedules,
        SingletonStatus, Singletons, Transactions,
    },
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(locks));
    registry.add(Access::Viewer, routes!(singletons));
    registry.add(Access::Viewer, routes!(schedules));
    registry.add(Access::Viewer, routes!(transactions));
}

/// Scans for locks and semaphores in use. A page can be empty and still have a `next`.
#[utoipa::path(get, path = "/api/v1/locks", tag = "coordination", params(PageParams),
    responses((status = OK, description = "One step of the scan", body = LockPage)))]
async fn locks(
    State(context): State<Shared>,
    Query(page): Query<PageParams>,
) -> ApiResult<LockPage> {
    let from = page.cursor()?;
    let limit = context.page_size(page.limit)?;
    let found = context.node()?.inspect().locks(from, limit).await;
    let holder = |holder: HolderInfo| LockHolder {
        session: holder.session.to_string(),
        label: holder.label,
        node: number_of(holder.node),
        permits: holder.permits,
        token: holder.token,
        since_ms: holder.since.0,
    };
    let lock = |lock: LockInfo| LockStatus {
        name: lock.name,
        semaphore: lock.is_semaphore,
        shard: lock.shard.0,
        permits: lock.permits,
        holders: lock.holders.into_iter().map(holder).collect(),
        waiters: lock.waiters,
        tenant: named(lock.tenant),
    };
    Ok(Json(LockPage {
        locks: found.items.into_iter().map(lock).collect(),
        next: found.next.map(|next| next.to_string()),
        unreachable: problems(found.gaps),
    }))
}

/// Lists the singletons, workers and projections, and where they run.
#[utoipa::path(get, path = "/api/v1/singletons", tag = "coordination",
    responses((status = OK, description = "The singletons", body = Singletons)))]
async fn singletons(State(context): State<Shared>) -> ApiResult<Singletons> {
    let listed = context.node()?.inspect().singletons().await;
    let status = |info: SingletonInfo| SingletonStatus {
        name: info.name,
        shard: info.shard.0,
        node: listed.gaps.iter().all(|gap| gap.shard != info.shard).then(|| number_of(info.owner)),
        running: info.since.is_some(),
        since_ms: millis(info.since),
        failures: info.failures,
    };
    let singletons = listed.items.into_iter().map(status).collect();
    Ok(Json(Singletons { singletons, unreachable: problems(listed.gaps) }))
}

/// Lists the schedules, with their last and next occurrences.
#[utoipa::path(get, path = "/api/v1/schedules", tag = "coordination",
    responses((status = OK, description = "The schedules", body = Schedules)))]
async fn schedules(State(context): State<Shared>) -> ApiResult<Schedules> {
    let listed = context.node()?.inspect().schedules().await;
    let status = |info: ScheduleInfo| ScheduleStatus {
        name: info.name,
        pattern: info.pattern,
        shard: info.shard.0,
        node: number_of(info.owner),
        last_ms: millis(info.occurrences.last),
        last_failed: info.occurrences.last_failed,
        running_ms: millis(info.occurrences.running),
        next_ms: millis(info.occurrences.next),
    };
    let schedules = listed.items.into_iter().map(status).collect();
    Ok(Json(Schedules { schedules, unreachable: problems(listed.gaps) }))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct LimitParams {
    /// The maximum number of transactions. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

/// Lists the transactions across shards that have locked entities, oldest first.
#[utoipa::path(get, path = "/api/v1/transactions", tag = "coordination", params(LimitParams),
    responses((status = OK, description = "The transactions", body = Transactions)))]
async fn transactions(
    State(context): State<Shared>,
    Query(LimitParams { limit }): Query<LimitParams>,
) -> ApiResult<Transactions> {
    let limit = context.page_size(limit)?;
    let listed = context.node()?.inspect().transactions(limit).await;
    let now = context.env.clock.now();
    let open = |info: TransactionInfo| OpenTransaction {
        id: info.id,
        attempt: format!("{:016x}", info.attempt),
        coordinator_shard: info.coordinator.0,
        participants: info.participants.iter().map(name).collect(),
        since_ms: info.since.0,
        age_ms: now.0.saturating_sub(info.since.0),
    };
    Ok(Json(Transactions {
        transactions: listed.items.into_iter().map(open).collect(),
        truncated: listed.total > limit,
        unreachable: problems(listed.gaps),
    }))
}

fn millis(time: Option<Timestamp>) -> Option<u64> {
    time.map(|time| time.0)
}
