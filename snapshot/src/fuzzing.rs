//! Fuzz targets for the code that reads stored values. Each accepts arbitrary bytes and must not
//! panic.
//!
//! `duractor_testkit::fuzz` lists all fuzz targets.

use duractor_journal::{EntityId, Seq};

use crate::value::{Compression, checksum, decode, encode, key, key_prefix, verify};

/// Decodes a snapshot value stored under the key for sequence number 258.
///
/// The checksum bytes are XORed with the correct checksum, so zero means valid. This lets fuzzers
/// both pass the check and corrupt it.
///
/// Values compressed with zstd are skipped, because its decoder allocates the buffer size that the
/// value requests.
pub fn snapshot_value(data: &[u8]) {
    let entity = EntityId::new("order", "17").expect("a valid id");
    let prefix = key_prefix(&entity);
    let key = key(&entity, Seq(258));
    let mut value = data.to_vec();
    if value.len() < 8 || value[1] == 2 {
        return;
    }
    let sum = checksum(&key, &value).to_le_bytes();
    value[4..8].iter_mut().zip(sum).for_each(|(byte, sum)| *byte ^= sum);
    let read = |value: &[u8]| decode(&entity, &verify(&prefix, &key, value)?, value);
    if let Ok(snapshot) = read(&value) {
        for how in [Compression::None, Compression::Lz4] {
            assert_eq!(read(&encode(&key, &snapshot, how, 16)).as_ref(), Ok(&snapshot));
        }
    }
}
