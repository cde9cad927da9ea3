//! The preparation of an undecided transaction.

use bytes::Bytes;
use duractor_journal::NewEvent;
use serde::{Deserialize, Serialize};

use super::Section;

/// A user event that is written if the transaction commits. This type is stored, so its fields must
/// stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredEvent {
    pub(crate) name: String,
    pub(crate) schema_version: u16,
    pub(crate) tags: Vec<String>,
    pub(crate) payload: Bytes,
}

impl From<NewEvent> for StoredEvent {
    fn from(event: NewEvent) -> Self {
        let NewEvent { name, schema_version, tags, payload, .. } = event;
        Self { name: name.as_ref().to_owned(), schema_version, tags, payload }
    }
}

impl From<StoredEvent> for NewEvent {
    fn from(event: StoredEvent) -> Self {
        let StoredEvent { name, schema_version, tags, payload } = event;
        NewEvent { tags, ..NewEvent::new(name, schema_version, payload) }
    }
}

/// A prepared command. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Preparation {
    /// The number of this preparation within the entity.
    pub(crate) number: u64,
    /// The transaction's id, followed by the attempt number.
    pub(crate) id: String,
    pub(crate) attempt: u64,
    /// How long to wait for the decision before querying it.
    pub(crate) patience_ms: u64,
    pub(crate) events: Vec<StoredEvent>,
    pub(crate) reply: Bytes,
}

/// An entity's preparations, of which at most one is active.
#[derive(Debug, Default)]
pub(crate) struct Preparations {
    /// The highest number assigned.
    pub(super) last: u64,
    pub(super) held: Option<Preparation>,
}

impl Preparations {
    pub(super) fn section(&self) -> Section {
        Section::Prepared { last: self.last, held: self.held.clone() }
    }

    pub(super) fn prepared(&mut self, held: Preparation) {
        self.last = self.last.max(held.number);
        self.held = Some(held);
    }

    pub(super) fn decided(&mut self, number: u64) {
        self.held.take_if(|held| held.number == number);
    }
}
