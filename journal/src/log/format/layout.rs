//! The files of a log directory: their names and headers.
//!
//! ```text
//! LOCK                          held by the process that has the log open
//! META                          format version, log id, number of shards
//! SPLITS-13                     the shard map with 13 shards (see `splits`); only after a split
//! SCRUB                         how far the scrub has got (see `progress`); optional
//! TIER                          the location of tiered history (see `tier`); optional
//! PEERS                         the framework's counters, by which it detects an old copy
//! BACKUP                        the identity of the directory that is backed up; optional
//! WITNESS                       the framework's claim to continue without its second node
//! 0000000000000007.log          segment 7: frames in write order
//! 0000000000000001-0000000000000006.g2.sealed
//!                               segments 1 to 6 merged: frames sorted by entity, then an index
//!                               (see `sealed`); generation g2 replaces g1
//! shard-3.recovering            empty; shard 3 may have lost writes (see `recovery_flag`)
//! shard-3.floor-7-1234          empty; shard 3 was dropped at this entry (see `vote_floor`)
//! shard-3.diverged-4294967297   empty; shard 3 has refused this leader (see `divergence_flag`)
//! *.tmp                         under construction; removed when the log is opened
//! ```
//! Every file starts with a 64-byte header:
//! ```text
//!  0         8         12    16     24     32       36    40     48        60    64
//!  | magic   | version | kind| first| last | gener. | enc.| salt | log id  |  0  | crc |
//! ```
//! An unencrypted, uncompressed file has version 2, a tiered file version 4, and any other version
//! 3. `META` has version 3, to which version 2 is raised when the log is opened for writing.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    disk::{Disk, DiskFile},
    error::JournalError,
    id::MAX_SHARDS,
    log::format::frame::{HEADER_BYTES, bound_crc},
};

/// Size of the file header, which precedes the first frame.
pub(crate) const FILE_HEADER_BYTES: u64 = 64;
/// Space reserved at the end of a segment for a marker and the end frame.
pub(crate) const RESERVED_BYTES: u64 = 2 * HEADER_BYTES as u64;
/// Bytes written to a new file between fsyncs. This is limited because a concurrent group commit
/// waits for everything that was submitted to the disk before it.
pub(crate) const SYNC_BYTES: u64 = 1 << 20;
/// The newest format version.
pub(crate) const FORMAT_VERSION: u32 = 4;
/// The first released format version. It and all later ones are read.
const OLDEST_VERSION: u32 = 2;
/// The version of `META`. The first release, which would misread much of today's data, rejects it.
const META_VERSION: u32 = 3;
const MAGIC: &[u8; 8] = b"DURALOG\n";

/// The type of a log file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Meta = 0,
    Segment = 1,
    Sealed = 2,
    /// A sealed file whose events are in object storage.
    Tiered = 3,
}

impl FileKind {
    pub(crate) fn sealed(is_tiered: bool) -> Self {
        if is_tiered { Self::Tiered } else { Self::Sealed }
    }

    pub(crate) fn is_sealed(self) -> bool {
        matches!(self, Self::Sealed | Self::Tiered)
    }
}

/// How a file's frames are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Plain = 0,
    /// A sealed file in compressed blocks.
    Packed = 1,
    /// A segment with encrypted frames, or a sealed file in encrypted blocks.
    Encrypted = 2,
}

/// The header at the start of every file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub kind: FileKind,
    /// The first and last segment whose frames the file holds. In `META`, these are the number of
    /// shards and 0.
    pub first: u64,
    pub last: u64,
    /// Number of times these segments have been rewritten.
    pub generation: u32,
    /// A random value that seeds all checksums in the file.
    pub salt: u64,
    /// A random id shared by all files of a log.
    pub log_id: u64,
}

impl FileHeader {
    pub(crate) fn to_bytes(self) -> [u8; FILE_HEADER_BYTES as usize] {
        self.to_bytes_as(Encoding::Plain)
    }

