//! The request headers that are stored with events: the W3C trace context and a correlation id.

use axum::http::{HeaderMap, StatusCode};
use duractor::{Metadata, TraceContext};

use crate::error::ApiError;

/// Returns the metadata for a request's commands.
pub(crate) fn of(headers: &HeaderMap) -> Result<Metadata, ApiError> {
    let metadata = Metadata::new().with_trace(trace_context(headers));
    let Some(id) = headers.get("x-correlation-id") else { return Ok(metadata) };
    let invalid = |problem: String| {
        let message = format!("X-Correlation-Id: {problem}");
        ApiError::new(StatusCode::BAD_REQUEST, "bad-correlation-id", message)
    };
    let id = id.to_str().map_err(|_| invalid("only visible ASCII is allowed".into()))?;
    metadata.with("correlation_id", id).map_err(|error| invalid(error.to_string()))
}

/// Returns the caller's trace context. One that is invalid or ambiguous is ignored.
pub(crate) fn trace_context(headers: &HeaderMap) -> Option<TraceContext> {
    let all = |name: &str| -> Vec<_> {
        headers.get_all(name).iter().map(|value| value.to_str().unwrap_or_default()).collect()
    };
    let [parent] = all("traceparent")[..] else { return None };
    Some(TraceContext::parse(parent)?.with_state(&all("tracestate").join(",")))
}
