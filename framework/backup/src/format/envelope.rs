//! The envelope of every object: version, compression, encryption and checksum.
//!
//! ```text
//! "DURABAK\n" · version u8 · encrypted u8 · body · checksum u64
//! ```
//! The body is an LZ4 block that begins with its uncompressed size, sealed by the keyring if it is
//! encrypted. The checksum and the encryption also cover the object's name.

use bytes::Bytes;
use duractor_journal::encryption::Keyring;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::error::{BackupError, Result};

const MAGIC: &[u8; 8] = b"DURABAK\n";
/// The newest format. Every format from 1 up to this one is read.
const VERSION: u8 = 1;
/// No object comes near this size, because a snapshot has at most 64 MiB.
const MAX_BODY_BYTES: usize = 1 << 30;

fn checksum(name: &str, bytes: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())).to_le_bytes()
}

pub(crate) fn seal(name: &str, body: &[u8], keys: Option<&Keyring>) -> Result<Bytes> {
    let mut body = lz4_flex::compress_prepend_size(body);
    if let Some(keys) = keys {
        let sealed = keys.seal(name.as_bytes(), &body);
        body = sealed.map_err(|source| BackupError::Encryption { object: name.into(), source })?;
    }
    let mut object = Vec::with_capacity(body.len() + 18);
    object.extend_from_slice(MAGIC);
    object.extend([VERSION, u8::from(keys.is_some())]);
    object.extend_from_slice(&body);
    object.extend(checksum(name, &object));
    Ok(object.into())
}

pub(crate) fn open(name: &str, object: &[u8], keys: Option<&Keyring>) -> Result<Vec<u8>> {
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
    match lz4_flex::block::uncompressed_size(body) {
        Ok((size, block)) if size <= MAX_BODY_BYTES => {
            lz4_flex::decompress(block, size).map_err(|error| BackupError::damaged(name, error))
        }
        _ => Err(damaged("its size is invalid")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
