//! The catalog of recorded shapes, and the verdict on the shapes of a release.
//!
//! Each event version, state version, command version and reply has a history of shapes. A shape
//! that reads its predecessor's data continues that predecessor's *generation*. Any other shape
//! starts a new generation, which is allowed only if no data of the old one must be read.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use super::{
    fields::USE_JSON,
    shape::{
        Shape,
        compare::{Difference, Renames},
    },
    stored_name::StoredName,
};

/// What a shape describes. Stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Subject {
    /// A kind that has stored entities but was never registered, so that its shapes are unknown.
    Kind,
    Event {
        name: String,
        version: u16,
    },
    State {
        version: u16,
    },
    Command {
        name: String,
        version: u16,
    },
    Reply {
        name: String,
        version: u16,
    },
    /// A version of a projection, whose shape describes its query.
    Projection {
        name: String,
        version: u32,
    },
    Source {
        name: String,
    },
    /// A name that a release has retired. It is in use again if the newest shape is unknown.
    Retired(StoredName),
}

/// The kind in the keys of subjects that belong to none.
pub(crate) const NO_KIND: &str = "duractor.node";

/// A subject within an entity kind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) kind: String,
    pub(crate) subject: Subject,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Subject::Projection { name, version } => {
                return write!(f, "the query of projection {name:?} version {version}");
            }
            Subject::Source { name } => return write!(f, "source {name:?}"),
            Subject::Retired(name) => return write!(f, "the retirement of {name}"),
            Subject::Kind => f.write_str("the entities"),
            Subject::Event { name, version } => write!(f, "event {name:?} version {version}"),
            Subject::State { version } => write!(f, "state version {version}"),
            Subject::Command { name, version } => write!(f, "command {name:?} version {version}"),
            Subject::Reply { name, version } => {
                write!(f, "the reply to {name:?} version {version}")
            }
        }?;
        write!(f, " of kind {:?}", self.kind)
    }
}

/// Identifies a generation by the fingerprint of its first shape. `None` is the first generation,
/// which includes data from before shapes were recorded.
pub(crate) type Generation = Option<u64>;

/// A recorded shape.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    #[serde(flatten)]
    pub(crate) key: Key,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Generation,
    pub(crate) shape: Shape,
    /// Whether a release reads this version of a reply with an upcast. A copy of the entry without
    /// this mark follows when the first release without the upcast starts.
    #[serde(default, rename = "upcast", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_upcast: bool,
}

impl Entry {
    /// Parses a schema file, which has one JSON object per line so that it merges well.
    pub(crate) fn parse_all(text: &str) -> serde_json::Result<Vec<Self>> {
        serde_json::Deserializer::from_str(text.trim_start_matches('\u{feff}'))
            .into_iter()
            .collect()
    }
}

/// The role of a type, which determines what may change in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// An event, command or reply.
    Payload,
    /// An earlier type of a reply, which is upcast.
    OldReply,
    /// A state that can be rebuilt from events.
    CachedState,
    /// The state of a kind that deletes its events.
    PrimaryState,
    /// The state of a durable-state entity, stored as an event or a snapshot.
    DurableState,
}

/// The description of a state that holds encoded replies, and decodes them in each recovery.
#[derive(Debug, Clone, Copy)]
pub struct ReplyHistory {
    /// The command whose reply contains the entity's output, and so records its shape.
    pub(crate) status: &'static str,
    /// The command as whose reply the output is encoded.
    pub(crate) output: &'static str,
    /// The events at which the state forgets all earlier replies.
    pub cleared_by: &'static [&'static str],
}

/// A shape of the running release.
#[derive(Debug, Clone)]
pub(crate) struct Declared {
    pub(crate) key: Key,
    pub(crate) shape: Shape,
    pub(crate) role: Role,
    /// Set for a state that holds replies.
    pub(crate) history: Option<ReplyHistory>,
}

