//! The checks in front of every route: authentication, authorization, limits and auditing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes},
    extract::{DefaultBodyLimit, Query, Request, State},
    http::{HeaderValue, Method, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use duractor::export::MAX_BATCH_BYTES;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::{
    conceal::{conceal_fields, conceal_key},
    record::{IfUnrecorded, run_recorded},
};
use crate::{
    access::{Access, Scope, scope},
    api::{ErrorCode, User},
    audit::Change,
    context::{Context, Shared},
    error::ApiError,
    http::{
        connections::Slot,
        extract::{Consumed, parse},
        within,
    },
};

const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_PEER_BYTES: usize = 2 << 20;
const MAX_REASON_CHARS: usize = 1000;

/// Whose data a route serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// That of any tenant, or of the cluster. Users who are limited to a tenant are denied.
    Cluster,
    /// Only that of the request's [`Scope`].
    Tenant,
}

pub(super) async fn guard(
    State((context, access, reach, route)): State<(Shared, Access, Reach, Arc<str>)>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = handle(context, (access, reach, route), request, next).await.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

async fn handle(
    context: Shared,
    (access, reach, route): (Access, Reach, Arc<str>),
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let open_metrics = access == Access::Metrics && context.policy().config.admin.open_metrics;
    if access == Access::Open || open_metrics {
        return Ok(next.run(request).await);
    }
    let (mut parts, body) = request.into_parts();
    let peer = (access == Access::Peer).then(|| context.policy().users.authenticate(&parts));
    let user = match peer {
        Some(Ok(user)) if access.check(&user).is_ok() => user,
        _ => admit(&context, &parts)?,
    };
    access.check(&user)?;
    if let Some(slot) = parts.extensions.get::<Arc<Slot>>() {
        slot.protect();
    }
    if reach == Reach::Tenant {
        parts.extensions.insert(Scope::of(&user, &parts.uri)?);
        parts.extensions.insert(Consumed(scope::PARAMETER));
    } else if let Some(tenant) = &user.tenant {
        return Err(ErrorCode::Forbidden.because(format!(
            "{} is limited to the tenant {tenant}, and this concerns the whole cluster",
            user.name
        )));
    }
    let name = user.name.clone();
    parts.extensions.insert(user);
    let request = Request::from_parts(parts, body);
    match *request.method() {
        Method::GET | Method::HEAD => Ok(next.run(request).await),
        _ if access == Access::Peer => {
            let (parts, body) = request.into_parts();
            check_origin(&parts)?;
            let limits = (MAX_PEER_BYTES, "the limit for other sites", BODY_TIMEOUT);
            let body = read_within(&parts, body, limits).await?;
            Ok(next.run(Request::from_parts(parts, body.into())).await)
        }
        _ => audited(context, (name, access, route), request, next).await,
    }
}

/// Authenticates a request and counts it against the rate limit.
pub(crate) fn admit(context: &Context, request: &Parts) -> Result<User, ApiError> {
    let policy = context.policy();
    let user = policy.users.authenticate(request);
    let per_s = policy.config.admin.requests_per_s;
    let name = user.as_ref().ok().map(|user| user.name.as_str());
    if !context.limiter.admit(name, per_s, Instant::now()) {
        let who = name.unwrap_or("clients without valid credentials");
        return Err(ErrorCode::RateLimited.because(format!(
            "more than {per_s} requests per second from {who} (admin.requests_per_s)"
        )));
    }
    user
}

/// Runs a change between its two audit entries. A change that cannot be recorded does not start.
async fn audited(
    context: Shared,
    (user, access, route): (String, Access, Arc<str>),
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (mut parts, body) = request.into_parts();
    check_origin(&parts)?;
    let (body, summary) = match access {
        Access::Upload => read_upload(&parts, body).await?,
        _ => {
            let body = read_body(&context, &parts, body).await?;
            (body.clone(), body)
        }
    };
    let mut change = describe(&context, user, &parts, split_reason(&summary)?);
    conceal_key(&mut change, &mut parts).await;
    context.node()?;
    let mut request = Request::from_parts(parts, body.into());
    DefaultBodyLimit::disable().apply(&mut request);
    run_recorded(context, (change, route), IfUnrecorded::Reject, request, next).await
}

fn check_origin(parts: &Parts) -> Result<(), ApiError> {
    // A browser sends its client certificate with requests that other sites make it send.
    if parts.headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin") {
        return Err(ErrorCode::Forbidden.because("changes from other web sites are not allowed"));
    }
    Ok(())
}

