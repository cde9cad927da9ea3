//! Errors, described without passwords or the contents of rows.

use std::{error::Error, fmt::Display, iter::successors};

use tokio_postgres::error::DbError;

/// The reason that a connection string or its TLS settings are invalid. It never has a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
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

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| error.source())
}

/// Returns an error's message with those of its causes. It omits the server's `DETAIL`, which can
/// quote a whole row.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    if let Some(db) = causes(error).find_map(|cause| cause.downcast_ref::<DbError>()) {
        return format!("PostgreSQL: {} (SQLSTATE {})", db.message(), db.code().code());
    }
    let mut text = error.to_string();
    for cause in causes(error).skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    match error.is::<tokio_postgres::Error>() {
        true => format!("PostgreSQL: {text}"),
        false => text,
    }
}
