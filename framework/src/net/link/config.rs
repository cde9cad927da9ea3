//! Link configuration and startup errors.

use std::net::SocketAddr;

use duractor_journal::{Env, Member};

use super::{
    peer_identity::{is_client, is_name},
    tls::{TlsError, TlsFiles},
};

/// How connections are authenticated and protected.
#[derive(Debug, Clone)]
pub enum Security {
    /// Mutual TLS 1.3. The certificate names this node as `duractor://CLUSTER/node/N`, or this
    /// client as `duractor://CLUSTER/client/NAME`.
    Tls(TlsFiles),
    /// Unprotected plain TCP, for development on one machine. The listener must be on loopback, and
    /// only loopback addresses are dialed.
    Insecure,
}

/// The configuration of a node's links. [`new`](Self::new) sets the defaults.
#[derive(Clone)]
pub struct LinkConfig {
    /// This node's identity. Numbers from [`FIRST_CLIENT`](super::FIRST_CLIENT) upwards denote
    /// clients. A client dials nodes but does not listen, and a node closes its link if it sends
    /// Control frames.
    pub me: Member,
    /// The cluster's name: 1 to 64 characters from `a-z A-Z 0-9 - _ .`. Nodes of other clusters are
    /// rejected.
    pub cluster: String,
    /// The address to listen on. Port 0 selects a free port; see
    /// [`Links::address`](super::Links::address).
    pub listen: SocketAddr,
    /// How connections are authenticated and protected.
    pub security: Security,
    /// The injectable dependencies. Links use the clock and the entropy source.
    pub env: Env,
    /// The maximum size of a Data or Bulk frame in bytes. Defaults to 64 MiB.
    pub max_frame_bytes: usize,
    /// The maximum bytes of Control frames in flight to a peer, which also limits their size.
    /// Defaults to 1 MiB.
    pub control_window_bytes: usize,
    /// The maximum bytes of journal groups' Data frames in flight to a peer. All other Data frames
    /// share a separate window of half this size. A single frame may exceed its window. Defaults to
    /// 4 MiB.
    pub data_window_bytes: usize,
    /// The maximum bytes of Bulk frames in flight to a peer. Those for entities and the leader
    /// share a separate window of half this size. A single frame may exceed its window. Defaults to
    /// 4 MiB.
    pub bulk_window_bytes: usize,
    /// The heartbeat interval. Defaults to 100.
    pub heartbeat_ms: u64,
    /// The maximum silence before a peer is considered down. Defaults to 500.
    ///
    /// A peer with regular heartbeats is considered down earlier: once the probability of so long a
    /// silence, estimated from its last 100 heartbeats, falls to 1 in 10^8. With steady heartbeats,
    /// that takes 4 intervals.
    pub silence_ms: u64,
    /// The time limit for a peer to authenticate on a connection, and for a link to establish all
    /// of its connections. Defaults to 2,000.
    pub handshake_ms: u64,
    /// The time limit for establishing a TCP connection, not counting the lookup of a host name.
    /// Defaults to 1,000.
    pub connect_ms: u64,
    /// The initial delay before redialing, which doubles with each attempt. Defaults to 10.
    pub backoff_min_ms: u64,
    /// The maximum delay before redialing. Defaults to 1,000.
    pub backoff_max_ms: u64,
    /// The maximum number of unauthenticated connections. One more closes the oldest. Defaults
    /// to 256.
    pub max_strangers: usize,
    /// The maximum number of unauthenticated connections from one address. Defaults to 64.
    pub max_strangers_per_address: usize,
    /// The maximum number of connected clients. Further clients are rejected. Defaults to 0.
    pub max_clients: usize,
}

impl LinkConfig {
    /// Creates a configuration with default settings.
    #[must_use]
    pub fn new(
        me: Member,
        cluster: impl Into<String>,
        listen: SocketAddr,
        security: Security,
    ) -> Self {
        Self {
            me,
            cluster: cluster.into(),
            listen,
            security,
            env: Env::production(),
            max_frame_bytes: 64 << 20,
            control_window_bytes: 1 << 20,
            data_window_bytes: 4 << 20,
            bulk_window_bytes: 4 << 20,
            heartbeat_ms: 100,
            silence_ms: 500,
            handshake_ms: 2000,
            connect_ms: 1000,
            backoff_min_ms: 10,
            backoff_max_ms: 1000,
            max_strangers: 256,
            max_strangers_per_address: 64,
            max_clients: 0,
        }
    }

    pub(super) fn check(&self) -> Result<(), LinkError> {
        let invalid = |key, allowed| Err(LinkError::Config { key, allowed });
        if !is_name(&self.cluster) {
            return invalid("cluster", "1 to 64 characters from a-z A-Z 0-9 - _ .");
        }
        if self.me.node.0 == 0 || self.me.incarnation == 0 {
            return invalid("me", "a node number and an incarnation of 1 or more");
        }
        if !(1..=24_000).contains(&self.heartbeat_ms) {
            return invalid("heartbeat_ms", "1 to 24000");
        }
        if self.silence_ms < 2 * self.heartbeat_ms {
            return invalid("silence_ms", "at least twice heartbeat_ms");
        }
        if self.handshake_ms == 0 || self.connect_ms == 0 {
            return invalid("handshake_ms, connect_ms", "1 or more");
        }
        if self.backoff_min_ms == 0 || self.backoff_max_ms < self.backoff_min_ms {
            return invalid("backoff_min_ms, backoff_max_ms", "1 or more, and min <= max");
        }
        if self.max_strangers == 0 || self.max_strangers_per_address == 0 {
            return invalid("max_strangers, max_strangers_per_address", "1 or more");
        }
        if !(4096..=MAX_CONTROL_BYTES).contains(&self.control_window_bytes) {
            return invalid("control_window_bytes", "4096 to 4194304");
        }
        if !(64 << 20..=1 << 30).contains(&self.max_frame_bytes) {
            return invalid("max_frame_bytes", "67108864 to 1073741824");
        }
        if matches!(self.security, Security::Insecure)
            && !self.listen.ip().is_loopback()
            && !is_client(self.me)
        {
            return Err(LinkError::InsecureNotLoopback { listen: self.listen });
        }
        Ok(())
    }
}

/// The maximum Control window, from which the session's message size limit is derived.
pub(super) const MAX_CONTROL_BYTES: usize = 4 << 20;

/// The reason why links failed to start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// A setting is out of range.
    #[error("{key} must be {allowed}")]
    Config {
        /// The name of the setting.
        key: &'static str,
        /// The allowed values.
        allowed: &'static str,
    },
    /// Insecure links were configured on a non-loopback address.
    #[error(
        "insecure links may listen only on loopback, not on {listen}; configure certificates \
         instead"
    )]
    InsecureNotLoopback {
        /// The requested address.
        listen: SocketAddr,
    },
    /// The certificates or key are unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The address cannot be bound.
    #[error("cannot listen on {listen}: {error}")]
    Listen {
        /// The requested address.
        listen: SocketAddr,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// A link actor failed to start.
    #[error("a link actor failed to start: {reason}")]
    Actor {
        /// The actor library's error.
        reason: String,
    },
}
