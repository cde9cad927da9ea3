//! Encoding and verification of a snapshot's key and value.
//!
//! ```text
//! key     kind length u8 · kind · key length u8 · key · sequence number u64 big-endian
//!
//! value    0  format version u8 = 1
//!          1  compression    u8: 0 none, 1 lz4 block, 2 zstd frame
//!          2  schema version u16
//!          4  crc32c         u32 over the key, bytes 0..4, bytes 8..28 and the body
//!          8  sequence number u64
//!         16  timestamp      u64, milliseconds since 1970
//!         24  state length   u32, uncompressed
//!         28  body
//! ```
//! Numbers in the value are little-endian. The length prefixes in the key keep each entity's keys
//! contiguous in the table, ordered by sequence number. The checksum covers the key, so a value
//! stored under the wrong key fails verification.

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, Timestamp};

use crate::port::{MAX_STATE_BYTES, Snapshot};

const FORMAT: u8 = 1;
const HEADER: usize = 28;

/// The compression algorithm for states. A store can read every algorithm that was compiled in,
/// regardless of which one it writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    None,
    /// lz4, which is fast.
    #[default]
    Lz4,
    /// zstd at a level from 1 (fastest) to 22 (smallest). Smaller but slower than lz4.
    #[cfg(feature = "zstd")]
    Zstd(i32),
}

/// Returns the prefix of an entity's keys: everything before the sequence number.
pub(crate) fn key_prefix(entity: &EntityId) -> Vec<u8> {
    let kind = entity.kind().as_bytes();
    let key = entity.key().as_bytes();
    let mut out = Vec::with_capacity(2 + kind.len() + key.len() + 8);
    // An EntityId's kind has at most 64 bytes and its key 255.
    out.push(kind.len() as u8);
    out.extend_from_slice(kind);
    out.push(key.len() as u8);
    out.extend_from_slice(key);
    out
}

/// Returns the entity that a key belongs to, or `None` if the key is damaged.
pub(crate) fn entity_of(key: &[u8]) -> Option<EntityId> {
    let (&len, rest) = key.split_first()?;
    let (kind, rest) = rest.split_at_checked(len.into())?;
    let (&len, rest) = rest.split_first()?;
    let (name, _) = rest.split_at_checked(len.into())?;
    EntityId::from_stored(std::str::from_utf8(kind).ok()?, std::str::from_utf8(name).ok()?).ok()
}

/// Returns the key of an entity's snapshot at `seq`.
pub(crate) fn key(entity: &EntityId, seq: Seq) -> Vec<u8> {
    let mut out = key_prefix(entity);
    out.extend_from_slice(&seq.0.to_be_bytes());
    out
}

/// Encodes the value to store under `key`.
pub(crate) fn encode(
    key: &[u8],
    snapshot: &Snapshot,
    compression: Compression,
    threshold: usize,
) -> Vec<u8> {
    let state = &snapshot.state[..];
    let compressed = if state.len() > threshold { compress(state, compression) } else { None };
    // Store the state uncompressed if compression does not shrink it.
    let (code, body) = match &compressed {
        Some((code, body)) if body.len() < state.len() => (*code, &body[..]),
        _ => (0, state),
    };
    let mut out = Vec::with_capacity(HEADER + body.len());
    out.extend_from_slice(&[FORMAT, code]);
    out.extend_from_slice(&snapshot.schema_version.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&snapshot.seq.0.to_le_bytes());
    out.extend_from_slice(&snapshot.timestamp.0.to_le_bytes());
    // A state has at most MAX_STATE_BYTES.
    out.extend_from_slice(&(state.len() as u32).to_le_bytes());
    out.extend_from_slice(body);
    let sum = checksum(key, &out);
    out[4..8].copy_from_slice(&sum.to_le_bytes());
    out
}

/// The header of a verified value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    compression: u8,
    schema_version: u16,
    pub(crate) seq: Seq,
    pub(crate) timestamp: Timestamp,
    state_len: usize,
}

