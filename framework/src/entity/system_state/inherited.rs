//! The metadata that deliveries and prepared transactions inherit from their commands.
//!
//! It is stored with their system events and restored by replay. Snapshots do not include it.

use std::collections::BTreeMap;

use super::{Reserved, SystemState};
use crate::entity::metadata::Metadata;

#[derive(Debug, Default)]
pub(super) struct Inherited {
    /// The pending deliveries that have metadata, by number.
    deliveries: BTreeMap<u64, Metadata>,
    prepared: Metadata,
}

impl Reserved {
    /// Returns whether the event is stored with its command's metadata.
    pub(crate) fn inherits(&self) -> bool {
        matches!(self, Self::Deliver { .. } | Self::Prepared { .. } | Self::Deleted { .. })
    }
}

impl SystemState {
    /// Applies the metadata with which an event is stored.
    pub(crate) fn inherit(&mut self, event: &Reserved, stored: &BTreeMap<String, String>) {
        let Inherited { deliveries, prepared } = &mut self.parts.get_or_insert_default().inherited;
        match event {
            Reserved::Deliver { number, .. } if !stored.is_empty() => {
                deliveries.insert(*number, Metadata::stored(stored.clone()));
            }
            Reserved::Delivered { number } | Reserved::Undelivered { number, .. } => {
                deliveries.remove(number);
            }
            Reserved::Prepared { .. } => *prepared = Metadata::stored(stored.clone()),
            Reserved::Decided { .. } => *prepared = Metadata::new(),
            _ => {}
        }
    }

    pub(crate) fn delivery_metadata(&self, number: u64) -> Metadata {
        let parts = self.parts.as_ref();
        parts.and_then(|it| it.inherited.deliveries.get(&number).cloned()).unwrap_or_default()
    }

    pub(crate) fn prepared_metadata(&self) -> Metadata {
        self.parts.as_ref().map(|it| it.inherited.prepared.clone()).unwrap_or_default()
    }
}
