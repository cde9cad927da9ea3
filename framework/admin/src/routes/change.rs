//! What the routes that make a change share: its recorded reason, and its response.

use crate::{
    api::{Done, User},
    error::{ApiResult, Json},
};

/// Returns the reason that the cluster's history records.
pub(super) fn signed(reason: &str, user: &User) -> String {
    format!("{} ({})", if reason.is_empty() { "no reason given" } else { reason }, user.name)
}

/// Returns the response to a change that has nothing else to report.
pub(super) fn done(message: impl Into<String>) -> ApiResult<Done> {
    Ok(Json(Done { message: message.into() }))
}
