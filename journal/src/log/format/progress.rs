//! The file `SCRUB`, which records how far the scrub has got, so that a restart does not start the
//! pass again.
//!
//! ```text
//! file = crc32c (4 bytes, little-endian, of the body) length body
//! body = version log_id completed_ms next
//! next = 0 | 1 last segment salt offset | 2 shard cursor  a new pass; in a file; in a shard
//! ```
//! Numbers are LEB128 varints. The file is overwritten in place and never synced, and any bytes
//! after the body are ignored. If it is missing or invalid, a new pass starts.

use bytes::Bytes;

use super::codec::{Reader, put_bytes, put_varint};
use crate::id::{ShardId, Timestamp};

/// The file's name in the log's directory.
pub(crate) const PROGRESS_FILE: &str = "SCRUB";
const VERSION: u8 = 1;

/// The progress of the scrub.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// When the last pass was completed.
    pub completed: Option<Timestamp>,
    pub next: Step,
}

/// The next step of the scrub.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Step {
    /// Start a new pass.
    #[default]
    Begin,
    /// Verify the file that holds a segment.
    Verify(FilePlace),
    /// Compare a shard with its other replicas, from a cursor.
    Compare(ShardId, Bytes),
}

/// A place in the log's files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FilePlace {
    /// The last segment of this pass, which would otherwise never end on a busy node.
    pub last: u64,
    pub segment: u64,
    /// The salt of the file to which `offset` applies. The segment may be in another file by now.
    pub salt: u64,
    pub offset: u64,
}

impl Progress {
    pub(crate) fn encode(&self, log_id: u64) -> Vec<u8> {
        let mut body = vec![VERSION];
        put_varint(&mut body, log_id);
        put_varint(&mut body, self.completed.map_or(0, |at| at.0));
        match &self.next {
            Step::Begin => body.push(0),
            Step::Verify(FilePlace { last, segment, salt, offset }) => {
                body.push(1);
                [last, segment, salt, offset].into_iter().for_each(|n| put_varint(&mut body, *n));
            }
            Step::Compare(shard, cursor) => {
                body.push(2);
                put_varint(&mut body, shard.0.into());
                put_bytes(&mut body, cursor);
            }
        }
        let mut file = crc32c::crc32c(&body).to_le_bytes().to_vec();
        put_bytes(&mut file, &body);
        file
    }

    /// Returns `None` if the file is invalid or belongs to another log.
    pub(crate) fn decode(file: &[u8], log_id: u64) -> Option<Progress> {
        let (crc, rest) = file.split_first_chunk()?;
        let body = Reader::new(rest).bytes()?;
        let mut reader = Reader::new(body);
        let is_intact = u32::from_le_bytes(*crc) == crc32c::crc32c(body);
        if !is_intact || reader.byte()? != VERSION || reader.varint()? != log_id {
            return None;
        }
        let completed = Some(Timestamp(reader.varint()?)).filter(|at| at.0 > 0);
        let next = match reader.byte()? {
            0 => Step::Begin,
            1 => Step::Verify(FilePlace {
                last: reader.varint()?,
                segment: reader.varint()?,
                salt: reader.varint()?,
                offset: reader.varint()?,
            }),
            2 => {
                let shard = ShardId(u16::try_from(reader.varint()?).ok()?);
                Step::Compare(shard, Bytes::copy_from_slice(reader.bytes()?))
            }
            _ => return None,
        };
        Some(Progress { completed, next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are on users' disks. Never change the expected values.
    #[test]
    fn progress_matches_golden_bytes_and_detects_damage() {
        let place = FilePlace { last: 6, segment: 3, salt: 4, offset: 300 };
        let cases: [(Step, &[u8]); 3] = [
            (Step::Begin, &[217, 222, 100, 111, 4, 1, 7, 9, 0]),
            (Step::Verify(place), &[206, 134, 234, 166, 9, 1, 7, 9, 1, 6, 3, 4, 172, 2]),
            (
                Step::Compare(ShardId(5), Bytes::from_static(&[0])),
                &[167, 83, 88, 63, 7, 1, 7, 9, 2, 5, 1, 0],
            ),
        ];
        for (next, golden) in cases {
            let progress = Progress { completed: Some(Timestamp(9)), next };
            assert_eq!(progress.encode(7), golden);
            assert_eq!(Progress::decode(&[golden, b"older"].concat(), 7), Some(progress));
            assert_eq!(Progress::decode(golden, 8), None, "another log");
            for bit in 0..golden.len() * 8 {
                let mut flipped = golden.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(Progress::decode(&flipped, 7), None, "bit {bit}");
                assert_eq!(Progress::decode(&golden[..bit / 8], 7), None, "truncated");
            }
        }
    }
}
