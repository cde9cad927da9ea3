//! Tests of how framework errors map to HTTP responses.

use axum::{http::header::RETRY_AFTER, response::IntoResponse};
use duractor::{AskError, EntityId, codec::CodecError, storage::JournalError};
use orders::error::ApiError;

use crate::prelude::*;

/// Checks the status and code of an error's response. Returns its message and `Retry-After` value.
async fn check(error: impl Into<ApiError>, status: u16, code: &str) -> (String, Option<String>) {
    let response = error.into().into_response();
    let retry = response.headers().get(RETRY_AFTER);
    let retry = retry.map(|seconds| seconds.to_str().unwrap().to_owned());
    assert_eq!(response.status(), status, "{code}");
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let body: Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(body["error"]["code"], code);
    (body["error"]["message"].as_str().unwrap().to_owned(), retry)
}

#[tokio::test]
async fn retryable_errors_say_when_and_how_to_retry() {
    let entity = EntityId::new("order", "one").unwrap();
    let soon = Some("1".to_owned());
    let busy = AskError::Busy { entity: entity.clone(), waiting: 9 };
    let (message, retry) = check(busy, 503, "busy").await;
    assert_eq!(retry, soon);
    assert!(!message.contains("Idempotency-Key"), "the request had no effect: {message}");
    let full = AskError::Journal(JournalError::DiskFull { message: "no space left".into() });
    for error in [AskError::ShuttingDown, full] {
        assert_eq!(check(error, 503, "unavailable").await.1, soon);
    }
    let late = AskError::Timeout { entity: entity.clone() };
    let (message, retry) = check(late, 503, "outcome-unknown").await;
    assert_eq!(retry, soon);
    assert!(message.contains("with the same Idempotency-Key"), "{message}");
    let invalid = AskError::InvalidId(EntityId::new("account", "").unwrap_err());
    assert_eq!(check(invalid, 400, "bad-id").await.1, None);
    let crashed = AskError::Crashed { entity, reason: "planted".into() };
    assert_eq!(check(crashed, 500, "internal").await.1, None);
}

/// A retry after the request's key is forgotten would execute the request a second time.
#[tokio::test]
async fn undecodable_reply_is_not_retryable() {
    let (expected, found) = ("\"Pay\" version 2".to_owned(), "\"Pay\" version 1".to_owned());
    let reused = AskError::RequestIdReused(CodecError::OtherReply { expected, found });
    let (message, retry) = check(reused, 409, "answer-unreadable").await;
    assert_eq!(retry, None);
    assert!(message.contains("do not retry it"), "{message}");
}
