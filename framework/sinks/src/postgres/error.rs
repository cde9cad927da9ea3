//! Deciding whether a failure is the database's or the batch's, and describing it.

use std::{error::Error, io, iter::successors};

use duractor::{BoxError, projection::SinkError};

/// The prefixes of the SQLSTATE codes that no event can cause.
const UNAVAILABLE: [&str; 17] = [
    "08",    // connection
    "25006", // read-only server
    "25P03", // idle transaction timed out
    "25P04", // transaction timed out
    "26",    // prepared statement lost by a connection pooler
    "28",    // authentication
    "3D",    // missing database
    "3F",    // missing schema
    "40",    // deadlock or serialization failure
    "42501", // missing privilege
    "42P01", // missing table
    "42P05", // prepared statement left behind by another client of a connection pooler
    "53",    // out of disk, memory or connections
    "55",    // lock timeout
    "57",    // statement timeout or shutdown
    "58",    // I/O error
    "XX",    // internal error
];

/// Returns an error's message with those of its causes. It omits the server's `DETAIL`, which can
/// quote a whole row.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    duractor_postgres_connect::describe(error)
}

/// Converts an error of the sink's own statements.
pub(super) fn unavailable(error: tokio_postgres::Error) -> SinkError {
    SinkError::unavailable(describe(&error))
}

/// Converts an error that the batch may have caused.
pub(super) fn classify(error: &(dyn Error + 'static)) -> SinkError {
    let mut causes = successors(Some(error), |&error| error.source());
    let client = causes.find_map(|cause| cause.downcast_ref::<tokio_postgres::Error>());
    let is_unavailable = client.is_some_and(|error| match error.code() {
        Some(state) => UNAVAILABLE.iter().any(|prefix| state.code().starts_with(prefix)),
        None => error.is_closed() || error.source().is_some_and(|cause| cause.is::<io::Error>()),
    });
    match is_unavailable {
        true => SinkError::unavailable(describe(error)),
        false => SinkError::rejected(describe(error)),
    }
}

/// Converts a handler's error. A [`SinkError`] is kept as it is.
pub(super) fn from_handler(error: BoxError) -> SinkError {
    error.downcast::<SinkError>().map_or_else(|error| classify(&*error), |error| *error)
}
