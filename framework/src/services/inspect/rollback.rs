//! Finding the stored data that an earlier release cannot read.

use duractor_journal::{EntityId, EventRecord, ReplayRange, Seq};
use duractor_snapshot::Criteria;
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};

use super::{scan::Visit, stored};
use crate::{
    BoxError,
    codec::{
        catalog::{Catalog, Entry, Key, Subject},
        escape::as_version,
    },
    entity::{
        state_machine::image,
        system_state::{Call, SystemState, is_reserved, waits::Awaited},
    },
    runtime::node_context::NodeContext,
};

const QUARANTINE: &str = "a replay would quarantine it";

/// The types of a release. Parse it from the text of that release's
/// [`SchemaFile`](crate::SchemaFile).
#[derive(Debug, Clone)]
pub struct ReleaseTypes(pub(super) Vec<Entry>);

/// The error for a text that is not that of a [`SchemaFile`](crate::SchemaFile).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this is not a schema file: {0}")]
pub struct InvalidSchemaFile(String);

impl std::str::FromStr for ReleaseTypes {
    type Err = InvalidSchemaFile;

    fn from_str(text: &str) -> Result<Self, InvalidSchemaFile> {
        match Entry::parse_all(text) {
            Ok(entries) if entries.is_empty() => Err(InvalidSchemaFile("it is empty".into())),
            parsed => parsed.map(Self).map_err(|error| InvalidSchemaFile(error.to_string())),
        }
    }
}

/// An entity that prevents a rollback.
// Exchanged between releases as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RollbackObstacle {
    /// The entity.
    pub entity: EntityId,
    /// The event, snapshot or pending command that the release cannot read, and what would happen.
    pub reason: String,
}

/// The recorded shapes, and those of the release to which the cluster would go back.
pub(super) struct Rollback {
    recorded: Catalog,
    target: Catalog,
}

impl Rollback {
    pub(super) fn new(recorded: Catalog, target: Vec<Entry>) -> Self {
        Self { recorded, target: target.into_iter().collect() }
    }

    pub(super) fn visit<'a>(
        &'a self,
        shared: &'a NodeContext,
        entity: EntityId,
    ) -> Visit<'a, RollbackObstacle> {
        Box::pin(async move {
            let reason = self.obstacle(shared, &entity).await.map_err(|it| it.to_string())?;
            Ok(Vec::from_iter(reason.map(|reason| (0, RollbackObstacle { entity, reason }))))
        })
    }

    /// Returns whether the release lacks a recorded subject, or has another shape for it.
    fn differs(&self, key: &Key) -> bool {
        let [recorded, target] =
            [&self.recorded, &self.target].map(|it| Some(&it.newest(key)?.shape));
        recorded.is_some() && recorded != target
    }

    async fn obstacle(
        &self,
        shared: &NodeContext,
        id: &EntityId,
    ) -> Result<Option<String>, BoxError> {
        let of_kind = |key: &&Key| key.kind == id.kind();
        if !self.target.keys().any(|key| of_kind(&key)) {
            return Ok(Some("the release lacks its kind, so it would be unreachable".into()));
        }
        let mut events = self.recorded.keys().filter(of_kind);
        if events.any(|key| matches!(key.subject, Subject::Event { .. }) && self.differs(key)) {
            let mut chunks = shared.journal.replay(id, ReplayRange::ALL);
            while let Some(records) = chunks.try_next().await? {
                if let Some(reason) = records.iter().find_map(|it| self.unreadable(shared, it)) {
                    return Ok(Some(reason));
                }
            }
        }
        let state = stored::system_state(shared, id).await?;
        let deleted_to = shared.journal.head(id).await?.deleted_to;
        if deleted_to > Seq::ZERO
            && state.last_deletion().is_none_or(|deletion| deletion.at <= deleted_to)
            && let Some(snapshot) = shared.snapshots.load(id, Criteria::ALL).await?
        {
            let subject = Subject::State { version: snapshot.schema_version };
            let key = Key { kind: id.kind().to_owned(), subject };
            let bytes = image::split(image::generation(&snapshot.state).1)?.state;
            let shape = self.target.newest(&key).map(|it| &it.shape);
            if self.differs(&key) && shape.is_none_or(|shape| shape.to_json(bytes).is_err()) {
                return Ok(Some(format!(
                    "its events are deleted, and its snapshot has {key}, so it would be quarantined"
                )));
            }
        }
        Ok(self.unknown_work(id, &state))
    }

    fn unreadable(&self, shared: &NodeContext, record: &EventRecord) -> Option<String> {
        let EventRecord { entity, seq, event, .. } = record;
        let key = |version| {
            let subject = Subject::Event { name: event.name.to_string(), version };
            Key { kind: entity.kind().to_owned(), subject }
        };
        let stored = key(event.schema_version);
        if is_reserved(&event.name) || !self.differs(&stored) {
            return None;
        }
        let known = (1..=event.schema_version)
            .rev()
            .find_map(|it| Some((it, self.target.newest(&key(it))?)));
        let consequence = match known {
            Some((version, known)) if version == event.schema_version => {
                known.shape.fields_to_json(&event.payload).err()?;
                QUARANTINE.to_owned()
            }
            Some((version, _)) if as_version(&event.payload, version).is_some() => {
                let shard = shared.map.of(entity);
                let name = shared.observed.readers.yet_to_store(record, shard)?;
                format!("the read model {name}, which has not stored it yet, would wait there")
            }
            _ => QUARANTINE.to_owned(),
        };
        Some(format!("its event {seq} is {stored}, so {consequence}"))
    }

    fn unknown_work(&self, id: &EntityId, state: &SystemState) -> Option<String> {
        let reminders = state.reminders().into_iter().flat_map(|it| it.by_name().values());
        let deliveries = state.outbox().into_iter().flat_map(|it| it.pending().values());
        let work =
            reminders.map(|it| (id, &it.call)).chain(deliveries.map(|it| (&it.to, &it.call)));
        let asks = state.waits().asks().filter_map(|it| state.waits().get(Awaited::Ask(it)));
        let work = work.chain(asks.filter_map(|wait| Some((id, wait.command.as_ref()?))));
        let mut keys = work.map(|(to, Call { command, version, .. })| {
            let subject = Subject::Command { name: command.clone(), version: *version };
            Key { kind: to.kind().to_owned(), subject }
        });
        let key = keys.find(|key| self.differs(key) && self.target.newest(key).is_none())?;
        Some(format!("its pending work has {key}, which would wait for a newer release"))
    }
}
