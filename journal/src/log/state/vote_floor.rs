//! Vote floors: empty files whose names record how far a group's log had got when this node dropped
//! its copy.
//!
//! A former member with an outdated log may still count this node as a voter. The dropped log
//! would have made this node reject that candidate, and the floor does so in its place.

use std::{io, path::Path};

use crate::{disk::Disk, id::ShardId, log::format::entry::LogId};

fn prefix(shard: ShardId) -> String {
    format!("shard-{}.floor-", shard.0)
}

fn parse(name: &str, shard: ShardId) -> Option<LogId> {
    let (term, index) = name.strip_prefix(&prefix(shard))?.split_once('-')?;
    Some(LogId { term: term.parse().ok()?, index: index.parse().ok()? })
}

/// Returns a group's floor according to a directory listing.
pub(crate) fn find(names: &[String], shard: ShardId) -> Option<LogId> {
    names.iter().filter_map(|name| parse(name, shard)).max()
}

/// Durably raises a group's floor.
pub(crate) fn raise(disk: &dyn Disk, dir: &Path, shard: ShardId, floor: LogId) -> io::Result<()> {
    match disk.create(&dir.join(format!("{}{}-{}", prefix(shard), floor.term, floor.index))) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => disk.sync_dir(dir)?,
    }
    let is_lower = |name: &&String| parse(name, shard).is_some_and(|other| other < floor);
    disk.list(dir)?.iter().filter(is_lower).try_for_each(|name| disk.remove(&dir.join(name)))
}
