//! Posting cluster events to `admin.webhook_url`.
//!
//! No message contains any part of the URL's path or query, which often hold a secret.

use std::{error::Error, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{HeaderValue, Method, Request, StatusCode, Uri, header},
};
use duractor::{
    Node, NodeEventKind as Kind, Timestamp, config::AdminSection, monitoring::NodeEvents,
};
use duractor_journal::{backoff::Backoff, wait::spawn};
use tokio::time::{sleep, timeout};

use crate::{
    api::NodeEvent,
    context::Shared,
    error::AdminError,
    http::{Client, ClientTls, client},
};

/// The group of subscribers in which one node receives each event.
const GROUP: &str = "duractor.webhook";
/// The limit on connecting, sending and receiving the response's headers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::from_millis(500, 30_000);
/// The age at which an event is no longer retried.
const MAX_AGE: Duration = Duration::from_secs(15 * 60);
/// The delay before the state is repeated in place of a dropped event. It grows, because a webhook
/// may reject some events for ever.
const REPEAT_DELAY: Backoff = Backoff { delay: Duration::from_secs(1), max: MAX_AGE };
/// How often to check whether a reload has set or cleared the URL.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(1);

/// Where events are posted.
pub(crate) struct Webhook {
    url: Uri,
    authorization: Option<HeaderValue>,
}

/// Why a request failed.
struct Failure {
    reason: String,
    /// The least delay before a retry, or `None` if a retry would fail too.
    retry_after: Option<Duration>,
}

impl Webhook {
    /// Checks the settings. Returns `None` if no URL is set.
    pub(crate) fn load(settings: &AdminSection) -> Result<Option<Self>, AdminError> {
        let url = settings.webhook_url.expose().trim();
        let token = settings.webhook_token.expose();
        if url.is_empty() {
            return Ok(None);
        }
        let invalid = |key, reason: &str| AdminError::Setting { key, reason: reason.into() };
        let is_http = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.host().is_some_and(|host| !host.is_empty())
        };
        let url = url.parse().ok().filter(is_http).ok_or_else(|| {
            invalid("admin.webhook_url", "expected a URL that starts with http:// or https://")
        })?;
        if url.authority().is_some_and(|authority| authority.as_str().contains('@')) {
            let reason = "a user name in the URL is not supported; use admin.webhook_token";
            return Err(invalid("admin.webhook_url", reason));
        }
        let mut bearer = HeaderValue::try_from(format!("Bearer {}", token.trim()))
            .map_err(|_| invalid("admin.webhook_token", "the token has control characters"))?;
        bearer.set_sensitive(true);
        Ok(Some(Self { url, authorization: (!token.trim().is_empty()).then_some(bearer) }))
    }

    async fn post(self, client: &Client, body: Bytes) -> Result<(), Failure> {
        let mut request = Request::new(Body::from(body));
        (*request.method_mut(), *request.uri_mut()) = (Method::POST, self.url);
        let headers = request.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let agent = concat!("duractor/", env!("CARGO_PKG_VERSION"));
        headers.insert(header::USER_AGENT, HeaderValue::from_static(agent));
        headers.extend(self.authorization.map(|value| (header::AUTHORIZATION, value)));
        let transient = |reason| Failure { reason, retry_after: Some(Duration::ZERO) };
        let response = timeout(REQUEST_TIMEOUT, client.request(request))
            .await
            .map_err(|_| transient(format!("no response within {REQUEST_TIMEOUT:?}")))?
            .map_err(|error| transient(root_cause(&error)))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let is_transient = status.is_server_error()
            || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
        let seconds = response.headers().get(header::RETRY_AFTER);
        let seconds = seconds.and_then(|it| it.to_str().ok()?.parse().ok()).unwrap_or(0);
        let retry_after = is_transient.then_some(Duration::from_secs(seconds));
        Err(Failure { reason: format!("the response was {status}"), retry_after })
    }
}

pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn current(context: &Shared) -> Option<Webhook> {
    Webhook::load(&context.policy().config.admin).ok().flatten()
}

/// Posts events whenever a URL is set, until the node has shut down.
pub(crate) fn start(context: Shared, node: Node) {
    let subscribe = {
        let (context, node) = (context.clone(), node.clone());
        move || current(&context).map(|_| node.events_in_group(GROUP))
    };
    let mut events = subscribe();
    let posting = node.clone();
    let run = async move {
        loop {
            if let Some(events) = events {
                forward(&context, &posting, events).await;
            }
            sleep(SETTINGS_INTERVAL).await;
            events = subscribe();
        }
    };
    spawn(Box::pin(async move {
        tokio::select! {
            biased;
            () = node.stopped() => {}
            () = run => {}
        }
    }));
}

/// Posts events in order, until they end or the URL is cleared.
async fn forward(context: &Shared, node: &Node, mut events: NodeEvents) {
    let client = match client(&ClientTls::default()) {
        Ok(client) => client,
        Err(error) => return tracing::error!(%error, "cannot create the webhook's client"),
    };
    let (mut repeat_at, mut delay) = (None::<Timestamp>, REPEAT_DELAY);
    while current(context).is_some() {
        match timeout(SETTINGS_INTERVAL, events.recv()).await {
            Ok(Some(event)) => {
                let is_accepted = deliver(context, &client, &event).await;
                let leaves_stale_state = match event.kind {
                    Kind::Missed { .. } => true,
                    Kind::LeaderChanged { .. } | Kind::EntityQuarantined { .. } => false,
                    _ => !is_accepted,
                };
                if leaves_stale_state && repeat_at.is_none() {
                    repeat_at = Some(event.at.plus(delay.advance()));
                }
            }
            Ok(None) => return,
            // No event is waiting. The group repeats the state when it gets a new subscriber.
            Err(_) => {
                if repeat_at.take_if(|at| *at <= context.env.clock.now()).is_some() {
                    events = node.events_in_group(GROUP);
                }
            }
        }
    }
}

/// Posts an event, with retries. Returns whether the webhook accepted it.
async fn deliver(
    context: &Shared,
    client: &Client,
    event: &duractor::monitoring::NodeEvent,
) -> bool {
    let json = NodeEvent::of(event, &context.policy().config.cluster.name);
    let body = Bytes::from(serde_json::to_vec(&json).unwrap_or_default());
    let mut backoff = BACKOFF;
    while let Some(webhook) = current(context) {
        let Err(Failure { reason, retry_after }) = webhook.post(client, body.clone()).await else {
            return true;
        };
        let is_recent = context.env.clock.now() < event.at.plus(MAX_AGE);
        let Some(least) = retry_after.filter(|_| is_recent) else {
            tracing::error!(%event, reason, "cannot post to the webhook; event dropped");
            return false;
        };
        tracing::warn!(%event, reason, "cannot post to the webhook; retrying");
        sleep(backoff.advance().max(least).min(BACKOFF.max)).await;
    }
    false
}
