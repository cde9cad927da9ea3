//! Fuzz targets for code that parses bytes from other nodes or from disk.
//!
//! Each function accepts arbitrary bytes and must not panic. If the bytes decode, the value must
//! survive an encode/decode round trip.
//!
//! `duractor_lab::fuzz` lists all of these functions and contains their drivers.

mod files;
mod messages;
mod payloads;
mod protected;

pub use files::{Files, SHARDS, file_name, sealed, segment};
pub use messages::{checkpoint_chunk, group_message};
pub use payloads::log_payload;
pub use protected::{
    contents_of, damage, file_of, key_envelope, key_file, keyring, packed_block, packed_file,
};

pub use crate::log::{
    format::origin::fuzz as origin_file,
    segment::tier::{objects::fuzz as tier_streams, record::fuzz as tier_record},
};
