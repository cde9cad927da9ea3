//! The envelope of every object: version, compression, encryption and checksum.
//!
//! ```text
//! "DURABAK\n" · version u8 · encrypted u8 · body · checksum u64
//! ```
//! The body is an LZ4 block that begins with its uncompressed size, sealed by the keyring if it is
//! encrypted. The checksum and the encryption also cover the object's name.

use bytes::Bytes;
use duractor_journal::encryption::{KeyId, Keyring};
use xxhash_rust::xxh3::xxh3_64;

use super::{checksum, fragment::Fragment};
use crate::error::{BackupError, Result};

pub(crate) const MAGIC: &[u8; 8] = b"DURABAK\n";
/// The newest format. Every format from 1 up to this one is read. Objects are written in the
/// oldest format that can express them.
pub(crate) const VERSION: u8 = 2;
/// No object comes near this size, because a snapshot has at most 64 MiB.
pub(super) const MAX_BODY_BYTES: usize = 1 << 30;
/// No LZ4 block expands by more than this factor.
pub(super) const MAX_EXPANSION: usize = 256;

pub(crate) fn seal(name: &str, body: &[u8], keys: Option<&Keyring>) -> Result<Bytes> {
    seal_as(1, name, body, keys)
}

pub(crate) fn seal_as(
    version: u8,
    name: &str,
    body: &[u8],
    keys: Option<&Keyring>,
) -> Result<Bytes> {
    if body.len() > MAX_BODY_BYTES {
        return Err(BackupError::unavailable(format!("backup object {name} would exceed 1 GiB")));
    }
    let mut body = lz4_flex::compress_prepend_size(body);
    if let Some(keys) = keys {
        let sealed = keys.seal(name.as_bytes(), &body);
        body = sealed.map_err(|source| BackupError::Encryption { object: name.into(), source })?;
    }
    let mut object = Vec::with_capacity(body.len() + 18);
    object.extend_from_slice(MAGIC);
    object.extend([version, u8::from(keys.is_some())]);
    object.extend_from_slice(&body);
    object.extend(checksum(name, &object));
    Ok(object.into())
}

pub(crate) fn open(name: &str, object: &[u8], keys: Option<&Keyring>) -> Result<Vec<u8>> {
    if let Some(layout) = Fragment::layout_of(name, object) {
        let reason =
            format!("it is one of {} redundant locations; give the whole list", layout.locations);
        return Err(BackupError::InvalidUrl { reason });
    }
    let damaged = |reason: &str| BackupError::damaged(name, reason);
    let checked = object.split_last_chunk().filter(|(rest, sum)| checksum(name, rest) == **sum);
    let (rest, _) = checked.ok_or_else(|| damaged("its checksum does not match"))?;
    let Some([version, encrypted, body @ ..]) = rest.strip_prefix(MAGIC) else {
        return Err(damaged("its header is malformed"));
    };
    if *version > VERSION {
        return Err(BackupError::NewerFormat { object: name.into(), version: *version });
    }
    let decrypted;
    let body = match (*encrypted != 0, keys) {
        (false, _) => body,
        (true, None) => return Err(BackupError::KeyNeeded { object: name.into() }),
        (true, Some(keys)) => {
            decrypted = keys.open(name.as_bytes(), body).map_err(|source| {
                match source.is_key_problem() {
                    true => BackupError::Encryption { object: name.into(), source },
                    false => BackupError::damaged(name, source),
                }
            })?;
            &decrypted
        }
    };
    decompress(name, body, MAX_BODY_BYTES)
}

/// Returns the master key that an object is encrypted with.
pub(crate) fn key_of(object: &[u8]) -> Option<KeyId> {
    match object.strip_prefix(MAGIC)? {
        [_, 1, body @ ..] => Keyring::key_of(body),
        _ => None,
    }
}

/// Decompresses a block that begins with its size. Nothing is allocated for an impossible size.
pub(super) fn decompress(name: &str, body: &[u8], max_bytes: usize) -> Result<Vec<u8>> {
    match lz4_flex::block::uncompressed_size(body) {
        Ok((size, block)) if size <= max_bytes.min(block.len().saturating_mul(MAX_EXPANSION)) => {
            lz4_flex::decompress(block, size).map_err(|error| BackupError::damaged(name, error))
        }
        _ => Err(BackupError::damaged(name, "its size is invalid")),
    }
}

/// Opens arbitrary bytes as an envelope, also behind a valid checksum, and panics if a property is
/// broken.
pub fn fuzz(input: &[u8]) {
    let mut framed = [MAGIC, input].concat();
    framed.extend(checksum("a", &framed));
    for object in [input, &framed] {
        let size = open("a", object, None).map_or(0, |body| body.capacity());
        assert!(size <= object.len() * MAX_EXPANSION, "{size} bytes were allocated");
    }
    let mut sealed = seal("a", input, None).map(Vec::from).unwrap_or_default();
    assert_eq!(open("a", &sealed, None).ok().as_deref(), Some(input));
    assert!(open("b", &sealed, None).is_err(), "the name is not checked");
    let at = xxh3_64(input) as usize % sealed.len();
    sealed[at] ^= 1;
    assert!(open("a", &sealed, None).is_err_and(|error| error.is_loss()), "byte {at} is unchecked");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_checked_before_it_is_allocated() {
        let zeros = lz4_flex::compress_prepend_size(&vec![0; 1 << 20]);
        assert_eq!(decompress("a", &zeros, 1 << 20).unwrap().len(), 1 << 20);
        for (body, max) in [(&zeros[..], (1 << 20) - 1), (&[0, 0, 0, 16, 0], MAX_BODY_BYTES)] {
            assert!(decompress("a", body, max).unwrap_err().to_string().contains("size"));
        }
    }

    #[test]
    fn later_format_is_not_damage() {
        let mut object = seal("a", b"body", None).unwrap().to_vec();
        assert_eq!(open("a", &object, None).unwrap(), b"body");
        assert!(matches!(open("b", &object, None), Err(BackupError::Damaged { .. })));
        object[8] = VERSION + 1;
        object.truncate(object.len() - 8);
        object.extend(checksum("a", &object));
        assert!(matches!(open("a", &object, None), Err(BackupError::NewerFormat { .. })));
    }
}
