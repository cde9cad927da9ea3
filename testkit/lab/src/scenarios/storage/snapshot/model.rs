//! Model of a snapshot store's possible contents, given the results of its calls.

use crate::scenarios::prelude::*;

/// One change to one `(entity, seq)` key. Changes are kept in call order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) call: u64,
    /// Number of the snapshot stored after the change, or `None` if it was deleted.
    pub(super) value: Option<u64>,
    pub(super) certain: bool,
}

/// Possible values of each key: the last certain change or any later one.
#[derive(Default)]
pub(super) struct Model {
    pub(super) places: BTreeMap<(EntityId, Seq), Vec<Change>>,
    pub(super) calls: u64,
}

impl Model {
    /// Returns the possible values of a key.
    pub(super) fn may_be(&self, place: &(EntityId, Seq)) -> Vec<Option<u64>> {
        let changes = self.places.get(place).map_or(&[][..], |changes| changes);
        let from = changes.iter().rposition(|change| change.certain);
        let mut values: Vec<_> = changes[from.unwrap_or(0)..].iter().map(|c| c.value).collect();
        if from.is_none() {
            values.push(None);
        }
        values
    }

    pub(super) fn change(&mut self, place: (EntityId, Seq), call: u64, value: Option<u64>) {
        let change = Change { call, value, certain: false };
        self.places.entry(place).or_default().push(change);
    }

    /// Returns an entity's keys, newest first.
    pub(super) fn of(&self, entity: &EntityId) -> Vec<(EntityId, Seq)> {
        let range = (entity.clone(), Seq::ZERO)..=(entity.clone(), Seq::MAX);
        self.places.range(range).rev().map(|(place, _)| place.clone()).collect()
    }

    /// Records the result of a call.
    pub(super) fn record_result<T>(&mut self, call: u64, result: &Result<T, SnapshotError>) {
        let rejected =
            result.as_ref().is_err_and(|error| error.commit_status() == CommitStatus::None);
        for changes in self.places.values_mut() {
            if rejected {
                changes.retain(|change| change.call != call);
            } else if result.is_ok() {
                // Calls take effect in order, so this one supersedes all earlier changes to the
                // key.
                if let Some(at) = changes.iter().rposition(|change| change.call == call) {
                    changes.drain(..at);
                    changes[0].certain = true;
                }
            }
        }
    }

    /// Records a value that was read as certain.
    pub(super) fn seen(&mut self, place: &(EntityId, Seq), value: Option<u64>) {
        let certain = vec![Change { call: 0, value, certain: true }];
        self.places.insert(place.clone(), certain);
    }

    /// Returns whether a key may be absent.
    pub(super) fn may_be_absent(&self, place: &(EntityId, Seq)) -> bool {
        self.may_be(place).contains(&None)
    }
}
