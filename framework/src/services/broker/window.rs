//! The records of a partition that were read and are not complete, in a queue for each entity.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use duractor_journal::EntityId;
use tokio::time::Instant;

use super::{
    progress::{Checkpoint, Cursor},
    receiver::Numbered,
};

/// The size at which a reader stops fetching. The last chunk may exceed it.
const MAX_RECORDS: usize = 2_048;
const MAX_BYTES: usize = 4 << 20;
/// How long the position may stand still while records wait, before the checkpoint names the cause.
const STALL_TIME: Duration = Duration::from_secs(5);

/// What a reader waits for, apart from its entities.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    Broker,
    Transaction,
    Memory,
}

#[derive(Default)]
pub(super) struct Window {
    /// The position of the reading, which is ahead of the checkpoint.
    pub(super) read: Checkpoint,
    /// The offset of each incomplete record, with the reason if it is stuck.
    pending: BTreeMap<u64, Option<String>>,
    queues: BTreeMap<EntityId, VecDeque<Arc<Numbered>>>,
    bytes: usize,
    /// The offset at which an open transaction ends what can be read, or else the partition's end.
    pub(super) readable_end: u64,
    pub(super) lacks_memory: bool,
    /// The position behind which records wait, and since when.
    waiting: Option<(u64, Instant)>,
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

    /// Returns what the reader waits for, if records wait and none is with an entity.
    pub(super) fn wait(&self) -> Option<Wait> {
        let next =
            Some(self.read.cursor.next).filter(|it| self.is_empty() && *it < self.read.end)?;
        Some(match next < self.readable_end {
            _ if self.lacks_memory => Wait::Memory,
            true => Wait::Broker,
            false => Wait::Transaction,
        })
    }

    pub(super) fn checkpoint(&mut self) -> Checkpoint {
        let Checkpoint { cursor, end, ref error, is_stopped, .. } = self.read;
        let first = self.pending.keys().next().copied();
        let next = first.filter(|_| !planted!(CheckpointPassesRecords)).unwrap_or(cursor.next);
        let end = end.max(if is_stopped { 0 } else { cursor.next });
        let since = self.waiting.filter(|it| it.0 == next).map_or_else(Instant::now, |it| it.1);
        self.waiting = (next < end).then_some((next, since));
        let is_stalled = since.elapsed() >= STALL_TIME;
        let cause = self.wait().filter(|_| is_stalled).map(|wait| match wait {
            Wait::Broker => format!("the broker does not send the records from offset {next} on"),
            Wait::Transaction => format!(
                "a producer's open transaction holds back the records from offset {next} on; if it \
                 hangs, abort it with kafka-transactions"
            ),
            Wait::Memory => "the node that reads the partition is short of memory".to_owned(),
        });
        let failed = self.pending.iter().find_map(|(offset, it)| Some((*offset, it.clone()?)));
        let silent =
            || Some((first.filter(|_| is_stalled)?, "its entity does not reply".to_owned()));
        Checkpoint {
            cursor: Cursor { next, ..cursor },
            end,
            error: error.clone().or(cause),
            stuck: failed.or_else(silent),
            is_stopped,
        }
    }
}
