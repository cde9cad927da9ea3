//! Reporting events that were deleted before a projection received them.
//!
//! Deletion waits for projections. A kind may still have deleted events before a projection was
//! added or reset, or on a node without it, so each worker checks when it starts.

use std::{mem, sync::Arc};

use duractor_journal::Position;

use super::session::{Session, reset_mark};
use crate::{
    entity::erased_effect::BoxError,
    runtime::node_context::NodeContext,
    services::query::{gaps, progress::reach},
};

/// Marks the workers whose kinds have skipped events, in an import or on a standby that was behind.
/// That happens while they run, so it is checked periodically.
pub(super) async fn mark_skipped(shared: &Arc<NodeContext>) {
    let readers = &shared.observed.readers;
    let workers = shared.projection_workers();
    for own in workers.chunk_by(|a, b| std::ptr::eq(a.0, b.0)) {
        let reader = own[0].0;
        for kind in &reader.kinds {
            if !gaps::has_skipped(shared, kind).await.unwrap_or(false) {
                continue;
            }
            let mut was_marked = true;
            for (_, shard) in own {
                readers.update(reader, *shard, |it| {
                    was_marked &= mem::replace(&mut it.is_incomplete, true);
                });
            }
            if !was_marked {
                readers.announce();
                tracing::warn!(
                    projection = reader.name,
                    version = reader.version,
                    kind,
                    "the read model may be incomplete: entities have arrived as snapshots, without \
                     their deleted events"
                );
            }
        }
    }
}

impl Session<'_> {
    /// Returns whether the read model may lack deleted events of these kinds. The first worker that
    /// finds so logs a warning, and records it for the later ones.
    pub(super) async fn is_incomplete(&self, kinds: &[&str]) -> Result<bool, BoxError> {
        let shared = self.shared;
        let shard = self.worker.shard();
        let flag = self.names.derived("missed");
        if reach(shared, &flag, shard, Position::ZERO).await? != Position::ZERO {
            return Ok(true);
        }
        let has_replica = shared.journal.has_replica(shard);
        let mut filter = self.plan.reader.filter.clone();
        filter.kinds = match self.at == Position::ZERO && has_replica {
            // Imports, restores and earlier releases do not record their deletions.
            true => kinds.iter().map(|kind| (*kind).to_owned()).collect(),
            false => gaps::deleting_after(shared, kinds, shard, self.at).await?,
        };
        let example = match has_replica {
            true => gaps::find_entity(&*shared.journal, &filter, shard, self.at)
                .await?
                .map(|entity| entity.to_string()),
            false => filter.kinds.pop(),
        };
        let Some(example) = example else { return Ok(false) };
        tracing::warn!(
            projection = self.worker.name(),
            version = self.worker.version(),
            shard = shard.0,
            example,
            "the read model may be incomplete: events were deleted that the projection may not \
             have received; it continues without them"
        );
        reach(shared, &flag, shard, reset_mark()).await?;
        Ok(true)
    }

    /// Moves the position past deleted or deletable events that the worker has read but not
    /// selected. The next worker would otherwise take them for missed.
    pub(super) async fn pass_deleted(&mut self, kinds: &[&str]) -> Result<(), BoxError> {
        let shard = self.worker.shard();
        if self.scanned > self.at
            && (self.plan.reader.cannot_rebuild
                || !gaps::deleting_after(self.shared, kinds, shard, self.at).await?.is_empty())
        {
            self.pass_unselected().await?;
        }
        Ok(())
    }
}
