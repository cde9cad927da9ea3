//! The record of which events some version of a projection has handled, and so are replays.
//!
//! That is every event up to one position, except those of entities that a version has parked. Each
//! such entity has a position of its own, which outlasts resets and versions.

use std::collections::BTreeSet;

use duractor_journal::{EntityId, EventRecord, Position};

use super::{
    parked::{Digest, Queue, Step, digest},
    plan::Item,
};

/// What the versions of a projection have handled in one shard.
#[derive(Default)]
pub(super) struct Handled {
    pub(super) through: Position,
    /// The entities whose events are handled only up to their entry's `after`.
    pub(super) exceptions: Queue,
    /// Those whose stored position is out of date.
    pub(super) unsaved: BTreeSet<Digest>,
}

impl Handled {
    /// Returns the position up to which an entity's events are handled.
    pub(super) fn of(&self, entity: &EntityId) -> Position {
        let entries = Some(&self.exceptions.entries).filter(|it| !it.is_empty());
        entries.and_then(|it| it.get(&digest(entity))).map_or(self.through, |entry| entry.after)
    }

    pub(super) fn covers(&self, record: &EventRecord) -> bool {
        match planted!(ParkedEventsReplayed) {
            true => record.position <= self.through,
            false => record.position <= self.of(&record.entity),
        }
    }

    /// Records a batch that was applied.
    pub(super) fn advance(&mut self, items: &[&Item], through: Position) {
        self.through = self.through.max(through);
        if self.exceptions.entries.is_empty() {
            return;
        }
        for Item { record, .. } in items {
            let entity = digest(&record.entity);
            if self.exceptions.entries.get(&entity).is_some_and(|it| it.after < record.position) {
                self.exceptions.step(&Step::Advance { entity, rest: Some(record.position) });
                self.unsaved.insert(entity);
            }
        }
    }
}
