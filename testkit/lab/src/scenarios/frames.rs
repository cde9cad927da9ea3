//! Frame offsets in a log file, derived from the frame headers.

use std::path::{Path, PathBuf};

/// Size of a frame header in bytes.
const HEADER: usize = 32;

/// A frame as described by its header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Frame {
    pub(crate) at: usize,
    pub(crate) len: usize,
    pub(crate) flush: usize,
    pub(crate) kind: u8,
}

/// Offsets of the last group commit and the marker that follows it.
pub(crate) struct End {
    pub(crate) path: PathBuf,
    pub(crate) commit: usize,
    pub(crate) mark: usize,
}

impl End {
    pub(crate) fn looks_torn(&self, corrupted: &[(PathBuf, usize)]) -> bool {
        let within = |from: usize, to: usize| {
            corrupted.iter().any(|(path, at)| *path == self.path && (from..to).contains(at))
        };
        within(self.mark, self.mark + HEADER) && within(self.commit, self.mark)
    }
}

pub(crate) fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log" || extension == "sealed")
}

/// Returns the frames of a log file. They start after the 64-byte file header.
pub(crate) fn frames(bytes: &[u8]) -> Vec<Frame> {
    let number = |at: usize| {
        let bytes = bytes.get(at..at + 4).and_then(|bytes| bytes.first_chunk::<4>());
        bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize)
    };
    let mut found = Vec::new();
    let mut at = 64;
    while at + HEADER <= bytes.len() && bytes[at + 12] != 0 {
        let len = HEADER + number(at + 4);
        found.push(Frame { at, len, flush: number(at + 8), kind: bytes[at + 12] });
        at += len;
    }
    found
}
