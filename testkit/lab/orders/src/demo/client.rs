//! An HTTP client with retries.
//!
//! An interrupted request is resent with the same idempotency key until it gets a response, so it
//! takes effect once whether or not the first attempt did. A server that sends `Retry-After` is
//! avoided for that long.

use std::{
    net::SocketAddr,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    http::{
        HeaderName, Method, Request, Response, StatusCode,
        header::{CONTENT_TYPE, RETRY_AFTER},
    },
};
use http_body_util::BodyExt;
use hyper_util::{
    client::legacy::{Client as Pool, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::{http::SERVED_BY, web::IDLE_TIMEOUT};

/// A request that takes longer than this counts as failed.
pub(super) const DEADLINE: Duration = Duration::from_secs(5);

/// Timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request is retried. This exceeds the deadline for late requests, so that their
/// outcome is still known.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a server that is not listening is avoided.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(250);
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// A response and the node that served it.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) body: Value,
    pub(crate) served_by: Option<u16>,
}

/// A client that sends attempts to the current servers in round-robin order. Clones share
/// connections and counters.
#[derive(Clone)]
pub(crate) struct Client {
    pool: Pool<HttpConnector, Body>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    addresses: Mutex<Vec<Server>>,
    /// Attempts so far.
    attempts: AtomicUsize,
    sent: AtomicU64,
    retry_stats: Mutex<RetryStats>,
}

/// A server's address, and the time until which it is avoided.
#[derive(Clone, Copy)]
struct Server {
    address: SocketAddr,
    not_before: Option<Instant>,
}

impl Server {
    fn new(address: SocketAddr) -> Self {
        Self { address, not_before: None }
    }
}

/// Statistics on failed attempts and slow requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct RetryStats {
    /// Attempts whose connection failed.
    pub(crate) rejected: u64,
    /// Attempts that got a 503 response.
    pub(crate) busy: u64,
    /// Attempts that were sent but got no response.
    pub(crate) cut: u64,
    /// Description of the first such attempt.
    pub(crate) example: Option<String>,
    /// Requests that exceeded the deadline, counting all their attempts.
    pub(crate) late: u64,
    /// Duration of the slowest request.
    pub(crate) worst_ms: u64,
}

/// Reason why an attempt got no response.
enum Failed {
    /// The request was not sent, because no server is listening.
    Rejected(String),
    Cut(String),
}

impl Client {
    pub(crate) fn new(addresses: Vec<SocketAddr>) -> Self {
        // Disable the HTTP library's own retries, because retries are counted here.
        Self::build(addresses, false)
    }

    /// Creates a client that transparently resends a request if the server had closed the
    /// connection before it was sent, as keep-alive clients do.
    pub(crate) fn with_transparent_resend(addresses: Vec<SocketAddr>) -> Self {
        Self::build(addresses, true)
    }

