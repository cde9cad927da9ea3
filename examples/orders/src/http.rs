//! The HTTP API for orders. Each request is one command to one order.

use std::{collections::BTreeMap, time::Duration};

use axum::{
    Json, Router,
    extract::{
        DefaultBodyLimit, FromRequest, FromRequestParts, Path, Query, Request, State,
        rejection::QueryRejection,
    },
    http::{HeaderName, HeaderValue, StatusCode, header, request::Parts},
    middleware::map_request,
    response::{IntoResponse, Response},
    routing::{delete, get, post},
};
use duractor::{AskError, Command, EntityRef, Handle, Metadata, Node, Seq};
use duractor_admin::http::within;
use futures_util::future::{BoxFuture, Shared};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    domain::{
        AddLine, Cancel, Line, Order, OrderEvent, OrderReply, Orders, Pay, PayByCard, Place, Read,
        RemoveLine, Ship, Status,
    },
    error::ApiError,
    headers::Key,
};

/// Maximum size of a request body, in bytes. The largest order fits.
pub const MAX_BODY_BYTES: usize = 64 * 1024;
/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of events in one page of an order's history.
pub const MAX_HISTORY: u64 = 1000;
/// Command timeout. A command keeps looking for its order's node this long, for example when that
/// node was just killed and no successor is elected yet.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// Response header with the number of the cluster node that ran the order.
pub const SERVED_BY: HeaderName = HeaderName::from_static("served-by");

/// Response header of a write, which a later request for the list of orders can send to see it.
pub const CONSISTENCY_TOKEN: HeaderName = HeaderName::from_static("consistency-token");

/// A future that completes when the service stops.
pub type Stop = Shared<BoxFuture<'static, ()>>;

/// Returns all routes. They are served by orders on this node or, in a cluster, on any node. `more`
/// adds the routes that are not about orders.
pub(crate) fn router(node: Node, more: Router) -> Router {
    let orders: Router = Router::new()
        .route("/alive", get(alive))
        .route("/health", get(health))
        .route("/orders", post(place))
        .route("/orders/{id}", get(read))
        .route("/orders/{id}/history", get(history))
        .route("/orders/{id}/lines", post(command::<AddLine>))
        .route("/orders/{id}/lines/{sku}", delete(remove_line))
        .route("/orders/{id}/pay", post(command::<Pay>))
        .route("/orders/{id}/ship", post(command::<Ship>))
        .route("/orders/{id}/cancel", post(command::<Cancel>))
        .with_state(node);
    let routes = orders.merge(more);
    #[cfg(feature = "otlp")]
    let routes = routes.route_layer(axum::middleware::from_fn(crate::otlp::trace_request));
    // The fallbacks and layers below apply to the routes added so far.
    routes
        .fallback(async || ApiError::new(StatusCode::NOT_FOUND, "not-found", "no such resource"))
        .method_not_allowed_fallback(async || {
            let text = "the resource does not support this method";
            ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", text)
        })
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(map_request(limit_body))
}

/// Returns the route `POST /orders/{id}/charge`. The charge continues after the response.
pub(crate) fn card_routes(node: Node) -> Router {
    let charge = async |target: Target, Body(pay): Body<PayByCard>| {
        target.write(StatusCode::ACCEPTED, pay).await
    };
    Router::new().route("/orders/{id}/charge", post(charge)).with_state(node)
}

/// Refuses a body that is announced as too large without waiting for it, and gives any other a time
/// limit. The gateway has its own limits and errors.
async fn limit_body(request: Request) -> Result<Request, ApiError> {
    if request.uri().path().starts_with("/api/") {
        return Ok(request);
    }
    if axum::body::HttpBody::size_hint(request.body()).lower() > MAX_BODY_BYTES as u64 {
        let text = format!("the body exceeds {MAX_BODY_BYTES} bytes");
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", text));
    }
    Ok(request.map(|body| within(BODY_TIMEOUT, body)))
}

/// JSON representation of an order.
#[derive(Serialize)]
pub(crate) struct View<'a> {
    id: &'a str,
    customer: &'a str,
    status: Status,
    lines: &'a [Line],
    total_cents: u64,
}

impl<'a> View<'a> {
    pub(crate) fn of(id: &'a str, order: &'a Order) -> Self {
        let Order { customer, status, lines } = order;
        Self { id, customer, status: *status, lines, total_cents: order.total_cents() }
    }
}

/// The order that a request targets, and the request's idempotency key.
struct Target {
    order: EntityRef<Orders>,
    key: Key,
}

impl Target {
    async fn read(&self) -> Result<Order, ApiError> {
        // With a request id, the order would have to store that it was missing.
        let ask = self.order.ask(Read).metadata(self.key.metadata.clone());
        // There are two kinds of failure: a framework error, and a rejection by the order.
        Ok(ask.timeout(COMMAND_TIMEOUT).await??)
    }

    /// Changes the order, and responds with it and with a token for reading the change.
    ///
    /// The framework executes the command once per key. A retry, whether by the client or by the
    /// framework after a node failure, gets the original reply.
    async fn write<C>(&self, code: StatusCode, command: C) -> Result<Response, ApiError>
    where
        C: Command<Reply = OrderReply>,
        Orders: Handle<C>,
    {
        let Key { id, metadata, .. } = &self.key;
        let ask = self.order.ask(command).request_id(id.clone()).metadata(metadata.clone());
        let (order, token) = ask.timeout(COMMAND_TIMEOUT).with_token().await?;
        Ok(([(CONSISTENCY_TOKEN, token.to_string())], self.respond(code, &order?)).into_response())
    }

