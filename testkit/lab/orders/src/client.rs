//! JSON requests over HTTP, with and without retries.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    time::Duration,
};

use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, Method, Request, StatusCode},
};
use orders::web::{self, Pool};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    Result,
    process::{Failure, poll},
};

/// A request that takes longer than this, with all its attempts, counts as late.
pub(crate) const DEADLINE: Duration = Duration::from_secs(5);
/// How long a request is retried. This exceeds the deadline for late requests, so that their
/// outcome is still known.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a server that is not listening is avoided.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(250);
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// A complete response.
#[derive(Debug)]
pub struct Reply {
    /// Its status.
    pub status: StatusCode,
    /// Its body. One that is not JSON becomes a JSON string.
    pub body: Value,
    headers: HeaderMap,
}

impl Reply {
    /// Returns the value of a numeric header.
    pub fn number(&self, name: &str) -> Option<usize> {
        self.headers.get(name)?.to_str().ok()?.parse().ok()
    }

    /// Returns the body, or an error unless the status is a success.
    pub fn success(self) -> Result<Value> {
        match self.status.is_success() {
            true => Ok(self.body),
            false => Err(format!("a request failed with {}: {}", self.status, self.body).into()),
        }
    }
}

/// Sends a request once, with a JSON body unless that is null.
pub async fn send(
    pool: &Pool,
    method: &Method,
    url: &str,
    headers: &[(&str, &str)],
    body: &Value,
    limit: Duration,
) -> Result<Reply> {
    let request =
        Request::builder().method(method).uri(url).header("content-type", "application/json");
    let request = headers.iter().fold(request, |it, &(name, value)| it.header(name, value));
    let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
    let exchange = async {
        let (head, body) = pool.request(request.body(body)?).await?.into_parts();
        let bytes = to_bytes(Body::new(body), usize::MAX).await?;
        let body = serde_json::from_slice(&bytes)
            .unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into());
        Ok(Reply { status: head.status, body, headers: head.headers })
    };
    timeout(limit, exchange).await?
}

/// Statistics on a client's attempts.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    /// Those that reached a server.
    pub(crate) sent: u64,
    /// Those whose connection failed.
    pub(crate) rejected: u64,
    /// Those that got a 503 response.
    pub(crate) busy: u64,
    /// A description of each that was sent but got no response.
    pub(crate) cut: Vec<String>,
    /// The requests that exceeded the [`DEADLINE`].
    pub(crate) late: u64,
    /// The duration of the slowest request.
    pub(crate) worst: Duration,
}

/// A client that sends attempts to its servers in turn.
///
/// An interrupted request is resent with the same idempotency key until it gets a response, so it
/// takes effect once whether or not the first attempt did.
pub struct Client {
    /// The time limit of one attempt.
    pub attempt_timeout: Duration,
    pub(crate) attempts: RefCell<Attempts>,
    pool: Pool,
    /// Each server, with the time until which it is avoided.
    servers: Vec<(SocketAddr, Cell<Instant>)>,
    turn: Cell<usize>,
}

impl Client {
    /// Creates a client of at least one server.
    pub fn new(addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        let servers = addresses.into_iter().map(|it| (it, Cell::new(Instant::now()))).collect();
        let (attempts, turn) = Default::default();
        Self { attempt_timeout: DEADLINE, attempts, pool: web::pool(), servers, turn }
    }

    /// Reads a resource, which must exist.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        Ok(serde_json::from_value(
            self.ask(&Method::GET, path, None, &Value::Null).await?.success()?,
        )?)
    }

    /// Reads a resource until it is `wanted` or `limit` has passed, and returns its last value.
    pub async fn get_when<T: DeserializeOwned>(
        &self,
        path: &str,
        limit: Duration,
        wanted: impl Fn(&T) -> bool,
    ) -> Result<T> {
        let read = async || match self.get(path).await {
            Ok(value) if !wanted(&value) => Err(Ok(value)),
            result => Ok(result),
        };
        poll(limit, read).await.unwrap_or_else(|last| last)
    }

    /// Posts a request that must succeed.
    pub async fn post(&self, path: &str, key: &str, body: &Value) -> Result<Value> {
        self.ask(&Method::POST, path, Some(key), body).await?.success()
    }

    /// Sends a request until it gets a response other than 503.
    pub async fn ask(
        &self,
        method: &Method,
        path: &str,
        key: Option<&str>,
        body: &Value,
    ) -> Result<Reply> {
        let (begun, headers) = (Instant::now(), key.map(|key| ("idempotency-key", key)));
        loop {
            let (address, avoided) = self.next_server();
            let url = format!("http://{address}{path}");
            let sent =
                send(&self.pool, method, &url, headers.as_slice(), body, self.attempt_timeout);
            let cause = match self.record(sent.await, avoided, &url) {
                Ok(reply) if reply.status != StatusCode::SERVICE_UNAVAILABLE => {
                    let mut attempts = self.attempts.borrow_mut();
                    attempts.late += u64::from(begun.elapsed() > DEADLINE);
                    attempts.worst = attempts.worst.max(begun.elapsed());
                    return Ok(reply);
                }
                Ok(reply) => reply.body.to_string(),
                Err(error) => error.to_string(),
            };
            if begun.elapsed() > RETRY_TIMEOUT {
                return Err(format!(
                    "{method} {url}: no response within {RETRY_TIMEOUT:?}: {cause}"
                )
                .into());
            }
            sleep(PAUSE).await;
        }
    }

    /// Counts an attempt, and avoids a server that sent `Retry-After` or was not listening.
    fn record(&self, result: Result<Reply>, avoided: &Cell<Instant>, url: &str) -> Result<Reply> {
        let mut attempts = self.attempts.borrow_mut();
        match &result {
            Ok(reply) => {
                attempts.busy += u64::from(reply.status == StatusCode::SERVICE_UNAVAILABLE);
                if let Some(seconds) = reply.number("retry-after") {
                    avoided.set(Instant::now() + Duration::from_secs(seconds as u64));
                }
            }
            Err(error) if is_unsent(error) => {
                attempts.rejected += 1;
                avoided.set(Instant::now() + UNREACHABLE_BACKOFF);
                return result;
            }
            Err(error) => attempts.cut.push(format!("{url}: {error:?}")),
        }
        attempts.sent += 1;
        result
    }

    /// Returns the next server that is not being avoided, or simply the next one if all are.
    fn next_server(&self) -> &(SocketAddr, Cell<Instant>) {
        let first = self.turn.replace(self.turn.get() + 1) % self.servers.len();
        let mut in_turn = self.servers[first..].iter().chain(&self.servers[..first]);
        in_turn.find(|(_, until)| until.get() <= Instant::now()).unwrap_or(&self.servers[first])
    }
}

fn is_unsent(error: &Failure) -> bool {
    error.downcast_ref().is_some_and(hyper_util::client::legacy::Error::is_connect)
}
