//! Rendering of stored data as JSON, from the recorded shapes.

use std::{path::Path, sync::LazyLock};

use data_encoding::HEXLOWER;
use duractor_journal::{EventRecord, Journal, LogReader, disk::StdDisk, wait::Boxed};
use duractor_snapshot::Snapshot;
use serde_json::Value;

use super::store;
use crate::{
    cluster::{
        controller::mirror::SystemStreams,
        data_dir::mirror_file::MirrorFile,
        model::{
            event::{ClusterEvent, STATE_KIND},
            mirror::streams,
        },
    },
    codec::{
        Shape,
        catalog::{Catalog, Key, Role, Subject},
        declare,
        event::Event,
        shape::render::{RenderError, malformed},
    },
    entity::{
        error::AskError,
        settings::EntitySettings,
        shapes,
        state_machine::image,
        system_state::{Reserved, is_reserved},
        txn_coordinator::Coordinator,
    },
    runtime::node_context::NodeContext,
    runtime::wakeups::WakeupIndex,
    services::{
        broker::SourceProgress,
        coordination::{Barriers, Leases, Locks, Permits, Semaphores},
        projection::Cursors,
        schedule::Schedules,
    },
};

/// The name that stands in for an entity kind in the shapes of events that any entity can have.
const ANY_KIND: &str = "duractor.any";

/// The shapes of the framework's own data, which are not recorded.
static BUILT_IN: LazyLock<Catalog> = LazyLock::new(|| {
    let kinds = [
        shapes::of::<Barriers>,
        shapes::of::<Coordinator>,
        shapes::of::<Cursors>,
        shapes::of::<Leases>,
        shapes::of::<Permits<Locks>>,
        shapes::of::<Permits<Semaphores>>,
        shapes::of::<Schedules>,
        shapes::of::<SourceProgress>,
        shapes::of::<WakeupIndex>,
    ];
    let streams = [
        (ANY_KIND, Reserved::layouts()),
        (STATE_KIND, ClusterEvent::layouts()),
        (store::KIND, store::Recorded::layouts()),
    ];
    let kinds = kinds.iter().flat_map(|of| of(&EntitySettings::default()));
    let streams = streams.iter().flat_map(|(kind, it)| declare::events(kind, it, Role::Payload));
    kinds.chain(streams).map(|shape| shape.entry(None)).collect()
});

/// The [shapes](Shape) that a cluster has recorded, with which stored data can be rendered as JSON
/// without the application's code.
///
/// Get it from [`Node::stored_schemas`](crate::Node::stored_schemas), or [read](Self::read) it from
/// a journal.
///
/// # Examples
///
/// ```
/// use duractor::{EntityId, Journal, StoredSchemas};
/// use duractor_journal::ReplayRange;
/// use futures_util::TryStreamExt;
///
/// # async fn print(journal: &dyn Journal) -> Result<(), duractor::BoxError> {
/// let schemas = StoredSchemas::read(journal).await?;
/// let mut chunks = journal.replay(&EntityId::new("order", "17")?, ReplayRange::ALL);
/// while let Some(records) = chunks.try_next().await? {
///     for record in records {
///         println!("{} {}", record.event.name, schemas.event_json(&record)?);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct StoredSchemas(pub(crate) Catalog);

/// The newest recorded shape of one version of an event, state, command or reply.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredShape {
    /// What the shape describes.
    pub of: ShapeOf,
    /// The version.
    pub version: u16,
    /// The shape.
    pub shape: Shape,
}

/// What a [`StoredShape`] describes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShapeOf {
    /// The event with this name.
    Event(String),
    /// The state.
    State,
    /// The command with this name.
    Command(String),
    /// The reply to the command with this name.
    Reply(String),
}

impl StoredSchemas {
    /// Reads the shapes from a journal that has a replica of shard 0.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Journal`] if the journal cannot be read.
    pub async fn read(journal: &dyn Journal) -> Result<Self, AskError> {
        Self::read_boxed(SystemStreams::of_replica(journal)).await
    }

