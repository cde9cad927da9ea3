//! Routes that inspect and repair entities, on top of [`duractor::inspect`].

mod activities;
mod contents;
mod coordination;
mod delete;
mod erasure;
mod failing;
mod kinds;
mod projections;
mod query;
mod repair;
mod rollback;
mod send;
mod sources;
mod states;
mod tables;
mod tenants;
mod top;
mod window;
mod workflows;

use axum::{extract::FromRequestParts, http::request::Parts};
use duractor::{
    AskError, EntityId, Seq,
    cluster::Member,
    entities::PendingDelivery,
    inspect::{self, Cursor, EventRange, Gap, WorkInfo, redact},
    tenant::Tenant,
};

use crate::{
    api::{
        AbandonedDelivery, Delivery, EntityName, EntitySummary, Quarantined, Reminder, ShardProblem,
    },
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Viewer, routes!(entity));
    activities::register(registry);
    rollback::register(registry);
    contents::register(registry);
    coordination::register(registry);
    delete::register(registry);
    erasure::register(registry);
    failing::register(registry);
    kinds::register(registry);
    projections::register(registry);
    query::register(registry);
    repair::register(registry);
    send::register(registry);
    sources::register(registry);
    states::register(registry);
    tables::register(registry);
    tenants::register(registry);
    top::register(registry);
    workflows::register(registry);
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct EntityPath {
    /// The entity's kind.
    kind: String,
    /// The entity's key.
    key: String,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct KeyParams {
    /// Overrides the key in the path. HTTP clients remove the keys `.` and `..` from paths.
    key: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PageParams {
    /// The `next` of the previous page.
    after: Option<String>,
    /// The maximum number of items. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

impl EntityPath {
    fn id(&self, scope: &Scope, key: Option<String>) -> Result<EntityId, ApiError> {
        scope.entity(&self.kind, key.as_ref().unwrap_or(&self.key))
    }
}

/// The entity that [`EntityPath`] and [`KeyParams`] name, within the request's [`Scope`].
struct Addressed(EntityId);

impl FromRequestParts<Shared> for Addressed {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &Shared) -> Result<Self, ApiError> {
        let Path(path) = Path::<EntityPath>::from_request_parts(parts, state).await?;
        let Query(query) = Query::<KeyParams>::from_request_parts(parts, state).await?;
        let unscoped = || ErrorCode::Forbidden.because("this route does not know the tenant");
        path.id(parts.extensions.get::<Scope>().ok_or_else(unscoped)?, query.key).map(Self)
    }
}

impl PageParams {
    /// Returns `after`. An empty one selects the first page.
    fn after(&self) -> Option<&str> {
        self.after.as_deref().filter(|after| !after.is_empty())
    }

    fn cursor(&self) -> Result<Cursor, ApiError> {
        self.after().map_or(Ok(Cursor::default()), str::parse).map_err(invalid_after)
    }
}

fn invalid_after(error: impl std::fmt::Display) -> ApiError {
    ErrorCode::InvalidRequest.because(format!("the parameter `after` is invalid: {error}"))
}

fn not_stored(entity: &EntityId) -> ApiError {
    ErrorCode::NotFound.because(format!("nothing is stored for the entity {entity}"))
}

/// Fails if nothing is stored for an entity.
async fn require_stored(node: &Node, entity: &EntityId) -> Result<(), ApiError> {
    let stored = node.inspect().timeline(entity, EventRange::From(Seq::MAX), 1).await?;
    stored.map(drop).ok_or_else(|| not_stored(entity))
}

/// Converts the error of a change. A quarantine's reason is shown as far as the user may see it.
fn failed_change(entity: &EntityId, error: AskError, user: &User, if_unknown: String) -> ApiError {
    match error {
        AskError::Quarantined { reason, .. } => ErrorCode::Rejected
            .because(format!("{entity} is quarantined: {}", visible(&reason, user).0)),
        AskError::UnknownCommand { .. } => ErrorCode::Rejected.because(if_unknown),
        error => error.into(),
    }
}

/// Returns an entity's location, revision, quarantine, deliveries, reminders and calls.
#[utoipa::path(get, path = "/api/v1/entities/{kind}/{key}", tag = "entities",
    params(EntityPath, KeyParams),
    responses((status = OK, description = "The entity", body = EntitySummary)))]
