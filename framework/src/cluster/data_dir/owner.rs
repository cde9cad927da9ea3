//! The owner of a data directory, for tools that inspect a stopped node.

use std::path::Path;

use duractor_journal::{Member, disk::Disk};

use super::identity::{Identity, read_log_id};
use crate::cluster::model::error::ClusterError;

/// The cluster member that a data directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataDirOwner {
    /// The cluster's name.
    pub cluster: String,
    /// The node's number and incarnation.
    pub member: Member,
    /// The number of shards.
    pub shards: u16,
    /// The id that the directory's log must have, if it was recorded.
    pub log_id: Option<u64>,
}

impl DataDirOwner {
    /// Reads a directory's owner. Returns `None` unless the directory belongs to a cluster. This
    /// function blocks.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::File`] if a file is missing, unreadable or fails verification.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, ClusterError> {
        match (Identity::read(disk, dir)?, read_log_id(disk, dir)?) {
            (None, None) => Ok(None),
            // Only members record the id of their log.
            (None, Some(_)) => Err(ClusterError::File {
                path: dir.join("identity"),
                reason: "the file is missing".into(),
            }),
            (Some(identity), log_id) => {
                let (member, shards) = (identity.member(), identity.shards);
                Ok(Some(Self { cluster: identity.cluster, member, shards, log_id }))
            }
        }
    }
}