impl Declared {
    /// Returns a number that identifies this shape of this subject.
    pub(crate) fn fingerprint(&self) -> u64 {
        // Neither type can fail to serialize.
        let json = serde_json::to_vec(&(&self.key, &self.shape)).unwrap_or_default();
        xxhash_rust::xxh3::xxh3_64(&json)
    }

    pub(crate) fn renames(&self) -> Renames {
        match self.role {
            Role::Payload | Role::OldReply => Renames::Rejected,
            _ => Renames::IfUnambiguous,
        }
    }

    pub(crate) fn entry(&self, generation: Generation) -> Entry {
        let is_upcast = self.role == Role::OldReply;
        Entry { key: self.key.clone(), generation, shape: self.shape.clone(), is_upcast }
    }
}

/// Returns numbers that grow whenever a release adds an event or a command, or a version of one.
pub(crate) fn rank(shapes: &[Declared]) -> [u32; 2] {
    let mut newest = BTreeMap::new();
    for Key { kind, subject } in shapes.iter().map(|shape| &shape.key) {
        let (at, name, version) = match subject {
            Subject::Event { name, version } => (0, name, version),
            Subject::Command { name, version } => (1, name, version),
            _ => continue,
        };
        let known = newest.entry((at, kind, name)).or_default();
        *known = u32::from(*version).max(*known);
    }
    [0, 1].map(|at| newest.iter().filter(|(key, _)| key.0 == at).map(|(_, it)| it).sum())
}

/// How a declared shape relates to the recorded ones.
pub(crate) enum Verdict {
    /// The shape is recorded in the current generation. After a rollback it is not the newest, and
    /// may fail to decode newer data, but never misreads it.
    Recorded,
    /// The shape is not recorded, and reads all recorded data.
    Compatible,
    /// The shape would misread recorded data. `generation` is the one that it would belong to.
    Incompatible { conflict: SchemaConflict, generation: Generation },
}

/// The recorded shapes of each subject, and the subjects themselves, both oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog(BTreeMap<Key, Vec<Entry>>, Vec<Key>);

impl Catalog {
    pub(crate) fn add(&mut self, entry: Entry) {
        let history = self.0.entry(entry.key.clone()).or_default();
        self.1.extend(history.is_empty().then(|| entry.key.clone()));
        history.push(entry);
    }

