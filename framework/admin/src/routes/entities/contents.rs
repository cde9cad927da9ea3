//! Routes for an entity's state and events.

use base64::{Engine, engine::general_purpose::STANDARD};
use duractor::{
    EntityId, Seq, Timestamp,
    inspect::{EventContents, EventInfo, EventPage, EventRange},
    query::AsOf,
};

use super::{EntityPath, name, not_stored};
use crate::{
    api::{EntityEvent, EntityEvents, EntityName, EntityState},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Payloads, routes!(entity_state));
    registry.add_for_tenants(Access::Payloads, routes!(entity_events));
    registry.add_for_tenants(Access::Viewer, routes!(entity_timeline));
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct StateParams {
    /// Overrides the key in the path. HTTP clients remove the keys `.` and `..` from paths.
    key: Option<String>,
    /// Returns the state just after the event with this sequence number.
    seq: Option<u64>,
    /// Returns the state at this time.
    at_ms: Option<u64>,
}

impl StateParams {
    fn point(&self) -> Result<Option<AsOf>, ApiError> {
        match (self.seq.map(Seq), self.at_ms.map(Timestamp)) {
            (Some(_), Some(_)) => Err(ErrorCode::InvalidRequest
                .because("give only one of the parameters `seq` and `at_ms`")),
            (seq, time) => Ok(seq.map(AsOf::Seq).or(time.map(AsOf::Time))),
        }
    }
}

/// Returns an entity's current or earlier state as JSON.
#[utoipa::path(get, path = "/api/v1/entities/{kind}/{key}/state", tag = "entities",
    params(EntityPath, StateParams),
    responses((status = OK, description = "The state", body = EntityState)))]
async fn entity_state(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
    Path(path): Path<EntityPath>,
    Query(params): Query<StateParams>,
) -> ApiResult<EntityState> {
    let point = params.point()?;
    let id = path.id(&scope, params.key)?;
    let inspector = context.node()?.inspect();
    let found = match point {
        None => inspector.state(&id).await?.ok_or_else(|| not_stored(&id))?,
        Some(point) => {
            let newest = inspector.timeline(&id, EventRange::Before(Seq::MAX), 1).await?;
            newest.ok_or_else(|| not_stored(&id))?;
            inspector.state_as_of(&id, point).await?
        }
    };
    let EntityName { kind, key, tenant } = name(&id);
    let state = found.json.unwrap_or_default();
    let revision = found.revision.0;
    let error = found.error;
    Ok(Json(EntityState { kind, key, revision, state, error, tenant }))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EventParams {
    /// Overrides the key in the path. HTTP clients remove the keys `.` and `..` from paths.
    pub(super) key: Option<String>,
    /// Returns the oldest events from this sequence number onwards. Defaults to 1.
    from: Option<u64>,
    /// Returns the newest events before this sequence number instead.
    before: Option<u64>,
    /// Returns the newest events instead.
    newest: Option<bool>,
    /// The maximum number of events. Defaults to 100.
    #[param(minimum = 1)]
    pub(super) limit: Option<usize>,
}

impl EventParams {
    pub(super) fn range(&self) -> Result<EventRange, ApiError> {
        match (self.from, self.before, self.newest == Some(true)) {
            (from, None, false) => Ok(EventRange::From(Seq(from.unwrap_or(1)))),
            (None, Some(before), false) => Ok(EventRange::Before(Seq(before))),
            (None, None, true) => Ok(EventRange::Before(Seq::MAX)),
            _ => Err(ErrorCode::InvalidRequest
                .because("give only one of the parameters `from`, `before` and `newest`")),
        }
    }
}

/// Returns one page of an entity's events, with their payloads as JSON.
#[utoipa::path(get, path = "/api/v1/entities/{kind}/{key}/events", tag = "entities",
    params(EntityPath, EventParams),
    responses((status = OK, description = "The events", body = EntityEvents)))]
async fn entity_events(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
    Path(path): Path<EntityPath>,
    Query(params): Query<EventParams>,
) -> ApiResult<EntityEvents> {
    let range = params.range()?;
    let limit = context.page_size(params.limit)?;
    let id = path.id(&scope, params.key)?;
    respond(&id, context.node()?.inspect().events(&id, range, limit).await?)
}

/// Returns one page of an entity's events, without payloads and metadata.
#[utoipa::path(get, path = "/api/v1/entities/{kind}/{key}/timeline", tag = "entities",
    params(EntityPath, EventParams),
    responses((status = OK, description = "The events", body = EntityEvents)))]
async fn entity_timeline(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
    Path(path): Path<EntityPath>,
    Query(params): Query<EventParams>,
) -> ApiResult<EntityEvents> {
    let range = params.range()?;
    let limit = context.page_size(params.limit)?;
    let id = path.id(&scope, params.key)?;
    respond(&id, context.node()?.inspect().timeline(&id, range, limit).await?)
}

fn respond(id: &EntityId, page: Option<EventPage>) -> ApiResult<EntityEvents> {
    let EventPage { revision, deleted_to, events, .. } = page.ok_or_else(|| not_stored(id))?;
    let next = events.last().filter(|last| last.seq < revision).map(|last| last.seq.next().0);
    let previous = events.first().map(|first| first.seq).filter(|seq| *seq > deleted_to.next());
    let EntityName { kind, key, tenant } = name(id);
    Ok(Json(EntityEvents {
        kind,
        key,
        revision: revision.0,
        deleted_to: deleted_to.0,
        events: events.into_iter().map(event).collect(),
        next,
        previous: previous.map(|seq| seq.0),
        tenant,
    }))
}

pub(super) fn event(info: EventInfo) -> EntityEvent {
    let mut event = EntityEvent {
        seq: info.seq.0,
        at_ms: info.timestamp.0,
        name: info.name,
        version: info.version,
        system: info.is_system,
        request_id: info.request_id.map(|id| id.as_str().to_owned()),
        payload_bytes: info.payload_bytes,
        metadata: None,
        payload: None,
        error: None,
        payload_base64: None,
    };
    if let Some(EventContents { metadata, payload, json, .. }) = info.contents {
        event.metadata = Some(metadata);
        match json {
            Ok(json) => event.payload = Some(json),
            Err(error) => {
                event.error = Some(error.to_string());
                event.payload_base64 = Some(STANDARD.encode(payload));
            }
        }
    }
    event
}
