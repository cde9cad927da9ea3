//! The settings that one call to an activity overrides.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Timeouts and retries for one call. Whatever is not set here comes from the activity's
/// [`ActivitySettings`](crate::activity::ActivitySettings), whose methods have the same meanings.
///
/// The options are stored with the call, so a later release does not change them.
// This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct CallOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) heartbeat_timeout: Option<Duration>,
    pub(crate) backoff: Option<(Duration, Duration)>,
    pub(crate) max_attempts: Option<u32>,
}

impl CallOptions {
    /// Sets the time after which an attempt is dropped and counts as failed.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Sets the time without a heartbeat after which an attempt is dropped and counts as failed.
    pub fn heartbeat_timeout(self, timeout: Duration) -> Self {
        Self { heartbeat_timeout: Some(timeout), ..self }
    }

    /// Sets the delay after the first failure, which doubles up to `max`.
    pub fn backoff(self, first: Duration, max: Duration) -> Self {
        Self { backoff: Some((first, max)), ..self }
    }

    /// Ends the call once this many attempts have failed.
    pub fn max_attempts(self, attempts: u32) -> Self {
        Self { max_attempts: Some(attempts), ..self }
    }

    /// Takes whatever is not set from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            timeout: self.timeout.or(other.timeout),
            heartbeat_timeout: self.heartbeat_timeout.or(other.heartbeat_timeout),
            backoff: self.backoff.or(other.backoff),
            max_attempts: self.max_attempts.or(other.max_attempts),
        }
    }
}
