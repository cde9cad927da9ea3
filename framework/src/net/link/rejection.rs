//! Reasons for rejecting a connection, with a counter per reason and a rate-limited log.

use std::{collections::BTreeMap, fmt, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The reason why a connection was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ConnectionRejectReason {
    /// There were too many unauthenticated connections, and this one was the oldest.
    Crowded,
    /// The peer took too long to authenticate.
    Deadline,
    /// The connection was closed or broke before the handshake completed.
    Closed,
    /// The peer did not use TLS, or TLS failed.
    Tls,
    /// The peer has no certificate or none that chains to the cluster's CA, or it is listed in
    /// `deny.nodes` or `deny.certificates`.
    Certificate,
    /// The peer did not follow the link protocol.
    Protocol,
    /// A handshake message exceeds the maximum length.
    TooLong,
    /// The peer and this node have no protocol version in common.
    Version,
    /// The peer belongs to another cluster.
    Cluster,
    /// The peer claims to be a node other than the one in its certificate.
    Node,
    /// The peer replayed a recorded handshake.
    Replay,
    /// The peer is, or claims to be, this node.
    Myself,
    /// A preferred connection to this peer already exists. This is normal if both sides dial at
    /// once.
    Duplicate,
    /// A Data or Bulk connection arrived without the session that it belongs to.
    NoSession,
    /// The node is shutting down.
    Closing,
    /// The limit on connected clients has been reached.
    Clients,
    /// The peer is a client where a node is expected, or vice versa. For example, it has a client's
    /// certificate but claims to be a node.
    Role,
    /// A reason that this version does not know.
    Other,
}

impl fmt::Display for ConnectionRejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Crowded => "too many unauthenticated connections",
            Self::Deadline => "the handshake timed out",
            Self::Closed => "the connection ended during the handshake",
            Self::Tls => "TLS is missing or failed",
            Self::Certificate => "no certificate from the cluster's CA",
            Self::Protocol => "link protocol violation",
            Self::TooLong => "a handshake message is too long",
            Self::Version => "no common protocol version",
            Self::Cluster => "the peer belongs to another cluster",
            Self::Node => "the peer's identity does not match its certificate",
            Self::Replay => "replayed handshake",
            Self::Myself => "the peer has this node's number",
            Self::Duplicate => "a preferred connection already exists",
            Self::NoSession => "no session for this lane connection",
            Self::Closing => "the node is shutting down",
            Self::Clients => "the limit on connected clients is reached",
            Self::Role => "a client connected as a node, or a node as a client",
            Self::Other => "unknown reason",
        })
    }
}

/// The number of rejected connections since startup, by reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RejectionCounts {
    /// Connections that this node rejected.
    pub by_us: BTreeMap<ConnectionRejectReason, u64>,
    /// Connections that peers rejected, with the reasons that they gave.
    pub by_peer: BTreeMap<ConnectionRejectReason, u64>,
}

/// The rejection detail for a connection from a process to itself.
pub(crate) const MYSELF: &str = "it is this process";

/// The start of the rejection detail for a denied peer. [`ConnectionRejectReason`] cannot gain a
/// variant for this.
const DENIED: &str = "deny.";

/// A rejected or failed connection.
#[derive(Debug)]
pub(crate) struct Rejection {
    pub(crate) reason: ConnectionRejectReason,
    pub(crate) by_peer: bool,
    /// Details for the log.
    pub(crate) detail: String,
}

impl Rejection {
    pub(crate) fn new(reason: ConnectionRejectReason, detail: impl fmt::Display) -> Self {
        Self { reason, by_peer: false, detail: detail.to_string() }
    }

    pub(crate) fn by_peer(reason: ConnectionRejectReason, detail: impl fmt::Display) -> Self {
        Self { reason, by_peer: true, detail: detail.to_string() }
    }

    /// Rejects a denied peer. `detail` starts with the name of a key in the `deny` section.
    pub(crate) fn denied(detail: impl fmt::Display) -> Self {
        Self::new(ConnectionRejectReason::Certificate, format_args!("{DENIED}{detail}"))
    }

