//! The reasons by which failed commands are counted.

use duractor_journal::JournalError;

use crate::entity::error::AskError;

/// The reason why a command failed. The set is small, because each is a metric series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejection {
    Busy,
    NodeBusy,
    DiskFull,
    Quarantined,
    Crashed,
    RevisionMismatch,
    Limit,
    Invalid,
    Journal,
    Timeout,
    Unavailable,
    OutcomeUnknown,
    Stopping,
    RateLimited,
}

impl Rejection {
    /// All reasons in their order of declaration, with their label values.
    pub(crate) const ALL: [(Self, &str); 14] = [
        (Self::Busy, "busy"),
        (Self::NodeBusy, "node_busy"),
        (Self::DiskFull, "disk_full"),
        (Self::Quarantined, "quarantined"),
        (Self::Crashed, "crashed"),
        (Self::RevisionMismatch, "revision_mismatch"),
        (Self::Limit, "limit"),
        (Self::Invalid, "invalid"),
        (Self::Journal, "journal"),
        (Self::Timeout, "timeout"),
        (Self::Unavailable, "unavailable"),
        (Self::OutcomeUnknown, "outcome_unknown"),
        (Self::Stopping, "stopping"),
        (Self::RateLimited, "rate_limited"),
    ];

    pub(crate) fn of(error: &AskError) -> Self {
        match error {
            AskError::Busy { .. } => Self::Busy,
            AskError::NodeBusy { .. } | AskError::Journal(JournalError::Busy { .. }) => {
                Self::NodeBusy
            }
            AskError::Journal(JournalError::DiskFull { .. }) => Self::DiskFull,
            AskError::Quarantined { .. } => Self::Quarantined,
            AskError::Crashed { .. } | AskError::Blocked { .. } => Self::Crashed,
            AskError::RevisionMismatch { .. } => Self::RevisionMismatch,
            AskError::LimitReached { .. } | AskError::Journal(JournalError::TooLarge { .. }) => {
                Self::Limit
            }
            AskError::Journal(_) | AskError::Aborted { .. } | AskError::Remote { .. } => {
                Self::Journal
            }
            AskError::Timeout { .. } | AskError::Expired { .. } => Self::Timeout,
            AskError::NotOwner { .. } | AskError::Standby { .. } | AskError::Unavailable { .. } => {
                Self::Unavailable
            }
            AskError::OutcomeUnknown { .. } | AskError::Lost { .. } => Self::OutcomeUnknown,
            AskError::ShuttingDown | AskError::NodeFailed { .. } => Self::Stopping,
            AskError::RateLimited { .. } => Self::RateLimited,
            _ => Self::Invalid,
        }
    }

    /// Returns whether the caller's node counts the failure, and not the entity's.
    ///
    /// With these reasons, the command may have reached no entity, or the router may retry it
    /// successfully. Only the caller knows whether it failed in the end.
    pub(crate) fn is_counted_by_caller(self) -> bool {
        matches!(self, Self::Timeout | Self::Unavailable | Self::OutcomeUnknown | Self::Stopping)
    }
}