    pub(crate) fn to_bytes_as(self, encoding: Encoding) -> [u8; FILE_HEADER_BYTES as usize] {
        let version = match (self.kind, encoding) {
            (FileKind::Meta, _) => META_VERSION,
            (FileKind::Tiered, _) => FORMAT_VERSION,
            (_, Encoding::Plain) => OLDEST_VERSION,
            _ => 3,
        };
        let mut bytes = [0; FILE_HEADER_BYTES as usize];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&version.to_le_bytes());
        bytes[12..16].copy_from_slice(&(self.kind as u32).to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.last.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.generation.to_le_bytes());
        bytes[36..40].copy_from_slice(&(encoding as u32).to_le_bytes());
        bytes[40..48].copy_from_slice(&self.salt.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.log_id.to_le_bytes());
        let crc = bound_crc(0, 0, &bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads and validates a file's header.
    pub(crate) fn read(path: &Path, file: &dyn DiskFile) -> Result<FileHeader, JournalError> {
        Self::read_encoded(path, file).map(|(header, _)| header)
    }

    /// Like [`read`](Self::read), but also returns the file's encoding.
    pub(crate) fn read_encoded(
        path: &Path,
        file: &dyn DiskFile,
    ) -> Result<(FileHeader, Encoding), JournalError> {
        let mut bytes = [0; FILE_HEADER_BYTES as usize];
        let read = file.read_at(0, &mut bytes).map_err(|e| JournalError::read(path, &e))?;
        let corrupt = |what: &str| JournalError::corrupt(path, 0, what);
        if read < bytes.len() {
            return Err(corrupt("the file's header is truncated"));
        }
        let u32_at =
            |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap_or_default());
        let u64_at =
            |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap_or_default());
        if &bytes[..8] != MAGIC || u32_at(60) != bound_crc(0, 0, &bytes[..60]) {
            return Err(corrupt("the file's header failed verification"));
        }
        if !(OLDEST_VERSION..=FORMAT_VERSION).contains(&u32_at(8)) {
            return Err(JournalError::Incompatible {
                path: path.to_owned(),
                reason: format!(
                    "it has format version {}, but this program reads versions {OLDEST_VERSION} \
                     to {FORMAT_VERSION}",
                    u32_at(8)
                ),
            });
        }
        let kind = match u32_at(12) {
            0 => FileKind::Meta,
            1 => FileKind::Segment,
            2 => FileKind::Sealed,
            3 => FileKind::Tiered,
            _ => return Err(corrupt("the file's kind is unknown")),
        };
        let encoding = match (u32_at(36), kind) {
            (0, _) => Encoding::Plain,
            (1, FileKind::Sealed | FileKind::Tiered) => Encoding::Packed,
            (2, FileKind::Segment | FileKind::Sealed | FileKind::Tiered) => Encoding::Encrypted,
            _ => return Err(corrupt("the file's encoding is unknown")),
        };
        let header = FileHeader {
            kind,
            first: u64_at(16),
            last: u64_at(24),
            generation: u32_at(32),
            salt: u64_at(40),
            log_id: u64_at(48),
        };
        Ok((header, encoding))
    }
}

/// Returns the file name of a segment.
pub(crate) fn segment_name(id: u64) -> String {
    format!("{id:016}.log")
}

/// Returns the file name of a sealed file.
pub(crate) fn sealed_name(first: u64, last: u64, generation: u32) -> String {
    format!("{first:016}-{last:016}.g{generation}.sealed")
}

/// A file's type according to its name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FileName {
    Segment(u64),
    Sealed { first: u64, last: u64, generation: u32 },
    Temporary,
    Other,
}

/// Parses a file name.
pub(crate) fn parse_name(name: &str) -> FileName {
    if name.ends_with(".tmp") {
        return FileName::Temporary;
    }
    if let Some(id) = name.strip_suffix(".log").and_then(|n| n.parse().ok()) {
        return FileName::Segment(id);
    }
    let parts = || {
        let (range, generation) = name.strip_suffix(".sealed")?.split_once(".g")?;
        let (first, last) = range.split_once('-')?;
        Some((first.parse().ok()?, last.parse().ok()?, generation.parse().ok()?))
    };
    match parts() {
        Some((first, last, generation)) => FileName::Sealed { first, last, generation },
        None => FileName::Other,
    }
}