    /// Reads the shapes on any member.
    pub(crate) fn of(shared: &NodeContext) -> Boxed<'_, Result<Self, AskError>> {
        Self::read_boxed(shared.system_streams())
    }

    #[inline(never)]
    fn read_boxed(streams: SystemStreams<'_>) -> Boxed<'_, Result<Self, AskError>> {
        Boxed::new(async move { Ok(Self(store::catalog(&store::read(streams).await?))) })
    }

    /// Reads the shapes from the log of a stopped node. This function blocks.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Journal`] if the log cannot be read.
    pub fn read_stopped(log: &LogReader) -> Result<Self, AskError> {
        let mut events = Vec::new();
        for chunk in log.entity(&store::entity(log.shard_map().initial())?) {
            events.extend(chunk.map_err(AskError::Journal)?.into_iter().map(|it| it.event.payload));
        }
        Ok(Self(store::catalog(&events)))
    }

    /// Like [`read_stopped`](Self::read_stopped), but also works for a member without a replica of
    /// shard 0. `dir` is the node's data directory.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Journal`] if the log cannot be read.
    pub fn read_directory(dir: &Path, log: &LogReader) -> Result<Self, AskError> {
        let Some(mirror) = MirrorFile::read(&StdDisk, dir) else { return Self::read_stopped(log) };
        let streams = streams(log.shard_map().initial())?.into_iter().zip(mirror.streams);
        let events = streams.filter(|(id, _)| id.kind() == store::KIND).flat_map(|it| it.1);
        Ok(Self(store::catalog(&events.map(|it| it.payload).collect::<Vec<_>>())))
    }

    /// Returns the names of the application's kinds, in order.
    #[must_use]
    pub fn kinds(&self) -> Vec<&str> {
        let mut kinds: Vec<_> = self.0.entries().map(|entry| entry.key.kind.as_str()).collect();
        kinds.dedup();
        kinds.retain(|kind| !is_reserved(kind));
        kinds
    }

    /// Returns a kind's shapes: those of its events, states, commands and replies, in that order.
    #[must_use]
    pub fn shapes(&self, kind: &str) -> Vec<StoredShape> {
        let mut keys: Vec<_> = self.0.entries().map(|entry| &entry.key).collect();
        keys.dedup();
        let describe = |key: &Key| {
            let (of, version) = match key.subject.clone() {
                Subject::Kind
                | Subject::Projection { .. }
                | Subject::Source { .. }
                | Subject::Retired(_) => return None,
                Subject::Event { name, version } => (ShapeOf::Event(name), version),
                Subject::State { version } => (ShapeOf::State, version),
                Subject::Command { name, version } => (ShapeOf::Command(name), version),
                Subject::Reply { name, version } => (ShapeOf::Reply(name), version),
            };
            Some(StoredShape { of, version, shape: self.0.newest(key)?.shape.clone() })
        };
        keys.into_iter().filter(|key| key.kind == kind).filter_map(describe).collect()
    }

    /// Returns the shape of an event version.
    ///
    /// # Errors
    ///
    /// Returns [`RenderError::NoShape`] if none is recorded.
    pub fn event_shape(&self, kind: &str, name: &str, version: u16) -> Result<&Shape, RenderError> {
        let subject = Subject::Event { name: name.to_owned(), version };
        self.shape(kind, subject.clone())
            .or_else(|error| self.shape(ANY_KIND, subject).or(Err(error)))
    }

    /// Renders an event's fields: as an object if they have names, and otherwise as an array.
    ///
    /// # Errors
    ///
    /// Returns a [`RenderError`] if no shape is recorded or the payload does not match it.
    pub fn event_json(&self, record: &EventRecord) -> Result<Value, RenderError> {
        let event = &record.event;
        let shape = self.event_shape(record.entity.kind(), &event.name, event.schema_version)?;
        shape.fields_to_json(&event.payload)
    }

    /// Renders an event for people. The commands and replies within the framework's own events are
    /// rendered too, and any other bytes are hexadecimal.
    pub(crate) fn readable_event(
        &self,
        kind: &str,
        (name, version): (&str, u16),
        payload: &[u8],
    ) -> Result<Value, RenderError> {
        let mut json = self.event_shape(kind, name, version)?.fields_to_readable(payload)?;
        if is_reserved(name) {
            let to = json.pointer("/to/0").and_then(Value::as_str).unwrap_or(kind).to_owned();
            self.expand(&to, &mut json);
        }
        Ok(json)
    }

    /// Replaces the bytes of commands to `kind`, and of its replies, with their values.
    fn expand(&self, kind: &str, json: &mut Value) {
        let bytes = |field: &str| {
            HEXLOWER.decode(json.get(field)?.as_str()?.strip_prefix("0x")?.as_bytes()).ok()
        };
        let command = bytes("payload").and_then(|payload| {
            let version = json["version"].as_u64()?.try_into().ok()?;
            self.command_json(kind, json["command"].as_str()?, version, &payload).ok()
        });
        match (command, bytes("reply").and_then(|it| self.reply_json(kind, &it).ok()), json) {
            (Some(command), _, json) => json["payload"] = command,
            (_, Some(reply), json) => json["reply"] = reply,
            (.., Value::Object(fields)) => fields.values_mut().for_each(|it| self.expand(kind, it)),
            (.., Value::Array(items)) => items.iter_mut().for_each(|it| self.expand(kind, it)),
            _ => {}
        }
    }

    /// Renders the fields of a command to an entity of `kind`, like [`event_json`](Self::event_json).
    ///
    /// # Errors
    ///
    /// Returns a [`RenderError`] if no shape is recorded or the payload does not match it.
    pub fn command_json(
        &self,
        kind: &str,
        name: &str,
        version: u16,
        payload: &[u8],
    ) -> Result<Value, RenderError> {
        self.shape(kind, Subject::Command { name: name.to_owned(), version })?
            .fields_to_json(payload)
    }

    /// Renders a reply from an entity of `kind`, as stored with a request id.
    ///
    /// # Errors
    ///
    /// Returns a [`RenderError`] if no shape is recorded or the reply does not match it.
    pub fn reply_json(&self, kind: &str, reply: &[u8]) -> Result<Value, RenderError> {
        let ((name, version), reply): ((String, u16), _) =
            postcard::take_from_bytes(reply).map_err(malformed)?;
        self.shape(kind, Subject::Reply { name, version })?.reply_to_json(reply)
    }

    /// Renders the state in a snapshot.
    ///
    /// # Errors
    ///
    /// Returns a [`RenderError`] if no shape is recorded or the state does not match it.
    pub fn state_json(&self, snapshot: &Snapshot) -> Result<Value, RenderError> {
        let subject = Subject::State { version: snapshot.schema_version };
        let key = Key { kind: snapshot.entity.kind().to_owned(), subject };
        let (generation, image) = image::generation(&snapshot.state);
        let mut history = self.catalog(&key).history(&key).iter();
        let entry = history.rfind(|entry| entry.generation == generation);
        let entry = entry.ok_or_else(|| RenderError::NoShape { subject: key.to_string() })?;
        entry.shape.to_json(image::split(image).map_err(malformed)?.state)
    }

    fn catalog(&self, key: &Key) -> &Catalog {
        if self.0.newest(key).is_none() && is_reserved(&key.kind) { &BUILT_IN } else { &self.0 }
    }

    pub(crate) fn shape(&self, kind: &str, subject: Subject) -> Result<&Shape, RenderError> {
        let key = Key { kind: kind.to_owned(), subject };
        let entry = self.catalog(&key).newest(&key);
        entry
            .map(|entry| &entry.shape)
            .ok_or_else(|| RenderError::NoShape { subject: key.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shapes_of_the_frameworks_own_data_are_complete() {
        let incomplete = BUILT_IN.entries().filter(|entry| !entry.shape.is_complete());
        assert_eq!(incomplete.map(|it| format!("{}: {}", it.key, it.shape)).next(), None);
        assert!(BUILT_IN.entries().count() > 50);
    }
}
