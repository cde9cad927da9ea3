//! Routes for an entity's state and events.

use base64::{Engine, engine::general_purpose::STANDARD};
use duractor::{
    Seq,
    inspect::{EventContents, EventInfo, EventPage, EventRange},
    query::AsOf,
};

use super::{EntityPath, name, not_stored};
use crate::{
    api::{EntityEvent, EntityEvents, EntityName, EntityState},
    routes::prelude::*,
};

/// The most reads in search of the application's events, among those that a page leaves out.
const MAX_READS: usize = 32;
const DELETION: &str = "duractor.deleted";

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
    /// Returns the state at this time, or at one such as `24h` ago.
    at_ms: Option<String>,
}

impl StateParams {
    fn point(&self, context: &Shared) -> Result<Option<AsOf>, ApiError> {
        let time = self.at_ms.as_ref().map(|it| context.time("at_ms", it)).transpose()?;
        match (self.seq.map(Seq), time) {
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
    let point = params.point(&context)?;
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
    /// Also lists the events that Duractor writes for itself. Deletions are always listed.
    internal: Option<bool>,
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
    list(&context, (&scope, path), params, true).await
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
    list(&context, (&scope, path), params, false).await
}

async fn list(
    context: &Shared,
    (scope, path): (&Scope, EntityPath),
    params: EventParams,
    payloads: bool,
) -> ApiResult<EntityEvents> {
    let (mut range, limit) = (params.range()?, context.page_size(params.limit)?);
    let is_shown =
        |it: &EventInfo| params.internal == Some(true) || !it.is_system || it.name == DELETION;
    let id = path.id(scope, params.key.clone())?;
    let inspector = context.node()?.inspect();
    let read = async |range, limit| {
        let page = match payloads {
            true => inspector.events(&id, range, limit).await?,
            false => inspector.timeline(&id, range, limit).await?,
        };
        page.ok_or_else(|| not_stored(&id))
    };
    let EventPage { revision, deleted_to, mut events, .. } = read(range, limit).await?;
    let mut has_more = events.len() == limit;
    for _ in 1..MAX_READS {
        let missing = limit - events.iter().filter(|it| is_shown(it)).count();
        range = match (range, events.first(), events.last()) {
            _ if missing == 0 || !has_more => break,
            (EventRange::Before(_), Some(first), _) => EventRange::Before(first.seq),
            (_, _, Some(last)) => EventRange::From(last.seq.next()),
            _ => break,
        };
        let more = read(range, missing).await?.events;
        has_more = more.len() == missing;
        events.extend(more);
        events.sort_by_key(|it| it.seq);
    }
    let next = events.last().filter(|last| last.seq < revision).map(|last| last.seq.next().0);
    let previous = events.first().map(|first| first.seq).filter(|seq| *seq > deleted_to.next());
    let mut shown = Vec::<EventInfo>::new();
    for info in events {
        match shown.last_mut() {
            _ if is_shown(&info) => shown.push(info),
            // A command's last event has its request id.
            Some(last) if last.timestamp == info.timestamp && last.request_id.is_none() => {
                last.request_id = info.request_id;
            }
            _ => {}
        }
    }
    let EntityName { kind, key, tenant } = name(&id);
    Ok(Json(EntityEvents {
        kind,
        key,
        revision: revision.0,
        deleted_to: deleted_to.0,
        events: shown.into_iter().map(event).collect(),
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
