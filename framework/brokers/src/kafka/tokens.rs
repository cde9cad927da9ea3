//! Tokens for SASL/OAUTHBEARER from the application.
//!
//! librdkafka asks for a token on threads that must not wait, so each request first renews the
//! token here, and the clients take the current one.

use std::{
    fmt,
    time::{SystemTime, UNIX_EPOCH},
};

use duractor::{BoxError, broker::BrokerError};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rdkafka::client::OAuthToken;

/// A bearer token for [`Kafka::with_tokens`](super::Kafka::with_tokens).
#[derive(Clone)]
pub struct Token {
    value: String,
    expires: SystemTime,
}

impl Token {
    /// Creates a token that is valid until `expires`.
    pub fn new(value: impl Into<String>, expires: SystemTime) -> Self {
        Self { value: value.into(), expires }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("expires", &self.expires).finish_non_exhaustive()
    }
}

type Fetch = Box<dyn Fn() -> BoxFuture<'static, Result<Token, BoxError>> + Send + Sync>;

pub(super) struct Tokens {
    fetch: Fetch,
    current: Mutex<Option<Token>>,
    /// When the next token is due. It is locked while one is fetched.
    due: tokio::sync::Mutex<SystemTime>,
}

impl Tokens {
    pub(super) fn new(fetch: Fetch) -> Self {
        Self { fetch, current: Mutex::default(), due: UNIX_EPOCH.into() }
    }

    /// Fetches a token if half of the current one's life is over. A failure counts only once that
    /// has expired.
    #[allow(clippy::disallowed_methods, reason = "a real broker is never simulated")]
    pub(super) async fn renew(&self) -> Result<(), BrokerError> {
        let (mut due, now) = (self.due.lock().await, SystemTime::now());
        if now < *due {
            return Ok(());
        }
        let life = |token: &Token| token.expires.duration_since(now).ok();
        let fetched = (self.fetch)().await.and_then(|token| match life(&token) {
            Some(_) => Ok(token),
            None => Err("its token has expired".into()),
        });
        let mut current = self.current.lock();
        let failure = fetched.map(|token| *current = Some(token)).err();
        let left = current.as_ref().and_then(life).ok_or_else(|| {
            let cause = failure.map(|it| it.to_string()).unwrap_or_default();
            BrokerError::Denied(format!("the token callback has failed: {cause}"))
        })?;
        *due = now + left / 2;
        Ok(())
    }

    pub(super) fn current(&self) -> Option<OAuthToken> {
        let Token { value: token, expires } = self.current.lock().clone()?;
        let lifetime_ms = expires.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()?;
        // The broker takes the principal from the token.
        Some(OAuthToken { token, principal_name: "duractor".to_owned(), lifetime_ms })
    }
}
