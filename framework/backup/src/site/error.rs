//! The errors of operations on a site.

use duractor::{AskError, storage::JournalError};
use serde::{Deserialize, Serialize};

use crate::error::BackupError;

/// The reason why an operation on a site failed.
// Sites exchange this type, so add new variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SiteError {
    /// The operation does not fit the site's role, data or settings. No role was changed.
    #[error("{0}")]
    Rejected(String),
    /// A node, a site or a store did not respond. The operation may still take effect, and it is
    /// safe to repeat.
    #[error("{0}")]
    Unavailable(String),
    /// Verification found that an entity differs from the source's.
    #[error("the copy differs from its source: {0}")]
    Mismatch(String),
}

pub(super) type Result<T, E = SiteError> = std::result::Result<T, E>;

pub(super) fn rejected(reason: impl ToString) -> SiteError {
    SiteError::Rejected(reason.to_string())
}

pub(super) fn unavailable(reason: impl ToString) -> SiteError {
    SiteError::Unavailable(reason.to_string())
}

/// The reply of a site before its first role. Other releases send and compare this text.
pub(super) fn no_role(site: &str) -> SiteError {
    unavailable(format!("the site {site} has no role yet"))
}

/// Returns whether an error is the admin API's reply on a node without `site.name`. Other releases
/// send this text too.
pub(super) fn is_unnamed(error: &SiteError) -> bool {
    error.to_string().contains("replication between sites is off")
}

/// The reply to a reader that has received what this site lacks. Readers compare this text.
pub(super) fn diverged() -> SiteError {
    rejected(
        "the source was replaced or rolled back, and lacks data that this site has received; \
         promote this site, or start one of the two again with empty data",
    )
}

/// Replaces [`diverged`] if the source is a standby, because the primary then still has the data.
pub(super) fn source_rebuilt(source: &str, primary: &str) -> SiteError {
    rejected(format!(
        "the standby {source} was replaced or rolled back, and lacks data that this site has \
         received; run `duractor site follow {primary}`, which keeps this site's data"
    ))
}

pub(super) fn unrelated(site: &str) -> SiteError {
    rejected(format!(
        "the data of {site} is unrelated to this site's; correct its entry in site.peers, or start \
         one of the two with empty data and site.follow"
    ))
}

impl From<AskError> for SiteError {
    fn from(error: AskError) -> Self {
        unavailable(error)
    }
}

impl From<JournalError> for SiteError {
    fn from(error: JournalError) -> Self {
        unavailable(error)
    }
}

impl From<BackupError> for SiteError {
    fn from(error: BackupError) -> Self {
        unavailable(error)
    }
}
