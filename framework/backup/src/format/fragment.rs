//! What one of several redundant locations stores of an object: a whole copy, or one Reed-Solomon
//! shard.
//!
//! ```text
//! "DURAFRG\n" · format u8 · locations u8 · parity u8 · shard u8 · version u64 · id u64 · size u64
//! · body · checksum u64
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use super::{checksum, names::LAYOUT};

const MAGIC: &[u8; 8] = b"DURAFRG\n";
/// The shard number of a whole copy.
const WHOLE: u8 = u8::MAX;
const HEADER_BYTES: usize = 36;
/// The size of a fragment without its body.
pub(crate) const OVERHEAD_BYTES: usize = HEADER_BYTES + 8;
pub(crate) const MAX_LOCATIONS: usize = 16;

/// The number of locations, and how many of them can be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) locations: usize,
    pub(crate) parity: usize,
}

impl Layout {
    pub(crate) fn is_valid(self) -> bool {
        self.locations <= MAX_LOCATIONS && (1..self.locations).contains(&self.parity)
    }

    /// Returns the number of shards that rebuild an object.
    pub(crate) fn data(self) -> usize {
        self.locations - self.parity
    }

    /// Returns the number of locations that a write must reach. Any two such sets overlap.
    pub(crate) fn quorum(self) -> usize {
        self.data().max(self.locations / 2 + 1)
    }

    /// Returns the number of locations that include one of every quorum.
    pub(crate) fn overlap(self) -> usize {
        self.locations - self.quorum() + 1
    }

    /// Returns the size of an object's shards. The library's output is stable across its versions
    /// only for multiples of 64.
    fn shard_bytes(self, size: u64) -> Option<u64> {
        size.div_ceil(self.data() as u64).max(1).checked_next_multiple_of(64)
    }
}

/// What all fragments of one write have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Write {
    /// 0 for a conditional write. Any other write has a higher version than the one it replaces.
    pub(crate) version: u64,
    /// A random number.
    pub(crate) id: u64,
    pub(crate) size: u64,
    pub(crate) is_sharded: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fragment {
    pub(crate) layout: Layout,
    pub(crate) write: Write,
    /// `None` for a whole copy.
    pub(crate) shard: Option<usize>,
    pub(crate) body: Bytes,
}

/// Why stored bytes are not a fragment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    Damaged,
    NewerFormat(u8),
}

/// Returns a fragment's format. Only the mark of a mirror that is ahead has format 2, so that an
/// earlier release refuses that mirror instead of marking it again.
fn format_of(name: &str, body_bytes: usize) -> u8 {
    if name == LAYOUT && body_bytes > 1 { 2 } else { 1 }
}

impl Fragment {
    pub(crate) fn whole(layout: Layout, version: u64, id: u64, body: Bytes) -> Self {
        let write = Write { version, id, size: body.len() as u64, is_sharded: false };
        Self { layout, write, shard: None, body }
    }

    pub(crate) fn encode(&self, name: &str) -> Bytes {
        let Self { layout, write, shard, body } = self;
        let shard = shard.map_or(WHOLE, |shard| shard as u8);
        let mut stored = Vec::with_capacity(body.len() + OVERHEAD_BYTES);
        stored.extend_from_slice(MAGIC);
        let format = format_of(name, body.len());
        stored.extend([format, layout.locations as u8, layout.parity as u8, shard]);
        for number in [write.version, write.id, write.size] {
            stored.put_u64_le(number);
        }
        stored.extend_from_slice(body);
        stored.extend(checksum(name, &stored));
        stored.into()
    }

    /// Returns the layout of stored bytes, if they are an intact fragment.
    pub(crate) fn layout_of(name: &str, stored: &[u8]) -> Option<Layout> {
        let stored = stored.starts_with(MAGIC).then(|| Bytes::copy_from_slice(stored))?;
        Self::decode(name, &stored).ok().map(|fragment| fragment.layout)
    }

