//! Reading a tiered file, whose offsets refer to the local file or to its objects.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use bytes::Bytes;

use super::{claims::Lease, link::unavailable};
use crate::{
    disk::DiskFile,
    error::JournalError,
    id::ShardId,
    log::format::{
        codec::{Reader, put_varint},
        frame::HEADER_BYTES,
    },
};

const OFFSET_BITS: u32 = 40;
pub(super) const INDEX: u64 = 0;
pub(super) const COPIES: u64 = 1;

pub(super) fn stream_of(shard: ShardId) -> u64 {
    2 + u64::from(shard.0)
}

pub(super) fn address(stream: u64, offset: u64) -> u64 {
    (stream + 1) << OFFSET_BITS | offset
}

/// Splits an offset into a stream and an offset in it, or returns `None` if it is local.
pub(crate) fn locate(at: u64) -> Option<(u64, u64)> {
    Some(((at >> OFFSET_BITS).checked_sub(1)?, at % (1 << OFFSET_BITS)))
}

/// Returns the shard in whose stream an offset lies.
pub(crate) fn shard_at(at: u64) -> Option<ShardId> {
    Some(ShardId(locate(at)?.0.checked_sub(stream_of(ShardId(0)))?.try_into().ok()?))
}

/// Fills `buf` from `offset` in a stream. `object` returns one by its number, or `None` to give up.
pub(super) fn copy_out(
    (mut offset, object_bytes): (u64, u64),
    mut buf: &mut [u8],
    mut object: impl FnMut(u64) -> Result<Option<Bytes>, JournalError>,
) -> io::Result<bool> {
    while !buf.is_empty() {
        let Some(object) = object(offset / object_bytes).map_err(io::Error::other)? else {
            return Ok(false);
        };
        let rest = object.get((offset % object_bytes) as usize..).filter(|it| !it.is_empty());
        let rest = rest.ok_or(io::ErrorKind::UnexpectedEof)?;
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        buf = &mut buf[len..];
        offset += len as u64;
    }
    Ok(true)
}

/// The size of a file's objects, and the length of each stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Streams {
    pub object_bytes: u64,
    pub(super) lengths: BTreeMap<u64, u64>,
}

impl Streams {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; HEADER_BYTES];
        put_varint(&mut out, self.object_bytes);
        self.lengths.iter().flat_map(|(a, b)| [*a, *b]).for_each(|n| put_varint(&mut out, n));
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(payload);
        let object_bytes = reader.varint().filter(|it| *it > 0)?;
        let mut lengths = BTreeMap::new();
        while reader.remaining() > 0 {
            let stream = reader.varint().filter(|it| *it <= stream_of(ShardId(u16::MAX)))?;
            lengths
                .insert(stream, reader.varint().filter(|it| (1..1 << OFFSET_BITS).contains(it))?);
        }
        Some(Self { object_bytes, lengths })
    }
}

/// A tiered file, open for reading.
pub(crate) struct Objects {
    pub lease: Arc<Lease>,
    pub path: PathBuf,
    pub local: Arc<dyn DiskFile>,
    pub streams: Streams,
}

impl Objects {
    /// Returns the total size of the objects.
    pub(crate) fn bytes(&self) -> u64 {
        self.streams.lengths.values().sum()
    }

    /// Returns the size that the objects would add to a local file.
    pub(crate) fn bytes_without_copies(&self) -> u64 {
        self.bytes() - self.length(COPIES)
    }

    fn length(&self, stream: u64) -> u64 {
        self.streams.lengths.get(&stream).copied().unwrap_or(0)
    }

    /// Returns the end of the stream in which an offset lies, or `None` if the offset is local.
    pub(crate) fn end_of(&self, at: u64) -> Option<u64> {
        locate(at).map(|(stream, _)| address(stream, self.length(stream)))
    }

    fn download(&self, stream: u64, number: u64) -> Result<Bytes, JournalError> {
        let size = self.streams.object_bytes;
        let expected = size.min(self.length(stream).saturating_sub(number * size));
        let loss = match self.lease.claims.link.download((self.lease.salt, stream, number))? {
            Ok(object) if object.len() as u64 == expected => return Ok(object),
            Ok(_) => "an object has the wrong size".to_owned(),
            Err(loss) => loss,
        };
        Err(match self.lease.is_retired.load(SeqCst) {
            true => unavailable("the events were rewritten during the read"),
            false => JournalError::corrupt(&self.path, address(stream, number * size), loss),
        })
    }

    /// Verifies the first object at or after an offset, bypassing the cache. Returns the offset
    /// after it, or `None` if there is no such object.
    pub(crate) fn verify(&self, at: u64) -> Result<Option<u64>, JournalError> {
        let (first, offset) = locate(at).unwrap_or_default();
        let mut rest = self.streams.lengths.range(first..).map(|(stream, len)| (*stream, *len));
        let Some((stream, _)) = rest.find(|(stream, len)| *stream > first || offset < *len) else {
            return Ok(None);
        };
        let offset = if stream == first { offset } else { 0 };
        let object = self.download(stream, offset / self.streams.object_bytes)?;
        Ok(Some(address(stream, offset + object.len() as u64)))
    }

    fn read(&self, (stream, offset): (u64, u64), buf: &mut [u8], waits: bool) -> io::Result<bool> {
        let link = &self.lease.claims.link;
        copy_out((offset, self.streams.object_bytes), buf, |number| {
            let key = (self.lease.salt, stream, number);
            let cached = link.cached(key);
            if cached.is_some() || !waits {
                return Ok(cached);
            }
            let object = self.download(stream, number)?;
            link.remember(key, object.clone());
            Ok(Some(object))
        })
    }
}

impl DiskFile for Objects {
    fn read_at(&self, at: u64, buf: &mut [u8]) -> io::Result<usize> {
        let Some((stream, offset)) = locate(at) else { return self.local.read_at(at, buf) };
        let len = self.length(stream).saturating_sub(offset).min(buf.len() as u64) as usize;
        self.read((stream, offset), &mut buf[..len], true).map(|_| len)
    }

    fn read_cached_at(&self, at: u64, buf: &mut [u8]) -> io::Result<bool> {
        match locate(at) {
            Some(place) => self.read(place, buf, false),
            None => self.local.read_cached_at(at, buf),
        }
    }

    fn evict(&self, offset: u64, len: u64) {
        self.local.evict(offset, len);
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.local.sync_data()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn len(&self) -> io::Result<u64> {
        self.local.len()
    }
}

/// Decodes a file's streams, and checks that they survive a round trip.
#[cfg(feature = "fuzzing")]
#[must_use]
pub fn fuzz(payload: &[u8]) -> bool {
    let Some(streams) = Streams::decode(payload) else { return false };
    assert_eq!(Streams::decode(&streams.encode()[HEADER_BYTES..]), Some(streams));
    true
}