    /// Returns the reason in words.
    fn summary(&self) -> &dyn fmt::Display {
        match self.reason {
            ConnectionRejectReason::Certificate if self.detail.starts_with(DENIED) => &"denied",
            _ => &self.reason,
        }
    }

    /// Returns whether this process dialed itself.
    pub(crate) fn is_myself(&self) -> bool {
        self.reason == ConnectionRejectReason::Myself && self.detail == MYSELF
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = if self.by_peer { "rejected by the peer: " } else { "" };
        write!(f, "{by}{}: {}", self.summary(), self.detail)
    }
}

impl std::error::Error for Rejection {}

/// The maximum burst of log lines per reason.
const BURST: f64 = 10.0;
/// The sustained log lines per second per reason, which is one a minute.
const RATE: f64 = 1.0 / 60.0;

struct Bucket {
    left: f64,
    since: Instant,
    suppressed: u64,
}

/// Counts rejections and logs them, rate-limited per reason.
#[derive(Default)]
pub(crate) struct RejectionLog {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    counts: RejectionCounts,
    buckets: BTreeMap<(ConnectionRejectReason, bool), Bucket>,
    /// The error of the latest dial, by address.
    unreached: BTreeMap<String, String>,
}

impl RejectionLog {
    pub(crate) fn counts(&self) -> RejectionCounts {
        self.inner.lock().counts.clone()
    }

    /// Records the result of dialing an address. `None` means that the dial succeeded or the
    /// address is no longer dialed.
    pub(crate) fn dialled(&self, address: &str, failure: Option<String>) {
        let mut inner = self.inner.lock();
        match failure {
            Some(error) => inner.unreached.insert(address.to_owned(), error),
            None => inner.unreached.remove(address),
        };
    }

    pub(crate) fn unreached(&self, address: &str) -> Option<String> {
        self.inner.lock().unreached.get(address).cloned()
    }

    /// Counts and logs a rejection. `with` describes the peer and how the connection was made.
    pub(crate) fn note(&self, rejection: &Rejection, with: &dyn fmt::Display) {
        let Rejection { reason, by_peer, detail } = rejection;
        let suppressed = {
            let mut inner = self.inner.lock();
            let Inner { counts, buckets, .. } = &mut *inner;
            let side = if *by_peer { &mut counts.by_peer } else { &mut counts.by_us };
            *side.entry(*reason).or_default() += 1;
            let bucket = buckets.entry((*reason, *by_peer)).or_insert_with(Bucket::full);
            match bucket.take(Instant::now()) {
                Some(suppressed) => suppressed,
                None => return,
            }
        };
        // Both are normal: peers dial each other at once, and a node's own address is among its
        // seeds.
        let is_normal = *reason == ConnectionRejectReason::Duplicate || rejection.is_myself();
        let reason = rejection.summary();
        if is_normal {
            tracing::debug!(%with, by_peer, %reason, detail, suppressed, "connection rejected");
        } else {
            tracing::warn!(%with, by_peer, %reason, detail, suppressed, "connection rejected");
        }
    }
}

impl Bucket {
    fn full() -> Self {
        Self { left: BURST, since: Instant::now(), suppressed: 0 }
    }

    /// Takes a token. Returns the number of lines suppressed before this one, or `None` if this one
    /// must be suppressed too.
    fn take(&mut self, now: Instant) -> Option<u64> {
        let passed: Duration = now.saturating_duration_since(self.since);
        self.since = now;
        self.left = (self.left + passed.as_secs_f64() * RATE).min(BURST);
        if self.left < 1.0 {
            self.suppressed += 1;
            return None;
        }
        self.left -= 1.0;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_fully_counted_but_rate_limited_in_log() {
        let mut bucket = Bucket::full();
        let now = bucket.since;
        let logged = (0..2000).filter(|_| bucket.take(now).is_some()).count();
        assert_eq!(logged, 10);
        assert_eq!(bucket.take(now + Duration::from_secs(50)), None);
        let later = now + Duration::from_secs(61);
        assert_eq!(bucket.take(later), Some(1991), "the next line reports the number suppressed");
    }
}