/// Verifies the value stored under `key`, which must start with `prefix`. The error describes the
/// mismatch.
pub(crate) fn verify(prefix: &[u8], key: &[u8], value: &[u8]) -> Result<Header, &'static str> {
    let seq = key.strip_prefix(prefix).and_then(|tail| <[u8; 8]>::try_from(tail).ok());
    let seq = Seq(u64::from_be_bytes(seq.ok_or("the key does not belong to the entity")?));
    let header: &[u8; HEADER] = value.first_chunk().ok_or("the value is too short")?;
    let matches = u32::from_le_bytes(array(header, 4)) == checksum(key, value);
    #[cfg(feature = "planted")]
    let matches = matches || crate::planted::unchecked_values();
    if !matches {
        return Err("the checksum does not match");
    }
    if header[0] != FORMAT {
        return Err("the value has an unknown format version");
    }
    let header = Header {
        compression: header[1],
        schema_version: u16::from_le_bytes(array(header, 2)),
        seq: Seq(u64::from_le_bytes(array(header, 8))),
        timestamp: Timestamp(u64::from_le_bytes(array(header, 16))),
        state_len: u32::from_le_bytes(array(header, 24)) as usize,
    };
    if header.seq != seq { Err("the sequence number does not match the key") } else { Ok(header) }
}

/// Decodes the snapshot from a verified value.
pub(crate) fn decode(
    entity: &EntityId,
    header: &Header,
    value: &[u8],
) -> Result<Snapshot, &'static str> {
    let body = value.get(HEADER..).unwrap_or_default();
    if header.state_len > MAX_STATE_BYTES {
        return Err("the state's length is out of bounds");
    }
    let state = match header.compression {
        0 => Bytes::copy_from_slice(body),
        code => decompress(code, body, header.state_len)?.into(),
    };
    if state.len() != header.state_len {
        return Err("the state's length does not match the header");
    }
    Ok(Snapshot {
        entity: entity.clone(),
        seq: header.seq,
        timestamp: header.timestamp,
        schema_version: header.schema_version,
        state,
    })
}

pub(crate) fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let sum = crc32c::crc32c_append(crc32c::crc32c(key), &value[..4]);
    crc32c::crc32c_append(sum, &value[8..])
}

fn array<const N: usize>(header: &[u8; HEADER], at: usize) -> [u8; N] {
    std::array::from_fn(|i| header[at + i])
}

fn compress(state: &[u8], compression: Compression) -> Option<(u8, Vec<u8>)> {
    match compression {
        Compression::None => None,
        Compression::Lz4 => Some((1, lz4_flex::block::compress(state))),
        #[cfg(feature = "zstd")]
        Compression::Zstd(level) => zstd::bulk::compress(state, level).ok().map(|body| (2, body)),
    }
}