    fn build(addresses: Vec<SocketAddr>, send_again: bool) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let mut pool = Pool::builder(TokioExecutor::new());
        let pool = pool.pool_idle_timeout(IDLE_TIMEOUT).pool_timer(TokioTimer::new());
        let pool = pool.retry_canceled_requests(send_again).build(connector);
        let addresses = Mutex::new(addresses.into_iter().map(Server::new).collect());
        Self { pool, shared: Arc::new(Shared { addresses, ..Shared::default() }) }
    }

    /// Replaces the server addresses with `address`.
    pub(crate) fn set_address(&self, address: SocketAddr) {
        *self.shared.servers() = vec![Server::new(address)];
    }

    /// Returns the number of requests sent, counting every attempt that reached a server.
    pub(crate) fn sent(&self) -> u64 {
        self.shared.sent.load(Relaxed)
    }

    /// Returns the statistics so far.
    pub(crate) fn retry_stats(&self) -> RetryStats {
        self.shared.retry_stats().clone()
    }

    /// Sends a request until it gets a response other than 503.
    pub(crate) async fn request(
        &self,
        method: &Method,
        path: &str,
        key: Option<&str>,
        body: &Value,
    ) -> Result<(StatusCode, Value), String> {
        let Reply { status, body, .. } = self.ask(method, path, key, body).await?;
        Ok((status, body))
    }

    /// Like [`request`](Self::request), but also reports which node served the request.
    pub(crate) async fn ask(
        &self,
        method: &Method,
        path: &str,
        key: Option<&str>,
        body: &Value,
    ) -> Result<Reply, String> {
        let begun = Instant::now();
        loop {
            let cause = match self.attempt(method, path, key, body).await {
                Ok(Reply { status: StatusCode::SERVICE_UNAVAILABLE, body, .. }) => {
                    self.shared.retry_stats().busy += 1;
                    body.to_string()
                }
                Ok(response) => {
                    self.shared.retry_stats().took(begun.elapsed());
                    return Ok(response);
                }
                Err(Failed::Rejected(cause)) => {
                    self.shared.retry_stats().rejected += 1;
                    cause
                }
                Err(Failed::Cut(cause)) => {
                    let mut retry_stats = self.shared.retry_stats();
                    retry_stats.cut += 1;
                    retry_stats.example.get_or_insert_with(|| format!("{method} {path}: {cause}"));
                    cause
                }
            };
            if begun.elapsed() > RETRY_TIMEOUT {
                let problem = format!("no response within {RETRY_TIMEOUT:?}: {cause}");
                return Err(format!("{method} {path}: {problem}"));
            }
            sleep(PAUSE).await;
        }
    }

    async fn attempt(
        &self,
        method: &Method,
        path: &str,
        key: Option<&str>,
        body: &Value,
    ) -> Result<Reply, Failed> {
        let none = || Failed::Rejected("there is no server".to_owned());
        let address = self.shared.next_address().ok_or_else(none)?;
        let mut request = Request::builder().method(method).uri(format!("http://{address}{path}"));
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let body = if body.is_null() {
            Body::empty()
        } else {
            request = request.header(CONTENT_TYPE, "application/json");
            Body::from(body.to_string())
        };
        let request = request.body(body).map_err(|error| Failed::Rejected(error.to_string()))?;
        let exchange = async {
            let response = self.pool.request(request).await;
            if response.as_ref().is_err_and(|error| error.is_connect()) {
                self.shared.avoid(address, UNREACHABLE_BACKOFF);
                return Err(Failed::Rejected(format!("{address} is not listening")));
            }
            self.shared.sent.fetch_add(1, Relaxed);
            let response = response.map_err(cut)?;
            let status = response.status();
            if let Some(seconds) = number(&response, RETRY_AFTER) {
                self.shared.avoid(address, Duration::from_secs(seconds));
            }
            let served_by = number(&response, SERVED_BY);
            let bytes: Bytes = response.into_body().collect().await.map_err(cut)?.to_bytes();
            let body = serde_json::from_slice(&bytes).map_err(cut)?;
            Ok(Reply { status, body, served_by })
        };
        timeout(ATTEMPT_TIMEOUT, exchange).await.map_err(cut)?
    }
}

/// Parses a numeric header.
fn number<T: FromStr, B>(response: &Response<B>, name: HeaderName) -> Option<T> {
    response.headers().get(name)?.to_str().ok()?.parse().ok()
}

/// Returns the failure for a request that was sent but got no valid response.
fn cut(error: impl std::error::Error) -> Failed {
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    Failed::Cut(format!("{error}{cause}"))
}

impl RetryStats {
    fn took(&mut self, time: Duration) {
        self.late += u64::from(time > DEADLINE);
        self.worst_ms = self.worst_ms.max(time.as_millis() as u64);
    }
}

impl Shared {
    fn retry_stats(&self) -> MutexGuard<'_, RetryStats> {
        self.retry_stats.lock()
    }

    fn servers(&self) -> MutexGuard<'_, Vec<Server>> {
        self.addresses.lock()
    }

    /// Returns the next server that is not being avoided, or simply the next one if all are.
    fn next_address(&self) -> Option<SocketAddr> {
        let servers = self.servers();
        let now = Instant::now();
        let count = self.attempts.fetch_add(1, Relaxed);
        let first = count.checked_rem(servers.len())?;
        let mut in_turn = servers[first..].iter().chain(&servers[..first]);
        let ready = in_turn.find(|server| server.not_before.is_none_or(|time| time <= now));
        Some(ready.unwrap_or(&servers[first]).address)
    }

    /// Avoids a server for `time`, because it sent `Retry-After` or was not listening.
    fn avoid(&self, address: SocketAddr, time: Duration) {
        let until = Some(Instant::now() + time);
        let mut servers = self.servers();
        let found = servers.iter_mut().find(|server| server.address == address);
        found.into_iter().for_each(|server| server.not_before = until);
    }
}
