//! Recovery flags: empty files that record which groups may have lost acknowledged writes with a
//! discarded tail of the log.
//!
//! The flags are durable before the tail is zeroed, so the doubt outlives its evidence. A damaged
//! tail does not say which groups wrote to it, so every group gets a flag. Raft removes a group's
//! flag once the other replicas have made up for the loss.

use std::{io, path::Path};

use crate::{disk::Disk, id::ShardId};

fn name(shard: ShardId) -> String {
    format!("shard-{}.recovering", shard.0)
}

/// Durably sets the flags of all groups.
pub(crate) fn set_all(disk: &dyn Disk, dir: &Path, shards: u16) -> io::Result<()> {
    for shard in (0..shards).map(ShardId) {
        match disk.create(&dir.join(name(shard))) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    disk.sync_dir(dir)
}

/// Returns whether a directory listing contains a group's flag.
pub(crate) fn is_set(names: &[String], shard: ShardId) -> bool {
    names.contains(&name(shard))
}

/// Durably removes a group's flag.
pub(crate) fn clear(disk: &dyn Disk, dir: &Path, shard: ShardId) -> io::Result<()> {
    disk.remove(&dir.join(name(shard)))?;
    disk.sync_dir(dir)
}
