//! Session options.

use std::time::Duration;

use duractor_journal::Tenant;

use super::lease::MAX_TTL;

/// The default lease duration.
const TTL: Duration = Duration::from_secs(10);
/// The minimum lease duration.
const TTL_MIN: Duration = Duration::from_millis(300);
/// The maximum label length in bytes.
const MAX_LABEL: usize = 200;

/// Options for opening a session.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    pub(super) ttl: Duration,
    pub(super) label: String,
    pub(super) deadlocks: Option<bool>,
    pub(super) tenant: Tenant,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self { ttl: TTL, label: String::new(), deadlocks: None, tenant: Tenant::DEFAULT }
    }
}

impl SessionOptions {
    /// Sets the lease duration: how long the session keeps what it holds without a successful
    /// renewal. Defaults to 10 seconds, and is clamped to between 300 ms and one hour.
    ///
    /// A short lease replaces a dead holder quickly, while a long one survives failovers and
    /// pauses. It should be several times as long as a failover, which takes about a second.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: ttl.clamp(TTL_MIN, MAX_TTL), ..self }
    }

    /// Sets the label under which other sessions see this one as a holder. It is truncated to
    /// 200 bytes.
    #[must_use]
    pub fn label(self, label: impl Into<String>) -> Self {
        let mut label = label.into();
        let end = (0..=MAX_LABEL.min(label.len())).rev().find(|at| label.is_char_boundary(*at));
        label.truncate(end.unwrap_or(0));
        Self { label, ..self }
    }

    /// Sets whether to detect deadlocks that involve this session. Defaults to on for explicitly
    /// opened sessions and off for a node's own session.
    ///
    /// Enable this only for a session that is used by one sequential task. If several tasks share a
    /// session, one may wait while another continues and releases, which looks like a deadlock but
    /// is not.
    #[must_use]
    pub fn find_deadlocks(self, find: bool) -> Self {
        Self { deadlocks: Some(find), ..self }
    }

    /// Sets the tenant in which the session looks up names.
    pub(crate) fn in_tenant(self, tenant: &Tenant) -> Self {
        Self { tenant: tenant.clone(), ..self }
    }

    /// Makes deadlock detection default to off.
    pub(super) fn shared(self) -> Self {
        Self { deadlocks: self.deadlocks.or(Some(false)), ..self }
    }
}
