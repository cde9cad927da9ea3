//! A replica's part of splitting its shard.
//!
//! Applying a split stores the new shard map, and installs an empty checkpoint that gives the new
//! group its log position and members. The entities stay in the files that they are in. Both steps
//! can be repeated, and the split counts as applied only afterwards.

use std::sync::Arc;

use bytes::Bytes;

use super::GroupLog;
use crate::{
    error::JournalError,
    id::{ShardId, Term},
    log::{
        format::{
            codec::Reader,
            entry::{LogId, Op, Ops},
            splits,
        },
        segment::footer::Base,
        state::{
            apply::Machine,
            group_state::{Group, Replica},
            shared::{Task, until_flushed},
        },
    },
    shard_map::{ShardMap, SharedShardMap},
    wait::until,
};

/// The number of entity heads that a new group caches at least.
const MIN_CACHED_HEADS: usize = 16;

/// The size of the entries that [`GroupLog::apply_through`] reads at a time.
const APPLY_BYTES: usize = 1 << 20;

impl GroupLog {
    pub(crate) fn map(&self) -> &SharedShardMap {
        &self.shared.map
    }

    /// Returns the log of another group, which must exist.
    pub(crate) fn sibling(&self, shard: ShardId) -> Self {
        Self::new(self.shared.clone(), shard, self.queue.clone())
    }

    /// Returns whether the local replica of the shard's parent has yet to create this group.
    pub(crate) fn awaits_split(&self) -> bool {
        self.shared.awaits_split(self.shard())
    }

    /// Returns the index of the entry that last split the shard, or 0 if there is none.
    pub(crate) fn last_split(&self) -> u64 {
        self.shared.last_split(self.shard())
    }

    /// Checks that a checkpoint at this entry could be installed.
    pub(crate) fn check_checkpoint(&self, at: LogId) -> Result<(), JournalError> {
        self.shared.check_checkpoint(self.shard(), at.index)
    }

    /// Returns whether a split has created the group here, and it has applied nothing since.
    pub(crate) fn is_new(&self) -> bool {
        let created = self.map().get().origin(self.shard()).map(|split| split.index);
        created.is_some() && self.state().applied.map(|id| id.index) == created
    }

    /// Waits until the entry with this index is applied.
    pub(crate) async fn until_applied(&self, index: u64) {
        let is_applied = || self.group.replica().applied.is_some_and(|id| id.index >= index);
        until(&self.group.applied, || is_applied().then_some(())).await;
    }

    /// Durably adopts a map if it has more splits. They must all be committed.
    pub(crate) async fn adopt(&self, map: &ShardMap) -> Result<(), JournalError> {
        let shared = &self.shared;
        let _turn = shared.adopting.lock().await;
        let known = shared.map.get();
        let parents = |map: &ShardMap| map.splits().iter().map(|it| it.parent).collect::<Vec<_>>();
        let ours = parents(&known);
        let theirs = parents(map);
        if known.initial() != map.initial()
            || !(ours.starts_with(&theirs) || theirs.starts_with(&ours))
        {
            let reason = "it has another shard map than the other nodes".into();
            return Err(JournalError::Incompatible { path: shared.dir().clone(), reason });
        }
        if map.count() <= known.count() {
            return Ok(());
        }
        let (context, stored) = (shared.clone(), map.clone());
        let store = move || {
            context.check_open()?;
            splits::store(&*context.env.disk, context.dir(), &stored).map_err(|error| {
                JournalError::write("storing the shard map in", context.dir(), &error)
            })
        };
        shared.env.offload(store).await.unwrap_or(Err(JournalError::Closed))?;
        let heads =
            (shared.config.cached_heads / usize::from(map.count()) / 2).max(MIN_CACHED_HEADS);
        shared.groups.grow(map.count(), |shard| {
            Arc::new(Group::new(Replica::default(), Machine::new(shard, Term(0), heads), shard))
        });
        // Under one lock, so that a reader who misses the moved entities also sees the new map.
        shared.files.change(|set| {
            set.set_map(map.clone());
            shared.map.update(map);
        });
        Ok(())
    }

    /// Performs the split in the next entry to apply, unless its epoch is stale.
    pub(super) async fn split(&self, at: LogId, op: &Op) -> Result<(), JournalError> {
        let (epoch, next_epoch) = {
            let machine = self.group.machine();
            (machine.epoch, machine.next_epoch(at))
        };
        if op.header.term != epoch {
            return Ok(());
        }
        let is_ours =
            |map: &ShardMap| map.splits().last().is_some_and(|it| it.parent == self.shard());
        let map = splits::read_map(&mut Reader::new(&op.payload)).filter(is_ours);
        let what = || format!("the split in entry {} is malformed", at.index);
        let map = map.ok_or_else(|| JournalError::corrupt("the log", 0, what()))?;
        // Earlier entries must never be decided again, because the new shard changes their inputs.
        until_flushed(|done| self.send(Task::Mark(done))).await?;
        self.adopt(&map.committed(Term(at.term), at.index)).await?;
        let child = self.sibling(ShardId(map.count() - 1));
        let has_run = *child.group.applier.lock().await > 0;
        let set = self.shared.files.now();
        if has_run || set.holder(child.shard()) == child.shard() {
            return Ok(());
        }
        let from = set.of(self.shard()).first().map_or(0, |source| source.first_segment());
        let membership = self.state().membership;
        child.install_empty((at, next_epoch), membership, Base::Inherited { from }).await?;
        tracing::info!(shard = self.shard().0, new_shard = child.shard().0, "split a shard");
        Ok(())
    }

    /// Installs a checkpoint that has no records of its own.
    pub(crate) async fn install_empty(
        &self,
        (at, epoch): (LogId, Term),
        membership: Option<(LogId, Bytes)>,
        base: Base,
    ) -> Result<(), JournalError> {
        let log = self.clone();
        let stage = move || log.receiver(at, epoch, false)?.finish_empty(membership, base);
        let staged = self.env().offload(stage).await.unwrap_or(Err(JournalError::Closed))?;
        self.install(staged).await
    }

    /// Applies the entries up to `index`, which must be committed. The caller must be the applier.
    pub(crate) async fn apply_through(&self, index: u64) -> Result<(), JournalError> {
        loop {
            let next = self.state().applied.map_or(0, |id| id.index + 1);
            let entries = self.read(next, index + 1, APPLY_BYTES).await?;
            if entries.is_empty() {
                return Ok(());
            }
            self.apply(&entries).await?;
        }
    }

    /// Returns the index of the last split among the entries that are not applied.
    pub(crate) async fn unapplied_split(&self) -> Result<Option<u64>, JournalError> {
        let mut next = self.state().applied.map_or(0, |id| id.index + 1);
        let mut found = None;
        loop {
            let entries = self.read(next, u64::MAX, APPLY_BYTES).await?;
            let Some(last) = entries.last() else { return Ok(found) };
            next = last.id.index + 1;
            let split = entries.iter().rfind(|it| it.ops().and_then(Ops::split).is_some());
            found = split.map(|it| it.id.index).or(found);
        }
    }
}
