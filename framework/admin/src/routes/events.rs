//! Cluster events as server-sent events.

use std::{convert::Infallible, time::Duration};

use axum::{
    http::request::Parts,
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use duractor::monitoring::{NodeEventId, NodeEvents};
use futures_util::{StreamExt, stream};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use crate::{api::NodeEvent, context::MAX_EVENT_STREAMS, routes::prelude::*};

/// How long a stream may be silent before it sends a comment, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// How often an idle stream checks whether it must end.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(events));
}

/// Streams the events of the whole cluster as server-sent events.
///
/// The `data` of each is a `NodeEvent`. The response lasts until the node stops or the user's
/// credentials are revoked.
#[utoipa::path(get, path = "/api/v1/events", tag = "cluster",
    params(("Last-Event-ID" = Option<String>, Header, description = "The id to resume after")),
    responses((status = OK, description = "The events", body = NodeEvent,
        content_type = "text/event-stream")))]
async fn events(State(context): State<Shared>, request: Parts) -> Result<Response, ApiError> {
    let after = last_event_id(&request)?;
    let node = context.node()?;
    if context.stopping.get().is_some() {
        return Err(ErrorCode::Unavailable.because("this node is stopping; use another node"));
    }
    let _permit = context.event_streams.clone().try_acquire_owned().map_err(|_| {
        let why = format!("this node already serves {MAX_EVENT_STREAMS} event streams");
        ErrorCode::Unavailable.because(why + "; close one, or use another node")
    })?;
    let events = after.map_or_else(|| node.events(), |id| node.events_after(id));
    // This lets a client resume even if it is disconnected before the first event.
    let start = Event::default().comment("connected");
    let start = if after.is_none() { start.id(events.position().to_string()) } else { start };
    let rest = stream::unfold(Subscription { context, request, events, _permit }, |mut it| async {
        let event = it.next().await?;
        Some((event, it))
    });
    let all = stream::iter([start]).chain(rest).map(Ok::<_, Infallible>);
    let body = Sse::new(all).keep_alive(KeepAlive::new().interval(KEEP_ALIVE));
    // The header turns off buffering in nginx.
    Ok(([("x-accel-buffering", "no")], body).into_response())
}

fn last_event_id(request: &Parts) -> Result<Option<NodeEventId>, ApiError> {
    let header = request.headers.get("last-event-id").filter(|header| !header.is_empty());
    let id = header.map(|it| it.to_str().unwrap_or_default().parse::<NodeEventId>()).transpose();
    id.map_err(|error| ErrorCode::InvalidRequest.because(format!("Last-Event-ID is {error}")))
}

struct Subscription {
    context: Shared,
    request: Parts,
    events: NodeEvents,
    _permit: OwnedSemaphorePermit,
}

impl Subscription {
    /// Returns the next event, or `None` if the stream must end.
    async fn next(&mut self) -> Option<Event> {
        loop {
            let received = timeout(CHECK_INTERVAL, self.events.recv()).await;
            let policy = self.context.policy();
            policy.users.authenticate(&self.request).ok().filter(|user| user.tenant.is_none())?;
            // The application's server may wait for its responses before it stops the node.
            if self.context.stopping.get().is_some() {
                return None;
            }
            if let Ok(event) = received {
                let event = NodeEvent::of(&event?, &policy.config.cluster.name);
                return Event::default().id(&event.id).json_data(&event).ok();
            }
        }
    }
}
