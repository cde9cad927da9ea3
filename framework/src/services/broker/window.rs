//! The records of a partition that were read and are not complete, in a queue for each entity.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use duractor_journal::EntityId;

use super::{
    progress::{Checkpoint, Cursor},
    receiver::Numbered,
};

/// The size at which a reader stops fetching. The last chunk may exceed it.
const MAX_RECORDS: usize = 2_048;
const MAX_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Window {
    /// The position of the reading, which is ahead of the checkpoint.
    pub(super) read: Checkpoint,
    /// The offset of each incomplete record, with the reason if it is stuck.
    pending: BTreeMap<u64, Option<String>>,
    queues: BTreeMap<EntityId, VecDeque<Arc<Numbered>>>,
    bytes: usize,
}

impl Window {
    pub(super) fn has_room(&self) -> bool {
        self.pending.len() < MAX_RECORDS && self.bytes < MAX_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Adds a record, and returns its entity if that had no queue.
    pub(super) fn push(&mut self, record: Numbered) -> Option<EntityId> {
        self.pending.insert(record.number - 1, None);
        self.bytes += record.route.call.payload.len();
        let queue = self.queues.entry(record.route.to.clone()).or_default();
        let new = queue.is_empty().then(|| record.route.to.clone());
        queue.push_back(Arc::new(record));
        new
    }

    /// Returns an entity's first records.
    pub(super) fn front(&self, to: &EntityId, count: usize) -> Vec<Arc<Numbered>> {
        self.queues.get(to).into_iter().flatten().take(count).cloned().collect()
    }

    /// Removes an entity's first records, and returns whether it has more.
    pub(super) fn complete(&mut self, to: &EntityId, count: usize) -> bool {
        let Some(queue) = self.queues.get_mut(to) else { return false };
        for record in queue.drain(..count) {
            self.pending.remove(&(record.number - 1));
            self.bytes -= record.route.call.payload.len();
        }
        !queue.is_empty() || self.queues.remove(to).is_none()
    }

    pub(super) fn set_stuck(&mut self, offset: u64, reason: String) {
        self.pending.entry(offset).and_modify(|it| *it = Some(reason));
    }

    pub(super) fn checkpoint(&self) -> Checkpoint {
        let next = self.pending.keys().next().copied().unwrap_or(self.read.cursor.next);
        Checkpoint {
            cursor: Cursor { next, ..self.read.cursor },
            end: self.read.end.max(if self.read.is_stopped { 0 } else { self.read.cursor.next }),
            error: self.read.error.clone(),
            stuck: self.pending.iter().find_map(|(offset, it)| Some((*offset, it.clone()?))),
            is_stopped: self.read.is_stopped,
        }
    }
}
