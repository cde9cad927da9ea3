//! The limits on requests.

use std::time::Duration;

/// The limits of a [`Gateway`](crate::Gateway).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct Limits {
    pub(crate) body_bytes: usize,
    pub(crate) depth: usize,
    pub(crate) timeout: Duration,
    pub(crate) watches: usize,
    pub(crate) max_wait: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes: 64 << 10,
            depth: 32,
            timeout: Duration::from_secs(10),
            watches: 256,
            max_wait: Duration::from_secs(300),
        }
    }
}

impl Limits {
    /// Sets the size of the largest request body. Defaults to 64 KiB.
    pub fn body_bytes(self, body_bytes: usize) -> Self {
        Self { body_bytes, ..self }
    }

    /// Sets how deeply a body's arrays and objects may be nested. Defaults to 32 levels.
    pub fn depth(self, depth: usize) -> Self {
        Self { depth, ..self }
    }

    /// Sets how long to wait for a request's body, and then for the entity's reply. Defaults to 10
    /// seconds.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets how many streams and waits for a workflow one tenant may have open at once. Defaults
    /// to 256. All tenants [share](crate::StreamSlots) three times as many.
    pub fn watches(self, watches: usize) -> Self {
        Self { watches, ..self }
    }

    /// Sets how long a stream or a wait for a workflow may last. The caller then reconnects, and is
    /// authorized again. Defaults to 5 minutes.
    pub fn max_wait(self, max_wait: Duration) -> Self {
        Self { max_wait, ..self }
    }
}