    /// Checks and decodes a fragment without allocating. The body's length must fit the stated
    /// size, which therefore bounds what [`join`] allocates.
    pub(crate) fn decode(name: &str, stored: &Bytes) -> Result<Self, Flaw> {
        let checked = stored.split_last_chunk().filter(|(rest, sum)| checksum(name, rest) == **sum);
        let known = format_of(name, stored.len().saturating_sub(OVERHEAD_BYTES));
        let mut rest = match checked.and_then(|(rest, _)| rest.strip_prefix(MAGIC)) {
            Some([format, rest @ ..]) if *format == known && stored.len() >= OVERHEAD_BYTES => rest,
            Some([format, ..]) if *format > known => return Err(Flaw::NewerFormat(*format)),
            _ => return Err(Flaw::Damaged),
        };
        let layout = Layout { locations: rest.get_u8().into(), parity: rest.get_u8().into() };
        let shard = Some(rest.get_u8()).filter(|shard| *shard != WHOLE).map(usize::from);
        let write = Write {
            version: rest.get_u64_le(),
            id: rest.get_u64_le(),
            size: rest.get_u64_le(),
            is_sharded: shard.is_some(),
        };
        let expected = match shard {
            _ if !layout.is_valid() => None,
            Some(shard) => layout.shard_bytes(write.size).filter(|_| shard < layout.locations),
            None => Some(write.size),
        };
        if expected != Some(rest.len() as u64) {
            return Err(Flaw::Damaged);
        }
        Ok(Self { layout, write, shard, body: stored.slice(HEADER_BYTES..stored.len() - 8) })
    }
}

/// Returns what each location stores of an object.
pub(crate) fn split(
    name: &str,
    layout: Layout,
    write: Write,
    contents: Bytes,
) -> Result<Vec<Bytes>, reed_solomon_simd::Error> {
    let Some(size) = layout.shard_bytes(write.size).filter(|_| write.is_sharded) else {
        let copy = Fragment { layout, write, shard: None, body: contents };
        return Ok(vec![copy.encode(name); layout.locations]);
    };
    let size = size as usize;
    let mut padded = Vec::from(contents);
    padded.resize(size * layout.data(), 0);
    let parity = reed_solomon_simd::encode(layout.data(), layout.parity, padded.chunks(size))?;
    let padded = Bytes::from(padded);
    let data = padded.chunks(size).map(|chunk| padded.slice_ref(chunk));
    let bodies = data.chain(parity.into_iter().map(Bytes::from)).enumerate();
    let encode = |(shard, body)| Fragment { layout, write, shard: Some(shard), body }.encode(name);
    Ok(bodies.map(encode).collect())
}

/// Rebuilds an object from its shards, which are given by number.
pub(crate) fn join(
    layout: Layout,
    size: u64,
    mut data: BTreeMap<usize, Bytes>,
) -> Result<Bytes, reed_solomon_simd::Error> {
    let parity = data.split_off(&layout.data());
    if data.len() < layout.data() {
        let known = data.iter().map(|(shard, body)| (*shard, body));
        let parity = parity.iter().map(|(shard, body)| (shard - layout.data(), body));
        let rebuilt = reed_solomon_simd::decode(layout.data(), layout.parity, known, parity)?;
        data.extend(rebuilt.into_iter().map(|(shard, body)| (shard, body.into())));
    }
    let mut contents = Vec::from_iter(data.values().map(|body| &body[..])).concat();
    contents.truncate(size as usize);
    Ok(contents.into())
}

/// Decodes arbitrary bytes as a fragment, also behind a valid checksum, and panics if a property is
/// broken.
pub fn fuzz(input: &[u8]) {
    let mut framed = [MAGIC, input].concat();
    framed.extend(checksum("a", &framed));
    for stored in [Bytes::copy_from_slice(input), framed.into()] {
        let Ok(fragment) = Fragment::decode("a", &stored) else { continue };
        assert!(fragment.write.size <= (stored.len() * MAX_LOCATIONS) as u64, "the size is free");
        assert_eq!(fragment.encode("a"), stored);
        assert!(Fragment::decode("b", &stored).is_err(), "the name is not checked");
    }
}
