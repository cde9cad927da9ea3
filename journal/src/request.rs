//! Request ids.
//!
//! A stored id may be *bound* to a digest of its command. The digest is the end of the stored text,
//! and so goes wherever the id does: into the journal, snapshots and backups. These forms are
//! stored, so they must never change:
//!
//! ```text
//! id U+001E digest                        if that fits into 128 bytes
//! U+001E hash of the id U+001E digest     otherwise
//! ```

use std::{
    borrow::Cow,
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use crate::id::EntityId;

/// Maximum length of a request id, in UTF-8 bytes.
pub const MAX_REQUEST_ID_BYTES: usize = 128;
const SEPARATOR: &str = "\u{1e}";
/// The length of the longest id that leaves room for a digest.
const MAX_BOUND_BYTES: usize = MAX_REQUEST_ID_BYTES - SEPARATOR.len() - RequestId::DIGEST_BYTES;

/// A command's idempotency key, chosen by the caller. A command that is repeated with the same
/// request id takes effect only once.
///
/// A request id has 1 to [`MAX_REQUEST_ID_BYTES`] bytes of UTF-8 and is compared bytewise. An id of
/// more than 95 bytes is stored as its hash, which is what an entity's history then shows.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(Arc<str>);

/// The error for a string that is not a valid [`RequestId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a request id must have 1 to {MAX_REQUEST_ID_BYTES} bytes, but this one has {bytes}")]
pub struct InvalidRequestId {
    /// The string's length in bytes.
    pub bytes: usize,
}

impl RequestId {
    #[doc(hidden)]
    pub const DIGEST_BYTES: usize = 32;

    /// Creates a request id.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidRequestId`] if `id` is empty or longer than [`MAX_REQUEST_ID_BYTES`].
    pub fn new(id: &str) -> Result<Self, InvalidRequestId> {
        if id.is_empty() || id.len() > MAX_REQUEST_ID_BYTES {
            return Err(InvalidRequestId { bytes: id.len() });
        }
        Ok(Self(id.into()))
    }

    /// Returns the id as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        split(&self.0).0
    }

    /// Returns the text that a journal must store, and pass to [`new`](Self::new) when it reads the
    /// id. It may end with a digest of the command, by which an entity detects a reused id.
    #[must_use]
    pub fn stored(&self) -> &str {
        &self.0
    }

    /// Binds the id to a digest of [`DIGEST_BYTES`](Self::DIGEST_BYTES) bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn bind(&self, digest: &str) -> Self {
        let id = shortened(&self.0);
        let mark = if matches!(id, Cow::Owned(_)) { SEPARATOR } else { "" };
        Self([mark, &id, SEPARATOR, digest].concat().into())
    }

    #[doc(hidden)]
    #[must_use]
    pub fn digest(&self) -> Option<&str> {
        split(&self.0).1
    }

    /// Returns a hash of the id and its entity, which is the same whether or not the id is bound.
    /// Two requests with the same fingerprint count as one. Indexes store it, so it never changes.
    #[must_use]
    pub fn fingerprint(&self, entity: &EntityId) -> u64 {
        fingerprint(entity.kind().as_bytes(), entity.key().as_bytes(), &self.0)
    }
}

/// Splits a stored text into the id and its digest.
fn split(stored: &str) -> (&str, Option<&str>) {
    let at = stored.len().saturating_sub(RequestId::DIGEST_BYTES);
    let parts = stored.split_at_checked(at).and_then(|(id, digest)| {
        let id = id.strip_suffix(SEPARATOR).filter(|id| !id.is_empty())?;
        Some((id.strip_prefix(SEPARATOR).filter(|hash| hash.len() == 32).unwrap_or(id), digest))
    });
    parts.map_or((stored, None), |(id, digest)| (id, Some(digest)))
}

/// Replaces an id with its hash if it leaves no room for a digest.
fn shortened(id: &str) -> Cow<'_, str> {
    match id.len() {
        ..=MAX_BOUND_BYTES => id.into(),
        _ => format!("{:032x}", xxh3_128(id.as_bytes())).into(),
    }
}

/// Returns the [fingerprint](RequestId::fingerprint) of a stored id.
pub(crate) fn fingerprint(kind: &[u8], key: &[u8], stored: &str) -> u64 {
    let entity = xxh3_64_with_seed(key, xxh3_64(kind));
    xxh3_64_with_seed(shortened(split(stored).0).as_bytes(), entity)
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl PartialEq for RequestId {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for RequestId {}

impl PartialOrd for RequestId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for RequestId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl Hash for RequestId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn bound_id_has_the_fingerprint_of_the_id() {
        let entity = EntityId::new("order", "1").unwrap();
        for text in
            ["r", "\u{1e}", &"é".repeat(47), &"a".repeat(95), &"a".repeat(96), &"é".repeat(64)]
        {
            let id = RequestId::new(text).unwrap();
            let bound = RequestId::new(id.bind(DIGEST).stored()).unwrap();
            assert_eq!((id.digest(), bound.digest()), (None, Some(DIGEST)));
            assert_eq!(bound == id, text.len() <= 95);
            assert_eq!(bound.fingerprint(&entity), id.fingerprint(&entity));
        }
    }

    /// These values are on users' disks. Never change them.
    #[test]
    fn stored_forms_are_stable() {
        let id = RequestId::new("r").unwrap();
        assert_eq!(id.bind(DIGEST).stored(), format!("r\u{1e}{DIGEST}"));
        assert_eq!(
            id.fingerprint(&EntityId::new("order", "1").unwrap()),
            17_798_972_293_496_733_702
        );
    }
}
