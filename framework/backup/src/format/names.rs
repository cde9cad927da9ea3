//! The names of objects. Within its directory, each name begins with a manifest's number.

pub(crate) const HEAD: &str = "head";
/// The mark of one of several redundant locations.
pub(crate) const LAYOUT: &str = "layout";
pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const DATA: &str = "data";
pub(crate) const FULL: &str = "full";
pub(crate) const ERASURES: &str = "erasures";

pub(crate) fn manifest(number: u64) -> String {
    prefix(MANIFESTS, number)
}

pub(crate) fn prefix(dir: &str, number: u64) -> String {
    format!("{dir}/{number:012}")
}

/// Returns a name that no other attempt to write the same data uses.
pub(crate) fn unique(prefix: &str, random: u64) -> String {
    format!("{prefix}-{random:016x}")
}

/// Returns whether an object has items. No attempt to write one reuses a name.
pub(crate) fn is_data(name: &str) -> bool {
    name.starts_with("data/") || name.contains("/data-")
}

/// Returns whether an object is a process's claim to tiered files.
pub(crate) fn is_claim(name: &str) -> bool {
    name.contains("/claims/")
}

/// Returns the manifest number in a name, or `None` if the object is not part of a backup.
pub(crate) fn number(name: &str) -> Option<u64> {
    let (digits, rest) = name.split_once('/')?.1.split_at_checked(12)?;
    let is_ours = if name.starts_with(MANIFESTS) { rest.is_empty() } else { rest.starts_with('-') };
    digits.parse().ok().filter(|_| is_ours)
}
