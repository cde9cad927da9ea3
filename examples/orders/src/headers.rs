//! The request headers that apply to every command: the idempotency key, the tenant, and the trace
//! context and correlation id, which are stored with events.

use std::fmt::Display;

use axum::{
    extract::FromRequestParts,
    http::{HeaderMap, request::Parts},
};
use duractor::{Env, Metadata, RequestId, TraceContext, tenant::Tenant};

use crate::error::ApiError;

/// The headers that identify a request.
pub(crate) struct Key {
    /// The `Idempotency-Key` header, or a random id if there is none.
    pub(crate) id: RequestId,
    pub(crate) metadata: Metadata,
    pub(crate) tenant: Tenant,
}

impl<S: Sync> FromRequestParts<S> for Key {
    type Rejection = ApiError;

    async fn from_request_parts(
        Parts { headers, .. }: &mut Parts,
        _: &S,
    ) -> Result<Self, ApiError> {
        let mut metadata = Metadata::new().with_trace(trace_context(headers));
        let correlate = |id: &str| metadata.clone().with("correlation_id", id);
        if let Some(with) = parse(headers, "X-Correlation-Id", "bad-correlation-id", correlate)? {
            metadata = with;
        }
        let id = parse(headers, "Idempotency-Key", "bad-idempotency-key", RequestId::new)?;
        Ok(Key { id: id.unwrap_or_else(random_id), metadata, tenant: tenant_of(headers)? })
    }
}

fn random_id() -> RequestId {
    let entropy = Env::production().entropy;
    let text = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
    RequestId::new(&text).expect("32 digits are a valid id")
}

/// Returns the tenant that `X-Tenant` names. A real service takes it from the credentials.
pub(crate) fn tenant_of(headers: &HeaderMap) -> Result<Tenant, ApiError> {
    if headers.get_all("x-tenant").iter().count() > 1 {
        return Err(ApiError::bad_request("bad-tenant", "X-Tenant: send the header only once"));
    }
    Ok(parse(headers, "X-Tenant", "bad-tenant", str::parse)?.unwrap_or(Tenant::DEFAULT))
}

/// Returns the caller's W3C trace context. One that is invalid or ambiguous is ignored.
pub(crate) fn trace_context(headers: &HeaderMap) -> Option<TraceContext> {
    let all = |name: &str| -> Vec<_> {
        headers.get_all(name).iter().map(|value| value.to_str().unwrap_or_default()).collect()
    };
    let [parent] = all("traceparent")[..] else { return None };
    Some(TraceContext::parse(parent)?.with_state(&all("tracestate").join(",")))
}

/// Parses an optional header. An invalid one is rejected with the error code `code`.
fn parse<T, E: Display>(
    headers: &HeaderMap,
    name: &str,
    code: &'static str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, ApiError> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let invalid = |why: &dyn Display| ApiError::bad_request(code, format!("{name}: {why}"));
    let text = value.to_str().map_err(|_| invalid(&"only visible ASCII is allowed"))?;
    parse(text).map(Some).map_err(|error| invalid(&error))
}
