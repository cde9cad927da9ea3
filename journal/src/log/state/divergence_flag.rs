//! Divergence flags: empty files whose names record the leader that a group has refused because it
//! has another history.
//!
//! Without the flag, a restarted replica could accept a checkpoint in place of the only copy of its
//! writes, or become the leader of replicas that have the other history.

use std::{io, path::Path};

use crate::{disk::Disk, id::ShardId};

fn prefix(shard: ShardId) -> String {
    format!("shard-{}.diverged-", shard.0)
}

/// Returns the Raft id of the leader that a group has refused, according to a directory listing.
pub(crate) fn find(names: &[String], shard: ShardId) -> Option<u64> {
    let prefix = prefix(shard);
    names.iter().find_map(|name| name.strip_prefix(&prefix)?.parse().ok())
}

/// Durably sets or removes a group's flag.
pub(crate) fn set(disk: &dyn Disk, dir: &Path, shard: ShardId, to: Option<u64>) -> io::Result<()> {
    let path = |leader| dir.join(format!("{}{leader}", prefix(shard)));
    match (find(&disk.list(dir)?, shard), to) {
        (None, Some(leader)) => drop(disk.create(&path(leader))?),
        (Some(leader), None) => disk.remove(&path(leader))?,
        _ => {}
    }
    disk.sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::StdDisk;

    #[test]
    fn flag_matches_golden_name() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        set(&StdDisk, dir.path(), ShardId(3), Some(4_294_967_297)).expect("sets the flag");
        let names = StdDisk.list(dir.path()).expect("lists");
        assert_eq!(names, ["shard-3.diverged-4294967297"]);
        assert_eq!(find(&names, ShardId(3)), Some(4_294_967_297));
        assert_eq!(find(&names, ShardId(0)), None);
    }
}
