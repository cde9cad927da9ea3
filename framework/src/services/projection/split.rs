//! Carrying a projection's progress across a shard split.
//!
//! The new shard has its parent's events for the moved entities, with their positions. Before the
//! parent's worker reads anything after the split, it hands its position and the moved entities'
//! dead letters to the new shard. That shard's worker waits for them.

use std::{sync::Arc, time::Duration};

use duractor_journal::{Position, ShardId};
use tokio::time::sleep;

use super::{
    cursor::Names,
    parked::{Digest, Record, Step},
    session::{Session, ask_queue, queue_of, reset_mark},
};
use crate::{
    AskError, BoxError,
    runtime::{node_context::NodeContext, readers::Reader},
    services::query::progress::reach,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a new shard's start cursor stores once the read model has that position itself.
const USED: Position = Position::MAX;

/// Returns the name of the cursor that stores where a new shard's worker starts.
fn start_cursor(names: &Names) -> String {
    names.derived("start")
}

/// Waits for the parent's worker, and returns the position at which a new shard's worker starts.
/// Returns `None` if the worker has a position of its own.
pub(super) async fn inherited(
    shared: &Arc<NodeContext>,
    (reader, names): (&Reader, &Names),
    shard: ShardId,
) -> Result<Option<Position>, AskError> {
    if shared.map.get().origin(shard).is_none() {
        return Ok(None);
    }
    loop {
        // A local read model may have lost the parent's rows since the position was handed over.
        // The parent's worker finds that out when it starts.
        let is_checked =
            !reader.is_local || shared.observed.readers.read(reader, shard, |it| it.is_handed_over);
        match reach(shared, &start_cursor(names), shard, Position::ZERO).await? {
            USED => return Ok(None),
            position if position != Position::ZERO && is_checked => return Ok(Some(position)),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

impl Session<'_> {
    /// Moves the read model to the inherited position. If it is cleared later, it starts over.
    pub(super) async fn inherit(&mut self, position: Position) -> Result<(), BoxError> {
        if position > self.at.max(reset_mark()) && !planted!(SplitRepeatsEvents) {
            self.apply(Vec::new(), position).await?;
            self.save().await?;
        }
        reach(self.shared, &start_cursor(&self.names), self.worker.shard(), USED).await?;
        Ok(())
    }

    /// Lets the workers of the shards that were split off this one start.
    pub(super) async fn hand_over(&mut self) -> Result<(), BoxError> {
        let shared = self.shared;
        let map = self.map.clone();
        let shard = self.worker.shard();
        let start = start_cursor(&self.names);
        let hash = |entity: &Digest| entity.first_chunk().map_or(0, |it| u64::from_be_bytes(*it));
        for (child, _) in map.children(shard) {
            let handed = reach(shared, &start, child, Position::ZERO).await?;
            if self.plan.reader.is_local && handed != USED && handed > self.at.max(reset_mark()) {
                // The read model was lost, so the child must read its events from the start.
                reach(shared, &start, child, USED).await?;
            }
            if handed != Position::ZERO {
                continue;
            }
            // The child passes on those that later splits have moved again.
            let at_split = map.prefix(child.0 + 1);
            let was_moved = |entity: &Digest| at_split.of_hash(hash(entity)) == child;
            for (entity, entry) in self.queue.entries.iter().filter(|it| was_moved(it.0)) {
                let record =
                    Record { turn: 0, step: Step::Park { entity: *entity, entry: entry.clone() } };
                ask_queue(shared, &queue_of(&self.names.own, child, &map)?, &record).await?;
            }
            if !self.plan.reader.is_local && self.has_short_name() {
                let split = at_split.splits().last().map_or(Position::ZERO, |it| it.position());
                let handled = self.handled.lock().await.through.min(split);
                // Only the first version hands this over. Afterwards, it omits the moved entities.
                if reach(shared, &self.names.handled, child, Position::ZERO).await?
                    == Position::ZERO
                {
                    self.hand_over_exceptions(child, was_moved).await?;
                    reach(shared, &self.names.handled, child, handled.max(reset_mark())).await?;
                }
            }
            reach(shared, &start, child, self.at.max(reset_mark())).await?;
        }
        for (child, _) in map.children(shard).filter(|_| self.plan.reader.is_local) {
            shared.observed.readers.update(&self.plan.reader, child, |it| it.is_handed_over = true);
        }
        let moved = self.queue.entries.keys().filter(|entity| map.of_hash(hash(entity)) != shard);
        for entity in moved.copied().collect::<Vec<_>>() {
            self.record(Step::Advance { entity, rest: None }).await?;
        }
        Ok(())
    }
}
