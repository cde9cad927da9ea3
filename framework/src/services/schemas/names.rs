//! The rule that keeps a rename from stranding data.
//!
//! A release that lacks a recorded name, and adds a name of the same sort, is refused until it
//! retires the former. A rollback adds no name, so it passes.
//!
//! The handler of an `Answered` is needed by the commands that wait for it, so it must be retired even
//! if nothing replaces it. A rollback is then recognized by having nothing as new as that handler.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    codec::{
        Shape,
        catalog::{Catalog, Declared, Entry, Key, NO_KIND, Role, Subject},
        declare::declared,
        stored_name::StoredName,
    },
    entity::{answer::answered_by, system_state::is_reserved},
};

/// The start of the names of the commands that every workflow has.
const WORKFLOW_COMMANDS: &str = "workflow.";

/// Returns whether a subject stands for the handler of an `Answered`, which has only a reply's shape.
pub(super) fn is_answer(subject: &Subject) -> bool {
    matches!(subject, Subject::Reply { name, .. } if answered_by(name).is_some())
}

/// Returns the application's names in a key.
fn names_in(Key { kind, subject }: &Key) -> impl Iterator<Item = StoredName> {
    let is_own = |name: &str| {
        !is_reserved(kind) && !is_reserved(name) && !name.starts_with(WORKFLOW_COMMANDS)
    };
    let name = match subject {
        Subject::Event { name, .. } if is_own(name) => Some(StoredName::event(kind, name)),
        Subject::Command { name, .. } if is_own(name) => Some(StoredName::command(kind, name)),
        Subject::Reply { name, .. } if is_answer(subject) => Some(StoredName::command(kind, name)),
        Subject::Projection { name, .. } => Some(StoredName::projection(name)),
        Subject::Source { name } => Some(StoredName::source(name)),
        _ => None,
    };
    name.into_iter().chain((!is_reserved(kind)).then(|| StoredName::kind(kind)))
}

/// Returns the entry that retires a name, or that puts it back in use.
fn entry(name: &StoredName, is_retired: bool) -> Entry {
    let shape = if is_retired { Shape::of::<()>() } else { Shape::unknown() };
    declared(NO_KIND, Subject::Retired(name.clone()), shape, Role::Payload).entry(None)
}

/// The difference between the recorded names and those of a release.
pub(super) struct Names<'a> {
    /// The names that the release lacks and that are not retired, each with its subjects.
    pub(super) dropped: BTreeMap<StoredName, Vec<&'a Key>>,
    added: Vec<StoredName>,
    /// The retired names that the release has, as after a rollback.
    returned: Vec<StoredName>,
    /// The subjects that were first recorded after all those of the release, so that it may be a
    /// rollback to before them.
    newer: &'a [Key],
}

impl<'a> Names<'a> {
    pub(super) fn compare(catalog: &'a Catalog, shapes: &[Declared]) -> Self {
        let own: BTreeSet<_> = shapes.iter().flat_map(|shape| names_in(&shape.key)).collect();
        let mut recorded = BTreeMap::<_, Vec<_>>::new();
        for key in catalog.keys() {
            names_in(key).for_each(|name| recorded.entry(name).or_default().push(key));
        }
        let is_retired = |name: &StoredName| {
            let retirement = entry(name, true);
            catalog.newest(&retirement.key) == Some(&retirement)
        };
        let added = own.iter().filter(|name| !recorded.contains_key(name)).cloned().collect();
        let returned = own.iter().filter(|name| is_retired(name)).cloned().collect();
        recorded.retain(|name, _| {
            let has_kind = name.parent().is_none_or(|kind| own.contains(&kind));
            has_kind && !own.contains(name) && !is_retired(name)
        });
        let mut rest: BTreeSet<_> =
            shapes.iter().map(|it| &it.key).filter(|it| it.subject != Subject::Kind).collect();
        let all = catalog.keys_by_age();
        let newest = all.iter().position(|key| rest.remove(key) && rest.is_empty());
        Self { dropped: recorded, added, returned, newer: newest.map_or(&[], |at| &all[at + 1..]) }
    }

    /// Returns whether a dropped name may have been renamed, or is a handler that has been removed.
    pub(super) fn must_retire(&self, name: &StoredName) -> bool {
        let is_removed = |key: &&Key| is_answer(&key.subject) && !self.newer.contains(key);
        self.added.iter().any(|added| added.is_sibling(name))
            || self.dropped.get(name).is_some_and(|keys| keys.iter().any(is_removed))
    }

    /// Returns the entries that record which names a release retires, and which it brings back.
    pub(super) fn entries(&self, retired: &BTreeSet<StoredName>) -> Vec<Entry> {
        let retired = self.dropped.keys().filter(|name| retired.contains(name));
        let returned = self.returned.iter().map(|name| entry(name, false));
        retired.map(|name| entry(name, true)).chain(returned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retirement_is_stored_as_before() {
        let stored = serde_json::to_string(&entry(&StoredName::command("k", "C"), true)).unwrap();
        let subject = r#"{"retired":{"command":{"kind":"k","name":"C"}}}"#;
        let expected =
            format!(r#"{{"kind":"duractor.node","subject":{subject},"shape":{{"root":"unit"}}}}"#);
        assert_eq!(stored, expected);
    }
}
