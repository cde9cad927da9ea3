//! What a stored request id says about its command.
//!
//! A caller's id is stored with a digest of the command, so that another command with that id is
//! refused. Digests are stored, so these forms must never change:
//!
//! ```text
//! v  version (4 hex digits)  hash of the fields (27)     the fields of a command
//! x  version (4 hex digits)  hash of the fields (27)     the same, if it vetoed a transaction
//! hash (32 hex digits)                                   a gateway's request and its caller
//! ```

use std::any::type_name;

use duractor_journal::{EntityId, RequestId, env::Entropy};
use serde::Serialize;

use crate::codec::{command::Command, digest::digest};

/// The start of a generated id.
const GENERATED: &str = "duractor.";
const FIELDS: char = 'v';
const VETOED: char = 'x';

/// Generates a random, unique request id.
pub(crate) fn generate_request_id(entropy: &dyn Entropy) -> Option<RequestId> {
    let [high, low] = [(); 2].map(|()| entropy.next_u64());
    // Cannot fail: the id is neither empty nor too long.
    RequestId::new(&format!("{GENERATED}{high:016x}{low:016x}")).ok()
}

pub(crate) fn is_generated(id: &RequestId) -> bool {
    id.stored().starts_with(GENERATED)
}

/// How long a request is remembered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// For `dedup_age`.
    Lasting,
    /// For `dedup_min_age`, which outlasts the deadline of the caller that generated the id.
    Brief,
}

impl Lifetime {
    /// Returns the lifetime of a stored id. A generated one has a digest if it must last.
    pub(crate) fn of(stored: &RequestId) -> Self {
        if is_generated(stored) && stored.digest().is_none() { Self::Brief } else { Self::Lasting }
    }
}

/// Returns the fingerprint that a caller's id has once it is stored, even if it ends like a digest.
pub(crate) fn fingerprint(id: &RequestId, entity: &EntityId) -> u64 {
    match id.digest() {
        Some(end) => id.bind(end).fingerprint(entity),
        None => id.fingerprint(entity),
    }
}

/// The digest of a command's fields.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fields {
    version: u16,
    hash: u64,
}

impl Fields {
    /// Returns `None` if a field cannot be serialized.
    pub(crate) fn of<C: Command>(command: &C) -> Option<Self> {
        // Without the payload, the digest has no names, which a later release may change.
        let hash = digest(&[], &|out| command.request_fields(out)).ok()?;
        Some(Self { version: C::VERSION, hash })
    }

    pub(crate) fn text(self) -> String {
        // Padding with `format!` would cost as much as a simple handler.
        let number = u128::from(self.version) << 108 | u128::from(self.hash);
        let digit = |at: usize| b"0123456789abcdef"[(number >> (4 * (31 - at))) as usize & 15];
        let mut text: [u8; 32] = std::array::from_fn(digit);
        text[0] = FIELDS as u8;
        String::from_utf8(text.into()).unwrap_or_default()
    }

    /// Returns the digest that records a veto.
    pub(crate) fn vetoed(self) -> String {
        self.text().replacen(FIELDS, VETOED.encode_utf8(&mut [0; 4]), 1)
    }
}

/// Returns whether a stored request is a veto of a transaction.
pub(crate) fn is_veto(stored: &RequestId) -> bool {
    stored.digest().is_some_and(|digest| digest.starts_with(VETOED))
}

/// Returns the text of a stored id for an export. Only the digest of fields can be left out.
pub(crate) fn exported(stored: &RequestId) -> &str {
    let has_fields = stored.digest().is_some_and(|digest| digest.starts_with(FIELDS));
    if has_fields { stored.as_str() } else { stored.stored() }
}

/// Returns whether the digests of an earlier and a new request prove that they differ. The fields of
/// two versions of a command cannot be compared.
pub(crate) fn differs(earlier: Option<&str>, new: Option<&str>) -> bool {
    fn fields(digest: &str) -> Option<(&str, &str)> {
        digest.strip_prefix([FIELDS, VETOED])?.split_at_checked(4)
    }
    let Some((earlier, new)) = earlier.zip(new) else { return false };
    match (fields(earlier), fields(new)) {
        (_, None) => earlier != new,
        (Some(earlier), Some(new)) => earlier.0 == new.0 && earlier.1 != new.1,
        (None, Some(_)) => false,
    }
}

/// Returns whether a reply is the `Err` of a `Result`.
pub(crate) fn is_error<R: Serialize>(reply: &R) -> bool {
    // The encoding begins with the variant's index, and the rest need not fit.
    let mut variant = [0];
    type_name::<R>().starts_with("core::result::Result<") && {
        let _ = postcard::to_slice(reply, &mut variant);
        variant == [1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(crate::Command)]
    #[command(reply = (), version = 2, oldest = 2)]
    struct Deposit {
        cents: u64,
    }

    /// These digests are on users' disks. Never change them.
    #[test]
    fn digests_are_stable() {
        let fields = Fields::of(&Deposit { cents: 5 }).unwrap();
        assert_eq!(fields.text(), "v000200000000000929e358d27ae3ee2");
        assert_eq!(fields.vetoed(), fields.text().replace('v', "x"));
        assert_eq!(fields.text().len(), RequestId::DIGEST_BYTES);
    }

    #[test]
    fn only_comparable_digests_differ() {
        let digest = |version, hash| Fields { version, hash }.text();
        let differs = |earlier: &str, new: &str| differs(Some(earlier), Some(new));
        let gateway = "0".repeat(32);
        assert!(differs(&digest(1, 1), &digest(1, 2)) && differs(&digest(1, 1), &gateway));
        assert!(!differs(&digest(1, 1), &digest(2, 2)) && !differs(&gateway, &digest(1, 1)));
        assert!(!differs(&Fields { version: 1, hash: 1 }.vetoed(), &digest(1, 1)));
    }

    #[test]
    fn only_the_error_of_a_result_is_one() {
        assert!(is_error(&Err::<(), _>("long text")) && is_error(&Err::<u8, _>(())));
        assert!(!is_error(&Ok::<_, ()>(1_u8)) && !is_error(&Some(1_u8)) && !is_error(&1_u8));
    }
}