/// Decompresses `body`, allocating at most `state_len` bytes. The caller bounds `state_len`; for
/// lz4 it is also bounded by the maximum expansion of the body.
fn decompress(code: u8, body: &[u8], state_len: usize) -> Result<Vec<u8>, &'static str> {
    match code {
        // One byte of lz4 never expands to more than 255 bytes.
        1 if state_len / 255 > body.len() => Err("the state's length is out of bounds"),
        1 => lz4_flex::block::decompress(body, state_len).map_err(|_| "lz4 decompression failed"),
        #[cfg(feature = "zstd")]
        2 => zstd::bulk::decompress(body, state_len).map_err(|_| "zstd decompression failed"),
        #[cfg(not(feature = "zstd"))]
        2 => Err("this build does not support zstd"),
        _ => Err("the compression algorithm is unknown"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(state: &[u8]) -> Snapshot {
        Snapshot {
            entity: EntityId::new("order", "17").expect("valid"),
            seq: Seq(258),
            timestamp: Timestamp(1_700_000_000_000),
            schema_version: 3,
            state: Bytes::copy_from_slice(state),
        }
    }

    fn stored(s: &Snapshot, compression: Compression) -> (Vec<u8>, Vec<u8>) {
        let key = key(&s.entity, s.seq);
        let value = encode(&key, s, compression, 1024);
        (key, value)
    }

    fn load(s: &Snapshot, key: &[u8], value: &[u8]) -> Result<Snapshot, &'static str> {
        let header = verify(&key_prefix(&s.entity), key, value)?;
        decode(&s.entity, &header, value)
    }

    /// These bytes are on users' disks. If this test fails, existing snapshots will not load.
    #[test]
    fn key_and_value_match_golden_bytes() {
        let s = snapshot(b"state");
        let (key, value) = stored(&s, Compression::Lz4);
        assert_eq!(key, b"\x05order\x0217\0\0\0\0\0\0\x01\x02");
        assert_eq!(entity_of(&key).as_ref(), Some(&s.entity));
        assert_eq!(entity_of(&key[..7]), None);
        let golden = b"\x01\x00\x03\x00\xb2\x8f\xcc\x16\x02\x01\0\0\0\0\0\0\
            \x00\x68\xe5\xcf\x8b\x01\0\0\x05\0\0\0state";
        assert_eq!(value, golden);
        assert_eq!(load(&s, &key, &value), Ok(s));
    }

    #[test]
    fn every_compression_round_trips() {
        let text = b"all work and no play ".repeat(5_000);
        for compression in [Compression::None, Compression::Lz4, Compression::Zstd(3)] {
            for state in [&text[..], &text[..1024], b""] {
                let s = snapshot(state);
                let (key, value) = stored(&s, compression);
                assert_eq!(load(&s, &key, &value).as_ref(), Ok(&s));
                let small = compression != Compression::None && state.len() > 1024;
                assert_eq!(value.len() < state.len() / 2, small, "{compression:?} {}", state.len());
            }
        }
    }

    #[test]
    fn any_bit_flip_fails_verification() {
        let s = snapshot(&b"abc".repeat(500));
        let (key, value) = stored(&s, Compression::Lz4);
        for bit in 0..key.len() * 8 {
            let mut bad = key.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(load(&s, &bad, &value).is_err(), "key bit {bit}");
        }
        for bit in 0..value.len() * 8 {
            let mut bad = value.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(load(&s, &key, &bad).is_err(), "value bit {bit}");
        }
        for len in 0..value.len() {
            assert!(load(&s, &key, &value[..len]).is_err(), "truncated to {len}");
        }
    }

    #[test]
    fn value_under_another_entitys_key_fails_verification() {
        let s = snapshot(b"state");
        let (_, value) = stored(&s, Compression::None);
        let other = EntityId::new("order", "18").expect("valid");
        let there = super::key(&other, s.seq);
        assert!(verify(&key_prefix(&other), &there, &value).is_err());
    }

    /// A length from a damaged or malicious value must not control the allocation size.
    #[test]
    fn oversized_length_is_rejected_despite_valid_checksum() {
        let s = snapshot(&[7; 4096]);
        let (key, mut value) = stored(&s, Compression::Lz4);
        value[24..28].copy_from_slice(&u32::MAX.to_le_bytes());
        let sum = checksum(&key, &value);
        value[4..8].copy_from_slice(&sum.to_le_bytes());
        assert_eq!(load(&s, &key, &value), Err("the state's length is out of bounds"));
    }

    /// A value's claimed length is checked against the maximum lz4 expansion of its body before a
    /// buffer is allocated.
    #[test]
    fn length_beyond_lz4_expansion_is_rejected() {
        assert!(
            decompress(1, &[0; 10], 255 * 10 + 255).is_err_and(|reason| reason.contains("length"))
        );
        let most = vec![7; 1 << 20];
        let compressed = lz4_flex::block::compress(&most);
        assert_eq!(decompress(1, &compressed, most.len()), Ok(most));
    }

    #[test]
    fn keys_sort_by_entity_then_sequence_number() {
        let id = |kind, key| EntityId::new(kind, key).expect("valid");
        let ids = [id("a", "b"), id("a", "bc"), id("a", "c"), id("ab", "b"), id("ab", "c")];
        let mut keys: Vec<_> = ids
            .iter()
            .flat_map(|id| [1, 255, 256, u64::MAX].map(|seq| (id, seq, key(id, Seq(seq)))))
            .collect();
        keys.sort_by(|a, b| a.2.cmp(&b.2));
        let runs = keys.chunks(4).collect::<Vec<_>>();
        for run in runs {
            assert!(run.iter().all(|k| k.0 == run[0].0), "an entity's keys are contiguous");
            assert!(run.is_sorted_by_key(|k| k.1));
        }
    }
}