/// Reads a file of at most a megabyte.
pub(crate) fn read_small(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let mut bytes = vec![0; file.len()?.min(1 << 20) as usize];
    file.read_exact_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Creates a file atomically: `fill` writes it under a temporary name, and it is then renamed.
/// After a crash, the file is either complete or absent.
pub(crate) fn create_atomically<T>(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    fill: impl FnOnce(&dyn DiskFile) -> io::Result<T>,
) -> io::Result<(std::sync::Arc<dyn DiskFile>, T)> {
    let temporary = dir.join(format!("{name}.tmp"));
    match disk.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.create(&temporary)?;
    let filled = fill(&*file).and_then(|filled| {
        file.sync_data()?;
        disk.rename(&temporary, &dir.join(name))?;
        if let Err(error) = disk.sync_dir(dir) {
            // The caller continues without this file, so it must not reappear. The next successful
            // directory sync makes the removal durable.
            disk.remove(&dir.join(name))?;
            return Err(error);
        }
        Ok(filled)
    });
    // Best effort: free the space immediately in case the disk is full.
    let filled = filled.inspect_err(|_| drop(disk.remove(&temporary)))?;
    Ok((file, filled))
}

/// The contents of `META`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    pub log_id: u64,
    pub shards: u16,
}

impl Meta {
    /// Returns the path of `META`.
    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join("META")
    }

    /// Reads `META`, or creates it from `new`. If the log's id is `known`, the file must exist and
    /// match.
    pub(crate) fn open_or_create(
        disk: &dyn Disk,
        dir: &Path,
        new: Meta,
        known: Option<u64>,
    ) -> Result<Meta, JournalError> {
        let path = Meta::path(dir);
        let corrupt = |what| Err(JournalError::corrupt(&path, 0, what));
        match (Meta::read(disk, dir)?, known) {
            (Some(meta), Some(known)) if meta.log_id != known => {
                corrupt("the directory contains a different log than expected")
            }
            (Some(meta), _) => Ok(meta),
            (None, Some(_)) => corrupt("the expected log is missing"),
            (None, None) => {
                Meta::create(disk, dir, new).map_err(|e| JournalError::io("creating", path, &e))
            }
        }
    }

    /// Reads `META`, or returns `None` if it does not exist.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Meta>, JournalError> {
        let path = Meta::path(dir);
        let header = match disk.open(&path) {
            Ok(file) => FileHeader::read(&path, &*file)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(JournalError::io("opening", path, &error)),
        };
        let shards = u16::try_from(header.first).unwrap_or(0);
        if header.kind != FileKind::Meta || shards == 0 || shards > MAX_SHARDS {
            return Err(JournalError::corrupt(path, 0, "META has invalid contents"));
        }
        Ok(Some(Meta { log_id: header.log_id, shards }))
    }

    /// Writes `META`, replacing any existing file.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, new: Meta) -> io::Result<Meta> {
        create_atomically(disk, dir, "META", |file| file.write_at(0, &new.header().to_bytes()))?;
        Ok(new)
    }

    fn header(self) -> FileHeader {
        FileHeader {
            kind: FileKind::Meta,
            first: u64::from(self.shards),
            last: 0,
            generation: 0,
            salt: 0,
            log_id: self.log_id,
        }
    }

    /// Raises the version of `META`, which must have been verified, if the file has an older one.
    pub(crate) fn upgrade(self, disk: &dyn Disk, dir: &Path) -> Result<(), JournalError> {
        let (path, bytes) = (Meta::path(dir), self.header().to_bytes());
        let upgrade = || {
            if read_small(disk, &path)? == bytes {
                return Ok(());
            }
            let write = |file: std::sync::Arc<dyn DiskFile>| {
                file.write_at(0, &bytes)?;
                file.sync_data()
            };
            let temporary = dir.join("META.tmp");
            match disk.create(&temporary).and_then(write) {
                Ok(()) => disk.rename(&temporary, &path).and_then(|()| disk.sync_dir(dir)),
                // A log must open on a full disk. The header lies within one sector.
                Err(_) => disk.open(&path).and_then(write),
            }
        };
        upgrade().map_err(|error| JournalError::io("updating", &path, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        assert_eq!(parse_name(&segment_name(7)), FileName::Segment(7));
        assert_eq!(
            parse_name(&sealed_name(1, 6, 2)),
            FileName::Sealed { first: 1, last: 6, generation: 2 }
        );
        assert_eq!(parse_name("0000000000000007.log.tmp"), FileName::Temporary);
        assert_eq!(parse_name("META"), FileName::Other);
        assert_eq!(parse_name("x-y.g1.sealed"), FileName::Other);
    }
}
