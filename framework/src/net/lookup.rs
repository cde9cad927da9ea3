//! A repeated name lookup that remembers its last result, so that a slow or dead name server does
//! not hold up its callers.

use std::{panic::resume_unwind, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout, timeout_at},
};

use crate::support::task::AbortOnDrop;

/// The time limit for a lookup, which only guards against a resolver that hangs. A resolver waits
/// 5 s for each of up to three servers, tries each twice, and may do so for each search domain.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(120);

/// How long [`Lookup::refresh`] waits for a lookup, measured from its start.
const REFRESH_WAIT: Duration = Duration::from_millis(100);

/// Runs a resolver's query under the time limit for lookups.
pub(crate) async fn limited<T>(
    query: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let timed_out = |_| format!("the name lookup took more than {} s", LOOKUP_TIMEOUT.as_secs());
    timeout(LOOKUP_TIMEOUT, query).await.map_err(timed_out).flatten()
}

/// A lookup and its last successful result. At most one query runs at a time, and it continues in
/// the background when a caller stops waiting.
pub(crate) struct Lookup<T, E> {
    query: Box<Query<Result<T, E>>>,
    running: Option<Running<Result<T, E>>>,
    last: Option<T>,
    error: Option<E>,
}

type Query<R> = dyn Fn() -> BoxFuture<'static, R> + Send + Sync;

struct Running<R> {
    task: JoinHandle<R>,
    began: Instant,
    _abort: AbortOnDrop,
}

impl<T: Send + 'static, E: Send + 'static> Lookup<T, E> {
    pub(crate) fn new(
        query: impl Fn() -> BoxFuture<'static, Result<T, E>> + Send + Sync + 'static,
    ) -> Self {
        Self { query: Box::new(query), running: None, last: None, error: None }
    }

    /// Returns the result of the last query that succeeded.
    pub(crate) fn last(&self) -> Option<&T> {
        self.last.as_ref()
    }

    /// Returns the error of the last query that finished, if it failed.
    pub(crate) fn error(&self) -> Option<&E> {
        self.error.as_ref()
    }

    /// Returns whether there is a query whose result has not been recorded.
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts a query unless one is running, and waits for its result.
    pub(crate) async fn finish(&mut self) {
        self.begin();
        self.collect().await;
    }

    /// Starts a query unless one is running, and waits only as long as a healthy resolver takes. A
    /// later call records the result of a slower query.
    pub(crate) async fn refresh(&mut self) {
        self.begin();
        if let Some(began) = self.running.as_ref().map(|running| running.began) {
            let _ = timeout_at(began + REFRESH_WAIT, self.collect()).await;
        }
    }

    fn begin(&mut self) {
        if self.running.is_some() {
            return;
        }
        let mut query = (self.query)();
        // IP addresses and fixed lists need no task.
        match (&mut query).now_or_never() {
            Some(result) => self.record(result),
            None => {
                let task = tokio::spawn(query);
                let _abort = AbortOnDrop::new(&task);
                self.running = Some(Running { task, began: Instant::now(), _abort });
            }
        }
    }

    async fn collect(&mut self) {
        let Some(running) = &mut self.running else { return };
        let ended = (&mut running.task).await;
        self.running = None;
        match ended {
            Ok(result) => self.record(result),
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => {}
        }
    }

    fn record(&mut self, result: Result<T, E>) {
        match result {
            Ok(found) => (self.last, self.error) = (Some(found), None),
            Err(error) => self.error = Some(error),
        }
    }
}