/// Like [`audited`], for one of the application's routes. That route judges the body itself, and
/// runs even if the change cannot be recorded.
pub(crate) async fn observed(
    context: Shared,
    user: String,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    let body = read_body(&context, &parts, body).await?;
    let change = describe(&context, user, &parts, split_reason(&body).unwrap_or_default());
    let request = Request::from_parts(parts, body.into());
    let route = "the application's routes".into();
    run_recorded(context, (change, route), IfUnrecorded::Run, request, next).await
}

fn describe(
    context: &Context,
    user: String,
    request: &Parts,
    (reason, parameters): (String, String),
) -> Change {
    let target = request.uri.path_and_query().map_or(request.uri.path(), |it| it.as_str());
    let action = format!("{} {target}", request.method);
    Change { node: context.me().node.0, user, action, parameters, reason }
}

/// Reads a file. Also returns what the audit log records of it, as the JSON body of a change.
async fn read_upload(request: &Parts, body: Body) -> Result<(Bytes, Bytes), ApiError> {
    let limits = (MAX_BATCH_BYTES, "use `duractor import` for a larger file", UPLOAD_TIMEOUT);
    let body = read_within(request, body, limits).await?;
    let query = Query::<BTreeMap<String, String>>::try_from_uri(&request.uri);
    let reason = query.ok().and_then(|mut query| query.remove("reason")).unwrap_or_default();
    let summary = json!({ "reason": reason, "bytes": body.len() });
    Ok((body, summary.to_string().into()))
}

async fn read_body(context: &Context, request: &Parts, body: Body) -> Result<Bytes, ApiError> {
    let max = context.policy().config.admin.max_body_bytes;
    read_within(request, body, (max, "admin.max_body_bytes", BODY_TIMEOUT)).await
}

async fn read_within(
    request: &Parts,
    body: Body,
    (max, remedy, timeout): (usize, &str, Duration),
) -> Result<Bytes, ApiError> {
    let too_large = || {
        let why = format!("the body is larger than {max} bytes ({remedy})");
        ErrorCode::BodyTooLarge.because(why)
    };
    let length = request.headers.get(header::CONTENT_LENGTH);
    if length.and_then(|it| it.to_str().ok()?.parse::<u64>().ok()) > Some(max as u64) {
        return Err(too_large());
    }
    match Limited::new(within(timeout, body), max).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large()),
        Err(error) => {
            Err(ErrorCode::InvalidRequest.because(format!("cannot read the body: {error}")))
        }
    }
}

/// Returns a body's validated reason, and its other fields as JSON text.
pub(crate) fn split_reason(body: &[u8]) -> Result<(String, String), ApiError> {
    let mut fields: Map<String, Value> = parse(body)?;
    let is_valid = |reason: &str| {
        let is_blank = !reason.is_empty() && reason.trim().is_empty();
        reason.chars().count() <= MAX_REASON_CHARS
            && !reason.contains(char::is_control)
            && !is_blank
    };
    let mut reason = match fields.remove("reason") {
        None => String::new(),
        Some(Value::String(reason)) if is_valid(&reason) => reason,
        Some(_) => {
            return Err(ErrorCode::InvalidRequest.because(format!(
                "the reason must be text of at most {MAX_REASON_CHARS} characters that is not \
                 only spaces, and has no line breaks or control characters"
            )));
        }
    };
    conceal_fields(&mut fields, &mut reason);
    Ok((reason, if fields.is_empty() { String::new() } else { Value::Object(fields).to_string() }))
}
