//! The types that a store holds, their versions, and their encoding.

use std::{fmt, num::ParseIntError, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    codec::{
        CodecError,
        nesting::{MAX_DEPTH, with_max_depth},
        read_state, write_state,
    },
    entity::settings::EntitySettings,
};

/// The largest encoded value: 64 MiB, plus 1 KiB for lengths and other small fields.
pub const MAX_VALUE_BYTES: usize = (64 << 20) + 1024;
/// The size of a chunk, and of the largest value that is stored without chunks.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// A type that a [`Store`](super::Store) can hold. It is encoded with postcard, like an entity's
/// state, and the cluster records its shape.
pub trait Storable: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The store's name, which is the kind of its entities: 1 to 64 bytes, without `/`. It is
    /// stored, so never change it.
    const KIND: &'static str;
    /// The schema version of the type. Raise it when the type changes, and decode older versions in
    /// [`upgrade`](Self::upgrade).
    const VERSION: u16 = 1;

    /// Decodes a value of an older schema version from its postcard bytes. Returning `None` makes
    /// the key unreadable.
    fn upgrade(version: u16, bytes: &[u8]) -> Option<Self> {
        let _ = (version, bytes);
        None
    }

    /// Returns the settings of the store's entities, such as
    /// [`ask_timeout`](EntitySettings::ask_timeout) or
    /// [`entity_keys`](EntitySettings::entity_keys).
    ///
    /// Regardless of them, one snapshot is kept, superseded values are deleted, and requests are
    /// deduplicated. [`snapshot_every`](EntitySettings::snapshot_every) defaults to 32 events.
    fn settings() -> EntitySettings {
        EntitySettings::default().dedup_count(100)
    }
}

/// The version of a key's value. Each save gives the key a higher one, even after a deletion, but
/// not necessarily the next number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Version(pub u64);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Version {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

/// A value with its version.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Versioned<T> {
    /// The value.
    pub value: T,
    /// The version, for [`StoreWrite::if_version`](super::StoreWrite::if_version).
    pub version: Version,
}

/// Encodes a value, and checks that it can be read back.
pub(super) fn encode<T: Storable>(value: &T) -> Result<Bytes, CodecError> {
    let failed = |reason| CodecError::Encode { name: T::KIND.to_owned(), reason };
    let bytes = write_state(value).map_err(failed)?;
    // A snapshot has the value in an `Option`, which is one more level.
    let again = with_max_depth(MAX_DEPTH - 1, || decode::<T>(T::VERSION, &bytes));
    again.map_err(|error| failed(error.to_string()))?;
    Ok(bytes)
}

/// Decodes a value that was encoded at this schema version.
pub(super) fn decode<T: Storable>(version: u16, bytes: &[u8]) -> Result<T, CodecError> {
    let name = || T::KIND.to_owned();
    if bytes.len() > MAX_VALUE_BYTES {
        let reason = format!("it has more than {MAX_VALUE_BYTES} bytes");
        return Err(CodecError::Malformed { name: name(), version, reason });
    }
    if version != T::VERSION {
        let upgraded = if version < T::VERSION { T::upgrade(version, bytes) } else { None };
        let unknown = || CodecError::UnknownVersion { name: name(), version, newest: T::VERSION };
        return upgraded.ok_or_else(unknown);
    }
    let reason = match read_state(bytes) {
        Ok((value, [])) => return Ok(value),
        Ok((_, rest)) => format!("{} trailing bytes after the value", rest.len()),
        Err(reason) => reason,
    };
    Err(CodecError::Malformed { name: name(), version, reason })
}

/// Encodes `head` followed by an optional encoded value, as postcard would encode both.
pub(super) fn join(head: &impl Serialize, value: Option<&[u8]>) -> Result<Bytes, CodecError> {
    let failed = |error: postcard::Error| CodecError::Encode {
        name: "store".into(),
        reason: error.to_string(),
    };
    let mut bytes = postcard::to_stdvec(&(head, value.is_some())).map_err(failed)?;
    bytes.extend_from_slice(value.unwrap_or_default());
    Ok(bytes.into())
}

/// Reverses [`join`], and upgrades the value from this schema version.
pub(super) fn split<H: DeserializeOwned, T: Storable>(
    version: u16,
    bytes: &[u8],
) -> Result<(H, Option<T>), CodecError> {
    let reason = match postcard::take_from_bytes::<(H, bool)>(bytes) {
        Ok(((head, true), value)) => return Ok((head, Some(decode(version, value)?))),
        Ok(((head, false), [])) => return Ok((head, None)),
        Ok((_, rest)) => format!("{} trailing bytes", rest.len()),
        Err(error) => error.to_string(),
    };
    Err(CodecError::Malformed { name: T::KIND.to_owned(), version, reason })
}