    /// Returns the subjects in the order in which they were first recorded.
    pub(crate) fn keys_by_age(&self) -> &[Key] {
        &self.1
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.values().flatten()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    pub(crate) fn history(&self, key: &Key) -> &[Entry] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn newest(&self, key: &Key) -> Option<&Entry> {
        self.history(key).last()
    }

    /// Returns the current generation of a subject.
    pub(crate) fn generation(&self, key: &Key) -> Generation {
        self.newest(key)?.generation
    }

    /// Returns the current generation of each of a kind's state versions, unless it is the first.
    pub(crate) fn state_generations(&self, kind: &str) -> BTreeMap<u16, u64> {
        let states = self.0.keys().filter_map(|key| match key.subject {
            Subject::State { version } if key.kind == kind => {
                Some((version, self.generation(key)?))
            }
            _ => None,
        });
        states.collect()
    }

    /// Returns the recorded events of the declared kinds whose names the release does not know.
    pub(crate) fn unknown_events<'a>(&'a self, declared: &'a [Declared]) -> Vec<&'a Key> {
        let is_unknown = |key: &&Key| {
            let Subject::Event { name, .. } = &key.subject else { return false };
            let mut own = declared.iter().filter(|it| it.key.kind == key.kind).peekable();
            own.peek().is_some()
                && !own.any(
                    |it| matches!(&it.key.subject, Subject::Event { name: own, .. } if own == name),
                )
        };
        self.0.keys().filter(is_unknown).collect()
    }

    /// Returns the recorded replies that a release cannot read, because it is the first to raise
    /// their version without an upcast, or to remove that upcast. Each comes with the conflict that
    /// it is if it is stored.
    pub(crate) fn dropped_replies(&self, declared: &[Declared]) -> Vec<(&Key, SchemaConflict)> {
        let mut dropped = Vec::new();
        for new in declared.iter().filter(|it| it.role == Role::Payload) {
            let Subject::Reply { name, .. } = &new.key.subject else { continue };
            let is_raised = self.newest(&new.key).is_none();
            let subject = Subject::Reply { name: name.clone(), version: 0 };
            let first = Key { kind: new.key.kind.clone(), subject };
            for (key, entries) in self.0.range::<Key, _>(&first..&new.key) {
                if let (Subject::Reply { version, .. }, Some(old)) = (&key.subject, entries.last())
                    && (is_raised || old.is_upcast)
                    && !declared.iter().any(|it| it.key == *key)
                {
                    dropped.push((key, SchemaConflict::dropped(new, *version, &old.shape)));
                }
            }
        }
        dropped
    }

    /// Returns the entries that record which upcasts a release has added or removed.
    pub(crate) fn changed_upcasts(&self, declared: &[Declared]) -> Vec<Entry> {
        let old = declared.iter().filter(|it| it.role == Role::OldReply);
        let added = old.filter(|it| matches!(self.judge(it), Verdict::Recorded));
        let added = added.filter_map(|it| self.newest(&it.key)).filter(|it| !it.is_upcast);
        let removed = self.dropped_replies(declared).into_iter();
        let removed = removed.filter_map(|(key, _)| self.newest(key)).filter(|it| it.is_upcast);
        added.chain(removed).map(|it| Entry { is_upcast: !it.is_upcast, ..it.clone() }).collect()
    }

    pub(crate) fn judge(&self, declared: &Declared) -> Verdict {
        let history = self.history(&declared.key);
        let Some(newest) = history.last() else { return Verdict::Compatible };
        let same = history.iter().rfind(|entry| entry.shape == declared.shape);
        if same.is_some_and(|same| same.generation == newest.generation) {
            return Verdict::Recorded;
        }
        match declared.shape.reads(&newest.shape, declared.renames()) {
            Ok(()) => Verdict::Compatible,
            Err(difference) => Verdict::Incompatible {
                conflict: SchemaConflict::new(declared, &newest.shape, difference),
                generation: same.map_or(Some(declared.fingerprint()), |same| same.generation),
            },
        }
    }
}

impl FromIterator<Entry> for Catalog {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let mut catalog = Self::default();
        entries.into_iter().for_each(|entry| catalog.add(entry));
        catalog
    }
}

/// A type that changed in a way that would misread stored data, or data from another release.
///
/// Its message names the type, the field, both shapes and the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaConflict(Box<Conflict>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Conflict {
    key: Key,
    role: Role,
    difference: Difference,
    recorded: Shape,
    current: Shape,
    fingerprint: u64,
    /// The version of the recorded shape, if that is an earlier one which has no upcast.
    dropped: Option<u16>,
}

impl SchemaConflict {
    pub(crate) fn new(declared: &Declared, recorded: &Shape, difference: Difference) -> Self {
        let difference = match declared.key.subject {
            Subject::Projection { .. } => Difference::new("it selects other events".into(), None),
            _ => difference,
        };
        Self(Box::new(Conflict {
            key: declared.key.clone(),
            role: declared.role,
            difference,
            recorded: recorded.clone(),
            current: declared.shape.clone(),
            fingerprint: declared.fingerprint(),
            dropped: None,
        }))
    }

    fn dropped(declared: &Declared, version: u16, recorded: &Shape) -> Self {
        let problem = format!("workflows store version {version}, which this release cannot read");
        let mut conflict = Self::new(declared, recorded, Difference::new(problem, None));
        conflict.0.dropped = Some(version);
        conflict
    }

