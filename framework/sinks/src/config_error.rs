//! The error for invalid settings of a sink that connects to a server.

use std::fmt::Display;

/// The reason that a server's address or TLS settings are invalid. It never contains a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The URL or connection string is malformed.
    #[error("invalid connection string: {0}")]
    Address(String),
    /// A certificate or key is unreadable, or the TLS settings contradict each other.
    #[error("invalid TLS settings: {0}")]
    Tls(String),
}

impl ConfigError {
    pub(crate) fn address(reason: impl Display) -> Self {
        Self::Address(reason.to_string())
    }

    pub(crate) fn tls(reason: impl Display) -> Self {
        Self::Tls(reason.to_string())
    }
}
