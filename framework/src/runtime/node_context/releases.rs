//! What the releases of the cluster's members support.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::SeqCst};

use duractor_journal::ShardId;

use crate::{cluster::model::event::LEVEL, entity::error::AskError};

/// The releases of all members, as the cluster last reported them.
pub(crate) struct Releases {
    /// Whether members run different releases, so that one may decode what another cannot.
    pub(crate) are_mixed: AtomicBool,
    /// The highest level that every member supports.
    pub(crate) level: AtomicU16,
}

impl Releases {
    pub(crate) fn new() -> Self {
        Self { are_mixed: AtomicBool::new(false), level: AtomicU16::new(LEVEL) }
    }

    pub(crate) fn has_level(&self, level: u16) -> bool {
        self.level.load(SeqCst) >= level
    }

    /// Checks that every member supports a cluster level.
    pub(crate) fn check_level(&self, level: u16) -> Result<(), AskError> {
        let supported = self.level.load(SeqCst);
        if supported >= level {
            return Ok(());
        }
        let reason = format!(
            "this operation needs cluster level {level}, but a member's release supports only \
             level {supported}; upgrade or remove that member"
        );
        Err(AskError::unavailable(ShardId(0), reason))
    }
}
