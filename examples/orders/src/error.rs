//! HTTP error responses: a status code, and the body `{"error": {"code": "for programs", "message":
//! "for people"}}`.

use std::error::Error;

use axum::{
    Json,
    extract::rejection::{JsonRejection, PathRejection, QueryRejection},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use duractor::{AskError, CommitStatus};
use serde_json::json;

use crate::domain::Refused;

/// An HTTP error response.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    code: &'static str,
    message: String,
}

impl ApiError {
    /// Creates an error with this status. `code` is machine-readable and never changes.
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    /// Creates an error with status 400.
    pub(crate) fn bad_request(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    /// Creates an error with status 503, after which a retry may succeed.
    pub(crate) fn unavailable(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, code, message)
    }

    /// Creates the error for a failure that the client cannot fix. The details are only logged.
    pub(crate) fn internal(error: &dyn Error) -> Self {
        tracing::error!(%error, "request failed with an internal error");
        let text = "internal error; the cause has been logged";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", text)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let error = json!({ "error": { "code": self.code, "message": self.message } });
        let mut response = (self.status, Json(error)).into_response();
        if [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&self.status) {
            response.headers_mut().insert(header::RETRY_AFTER, 1.into());
        }
        response
    }
}

/// Maps rejections by the order's own rules.
impl From<Refused> for ApiError {
    fn from(rejection: Refused) -> Self {
        let (status, code) = match &rejection {
            Refused::NoSuchOrder => (StatusCode::NOT_FOUND, "no-such-order"),
            Refused::NoSuchLine { .. } => (StatusCode::NOT_FOUND, "no-such-line"),
            Refused::AlreadyPlaced => (StatusCode::CONFLICT, "already-placed"),
            Refused::WrongStatus(_) => (StatusCode::CONFLICT, "wrong-status"),
            Refused::Empty => (StatusCode::CONFLICT, "empty-order"),
            Refused::OtherPrice { .. } => (StatusCode::CONFLICT, "other-price"),
            Refused::WrongAmount { .. } => (StatusCode::CONFLICT, "wrong-amount"),
            Refused::Invalid { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "invalid"),
        };
        Self::new(status, code, rejection.to_string())
    }
}

/// Maps framework errors, according to whether the command may have taken effect and whether a
/// retry may succeed.
impl From<AskError> for ApiError {
    fn from(error: AskError) -> Self {
        let is_unknown = error.commit_status() == CommitStatus::Unknown;
        match &error {
            // Retrying is useless, and once the key is forgotten it would execute the command
            // again.
            _ if is_unknown && !error.is_transient() => {
                let text = "the request was executed, but its reply cannot be decoded; check its \
                            result, and do not retry it";
                Self::new(StatusCode::CONFLICT, "answer-unreadable", text)
            }
            _ if is_unknown => {
                let message = format!(
                    "{error}; the request may have taken effect: retry it with the same \
                     Idempotency-Key or, if it had none, check its result first"
                );
                Self::unavailable("outcome-unknown", message)
            }
            AskError::Busy { .. } | AskError::NodeBusy { .. } | AskError::Expired { .. } => {
                Self::unavailable("busy", error.to_string())
            }
            AskError::RateLimited { .. } => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, "rate-limited", error.to_string())
            }
            AskError::Standby { .. } => Self::unavailable("standby", error.to_string()),
            AskError::NotOwner { .. } => Self::unavailable("not-owner", error.to_string()),
            _ if error.is_transient() => Self::unavailable("unavailable", error.to_string()),
            AskError::Erased { .. } => Self::new(StatusCode::GONE, "erased", error.to_string()),
            // The ID is not a valid entity key.
            AskError::InvalidId(_) => Self::bad_request("bad-id", error.to_string()),
            AskError::RequestIdReused(_) => {
                let text = "the Idempotency-Key was already used for a different kind of request";
                Self::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused", text)
            }
            // Not transient: this needs an operator's attention.
            _ => Self::internal(&error),
        }
    }
}

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> Self {
        // 400: malformed JSON. 422: JSON of the wrong shape. 413: too large. 415: content type is
        // not JSON.
        let code = match rejection.status() {
            StatusCode::BAD_REQUEST => "bad-json",
            StatusCode::UNPROCESSABLE_ENTITY => "invalid",
            StatusCode::PAYLOAD_TOO_LARGE => "too-large",
            StatusCode::UNSUPPORTED_MEDIA_TYPE => "not-json",
            _ => "bad-body",
        };
        Self::new(rejection.status(), code, rejection.body_text())
    }
}

impl From<PathRejection> for ApiError {
    fn from(rejection: PathRejection) -> Self {
        Self::new(rejection.status(), "bad-path", rejection.body_text())
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> Self {
        Self::new(rejection.status(), "bad-query", rejection.body_text())
    }
}
