//! The local file `TIER`.
//!
//! ```text
//! version (2)  url  directory  count  (process  newest claim)*  (salt  replaced at)*  crc32c
//! version (1)  url  (process  newest claim)*  crc32c                  the numbers are varints
//! ```

use std::{io, path::Path};

use crate::{
    disk::Disk,
    log::format::{
        codec::{Reader, put_bytes, put_varint},
        layout::read_small,
    },
};

pub(super) const FILE: &str = "TIER";
const VERSION: u8 = 2;

/// The contents of the file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub url: String,
    /// The [identity](Disk::identity) of the directory in which it was written, combined with that
    /// of its [volume](Disk::volume). Only a log without the file `ORIGIN` compares it.
    /// Version 1 has none, and neither has a directory with claims that may be another one's.
    pub directory: Option<u64>,
    /// Each process that ran in that directory or its original, with the number of its newest claim.
    pub claims: Vec<(u64, u64)>,
    /// The salt of each replaced file whose objects are kept, with the time of its replacement.
    pub kept: Vec<(u64, u64)>,
}

/// Returns the process and the number in the name of a claim.
pub(crate) fn parse_claim(name: &str) -> Option<(u64, u64)> {
    let (process, number) = name.rsplit_once('/')?.1.split_once('-')?;
    // A directory store may list an unfinished write as `NAME#N`.
    Some((u64::from_str_radix(process, 16).ok()?, number.split('#').next()?.parse().ok()?))
}

impl Record {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_bytes(&mut out, self.url.as_bytes());
        let pairs = self.claims.iter().chain(&self.kept).flat_map(|it| [it.0, it.1]);
        let numbers = [self.directory.unwrap_or(0), self.claims.len() as u64].into_iter();
        numbers.chain(pairs).for_each(|n| put_varint(&mut out, n));
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk()?;
        (crc32c::crc32c(body).to_le_bytes() == *crc).then(|| Self::decode_body(body))?
    }

    fn decode_body(body: &[u8]) -> Option<Self> {
        let (&version, body) = body.split_first()?;
        let mut reader = Reader::new(body);
        let url = reader.text()?.to_owned();
        let (directory, count) = match version {
            1 => (None, None),
            VERSION => (Some(reader.varint()?), Some(usize::try_from(reader.varint()?).ok()?)),
            _ => return None,
        };
        let mut claims = Vec::new();
        while reader.remaining() > 0 {
            claims.push((reader.varint()?, reader.varint()?));
        }
        let count = count.unwrap_or(claims.len());
        let kept = (count <= claims.len()).then(|| claims.split_off(count))?;
        Some(Self { url, directory, claims, kept })
    }

    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        let bytes = read_small(disk, &dir.join(FILE))?;
        Self::decode(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Returns whether a claim was published by one of those processes.
    pub(super) fn has(&self, claim: &str) -> bool {
        parse_claim(claim)
            .is_some_and(|(of, n)| self.claims.iter().any(|it| it.0 == of && n <= it.1))
    }
}

/// Decodes the file without its checksum, and checks that the result survives a round trip.
#[cfg(feature = "fuzzing")]
#[must_use]
pub fn fuzz(body: &[u8]) -> bool {
    let Some(mut record) = Record::decode_body(body) else { return false };
    record.directory.get_or_insert(0);
    assert_eq!(Record::decode(&record.encode()), Some(record));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are on users' disks. Never change the expected values.
    #[test]
    fn record_matches_golden_bytes() {
        let first = Record { url: "s3://b".into(), claims: vec![(0x1f, 300)], ..Record::default() };
        assert!(first.has("a/claims/1f-300") && !first.has("a/claims/1f-301"));
        let golden = b"\x01\x06s3://b\x1f\xac\x02\x42\xc4\xed\xeb";
        assert_eq!(Record::decode(golden).as_ref(), Some(&first));

        let second = Record { directory: Some(9), kept: vec![(7, 5)], ..first };
        let golden = b"\x02\x06s3://b\x09\x01\x1f\xac\x02\x07\x05\x89\xbd\xf0\x30";
        assert_eq!(second.encode(), golden);
        assert!((0..golden.len()).all(|len| Record::decode(&golden[..len]).is_none()));
        assert_eq!(Record::decode(golden), Some(second));
    }
}
