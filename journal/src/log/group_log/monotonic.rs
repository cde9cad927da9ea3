//! Keeping the reads of a replica from going back.
//!
//! A reopened log shows only the entries that an applied marker covers, until a leader commits the
//! others again. Markers are normally written with the next group commit, which may never come.

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;

use super::GroupLog;
use crate::{
    error::JournalError,
    id::EntityId,
    log::{
        segment::{index::SegmentIndex, read_mode::cached_first},
        state::shared::{Task, until_flushed},
    },
};

impl GroupLog {
    /// See [`Consensus::monotonic_read`](crate::Consensus::monotonic_read).
    pub(crate) fn monotonic_read(
        self,
        entity: EntityId,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        let was_restored = self.check_restored();
        Box::pin(async move {
            was_restored.and_then(|()| self.check_restored())?;
            let Some(index) = self.unmarked_change(entity).await? else { return Ok(()) };
            // Readers see an entry shortly before it counts as applied.
            self.until_applied(index).await;
            self.group.unmarked.store(true, Ordering::Release);
            until_flushed(|done| self.send(Task::Mark(done))).await
        })
    }

    /// Checks that the replica has everything again that it had when its data was last dropped.
    fn check_restored(&self) -> Result<(), JournalError> {
        let replica = self.group.replica();
        if replica.applied >= replica.vote_floor {
            return Ok(());
        }
        let reason = "this node's replica was dropped, and has not caught up again".into();
        Err(JournalError::Unavailable { shard: self.shard(), reason })
    }

    /// Returns the index of the entry that last wrote or erased an entity, unless a durable marker
    /// covers it.
    async fn unmarked_change(&self, entity: EntityId) -> Result<Option<u64>, JournalError> {
        let marked = self.group.replica().marked.applied.map(|id| id.index);
        let (files, shard) = (self.shared.files.clone(), self.shard());
        cached_first(self.env(), move |access| {
            let set = files.now();
            let erased = set.erased(shard, access)?.entry(&entity);
            let written = |index: &mut SegmentIndex| {
                let offset = index.entities.get(&entity)?.runs.last()?.offset;
                let batches = index.shards.get(&shard)?.places.iter().rev();
                let mut unmarked = batches.take_while(|it| Some(it.position.index()) > marked);
                unmarked.find(|it| it.offset == offset).map(|it| it.position.index())
            };
            let written = set.live.iter().rev().find_map(|live| live.with(written));
            Ok(erased.filter(|_| erased > marked).max(written))
        })
        .await
    }
}
