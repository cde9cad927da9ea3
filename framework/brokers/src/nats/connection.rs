//! One connection, whose requests fail as soon as it is lost or the server denies them.

use std::{
    fmt::Display,
    future::ready,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use async_nats::{
    Client, ConnectOptions, Event, ServerError,
    connection::State,
    jetstream::{self, Context},
};
use duractor::broker::BrokerError;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// The time limit for a request, which is below that of the caller.
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);
/// How often a request that waits checks its connection.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn unavailable(error: impl Display) -> BrokerError {
    BrokerError::Unavailable(error.to_string())
}

/// What the server has denied. It reports that to the connection, and never answers the request.
#[derive(Default)]
pub(super) struct Violations {
    /// The subjects of recent messages, with the times of the reports.
    published: Vec<(Instant, String)>,
    /// The subject of a subscription. The client does not try that again.
    subscribed: Option<String>,
}

impl Violations {
    pub(super) fn observe(options: ConnectOptions) -> (Arc<Mutex<Self>>, ConnectOptions) {
        let violations = Arc::<Mutex<Self>>::default();
        let shared = violations.clone();
        let options = options.event_callback(move |event| {
            if let Event::ServerError(ServerError::Other(text)) = event {
                shared.lock().add(&text);
            }
            ready(())
        });
        (violations, options)
    }

    fn add(&mut self, error: &str) {
        let Some(error) = error.strip_prefix("Permissions Violation for ") else { return };
        let subject = error.split('"').nth(1).unwrap_or_default().to_owned();
        if error.starts_with("Subscription") {
            self.subscribed = Some(subject);
        } else {
            self.published.retain(|it| it.0.elapsed() < TIMEOUT);
            self.published.push((Instant::now(), subject));
        }
    }
}

#[derive(Clone)]
pub(super) struct Connection {
    pub(super) jetstream: Context,
    /// The beginning of the subjects of JetStream's API.
    api: Arc<str>,
    violations: Arc<Mutex<Violations>>,
}

impl Connection {
    pub(super) fn new(client: Client, domain: &str, violations: Arc<Mutex<Violations>>) -> Self {
        let api =
            if domain.is_empty() { "$JS.API".to_owned() } else { format!("$JS.{domain}.API") };
        let mut jetstream = jetstream::with_prefix(client, &api);
        jetstream.set_timeout(TIMEOUT);
        Self { jetstream, api: api.into(), violations }
    }

    /// Returns whether the connection has been lost. The client reconnects by itself, but does not
    /// say why that fails, and the server may have lost messages meanwhile.
    pub(super) fn is_lost(&self) -> bool {
        let client = self.jetstream.client();
        client.connection_state() != State::Connected
            || client.statistics().connects.load(Relaxed) > 1
    }

    pub(super) fn is_usable(&self) -> bool {
        !self.is_lost() && self.violations.lock().subscribed.is_none()
    }

    /// Waits for a request to JetStream's API, such as `STREAM.INFO`, about a stream.
    pub(super) async fn call<T>(
        &self,
        (operation, stream): (&str, &str),
        request: impl Future<Output = T>,
    ) -> Result<T, BrokerError> {
        self.answer(|| format!("{}.{operation}.{stream}", self.api), request).await
    }

    /// Waits for the answer to a message whose subject is `prefix`, or begins with it and a dot.
    pub(super) async fn answer<T>(
        &self,
        prefix: impl Fn() -> String,
        request: impl Future<Output = T>,
    ) -> Result<T, BrokerError> {
        let (began, mut request) = (Instant::now(), std::pin::pin!(request));
        loop {
            if let Ok(answer) = timeout(CHECK_INTERVAL, &mut request).await {
                return Ok(answer);
            }
            if self.is_lost() {
                return Err(unavailable("the connection was lost"));
            }
            let (violations, prefix) = (self.violations.lock(), prefix());
            // The rest of a subject is random or an entity's key, so the errors leave it out.
            if let Some(inbox) = violations.subscribed.as_ref().and_then(|it| it.split('.').next())
            {
                return Err(BrokerError::Denied(format!("allow subscribing to {inbox}.>")));
            }
            let recent = violations.published.iter().filter(|it| it.0 >= began);
            let mut rests = recent.filter_map(|it| it.1.strip_prefix(&prefix));
            if let Some(rest) = rests.find(|it| it.is_empty() || it.starts_with('.')) {
                let rest = if rest.is_empty() { "" } else { ".>" };
                return Err(BrokerError::Denied(format!("allow publishing to {prefix}{rest}")));
            }
        }
    }
}
