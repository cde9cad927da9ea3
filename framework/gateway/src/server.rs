//! The handling of a request: finding its endpoint, reading it and authorizing it.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Json, Router,
    body::{Body, Bytes, HttpBody},
    extract::{NestedPath, Path, Request, State, rejection::PathRejection},
    http::{HeaderMap, Method, header, request::Parts},
    response::{IntoResponse, Response},
    routing::{any, get},
};
use duractor::{RequestId, entities::Metadata, tenant::Tenant};
use futures_util::StreamExt;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    access::{Denied, Operation},
    endpoint::{Call, Context, Endpoint, single_header, wait_ms},
    idempotency::unquote,
    problem::{Code, Problem},
    stream,
};

/// The application's function that finds a request's tenant.
pub(crate) type FindTenant = dyn Fn(&Parts) -> Result<Tenant, Denied> + Send + Sync;

/// Where the tenant of a request comes from.
pub(crate) enum Tenants {
    None,
    Header,
    Function(Box<FindTenant>),
}

/// The state of the router.
pub(crate) struct Server {
    pub(crate) context: Arc<Context>,
    pub(crate) tenants: Tenants,
    /// The endpoints of each kind.
    pub(crate) endpoints: BTreeMap<&'static str, Vec<Endpoint>>,
    pub(crate) document: Value,
}

/// The parameters of the path. The application's own prefix may add others.
#[derive(Deserialize)]
struct Target {
    entity_kind: String,
    entity_key: String,
    operation: String,
}

impl Server {
    pub(crate) fn into_router(self) -> Router {
        // Kinds and commands may have any name, so they cannot be literal segments of routes.
        Router::new()
            .route("/openapi.json", get(document).fallback(async || wrong_method("GET")))
            .route("/{entity_kind}/{entity_key}/{operation}", any(handle))
            .fallback(async || not_found())
            .with_state(Arc::new(self))
    }

    async fn call(
        &self,
        endpoint: &Endpoint,
        key: String,
        request: Request,
    ) -> Result<Response, Problem> {
        let (caller, body) = request.into_parts();
        let limits = self.context.limits;
        let tenant = self.tenant(&caller)?;
        let operation = endpoint.operation;
        let (request_id, body) = if operation.is_read() {
            (None, Bytes::new())
        } else {
            let request_id = request_id(&caller.headers)?;
            let is_json = is_json(&caller.headers)?;
            let late = |_| Problem::new(Code::BodyTimeout, "the body came too slowly").retryable();
            let body = timeout(limits.timeout, read(body, limits.body_bytes, is_json)).await;
            (request_id, body.map_err(late)??)
        };
        let (context, metadata) = (self.context.clone(), Metadata::new());
        let mut call = Call { context, caller, tenant, key, request_id, metadata, body };
        let hook = &self.context.hook;
        call.metadata = hook(call.access(endpoint.kind, operation, endpoint.input.clone())).await?;
        if endpoint.can_wait && operation != Operation::Status && wait_ms(&call.caller)?.is_some() {
            hook(call.access(endpoint.kind, Operation::Status, None)).await?;
        }
        (endpoint.run)(call).await
    }

    fn tenant(&self, request: &Parts) -> Result<Tenant, Problem> {
        let invalid = |why: &str| Problem::new(Code::BadRequest, format!("X-Tenant: {why}"));
        match (&self.tenants, single_header(&request.headers, "X-Tenant")?) {
            (Tenants::Function(find), _) => Ok(find(request)?),
            (_, None) => Ok(Tenant::DEFAULT),
            (Tenants::None, Some(_)) => Err(invalid("this service has no tenants")),
            (Tenants::Header, Some(name)) => {
                name.parse::<Tenant>().map_err(|it| invalid(&it.to_string()))
            }
        }
    }
}

