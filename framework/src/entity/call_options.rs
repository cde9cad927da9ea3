//! The settings that one call to an activity overrides.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// Timeouts, retries and the turn of one call. Whatever is not set here comes from the activity's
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
    /// The key and the priority, which are stored in their own event.
    #[serde(skip)]
    pub(crate) place: Place,
}

/// What decides a call's turn. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) key: Option<Key>,
    pub(crate) priority: Option<i8>,
}

/// The [`hash`] of a call's key. This type is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Key {
    InTenant(u64),
    Shared(u64),
}

/// Hashes a key. The result is stored, so this must never change.
pub(crate) fn hash(key: &str) -> u64 {
    digest(&SHA256, key.as_bytes()).as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

impl Place {
    pub(crate) fn or(self, other: Self) -> Self {
        Self { key: self.key.or(other.key), priority: self.priority.or(other.priority) }
    }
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

    /// Sets the key for the activity's
    /// [`limit_per_key`](crate::activity::ActivitySettings::limit_per_key), such as a customer. Each
    /// tenant has its own keys. By default, each calling entity is a key.
    pub fn key(self, key: &str) -> Self {
        Self { place: Place { key: Some(Key::InTenant(hash(key))), ..self.place }, ..self }
    }

    /// Like [`key`](Self::key), for a key that all tenants share, such as a provider.
    pub fn shared_key(self, key: &str) -> Self {
        Self { place: Place { key: Some(Key::Shared(hash(key))), ..self.place }, ..self }
    }

    /// Lets the call begin before the tenant's waiting calls with a lower priority. Defaults to 0.
    pub fn priority(self, priority: i8) -> Self {
        Self { place: Place { priority: Some(priority), ..self.place }, ..self }
    }

    /// Takes whatever is not set from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            timeout: self.timeout.or(other.timeout),
            heartbeat_timeout: self.heartbeat_timeout.or(other.heartbeat_timeout),
            backoff: self.backoff.or(other.backoff),
            max_attempts: self.max_attempts.or(other.max_attempts),
            place: self.place.or(other.place),
        }
    }
}
