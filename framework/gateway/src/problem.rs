//! Error responses in the format of RFC 9457.

use std::{fmt::Display, time::Duration};

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use duractor::{
    AskError, CommitStatus, codec::JsonFormError, inspect::redact, query::QueryError,
    storage::JournalError,
};
use serde_json::{Value, json};

use crate::access::Denied;

pub(crate) const MEDIA_TYPE: &str = "application/problem+json";
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The class of a problem. Callers match on its name, which must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    BadRequest,
    Unauthenticated,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    BodyTimeout,
    AlreadyExecuted,
    LimitReached,
    Quarantined,
    Erased,
    CannotResume,
    TooLarge,
    NotJson,
    InvalidBody,
    KeyReused,
    RateLimited,
    Internal,
    Busy,
    Standby,
    Unavailable,
    OutcomeUnknown,
}

impl Code {
    fn describe(self) -> (StatusCode, &'static str) {
        match self {
            Self::BadRequest => (StatusCode::BAD_REQUEST, "bad-request"),
            Self::Unauthenticated => (StatusCode::UNAUTHORIZED, "unauthenticated"),
            Self::Forbidden => (StatusCode::FORBIDDEN, "forbidden"),
            Self::NotFound => (StatusCode::NOT_FOUND, "not-found"),
            Self::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed"),
            Self::BodyTimeout => (StatusCode::REQUEST_TIMEOUT, "body-timeout"),
            Self::AlreadyExecuted => (StatusCode::CONFLICT, "already-executed"),
            Self::LimitReached => (StatusCode::CONFLICT, "limit-reached"),
            Self::Quarantined => (StatusCode::CONFLICT, "quarantined"),
            Self::Erased => (StatusCode::GONE, "erased"),
            Self::CannotResume => (StatusCode::GONE, "cannot-resume"),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "too-large"),
            Self::NotJson => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "not-json"),
            Self::InvalidBody => (StatusCode::UNPROCESSABLE_ENTITY, "invalid-body"),
            Self::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused"),
            Self::RateLimited => (StatusCode::TOO_MANY_REQUESTS, "rate-limited"),
            Self::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
            Self::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
            Self::Standby => (StatusCode::SERVICE_UNAVAILABLE, "standby"),
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            Self::OutcomeUnknown => (StatusCode::SERVICE_UNAVAILABLE, "outcome-unknown"),
        }
    }
}

/// An error response.
#[derive(Debug)]
pub(crate) struct Problem {
    code: Code,
    detail: String,
    may_have_taken_effect: bool,
    /// When to send the same request again, if that is safe and can succeed.
    retry_after: Option<Duration>,
}

impl Problem {
    /// Creates the problem of a request that had no effect, and would fail again.
    pub(crate) fn new(code: Code, detail: impl Display) -> Self {
        Self { code, detail: detail.to_string(), may_have_taken_effect: false, retry_after: None }
    }

    /// Creates a problem that needs an operator. The cause can quote data, so it is only logged.
    pub(crate) fn internal(error: impl Display) -> Self {
        tracing::error!(%error, "gateway request failed with an internal error");
        Self::new(Code::Internal, "internal error; the cause has been logged")
    }

    /// Creates the problem of a quarantined entity, without any payload that the reason quotes.
    pub(crate) fn quarantined(reason: &str) -> Self {
        let detail = format!("the entity is quarantined and needs an operator: {}", redact(reason));
        Self::new(Code::Quarantined, detail)
    }

    /// Creates the problem of a key whose first use may have been this very request, because the
    /// caller's identity can change between attempts.
    pub(crate) fn reused_or_retried() -> Self {
        let detail = "the Idempotency-Key was used with another command, body or caller; if this \
                      is a retry, an earlier attempt has been executed, so do not use a new key";
        Self::new(Code::KeyReused, detail).maybe_executed()
    }

    pub(crate) fn retryable(self) -> Self {
        Self { retry_after: Some(RETRY_AFTER), ..self }
    }

    pub(crate) fn maybe_executed(self) -> Self {
        Self { may_have_taken_effect: true, ..self }
    }

    /// Converts the error of a command. `is_idempotent` says whether sending it twice is harmless.
    pub(crate) fn of_command(error: AskError, is_idempotent: bool) -> Self {
        if error.commit_status() == CommitStatus::None {
            return Self::of_read(error);
        }
        tracing::debug!(%error, "gateway command may have taken effect");
        let unknown = |remedy| {
            Self::new(Code::OutcomeUnknown, format!("the command may have taken effect; {remedy}"))
        };
        let problem = match (error.is_transient(), is_idempotent) {
            (true, true) => unknown("send the same request again").retryable(),
            (true, false) => unknown("it had no Idempotency-Key, so check before you repeat it"),
            (false, true) => {
                let detail = "the command was executed, but its reply is lost; do not repeat it";
                Self::new(Code::AlreadyExecuted, detail)
            }
            (false, false) => Self::internal(error),
        };
        problem.maybe_executed()
    }