async fn handle(
    State(server): State<Arc<Server>>,
    target: Result<Path<Target>, PathRejection>,
    request: Request,
) -> Result<Response, Problem> {
    let Path(target) = target.map_err(|error| Problem::new(Code::BadRequest, error.body_text()))?;
    let endpoints = server.endpoints.get(&*target.entity_kind).map_or(&[][..], Vec::as_slice);
    let mut methods = Vec::new();
    for endpoint in endpoints {
        if endpoint.operation.name() != target.operation {
            continue;
        }
        let method = if endpoint.operation.is_read() { Method::GET } else { Method::POST };
        if request.method() == method {
            let is_stream = matches!(
                endpoint.operation,
                Operation::Events | Operation::State | Operation::Live
            );
            let headers = is_stream.then(|| request.headers().clone());
            return match (server.call(endpoint, target.entity_key, request).await, headers) {
                (Err(problem), Some(headers)) => Ok(stream::refuse(problem, &headers)),
                (response, _) => response,
            };
        }
        methods.push(method.to_string());
    }
    if methods.is_empty() { Err(not_found()) } else { Ok(wrong_method(&methods.join(", "))) }
}

async fn document(State(server): State<Arc<Server>>, request: Parts) -> Json<Value> {
    let mut document = server.document.clone();
    // A relative URL leads to the directory of the document, whatever its prefix is.
    let prefix = request.extensions.get::<NestedPath>().map_or("/", NestedPath::as_str);
    document["servers"] = json!([{ "url": if prefix.contains('{') { "." } else { prefix } }]);
    Json(document)
}

fn not_found() -> Problem {
    Problem::new(Code::NotFound, "no such operation is exposed; see openapi.json")
}

fn wrong_method(allowed: &str) -> Response {
    let problem = Problem::new(Code::MethodNotAllowed, format!("use {allowed}"));
    ([(header::ALLOW, allowed)], problem).into_response()
}

fn request_id(headers: &HeaderMap) -> Result<Option<RequestId>, Problem> {
    let key = single_header(headers, "Idempotency-Key")?;
    let id = key.map(|key| RequestId::new(unquote(key).as_deref().unwrap_or(key))).transpose();
    id.map_err(|error| Problem::new(Code::BadRequest, format!("Idempotency-Key: {error}")))
}

/// Returns whether the content type is JSON. Otherwise there is none, and there must be no body.
///
/// A page of another origin must declare JSON even without a body, because a browser then asks the
/// server before it sends the command. Browsers send `Origin` with every `POST`.
fn is_json(headers: &HeaderMap) -> Result<bool, Problem> {
    let may_be_cross_origin = match headers.get("sec-fetch-site") {
        Some(site) => site != "same-origin",
        None => headers.contains_key(header::ORIGIN),
    };
    match single_header(headers, "Content-Type")?.and_then(|it| it.split(';').next()) {
        Some(media_type) if media_type.trim().eq_ignore_ascii_case("application/json") => Ok(true),
        None if !may_be_cross_origin => Ok(false),
        _ => Err(not_json()),
    }
}

fn not_json() -> Problem {
    Problem::new(Code::NotJson, "send the header `Content-Type: application/json`")
}

/// Reads a body of at most `limit` bytes. An empty one stands for an object without fields.
async fn read(body: Body, limit: usize, is_json: bool) -> Result<Bytes, Problem> {
    let too_large = || Problem::new(Code::TooLarge, format!("the body exceeds {limit} bytes"));
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    let mut parts = body.into_data_stream();
    let mut bytes = Vec::new();
    while let Some(part) = parts.next().await {
        let broken = |error| Problem::new(Code::BadRequest, format!("incomplete body: {error}"));
        let part = part.map_err(broken)?;
        if !is_json && !part.is_empty() {
            return Err(not_json());
        }
        if bytes.len() + part.len() > limit {
            return Err(too_large());
        }
        bytes.extend_from_slice(&part);
    }
    Ok(if bytes.is_empty() { Bytes::from_static(b"{}") } else { bytes.into() })
}
