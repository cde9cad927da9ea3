//! HTTP client for requests by the mailer and between nodes.

use std::time::Duration;

use axum::{
    body::{Body, Bytes},
    http::{Request, StatusCode},
};
use http_body_util::{BodyExt, Limited};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use tokio::time::timeout;

/// Default timeout for a request and its response.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum response size, so that an endless response cannot exhaust memory.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// How long an idle connection may be reused. Servers close idle connections (this service after
/// 30 s), and a request sent at that moment is lost.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A pool of reusable connections.
pub type Pool = Client<HttpConnector, Body>;

/// Error returned when a request gets no response.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// The server is unreachable, so the request was not sent.
    #[error("cannot be reached: {0}")]
    NotSent(String),
    /// The request may have been executed.
    #[error("no response: {0}")]
    Cut(String),
}

/// Creates an empty connection pool.
#[must_use]
pub fn pool() -> Pool {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let mut pool = Client::builder(TokioExecutor::new());
    pool.pool_idle_timeout(IDLE_TIMEOUT).pool_timer(TokioTimer::new()).build(connector)
}

/// Sends a request and waits for the complete response.
///
/// # Errors
///
/// The [`NoAnswer`] error says whether the request may have been executed.
pub async fn exchange(
    pool: &Pool,
    request: Request<Body>,
) -> Result<(StatusCode, Bytes), NoAnswer> {
    exchange_within(DEFAULT_TIMEOUT, pool, request).await
}

/// Like [`exchange`], but with a custom timeout.
///
/// # Errors
///
/// Same as [`exchange`].
pub async fn exchange_within(
    time_limit: Duration,
    pool: &Pool,
    request: Request<Body>,
) -> Result<(StatusCode, Bytes), NoAnswer> {
    let exchange = async {
        let response = pool.request(request).await.map_err(|error| match error.is_connect() {
            true => NoAnswer::NotSent(error.to_string()),
            false => NoAnswer::Cut(error.to_string()),
        })?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
        Ok((status, body.map_err(|error| NoAnswer::Cut(error.to_string()))?.to_bytes()))
    };
    let late = |_| NoAnswer::Cut(format!("timed out after {time_limit:?}"));
    timeout(time_limit, exchange).await.map_err(late)?
}
