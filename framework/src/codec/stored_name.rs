//! The names under which an application's data is stored.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The text between the names of the two commands in that of an `Answered`.
pub(crate) const ANSWERS: &str = "#answers#";

/// A name under which data is stored. Pass it to [`NodeBuilder::retire`](crate::NodeBuilder::retire).
// Stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoredName(pub(crate) Name);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Name {
    Kind(String),
    Event { kind: String, name: String },
    Command { kind: String, name: String },
    Projection(String),
    Source(String),
}

impl StoredName {
    /// Names a kind of entity, a workflow or a store.
    #[must_use]
    pub fn kind(kind: &str) -> Self {
        Self(Name::Kind(kind.to_owned()))
    }

    /// Names an event of a kind.
    #[must_use]
    pub fn event(kind: &str, name: &str) -> Self {
        Self(Name::Event { kind: kind.to_owned(), name: name.to_owned() })
    }

    /// Names a command of a kind. The name of an `Answered<Post, Book>` is `Book#answers#Post`.
    #[must_use]
    pub fn command(kind: &str, name: &str) -> Self {
        Self(Name::Command { kind: kind.to_owned(), name: name.to_owned() })
    }

    /// Names a projection, a read model or a publisher.
    #[must_use]
    pub fn projection(name: &str) -> Self {
        Self(Name::Projection(name.to_owned()))
    }

    /// Names a source.
    #[must_use]
    pub fn source(name: &str) -> Self {
        Self(Name::Source(name.to_owned()))
    }

    /// Returns the kind that an event or a command belongs to.
    pub(crate) fn parent(&self) -> Option<Self> {
        match &self.0 {
            Name::Event { kind, .. } | Name::Command { kind, .. } => Some(Self::kind(kind)),
            _ => None,
        }
    }

    /// Returns whether one name could be the other's new one.
    pub(crate) fn is_sibling(&self, other: &Self) -> bool {
        std::mem::discriminant(&self.0) == std::mem::discriminant(&other.0)
            && self.parent() == other.parent()
    }

    /// Says what happens to the data of this name without it, and what to do about that.
    pub(crate) fn advice(&self) -> String {
        let (harm, keep, arguments) = match &self.0 {
            Name::Kind(kind) => (
                "its entities would be unreachable",
                format!("keep {kind:?} as its kind"),
                format!("kind({kind:?})"),
            ),
            Name::Event { kind, name } => (
                "the entities that have it would be quarantined",
                format!(
                    "add `#[event(name = {name:?})]`; if it was removed, list it in `#[event(retired(..))]`"
                ),
                format!("event({kind:?}, {name:?})"),
            ),
            Name::Command { kind, name } if name.contains(ANSWERS) => (
                "the commands that wait for its asks would never end",
                "keep the stored names of both commands; if the handler of `Answered` was removed, \
                 keep it until `duractor deliveries` lists none of those asks"
                    .to_owned(),
                format!("command({kind:?}, {name:?})"),
            ),
            Name::Command { kind, name } => (
                "its pending deliveries and reminders would fail",
                format!("add `#[command(name = {name:?})]`"),
                format!("command({kind:?}, {name:?})"),
            ),
            Name::Projection(name) => (
                "a projection with another name would handle every event again",
                format!("keep {name:?} as its name"),
                format!("projection({name:?})"),
            ),
            Name::Source(name) => (
                "a source with another name would execute every record again",
                format!("add `.name({name:?})` to it"),
                format!("source({name:?})"),
            ),
        };
        format!(
            "{self} is missing, so {harm}\n  If it was renamed, {keep}.\n  If nothing needs its data, \
             call `retire(StoredName::{arguments})`."
        )
    }
}

impl fmt::Display for StoredName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Name::Kind(kind) => write!(f, "kind {kind:?}"),
            Name::Event { kind, name } => write!(f, "event {name:?} of kind {kind:?}"),
            Name::Command { kind, name } => write!(f, "command {name:?} of kind {kind:?}"),
            Name::Projection(name) => write!(f, "projection {name:?}"),
            Name::Source(name) => write!(f, "source {name:?}"),
        }
    }
}

/// Formats the advice for each missing name.
pub(crate) fn advise(names: &[StoredName]) -> String {
    Vec::from_iter(names.iter().map(StoredName::advice)).join("\n")
}
