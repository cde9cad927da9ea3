//! Fuzz targets for code that parses bytes from other nodes or from disk.
//!
//! Each function accepts arbitrary bytes and must not panic. If the bytes decode, the value must
//! survive an encode/decode round trip.
//!
//! `duractor_testkit::fuzz` lists all of these functions and contains their drivers.

mod files;
mod messages;
mod payloads;
mod protected;

pub use files::{Files, SHARDS, sealed, segment};
pub use messages::{checkpoint_chunk, group_message};
pub use payloads::log_payload;
pub use protected::{
    contents_of, damage, file_of, key_envelope, key_file, keyring, packed_block, packed_file,
};

pub use crate::log::segment::tier::{objects::fuzz as tier_streams, record::fuzz as tier_record};
