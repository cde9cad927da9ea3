//! The entry points of the fuzz targets. Each returns whether its input was valid.

use crate::{access::Users, audit, logging, registry::split_reason};

/// Parses the body of a change, as the audit log records it.
#[must_use]
pub fn change_body(bytes: &[u8]) -> bool {
    let Ok((reason, fields)) = split_reason(bytes) else { return false };
    assert!(!reason.contains(char::is_control) && !fields.contains('\n'));
    true
}

/// Parses a log filter.
#[must_use]
pub fn log_filter(bytes: &[u8]) -> bool {
    logging::parse(&String::from_utf8_lossy(bytes)).is_ok()
}

/// Parses the file of users.
#[must_use]
pub fn users_file(bytes: &[u8]) -> bool {
    Users::default().add_file(&String::from_utf8_lossy(bytes)).is_ok()
}

/// Verifies an audit file after giving its entries valid hashes.
#[must_use]
pub fn audit_chain(bytes: &[u8]) -> bool {
    let (mut page, mut previous) = (audit::parse(bytes), String::new());
    for entry in &mut page.entries {
        entry.previous = previous;
        entry.hash = audit::hash_of(entry);
        previous = entry.hash.clone();
    }
    audit::verify(&[page]).is_ok_and(|last| last.is_some())
}
