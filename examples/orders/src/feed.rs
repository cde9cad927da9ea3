//! `GET /events`, which streams the events of all orders as server-sent events.

use std::{convert::Infallible, time::Duration};

use axum::{
    Router,
    extract::{Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode},
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
    routing::get,
};
use duractor::{
    Node,
    query::{Change, EventCursor, EventQuery, Events, QueryError},
};
use duractor_gateway::StreamSlots;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    domain::{OrderEvent, Orders},
    error::ApiError,
    headers::tenant_of,
    http::{COMMAND_TIMEOUT, Stop},
};

/// The most feeds of one tenant on one node. It leaves most connections to the other routes.
const MAX_FEEDS: usize = 256;
/// How long a feed may be silent before it sends a comment, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Returns the route. All feeds end when `stop` completes, so that they do not delay a shutdown.
pub(crate) fn routes(node: Node, stop: Stop) -> Router {
    Router::new().route("/events", get(feed)).with_state((node, StreamSlots::new(MAX_FEEDS), stop))
}

/// The query parameters. An empty one counts as absent.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Parameters {
    /// Selects the events of one order.
    order: String,
    /// The id of an event, `start` or `now`.
    after: String,
}

/// The data of an event.
#[derive(Serialize)]
struct Entry<'a> {
    order: &'a str,
    seq: u64,
    /// Milliseconds since the Unix epoch.
    time_ms: u64,
    #[serde(flatten)]
    event: &'a OrderEvent,
}

/// `GET /events?order=ID&after=now`. The id of each event is the query's cursor, so a client can
/// resume on any node with `Last-Event-ID`.
async fn feed(
    State((node, permits, stop)): State<(Node, StreamSlots, Stop)>,
    headers: HeaderMap,
    parameters: Result<Query<Parameters>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(Parameters { order, after }) = parameters?;
    // A browser that reconnects sends the header together with the original URL.
    let resumed = headers.get("last-event-id").map_or("", |id| id.to_str().unwrap_or("?"));
    let after = [resumed, &after].into_iter().find(|it| !it.is_empty()).unwrap_or("now");
    let after: EventCursor = after.parse()?;
    let tenant = tenant_of(&headers)?;
    let node = node.tenant(tenant.clone());
    let mut query = EventQuery::of::<Orders>();
    if !order.is_empty() {
        query = query.key(node.entity::<Orders>(&order)?.id().local_key());
    }
    let unavailable = ApiError::unavailable;
    let permit = permits.take(&tenant);
    let permit = permit.ok_or_else(|| unavailable("busy", "the tenant has too many feeds"))?;
    let started = timeout(COMMAND_TIMEOUT, node.events_of(query).live().after(after).started());
    let events =
        started.await.map_err(|_| unavailable("unavailable", "a shard has no leader"))??;

    // This lets a client resume even if it is disconnected before the first event.
    let first = Event::default().comment("connected").id(events.cursor().to_string());
    let rest = stream::unfold(Some((events, permit)), async |state| {
        let (mut events, permit) = state?;
        Some(match next(&mut events).await? {
            Ok(event) => (event, Some((events, permit))),
            // The client reconnects, and then continues or gets an error response.
            Err(error) => {
                tracing::warn!(%error, "ending an event feed");
                (Event::default().comment("failed; reconnect to continue"), None)
            }
        })
    });
    let all = stream::iter([first]).chain(rest).take_until(stop).map(Ok::<_, Infallible>);
    let body = Sse::new(all).keep_alive(KeepAlive::new().interval(KEEP_ALIVE));
    // The header turns off buffering in nginx.
    Ok(([("x-accel-buffering", "no")], body).into_response())
}

async fn next(events: &mut Events<OrderEvent>) -> Option<Result<Event, duractor::BoxError>> {
    loop {
        let change = match events.next().await? {
            Ok(change) => change,
            Err(error) => return Some(Err(error.into())),
        };
        let Change { entity, seq, timestamp, .. } = &change;
        // The service's orders are never deleted.
        let Some(event) = change.event() else { continue };
        let entry = Entry { order: entity.local_key(), seq: seq.0, time_ms: timestamp.0, event };
        let event = Event::default().id(events.cursor().to_string()).json_data(entry);
        return Some(event.map_err(Into::into));
    }
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> Self {
        let (status, code) = match &error {
            QueryError::InvalidCursor
            | QueryError::OtherShardCount { .. }
            | QueryError::CursorAhead { .. } => (StatusCode::BAD_REQUEST, "bad-cursor"),
            QueryError::OtherLineage { .. } => (StatusCode::GONE, "restored"),
            _ if error.is_transient() => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            _ => return Self::internal(&error),
        };
        Self::new(status, code, error.to_string())
    }
}