    fn respond(&self, code: StatusCode, order: &Order) -> Response {
        let mut response =
            (code, Json(View::of(self.order.id().local_key(), order))).into_response();
        if let Some(node) = self.order.owner() {
            response.headers_mut().insert(SERVED_BY, HeaderValue::from(node.0));
        }
        response
    }
}

impl FromRequestParts<Node> for Target {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, node: &Node) -> Result<Self, ApiError> {
        /// Parameters of any path that contains an order ID.
        #[derive(Deserialize)]
        struct Named {
            id: String,
        }
        let Path(Named { id }) = Path::from_request_parts(parts, node).await?;
        let key = Key::from_request_parts(parts, node).await?;
        Ok(Target { order: node.tenant(key.tenant.clone()).entity(&id)?, key })
    }
}

/// A JSON body extractor that returns this service's errors instead of axum's.
pub(crate) struct Body<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        Ok(Body(Json::from_request(request, state).await?.0))
    }
}

/// `POST /orders`
async fn place(
    State(node): State<Node>,
    key: Key,
    Body(place): Body<Place>,
) -> Result<Response, ApiError> {
    // Each entity remembers the requests that it has handled, so a retry must reach the same entity
    // as the original request. The ID is therefore derived from the key. If clients do not trust
    // each other, include the client's name too.
    let id = id_for_key(key.id.as_str());
    let target = Target { order: node.tenant(key.tenant.clone()).entity(&id)?, key };
    let location = [(header::LOCATION, format!("/orders/{id}"))];
    Ok((location, target.write(StatusCode::CREATED, place).await?).into_response())
}

/// Returns the ID of the order that a request with this idempotency key places.
pub fn id_for_key(key: &str) -> String {
    format!("{:032x}", xxh3_128(key.as_bytes()))
}

/// Handles any request whose body is the command.
async fn command<C>(target: Target, Body(command): Body<C>) -> Result<Response, ApiError>
where
    C: Command<Reply = OrderReply> + DeserializeOwned,
    Orders: Handle<C>,
{
    target.write(StatusCode::OK, command).await
}

/// `DELETE /orders/{id}/lines/{sku}`
async fn remove_line(
    target: Target,
    Path((_, sku)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    target.write(StatusCode::OK, RemoveLine { sku }).await
}

/// `GET /orders/{id}`. Reads go through the entity too, so they see every previously acknowledged
/// write.
async fn read(target: Target) -> Result<Response, ApiError> {
    let order = target.read().await?;
    Ok(target.respond(StatusCode::OK, &order))
}

/// Query parameters that select a page of the history.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    from: Option<u64>,
    limit: Option<u64>,
    /// Whether to read from this node's replica, regardless of which node runs the order. The
    /// events then have no metadata.
    #[serde(default)]
    local: bool,
}

/// A page of the history.
#[derive(Serialize)]
struct History<'a> {
    id: &'a str,
    events: Vec<Entry>,
}

/// JSON representation of an event.
#[derive(Serialize)]
struct Entry {
    seq: u64,
    /// Milliseconds since the Unix epoch.
    time_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    #[serde(flatten)]
    event: OrderEvent,
}

/// `GET /orders/{id}/history?from=1&limit=1000&local=false`. The events are read from the journal,
/// so no separate audit log is needed.
async fn history(
    target: Target,
    page: Result<Query<Page>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(Page { from, limit, local }) = page?;
    let (from, limit) = (from.unwrap_or(1), limit.unwrap_or(MAX_HISTORY).clamp(1, MAX_HISTORY));
    let order = &target.order;
    let events = match local {
        true => {
            let events = order.local_history(Seq(from), limit).await?;
            events.into_iter().map(|recorded| (recorded, Metadata::new())).collect()
        }
        false => order.history_with_metadata(Seq(from), limit).await?,
    };
    let events: Vec<_> = events
        .into_iter()
        .map(|(recorded, metadata)| Entry {
            seq: recorded.seq.0,
            time_ms: recorded.timestamp.0,
            idempotency_key: recorded.request_id.map(|id| id.as_str().to_owned()),
            metadata: metadata.iter().map(|(key, value)| (key.into(), value.into())).collect(),
            event: recorded.event,
        })
        .collect();
    if events.is_empty() && !local {
        // Distinguish a missing order from an empty page.
        target.read().await?;
    }
    Ok(Json(History { id: order.id().local_key(), events }).into_response())
}

/// `GET /alive`: the liveness probe, which reports whether this process should be restarted. It
/// does not depend on other nodes.
async fn alive(State(node): State<Node>) -> Result<Json<Value>, ApiError> {
    match node.entity::<Orders>("health")?.ask(Read).stale().await {
        Err(error @ (AskError::NodeFailed { .. } | AskError::ShuttingDown)) => Err(error.into()),
        _ => Ok(Json(json!({ "status": "ok" }))),
    }
}

/// `GET /health`: the readiness probe. Reads an order that is never placed, which fails if this
/// node accepts no commands or no node can serve the order.
async fn health(State(node): State<Node>) -> Result<Json<Value>, ApiError> {
    // The reply is a rejection by the order. Only the fact that there is a reply matters.
    let _ = node.entity::<Orders>("health")?.ask(Read).timeout(HEALTH_TIMEOUT).await?;
    Ok(Json(json!({ "status": "ok" })))
}
