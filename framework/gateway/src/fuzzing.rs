//! The entry points of the fuzz targets. Each returns whether its input was valid.

use crate::idempotency::{identity, unquote};

/// Checks that a request's body has the same identity as its canonical form. Only JSON that is not
/// canonical yet counts as valid.
#[must_use]
pub fn body(bytes: &[u8]) -> bool {
    let first = identity("", "", bytes);
    let canonical = first.strip_prefix(b"0 0 ").expect("the command and the caller are empty");
    assert_eq!(identity("", "", canonical), first);
    canonical != bytes
}

/// Checks that a quoted `Idempotency-Key` is the only spelling of its contents.
#[must_use]
pub fn idempotency_key(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let Some(key) = unquote(&text) else { return false };
    assert_eq!(format!("\"{}\"", key.replace('\\', r"\\").replace('"', "\\\"")), text);
    true
}
