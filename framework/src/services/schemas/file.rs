//! A file of shapes that an application commits, so that its tests find incompatible changes.

use std::{collections::BTreeSet, fmt, fs, io, path::PathBuf};

use super::{LEADER_KIND, histories::history_of, names::Names};
use crate::{
    codec::{
        catalog::{
            Catalog, Declared, Entry, Role, SchemaConflict, UnstorableType, Verdict, describe_all,
        },
        command::Command,
        declare::CommandLayout,
        stored_name::{StoredName, advise},
    },
    entity::{event_sourced::EventSourced, shapes},
    services::actor::{self, SingletonActor},
};

/// A test helper that keeps the [shapes](crate::Shape) of an application's types in a file.
///
/// Commit the file. A change that would stop a node from starting then fails in your tests, before
/// it is deployed. To take back a shape that was never deployed, restore the file from version
/// control.
///
/// The check also fails if a workflow's activity or output gets a new `reply_version` without a
/// `reply_upcast`. It cannot tell which commands a workflow [asks](crate::workflow::Flow::ask); only
/// a node detects that those replies are stored.
///
/// # Examples
///
/// ```no_run
/// # use duractor::prelude::*;
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/code/counter.rs"));
/// #[cfg_attr(test, test)] // In your own code, use `#[test]`.
/// fn stored_data_stays_readable() {
///     duractor::SchemaFile::new("schemas.jsonl").register(&Counter).check().unwrap();
/// }
/// # fn main() { stored_data_stays_readable() }
/// ```
#[must_use = "nothing is checked until `check` is called"]
pub struct SchemaFile {
    path: PathBuf,
    pub(crate) shapes: Vec<Declared>,
    pub(crate) accepted: BTreeSet<u64>,
    pub(crate) retired: BTreeSet<StoredName>,
    update: bool,
}

/// The reason why [`SchemaFile::check`] failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SchemaFileError {
    /// Types changed in a way that would misread stored data.
    #[error("{}", describe_all(conflicts))]
    ChangedShapes {
        /// One conflict for each type.
        conflicts: Vec<SchemaConflict>,
    },
    /// The file has names that the application lacks and has not retired.
    #[error("{}", advise(names))]
    MissingNames {
        /// The names.
        names: Vec<StoredName>,
    },
    /// An event or a state cannot be stored.
    #[error(transparent)]
    Unstorable(UnstorableType),
    /// The file lacks a shape, and may not be updated.
    #[error(
        "{} lacks the current shape of {subject}; run this test outside CI and commit the file",
        path.display()
    )]
    Outdated {
        /// The file.
        path: PathBuf,
        /// The first event, state, command or reply whose shape is missing.
        subject: String,
    },
    /// The file cannot be read, parsed or written.
    #[error("cannot use {}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// Delegates to `Display`, so that `unwrap` prints a readable message.
impl fmt::Debug for SchemaFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl SchemaFile {
    /// Creates a check against the file at `path`. Cargo runs tests in the package's directory.
    ///
    /// [`NodeBuilder::schema_file`](crate::NodeBuilder::schema_file) creates one that has all of a
    /// node's types, projections and sources.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let is_ci = std::env::var("CI").is_ok_and(|ci| !["", "0", "false"].contains(&ci.as_str()));
        let (shapes, accepted, retired) = Default::default();
        Self { path: path.into(), shapes, accepted, retired, update: !is_ci }
    }

    /// Adds the events, state, commands and replies of a kind.
    pub fn register<E: EventSourced>(mut self, entity: &E) -> Self {
        self.shapes.extend(shapes::of::<E>(&entity.settings()));
        self
    }

    /// Adds the command of a [leader handler](crate::NodeBuilder::leader_handler), and its reply.
    pub fn leader_command<C: Command>(mut self) -> Self {
        self.shapes.extend(CommandLayout::of::<C>().declare(LEADER_KIND));
        self
    }

    /// Adds the commands and replies of a [singleton actor](crate::NodeBuilder::singleton_actor).
    pub fn singleton_actor<A: SingletonActor>(mut self) -> Self {
        self.shapes.extend(actor::shapes::<A>());
        self
    }

    /// Accepts an incompatible shape, like
    /// [`NodeBuilder::accept_shape`](crate::NodeBuilder::accept_shape).
    pub fn accept_shape(mut self, fingerprint: u64) -> Self {
        self.accepted.insert(fingerprint);
        self
    }

    /// Retires a name, like [`NodeBuilder::retire`](crate::NodeBuilder::retire).
    pub fn retire(mut self, name: StoredName) -> Self {
        self.retired.insert(name);
        self
    }

    /// Sets whether new and compatibly changed shapes are written to the file. Otherwise they fail
    /// the check. Defaults to `true`, unless the environment variable `CI` is set.
    pub fn update(self, update: bool) -> Self {
        Self { update, ..self }
    }

    /// Compares the shapes with the file, and creates or updates it.
    ///
    /// # Errors
    ///
    /// Returns a [`SchemaFileError`], and leaves the file unchanged.
    pub fn check(self) -> Result<(), SchemaFileError> {
        let path = self.path.clone();
        let failed = |error| SchemaFileError::File { path: path.clone(), error };
        let mut catalog = self.read().map_err(failed)?;
        if let Some(unstorable) = UnstorableType::find(&self.shapes, &self.accepted) {
            return Err(SchemaFileError::Unstorable(unstorable));
        }
        // Unlike a node, this never sees a rollback, so any missing name counts.
        let names = Names::compare(&catalog, &self.shapes);
        let missing: Vec<_> =
            names.dropped.keys().filter(|it| !self.retired.contains(it)).cloned().collect();
        if !missing.is_empty() {
            return Err(SchemaFileError::MissingNames { names: missing });
        }
        let (mut changed, mut conflicts) = (names.entries(&self.retired), Vec::new());
        for shape in &self.shapes {
            match catalog.judge(shape) {
                Verdict::Recorded => {}
                Verdict::Incompatible { conflict, .. }
                    if shape.role != Role::CachedState
                        && !self.accepted.contains(&conflict.fingerprint()) =>
                {
                    conflicts.push(conflict);
                }
                _ => changed.push(shape.entry(None)),
            }
        }
        for (key, conflict) in catalog.dropped_replies(&self.shapes) {
            let is_stored = history_of(&self.shapes, &key.kind).is_some();
            if is_stored && !self.accepted.contains(&conflict.fingerprint()) {
                conflicts.push(conflict);
            }
        }
        if !conflicts.is_empty() {
            return Err(SchemaFileError::ChangedShapes { conflicts });
        }
        let upcasts = catalog.changed_upcasts(&self.shapes).into_iter();
        changed.extend(upcasts.filter(|it| history_of(&self.shapes, &it.key.kind).is_some()));
        match changed.first() {
            None => return Ok(()),
            Some(entry) if !self.update => {
                return Err(SchemaFileError::Outdated { path, subject: entry.key.to_string() });
            }
            Some(_) => changed.into_iter().for_each(|entry| catalog.add(entry)),
        }
        self.write(&catalog).map_err(failed)
    }

    fn read(&self) -> io::Result<Catalog> {
        let text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text?,
        };
        Ok(Entry::parse_all(&text)?.into_iter().collect())
    }

    /// Writes the newest shape of each subject.
    fn write(&self, catalog: &Catalog) -> io::Result<()> {
        let mut text = String::new();
        for entry in catalog.entries().filter(|entry| catalog.newest(&entry.key) == Some(entry)) {
            text += &serde_json::to_string(entry)?;
            text.push('\n');
        }
        self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&self.path, text)
    }
}
