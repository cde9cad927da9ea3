//! The HTTP client for the payment service, the receiver of notices and the other nodes.

use std::time::Duration;

use axum::{
    body::{Body, Bytes, to_bytes},
    http::{Request, Response},
};
use duractor::CommitStatus;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum response size, so that an endless response cannot exhaust memory.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// How long an idle connection may be reused. Servers close idle connections (this service after
/// 30 s), and a request sent at that moment is lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A pool of reusable connections.
pub type Pool = Client<HttpConnector, Body>;

/// Error returned when a request gets no response. It says whether the server may have executed it.
#[derive(Debug, thiserror::Error)]
#[error("no response: {1}")]
pub struct NoAnswer(pub CommitStatus, String);

/// Creates an empty connection pool.
pub fn pool() -> Pool {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let mut pool = Client::builder(TokioExecutor::new());
    pool.pool_idle_timeout(IDLE_TIMEOUT).pool_timer(TokioTimer::new()).build(connector)
}

/// Sends a request and waits for the complete response.
pub async fn exchange(pool: &Pool, request: Request<Body>) -> Result<Response<Bytes>, NoAnswer> {
    let cut = |reason| NoAnswer(CommitStatus::Unknown, reason);
    let exchange = async {
        let response = pool.request(request).await.map_err(|error| match error.is_connect() {
            true => NoAnswer(CommitStatus::None, error.to_string()),
            false => cut(error.to_string()),
        });
        let (head, body) = response?.into_parts();
        let body = to_bytes(Body::new(body), MAX_RESPONSE_BYTES).await;
        Ok(Response::from_parts(head, body.map_err(|error| cut(error.to_string()))?))
    };
    tokio::time::timeout(TIMEOUT, exchange).await.map_err(|error| cut(error.to_string()))?
}
