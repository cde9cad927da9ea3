//! Tests of how framework errors map to HTTP responses.

use axum::{http::header::RETRY_AFTER, response::IntoResponse};
use duractor::{
    AskError, CodecError, EntityId, JournalError, NodeId, ShardId,
    cluster::{ClusterError, RejectReason},
};
use http_body_util::BodyExt;
use orders::error::ApiError;
use serde_json::Value;

/// Returns the response's status, code, message and `Retry-After` value.
async fn response_of(error: impl Into<ApiError>) -> (u16, String, String, Option<String>) {
    let response = error.into().into_response();
    let retry = response.headers().get(RETRY_AFTER);
    let retry = retry.map(|seconds| seconds.to_str().unwrap().to_owned());
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let body: Value = serde_json::from_slice(&body).unwrap();
    let text = |field: &str| body["error"][field].as_str().unwrap().to_owned();
    (status, text("code"), text("message"), retry)
}

#[tokio::test]
async fn retryable_errors_say_when_and_how_to_retry() {
    let entity = EntityId::new("order", "one").unwrap();
    let soon = Some("1".to_owned());
    let (status, code, message, retry) =
        response_of(AskError::Busy { entity: entity.clone(), waiting: 9 }).await;
    assert_eq!((status, code.as_str(), retry), (503, "busy", soon.clone()));
    assert!(!message.contains("Idempotency-Key"), "the request had no effect: {message}");
    let full = AskError::Journal(JournalError::DiskFull { message: "no space left".into() });
    for error in [AskError::ShuttingDown, full] {
        let (status, code, _, retry) = response_of(error).await;
        assert_eq!((status, code.as_str(), retry), (503, "unavailable", soon.clone()));
    }
    let (status, code, message, retry) =
        response_of(AskError::Timeout { entity: entity.clone() }).await;
    assert_eq!((status, code.as_str(), retry), (503, "outcome-unknown", soon));
    assert!(message.contains("with the same Idempotency-Key"), "{message}");
    let (status, code, _, retry) =
        response_of(AskError::InvalidId(EntityId::new("account", "").unwrap_err())).await;
    assert_eq!((status, code.as_str(), retry), (400, "bad-id", None));
    let crashed = AskError::Crashed { entity, reason: "planted".into() };
    let (status, code, _, retry) = response_of(crashed).await;
    assert_eq!((status, code.as_str(), retry), (500, "internal", None));
}

/// Cause: the client was advised to retry a request whose reply could not be decoded, like any
/// other with an unknown outcome. Consequence: once its key was forgotten, it was executed a second
/// time. Fix: the client is advised not to retry.
#[tokio::test]
async fn undecodable_reply_is_not_retryable() {
    let (expected, found) = ("\"Pay\" version 2".to_owned(), "\"Pay\" version 1".to_owned());
    let reused = AskError::RequestIdReused(CodecError::OtherReply { expected, found });
    let (status, code, message, retry) = response_of(reused).await;
    assert_eq!((status, code.as_str(), retry), (409, "answer-unreadable", None));
    assert!(message.contains("do not retry it"), "{message}");
}

#[tokio::test]
async fn cluster_errors_say_whether_the_cluster_may_have_changed() {
    let (node, shards) = (NodeId(2), vec![ShardId(0)]);
    let last = "it leads shard 3".to_owned();
    let late = ClusterError::TimedOut { what: "draining a node", after_ms: 60_000, last };
    let expected: [(ClusterError, u16, &str); 7] = [
        (RejectReason::UnknownNode { node }.into(), 404, "no-such-node"),
        (RejectReason::UnknownShard { shard: ShardId(99) }.into(), 404, "no-such-shard"),
        (RejectReason::NoVote { node, shard: ShardId(0) }.into(), 409, "no-vote"),
        (
            RejectReason::WouldBreakQuorum { node, shards: shards.clone() }.into(),
            409,
            "would-break-quorum",
        ),
        (RejectReason::NobodyTakesOver { node, shards }.into(), 409, "nobody-takes-over"),
        (RejectReason::NotNow { reason: "why".into() }.into(), 503, "unavailable"),
        (late, 503, "outcome-unknown"),
    ];
    for (error, status, code) in expected {
        let text = error.to_string();
        let (has_status, has_code, message, _) = response_of(error).await;
        assert_eq!((has_status, has_code.as_str(), message), (status, code, text));
    }
}
