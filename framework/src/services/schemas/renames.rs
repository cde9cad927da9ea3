//! Recognizing a kind whose `KIND` has changed. Its entities would all begin again as empty ones.
//!
//! A release may drop a kind, and does so in a rollback. It counts as a rename only if the release
//! also adds a kind that fits the shapes of the dropped one.

use std::collections::BTreeSet;

use crate::{
    codec::{
        Shape,
        catalog::{Catalog, Declared, Key, Role, Subject, Verdict},
        declare::declared,
    },
    entity::system_state::is_reserved,
    runtime::error::NodeError,
};

/// A recorded kind that a release lacks, and a new one that resembles it.
pub(super) struct Rename<'a> {
    pub(super) from: &'a str,
    to: &'a str,
}

impl Rename<'_> {
    /// Returns the number with which an application accepts the new kind.
    pub(super) fn fingerprint(&self) -> u64 {
        declared(self.to, Subject::Kind, Shape::unknown(), Role::Payload).fingerprint()
    }

    pub(super) fn error(&self) -> NodeError {
        let (from, to) = (self.from.to_owned(), self.to.to_owned());
        NodeError::RenamedKind { from, to, fingerprint: self.fingerprint() }
    }
}

/// Returns the kinds that a release seems to have renamed.
pub(super) fn find<'a>(catalog: &'a Catalog, shapes: &'a [Declared]) -> Vec<Rename<'a>> {
    let recorded = BTreeSet::from_iter(catalog.entries().map(|it| it.key.kind.as_str()));
    let registered = BTreeSet::from_iter(shapes.iter().map(|it| it.key.kind.as_str()));
    let mut renames = Vec::new();
    for &from in recorded.difference(&registered).filter(|kind| !is_reserved(kind)) {
        for &to in registered.difference(&recorded).filter(|kind| !is_reserved(kind)) {
            if resembles(catalog, from, shapes.iter().filter(|it| it.key.kind == to)) {
                renames.push(Rename { from, to });
            }
        }
    }
    renames
}

/// Returns whether the shapes have an event of a recorded kind, and would be accepted as its own.
fn resembles<'a>(
    catalog: &Catalog,
    kind: &str,
    shapes: impl Iterator<Item = &'a Declared>,
) -> bool {
    let mut shares_event = false;
    for shape in shapes.filter(|it| it.role != Role::CachedState) {
        let key = Key { kind: kind.to_owned(), subject: shape.key.subject.clone() };
        shares_event |=
            matches!(key.subject, Subject::Event { .. }) && catalog.newest(&key).is_some();
        if let Verdict::Incompatible { .. } = catalog.judge(&Declared { key, ..shape.clone() }) {
            return false;
        }
    }
    shares_event
}