    /// Converts the error of a request that had no effect.
    pub(crate) fn of_read(error: AskError) -> Self {
        match error {
            AskError::InvalidId(error) => Self::new(Code::BadRequest, error),
            AskError::Erased { .. } => Self::new(Code::Erased, error),
            AskError::LimitReached { .. } => Self::new(Code::LimitReached, error),
            AskError::Quarantined { reason, .. } => Self::quarantined(&reason),
            AskError::Standby { .. } => Self::new(Code::Standby, error),
            AskError::Journal(JournalError::TooLarge { .. }) => {
                Self::new(Code::TooLarge, "the command's events are too large to store")
            }
            AskError::RequestIdReused(_) => {
                let detail = "the Idempotency-Key was used with another command, body or caller";
                Self::new(Code::KeyReused, detail)
            }
            AskError::RateLimited { retry_after, .. } => {
                Self { retry_after: Some(retry_after), ..Self::new(Code::RateLimited, error) }
            }
            AskError::Busy { .. } | AskError::NodeBusy { .. } | AskError::Expired { .. } => {
                Self::new(Code::Busy, error).retryable()
            }
            _ if error.is_transient() => Self::unavailable(error),
            _ => Self::internal(error),
        }
    }

    /// The cause names nodes and files, so it is only logged.
    pub(crate) fn unavailable(error: impl Display) -> Self {
        tracing::debug!(%error, "gateway request cannot be served at the moment");
        Self::new(Code::Unavailable, "the entity cannot be reached at the moment").retryable()
    }

    /// Returns when a stream should be opened again, if the problem can pass. A standby may be
    /// promoted, or the next request may reach the primary.
    pub(crate) fn reconnect_after(&self) -> Option<Duration> {
        let delay = self.retry_after.or((self.code == Code::Standby).then_some(RETRY_AFTER));
        delay.map(|delay| delay.max(RETRY_AFTER))
    }

    pub(crate) fn to_json(&self) -> Value {
        let (status, name) = self.code.describe();
        json!({
            "type": format!("urn:duractor:problem:{name}"),
            "title": name.replace('-', " "),
            "status": status.as_u16(),
            "detail": self.detail,
            "may_have_taken_effect": self.may_have_taken_effect,
            "retryable": self.retry_after.is_some(),
        })
    }

    /// Returns the JSON Schema of [`to_json`](Self::to_json).
    pub(crate) fn schema() -> Value {
        let flag = |description| json!({ "type": "boolean", "description": description });
        json!({
            "type": "object",
            "required": ["type", "title", "status", "detail", "may_have_taken_effect", "retryable"],
            "properties": {
                "type": { "type": "string" },
                "title": { "type": "string" },
                "status": { "type": "integer" },
                "detail": { "type": "string" },
                "may_have_taken_effect": flag("Whether this attempt may have been executed."),
                "retryable": flag("Whether it is safe and useful to send the same request again."),
            },
        })
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, MEDIA_TYPE)];
        let (status, _) = self.code.describe();
        let mut response = (status, content_type, self.to_json().to_string()).into_response();
        let headers = response.headers_mut();
        if let Some(delay) = self.retry_after {
            let seconds = delay.as_secs().saturating_add((delay.subsec_nanos() > 0).into());
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if self.code == Code::Unauthenticated {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Unauthenticated => Self::new(Code::Unauthenticated, denied),
            Denied::Forbidden => Self::new(Code::Forbidden, denied),
            Denied::Unavailable => Self::new(Code::Unavailable, denied).retryable(),
        }
    }
}

impl From<JsonFormError> for Problem {
    fn from(error: JsonFormError) -> Self {
        match error {
            JsonFormError::Syntax(_) => Self::new(Code::BadRequest, error),
            _ => Self::new(Code::InvalidBody, error),
        }
    }
}

impl From<QueryError> for Problem {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Failed(error) => Self::of_read(error),
            QueryError::InvalidCursor => {
                Self::new(Code::BadRequest, "`Last-Event-ID` or `after` is not the id of a message")
            }
            QueryError::MissedEvents { .. }
            | QueryError::SeqAhead { .. }
            | QueryError::OtherLineage { .. } => Self::new(Code::CannotResume, error),
            _ if error.is_transient() => Self::unavailable(error),
            _ => Self::internal(error),
        }
    }
}
