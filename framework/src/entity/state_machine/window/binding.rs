//! Request ids that are bound to a digest of their request, so that the reuse of an id is detected.
//!
//! The digest is stored as the end of the request id, and so goes wherever that does: into the
//! journal, snapshots, backups and exports. Handlers see the caller's own id. These ids are stored,
//! so their form must never change.

use duractor_journal::{RequestId, record::MAX_REQUEST_ID_BYTES};
use xxhash_rust::xxh3::xxh3_128;

use crate::entity::metadata::DIGEST_BYTES;

const SEPARATOR: char = '\u{1e}';

/// Returns the form in which a request id is stored with a digest. An id that is too long for
/// the digest is replaced with its hash.
pub(crate) fn bind(id: &RequestId, digest: &str) -> RequestId {
    let bound = match id.as_str() {
        id if id.len() + 1 + DIGEST_BYTES <= MAX_REQUEST_ID_BYTES => {
            format!("{id}{SEPARATOR}{digest}")
        }
        id => format!("{SEPARATOR}{:032x}{SEPARATOR}{digest}", xxh3_128(id.as_bytes())),
    };
    RequestId::new(&bound).unwrap_or_else(|_| id.clone())
}

/// Returns the part of a bound id that does not depend on the digest, given the caller's id.
pub(super) fn prefix(id: &RequestId) -> RequestId {
    bind(id, "")
}

pub(super) fn is_bound(stored: &[u8]) -> bool {
    stored.len().checked_sub(DIGEST_BYTES + 1).is_some_and(|at| stored[at] == SEPARATOR as u8)
}

/// Returns the part of a stored id under which it is found: its [`prefix`] if it is bound.
pub(super) fn key(stored: &[u8]) -> &[u8] {
    if is_bound(stored) { &stored[..stored.len() - DIGEST_BYTES] } else { stored }
}

/// Returns a stored id without its digest.
pub(crate) fn unbound(stored: RequestId) -> RequestId {
    let text = stored.as_str();
    let prefix = is_bound(text.as_bytes()).then(|| &text[..text.len() - DIGEST_BYTES]);
    prefix.and_then(|it| RequestId::new(it.trim_matches(SEPARATOR)).ok()).unwrap_or(stored)
}
