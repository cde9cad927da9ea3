//! The format of a backup location. `docs/reference/backup-format.md` describes it.

pub(crate) mod data;
pub(crate) mod envelope;
pub(crate) mod erasures;
pub(crate) mod fragment;
pub(crate) mod manifest;
pub(crate) mod names;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Returns the checksum of an envelope or a fragment, which also covers its name.
fn checksum(name: &str, bytes: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())).to_le_bytes()
}