    /// Returns the entity kind that the type belongs to.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.0.key.kind
    }

    /// Returns the shape with which existing data was written.
    #[must_use]
    pub fn recorded(&self) -> &Shape {
        &self.0.recorded
    }

    /// Returns the shape in this release.
    #[must_use]
    pub fn current(&self) -> &Shape {
        &self.0.current
    }

    /// Returns the number to pass to
    /// [`NodeBuilder::accept_shape`](crate::NodeBuilder::accept_shape) to override this conflict.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.0.fingerprint
    }

    fn remedy(&self) -> String {
        let Conflict { key, role, dropped, .. } = &*self.0;
        let reply_upcast = |version| {
            format!(
                "add `reply_upcast({version} = Old)`, where `Old` is the reply type of version \
                 {version} and converts with `From`"
            )
        };
        if let Some(version) = dropped {
            return reply_upcast(version);
        }
        let next = |version: &u16| u32::from(*version) + 1;
        let upcast = |attribute, version| {
            format!(
                "write `#[{attribute}(version = {}, upcast({version} = Old))]`, where `Old` is a \
                 `#[derive(Payload)]` struct with the recorded fields",
                next(version)
            )
        };
        match &key.subject {
            Subject::Event { version, .. } | Subject::State { version }
                if *role == Role::DurableState =>
            {
                format!("set `VERSION` to {} and decode the old state in `upgrade`", next(version))
            }
            Subject::State { version } => format!(
                "set `state_version({})` and decode the old state in `upgrade_state`, because the \
                 events that could rebuild it are deleted",
                next(version)
            ),
            Subject::Event { version, .. } => upcast("event", version),
            Subject::Command { version, .. } => upcast("command", version),
            Subject::Reply { version, .. } if *role == Role::OldReply => {
                format!("give the type in `reply_upcast({version} = ..)` the recorded shape")
            }
            Subject::Reply { version, .. } => format!(
                "raise the command's `version`, set `reply_version` to the same number, and {}",
                reply_upcast(version)
            ),
            Subject::Projection { .. } => {
                "raise the projection's version, which builds it from the first event".to_owned()
            }
            Subject::Kind | Subject::Source { .. } | Subject::Retired(_) => {
                "use another name".to_owned()
            }
        }
    }
}

impl fmt::Display for SchemaConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conflict { key, difference, recorded, current, .. } = &*self.0;
        writeln!(f, "{key} changed incompatibly: {difference}")?;
        writeln!(f, "  recorded: {recorded}")?;
        writeln!(f, "  current:  {current}")?;
        let first = difference.hint.as_deref().unwrap_or("undo the change");
        writeln!(f, "  remedy:   {first}; or {}", self.remedy())?;
        let condition = match self.0.dropped {
            Some(_) => "If no run needs those replies",
            None => "If both shapes mean the same",
        };
        write!(f, "  {condition}, see `accept_shape({:#018x})`.", self.fingerprint())
    }
}

impl std::error::Error for SchemaConflict {}

/// An event or a state with a field that postcard cannot store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{key} cannot be stored, because {part} needs a self-describing format, as a `Decimal`, a \
     `serde_json::Value` and serde's `flatten`, `tag` and `untagged` do; {USE_JSON}. If it never \
     has a value, see `accept_shape({fingerprint:#018x})`"
)]
pub struct UnstorableType {
    key: Box<Key>,
    part: String,
    fingerprint: u64,
}

impl UnstorableType {
    /// Returns the first such type that is not `accepted`.
    pub(crate) fn find(shapes: &[Declared], accepted: &BTreeSet<u64>) -> Option<Self> {
        shapes.iter().find_map(|shape| {
            let is_stored =
                matches!(shape.key.subject, Subject::Event { .. } | Subject::State { .. });
            let path = is_stored.then(|| shape.shape.unstorable_part())??;
            let part = if path.is_empty() { "it".into() } else { format!("its field `{path}`") };
            let (key, fingerprint) = (Box::new(shape.key.clone()), shape.fingerprint());
            (!accepted.contains(&fingerprint)).then_some(Self { key, part, fingerprint })
        })
    }

    /// Returns the number to pass to
    /// [`NodeBuilder::accept_shape`](crate::NodeBuilder::accept_shape) to start nevertheless.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// Formats conflicts, one after the other.
pub(crate) fn describe_all(conflicts: &[SchemaConflict]) -> String {
    conflicts.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}
