//! Log files whose frames are arbitrary bytes, and the names of files.

use crate::log::{
    format::{
        frame::{bound_crc, claimed},
        layout::{
            FILE_HEADER_BYTES, FileHeader, FileKind, FileName, parse_name, sealed_name,
            segment_name,
        },
    },
    segment::tier::record::parse_claim,
};

/// The number of shards in the log.
pub const SHARDS: u16 = 2;
const LOG_ID: u64 = 7;

/// The files of a log directory, as pairs of name and contents.
pub type Files = Vec<(String, Vec<u8>)>;

/// Builds a log with one segment whose frames are `data`, padded with zeros like a segment that is
/// not full.
///
/// Each checksum in `data` is XORed with the correct one, so zero means valid. This lets a fuzzer
/// both pass and corrupt checksums.
#[must_use]
pub fn segment(data: &[u8]) -> Files {
    let mut file = file(FileKind::Segment, 0, data);
    file.resize(file.len().max(16 << 10), 0);
    vec![meta(), (segment_name(1), file)]
}

/// Like [`segment`], but builds a sealed file.
#[must_use]
pub fn sealed(data: &[u8]) -> Files {
    vec![meta(), (sealed_name(1, 1, 1), file(FileKind::Sealed, 1, data))]
}

/// Parses the name of a log file or of a claim on tiered objects. Returns whether it is either.
#[must_use]
pub fn file_name(data: &[u8]) -> bool {
    let name = String::from_utf8_lossy(data);
    let written = match parse_name(&name) {
        FileName::Segment(id) => segment_name(id),
        FileName::Sealed { first, last, generation } => sealed_name(first, last, generation),
        FileName::Temporary | FileName::Other => return parse_claim(&name).is_some(),
    };
    assert_eq!(parse_name(&written), parse_name(&name));
    true
}

fn header(kind: FileKind, (first, last): (u64, u64), generation: u32) -> FileHeader {
    FileHeader { kind, first, last, generation, salt: 3, log_id: LOG_ID }
}

fn meta() -> (String, Vec<u8>) {
    ("META".into(), header(FileKind::Meta, (SHARDS.into(), 0), 0).to_bytes().into())
}

fn file(kind: FileKind, generation: u32, data: &[u8]) -> Vec<u8> {
    let header = header(kind, (1, 1), generation);
    let mut file = [&header.to_bytes()[..], data].concat();
    let mut at = FILE_HEADER_BYTES as usize;
    while let Some(frame) = file.get_mut(at..)
        && let Some(frame_bytes) = claimed(frame).map(|header| header.frame_bytes())
        && let Some(frame) = frame.get_mut(..frame_bytes)
    {
        let crc = bound_crc(header.salt, at as u64, &frame[4..]).to_le_bytes();
        frame.iter_mut().zip(crc).for_each(|(byte, crc)| *byte ^= crc);
        at += frame_bytes;
    }
    file
}
