//! The metadata that deliveries, calls and prepared transactions inherit from their commands.
//!
//! It is stored with their system events and restored by replay. A snapshot may include it too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Reserved, Section, SystemState, imported::IMPORT_KEY, waits::Awaited};
use crate::entity::metadata::{Entries, Metadata};

/// This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inherited {
    /// The pending deliveries that have metadata, by number.
    deliveries: BTreeMap<u64, Entries>,
    /// The same for calls.
    calls: BTreeMap<u64, Entries>,
    prepared: Entries,
    /// See [`SystemState::shared_metadata`].
    shared: Entries,
}

impl Reserved {
    /// Returns the metadata with which the event is stored, given that of its command.
    pub(crate) fn metadata(&self, command: &Metadata, state: &SystemState) -> Entries {
        let shared = state.inherited().map(|it| &it.shared).filter(|it| !it.is_empty());
        match self {
            Self::Deliver { .. } | Self::Called { .. } => {
                shared.unwrap_or(command.entries()).clone()
            }
            Self::Prepared { .. } | Self::Deleted { .. } => command.entries().clone(),
            _ => Entries::new(),
        }
    }
}

impl SystemState {
    /// Applies the metadata with which an event is stored.
    pub(crate) fn inherit(&mut self, event: &Reserved, stored: &Entries) {
        if let Some(import) = stored.get(IMPORT_KEY).and_then(|it| it.parse().ok()) {
            self.note_import(event, import);
            let mut others = stored.clone();
            others.remove(IMPORT_KEY);
            return self.inherit(event, &others);
        }
        let Inherited { deliveries, calls, prepared, shared } =
            &mut self.parts.get_or_insert_default().inherited;
        match event {
            Reserved::Deliver { number, .. } if !stored.is_empty() => {
                deliveries.insert(*number, stored.clone());
            }
            Reserved::Delivered { number } | Reserved::Undelivered { number, .. } => {
                deliveries.remove(number);
            }
            Reserved::Called { number, .. } if !stored.is_empty() => {
                calls.insert(*number, stored.clone());
            }
            Reserved::CallEnded { number } => drop(calls.remove(number)),
            Reserved::Prepared { .. } => prepared.clone_from(stored),
            Reserved::Decided { .. } => prepared.clear(),
            Reserved::Deleted { .. } => shared.clear(),
            _ => {}
        }
    }

    pub(crate) fn set_shared_metadata(&mut self, entries: Entries) {
        if self.parts.is_some() || !entries.is_empty() {
            self.parts.get_or_insert_default().inherited.shared = entries;
        }
    }

    /// Returns the metadata of the entity's reminders. Unless it is empty, new deliveries and calls
    /// inherit it instead of their command's.
    pub(crate) fn shared_metadata(&self) -> Metadata {
        self.metadata(|it| Some(&it.shared))
    }

    pub(crate) fn delivery_metadata(&self, number: u64) -> Metadata {
        self.metadata(|it| it.deliveries.get(&number))
    }

    pub(crate) fn call_metadata(&self, number: u64) -> Metadata {
        // Every snapshot has the metadata of a command that waits.
        match self.waits().get(Awaited::Call(number)) {
            Some(wait) => Metadata::stored(wait.waiter.metadata.clone()),
            None => self.metadata(|it| it.calls.get(&number)),
        }
    }

    pub(crate) fn prepared_metadata(&self) -> Metadata {
        self.metadata(|it| Some(&it.prepared))
    }

    fn metadata(&self, find: impl FnOnce(&Inherited) -> Option<&Entries>) -> Metadata {
        Metadata::stored(self.inherited().and_then(find).cloned().unwrap_or_default())
    }

    fn inherited(&self) -> Option<&Inherited> {
        self.parts.as_ref().map(|parts| &parts.inherited)
    }

    /// Returns the section for the metadata, if there is any.
    pub(super) fn metadata_section(&self) -> Option<Section> {
        let inherited = self.inherited().filter(|it| **it != Inherited::default())?.clone();
        Some(Section::Metadata { inherited })
    }
}
