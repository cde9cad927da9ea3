//! The writes that wait for a commit, and how they are grouped. Pure.

use std::{collections::VecDeque, sync::Weak};

use duractor_journal::{JournalError, ShardId, Term, erasure::REGISTER};

use super::plan::{Change, Outcome, Owned};

/// The events and bytes of one group commit, unless a single write has more.
const GROUP_EVENTS: usize = 4096;
const GROUP_BYTES: usize = 4 << 20;

pub(crate) type Done = Box<dyn FnOnce(Result<Outcome, JournalError>) + Send>;

pub(super) struct Write {
    /// The lease under which the write was accepted. It cannot commit under another.
    pub(super) term: Term,
    pub(super) change: Change,
    pub(super) bytes: usize,
    /// For a hold, its guard. This write and the later ones wait for as long as that exists.
    pub(super) hold: Option<Weak<()>>,
    pub(super) done: Done,
}

#[derive(Default)]
struct ShardQueue {
    writes: VecDeque<Write>,
    owned: Option<Owned>,
    is_committing: bool,
}

/// One shard's part of a group commit.
pub(super) struct Part {
    pub(super) shard: ShardId,
    pub(super) owned: Option<Owned>,
    pub(super) writes: Vec<Write>,
}

#[derive(Default)]
pub(super) struct Queue {
    shards: Vec<ShardQueue>,
    /// The shards that have writes, the longest waiting first.
    waiting: VecDeque<ShardId>,
    pub(super) is_closed: bool,
}

impl Queue {
    pub(super) fn push(&mut self, shard: ShardId, write: Write) {
        let n = usize::from(shard.0);
        self.shards.resize_with(self.shards.len().max(n + 1), ShardQueue::default);
        let writes = &mut self.shards[n].writes;
        self.waiting.extend(writes.is_empty().then_some(shard));
        writes.push_back(write);
    }

    /// Returns the number of waiting writes.
    pub(super) fn len(&self) -> usize {
        self.waiting.iter().map(|shard| self.shards[usize::from(shard.0)].writes.len()).sum()
    }

    /// Takes the next group, ordered by shard. Each part must [finish](Self::finish) before the
    /// next call.
    pub(super) fn take(&mut self) -> Vec<Part> {
        let mut parts = Vec::new();
        let mut events = 0;
        let mut bytes = 0;
        let mut served = Vec::new();
        self.waiting.retain(|&shard| {
            let queue = &mut self.shards[usize::from(shard.0)];
            let mut writes = Vec::new();
            while let Some(next) = queue.writes.front() {
                let count: usize = next.change.batches().iter().map(|it| it.events.len()).sum();
                let fits = events + count <= GROUP_EVENTS && bytes + next.bytes <= GROUP_BYTES;
                let is_held = next.hold.as_ref().is_some_and(|guard| guard.strong_count() > 0);
                if (!fits && events > 0) || (is_held && !self.is_closed) {
                    break;
                }
                (events, bytes) = (events + count.max(1), bytes + next.bytes);
                // A hold ends at the end of a commit, and an erasure changes other entities' heads.
                let is_last =
                    next.hold.is_some() || next.change.entities().any(|it| it.kind() == REGISTER);
                writes.extend(queue.writes.pop_front());
                if is_last {
                    break;
                }
            }
            if writes.is_empty() {
                return true;
            }
            queue.is_committing = true;
            served.extend((!queue.writes.is_empty()).then_some(shard));
            parts.push(Part { shard, owned: queue.owned.take(), writes });
            false
        });
        self.waiting.extend(served);
        parts.sort_by_key(|part| part.shard);
        parts
    }

    pub(super) fn finish(&mut self, shard: ShardId, owned: Option<Owned>) {
        let queue = &mut self.shards[usize::from(shard.0)];
        (queue.owned, queue.is_committing) = (owned, false);
    }

    /// Returns whether the queue is closed and every write has completed.
    pub(super) fn is_done(&self) -> bool {
        self.is_closed && self.waiting.is_empty() && !self.shards.iter().any(|it| it.is_committing)
    }
}
