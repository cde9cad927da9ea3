//! The verdict on whether a log's directory is a copy, which tiered history and backups share.

use std::io;

use serde::{Deserialize, Serialize};

use crate::id::Timestamp;

/// How a directory relates to the one in which its log ran before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Origin {
    /// The data has stayed where it was, or an operator has confirmed its move.
    Same,
    /// The volume has no world-wide id and was attached again, so it may be a clone.
    Unsure,
    /// The directory was copied, or its volume was cloned.
    Copy,
}

/// The numbers that a directory had when its log first ran there. Only a copy has other ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstSeen {
    /// Its [identity](crate::disk::Disk::identity).
    pub identity: u64,
    /// Its [volume](crate::disk::Disk::lasting_volume).
    pub volume: Option<u64>,
}

/// A log's directory. See [`Maintenance::directory`](crate::Maintenance::directory).
pub trait Directory: Send + Sync {
    /// Returns the verdict and the time at which it was reached, or `None` if the directory is not
    /// tracked. Does not block.
    fn origin(&self) -> Option<(Origin, Timestamp)>;

    /// Records where the directory is now, so that the next start can compare. Blocks.
    ///
    /// # Errors
    ///
    /// Returns any error from the disk.
    fn track(&self) -> io::Result<FirstSeen>;

    /// Declares that no other copy of the directory will run again, unless the verdict is worse
    /// than `at_most`. Blocks.
    ///
    /// # Errors
    ///
    /// Returns any error from the disk, and then changes nothing.
    fn confirm(&self, at_most: Origin) -> io::Result<()>;
}
