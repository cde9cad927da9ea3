//! The file in which a member without a replica of shard 0 stores its mirror.

use std::{io, path::Path};

use duractor_journal::{Seq, Term, disk::Disk};
use serde::{Deserialize, Serialize};

use super::files::{if_found, parse_format, read_up_to, write_atomically};
use crate::cluster::model::mirror::MirroredEvent;

const FILE: &str = "mirror";
const FORMAT: u32 = 1;

/// A copy of the [mirrored streams](crate::cluster::model::mirror::streams).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorFile {
    format: u32,
    pub(crate) cluster_id: u64,
    /// The term of shard 0 when the copy was made.
    pub(crate) term: Term,
    pub(crate) streams: Vec<Vec<MirroredEvent>>,
}

impl MirrorFile {
    pub(crate) fn new(cluster_id: u64) -> Self {
        Self { format: FORMAT, cluster_id, term: Term(0), streams: Vec::new() }
    }

    /// Reads the file in a data directory. A damaged one is ignored, and is then fetched again.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Option<Self> {
        let path = dir.join(FILE);
        let bytes = read_up_to(disk, &path, u64::MAX).map_err(|error| error.to_string());
        let read = bytes.and_then(|bytes| bytes.as_deref().map(parse).transpose());
        let warn = |reason: &String| {
            tracing::warn!(path = %path.display(), reason, "cannot read the mirror of shard 0");
        };
        read.inspect_err(warn).ok().flatten()
    }

    /// Writes the file atomically and durably.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        write_atomically(disk, dir, FILE, &serde_json::to_string(self)?)
    }

    pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        if_found(disk.remove(&dir.join(FILE)))?;
        disk.sync_dir(dir)
    }

    /// Returns the last event of each stream.
    pub(crate) fn heads(&self) -> Vec<Seq> {
        self.streams.iter().map(|events| events.last().map_or(Seq::ZERO, |it| it.seq)).collect()
    }
}

fn parse(bytes: &[u8]) -> Result<MirrorFile, String> {
    parse_format(bytes, FORMAT)
}

#[cfg(test)]
mod tests {
    use super::{super::files::verified, *};

    /// The file was written by the commit "Bound the replicas of shard 0".
    #[test]
    fn format_1_is_read_and_damage_is_detected() {
        let stored = include_bytes!("mirror-1.txt");
        let read = parse(stored).unwrap();
        assert!(read.heads()[0] > Seq(7) && read.heads().len() == 4);
        assert_eq!(serde_json::to_string(&read).unwrap(), verified(stored).unwrap());
        assert!(parse(&stored[1..]).is_err());
    }
}