async fn entity(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
) -> ApiResult<EntitySummary> {
    let node = context.node()?;
    let info = node.inspect().entity(&id).await?.ok_or_else(|| not_stored(&id))?;
    let error = info.work.as_ref().err().cloned();
    let work: WorkInfo = info.work.unwrap_or_default();
    let delivery = |PendingDelivery { number, to, command, since, .. }| Delivery {
        number,
        to: name(&to),
        command,
        since_ms: since.0,
        last_error: work.delivery_errors.get(&number).map(|error| visible(error, &user).0),
    };
    let reminders = work.reminders.into_iter();
    Ok(Json(EntitySummary {
        kind: id.kind().to_owned(),
        key: id.local_key().to_owned(),
        tenant: named(Tenant::of(&id)),
        shard: info.shard.0,
        owner: number_of(info.owner),
        registered: info.registered,
        active: info.active,
        revision: info.revision.0,
        deleted_to: info.deleted_to.0,
        quarantine: info.quarantine.map(|it| quarantined(it, node, &user)),
        deliveries: work.deliveries.into_iter().map(delivery).collect(),
        pending_total: work.pending_total as u64,
        abandoned: work.abandoned.into_iter().map(|it| abandoned(it, &user)).collect(),
        abandoned_total: work.abandoned_total,
        reminders: reminders
            .map(|it| Reminder { name: it.name, due_ms: it.due.0, command: it.command })
            .collect(),
        calls: work.calls.into_iter().map(|it| activities::pending_call(it, node, &user)).collect(),
        transaction: work.transaction,
        error,
        deleted: info.is_deleted,
    }))
}

fn name(entity: &EntityId) -> EntityName {
    let kind = entity.kind().to_owned();
    let key = entity.local_key().to_owned();
    EntityName { kind, key, tenant: named(Tenant::of(entity)) }
}

/// Returns a tenant unless it is the default tenant, which responses leave out.
fn named(tenant: Tenant) -> Option<Tenant> {
    (!tenant.is_default()).then_some(tenant)
}

/// Returns a member's node number. A standalone node is node 1.
fn number_of(member: Option<Member>) -> u32 {
    member.map_or(1, |member| member.node.0)
}

fn problems(gaps: Vec<Gap>) -> Vec<ShardProblem> {
    gaps.into_iter().map(|gap| ShardProblem { shard: gap.shard.0, message: gap.reason }).collect()
}

/// Returns as much of a reason as the user may see, and whether that is less than all of it.
fn visible(reason: &str, user: &User) -> (String, bool) {
    let shown = if user.payloads { reason.to_owned() } else { redact(reason) };
    let redacted = shown != reason;
    (shown, redacted)
}

fn quarantined(found: inspect::Quarantine, node: &Node, user: &User) -> Quarantined {
    let EntityName { kind, key, tenant } = name(&found.entity);
    let (reason, redacted) = visible(&found.reason, user);
    let shard = node.journal().shard_map().of(&found.entity).0;
    let node = number_of(found.owner);
    let since_ms = found.since.0;
    Quarantined { kind, key, shard, node, since_ms, reason, redacted, tenant }
}

fn abandoned(found: inspect::Abandoned, user: &User) -> AbandonedDelivery {
    let (reason, redacted) = visible(&found.reason, user);
    AbandonedDelivery {
        from: name(&found.from),
        number: found.delivery.number,
        to: name(&found.delivery.to),
        command: found.delivery.command,
        since_ms: found.delivery.since.0,
        reason,
        redacted,
        needs_force: found.risk.map(|risk| risk.to_string()),
    }
}
