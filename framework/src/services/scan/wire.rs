//! The command that carries a step of a scan to a shard's owner. It needs cluster level 10.
//!
//! Releases exchange these types in postcard, so their fields must not change.

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp, follow::Filter};
use duractor_snapshot::Snapshot;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Command,
    entity::error::AskError,
    services::{inspect::Cursor, workflow::RunInfo},
};

/// An encoded [`Request`], whose reply is an encoded [`Step`]. Their own encoding avoids the checks
/// that the fields of a command get.
#[derive(Command)]
#[command(reply = Bytes, name = "duractor.scan")]
pub(super) struct Scan {
    pub(super) request: Bytes,
}

/// What a scan reads of each entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Subject {
    State,
    Work,
    Run,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) subject: Subject,
    pub(super) filter: Filter,
    pub(super) after: Option<EntityId>,
    pub(super) limit: usize,
}

pub(crate) type Items = Vec<(EntityId, Item)>;

#[derive(Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) items: Items,
    pub(super) next: Option<Cursor>,
}

/// What a scan has found for one entity.
#[derive(Serialize, Deserialize)]
pub(crate) enum Item {
    State(Image),
    Work(Vec<Work>),
    /// A run, and its progress as JSON.
    Run(RunInfo, Option<String>),
    /// The reason why the entity cannot be read. It can quote a payload.
    Unreadable(String),
}

/// A state without its entity's requests and system state.
#[derive(Serialize, Deserialize)]
pub(crate) struct Image {
    pub(crate) revision: duractor_journal::Seq,
    pub(crate) updated: Timestamp,
    pub(crate) version: u16,
    pub(crate) bytes: Bytes,
}

impl Image {
    pub(super) fn into_snapshot(self, entity: EntityId) -> Snapshot {
        let Self { revision: seq, updated: timestamp, version: schema_version, bytes } = self;
        Snapshot { entity, seq, timestamp, schema_version, state: bytes }
    }
}

/// An item of an entity's background work.
#[derive(Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) what: WorkType,
    pub(crate) number: Option<u64>,
    /// The command, the activity or the reminder.
    pub(crate) name: String,
    pub(crate) to: Option<EntityId>,
    pub(crate) since: Option<Timestamp>,
    pub(crate) due: Option<Timestamp>,
    pub(crate) failures: Option<u32>,
    pub(crate) error: Option<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum WorkType {
    Delivery,
    Abandoned,
    Reminder,
    Call,
}

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes, AskError> {
    postcard::to_allocvec(value).map(Bytes::from).map_err(AskError::malformed::<Scan>)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, AskError> {
    postcard::from_bytes(bytes).map_err(AskError::malformed::<Scan>)
}
