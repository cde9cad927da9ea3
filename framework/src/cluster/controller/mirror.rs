//! Reading the streams of shard 0 that every member needs, with or without a replica of the shard.
//!
//! A member without a replica has a *mirror* of them, which `mirroring` keeps current. Both have
//! only committed events, so a read continues in the replica where the mirror ends.

use std::sync::{Arc, LazyLock};

use duractor_journal::{
    EntityId, Journal, JournalError, Member, RecordChunks, ReplayRange, ShardId,
};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::cluster::{data_dir::mirror_file::MirrorFile, model::mirror::streams};

/// A node's mirror. It is empty and unused on a node that has a replica of shard 0.
#[derive(Default)]
pub(crate) struct Mirror {
    pub(super) state: Mutex<MirrorState>,
    /// Notified when there may be something to fetch.
    pub(super) wanted: Notify,
    /// Notified when [`leader`](Self::leader) changes.
    pub(crate) leader_changed: Notify,
}

#[derive(Default)]
pub(super) struct MirrorState {
    pub(super) copy: Option<Arc<MirrorFile>>,
    /// Whether the data directory has `copy`.
    pub(super) is_saved: bool,
    /// Whether the node depends on the mirror, because it has no current replica.
    pub(super) is_used: bool,
    pub(super) leader: Option<Member>,
    /// The callers that wait for the next fetch.
    pub(super) waiting: Vec<oneshot::Sender<Result<(), String>>>,
}

impl Mirror {
    pub(crate) fn new(copy: Option<MirrorFile>) -> Self {
        let (is_saved, is_used, copy) = (copy.is_some(), copy.is_some(), copy.map(Arc::new));
        let state = MirrorState { copy, is_saved, is_used, ..MirrorState::default() };
        Self { state: Mutex::new(state), ..Self::default() }
    }

    pub(super) fn copy(&self) -> Option<Arc<MirrorFile>> {
        self.state.lock().copy.clone()
    }

    pub(crate) fn is_used(&self) -> bool {
        self.state.lock().is_used
    }

    /// Returns whether the node could restart without its replica of shard 0.
    pub(crate) fn is_saved(&self) -> bool {
        self.state.lock().is_saved
    }

    /// Returns the cluster leader, which `of_replica` finds if the mirror is not used.
    pub(crate) fn leader(&self, of_replica: impl FnOnce() -> Option<Member>) -> Option<Member> {
        if self.is_used() { self.state.lock().leader } else { of_replica() }
    }
}

/// A reader of the streams of shard 0 that every member has, in its replica or in its mirror.
#[derive(Clone, Copy)]
pub(crate) struct SystemStreams<'a> {
    pub(crate) journal: &'a dyn Journal,
    pub(crate) mirror: &'a Mirror,
}

impl<'a> SystemStreams<'a> {
    /// Creates a reader of a journal that has a replica of shard 0.
    pub(crate) fn of_replica(journal: &'a dyn Journal) -> Self {
        static UNUSED: LazyLock<Mirror> = LazyLock::new(Mirror::default);
        Self { journal, mirror: &UNUSED }
    }

    /// Like [`Journal::replay`], for one of the mirrored streams.
    pub(crate) fn replay(self, entity: &EntityId, mut range: ReplayRange) -> RecordChunks {
        let Self { journal, mirror } = self;
        let Some(copy) = mirror.copy() else { return journal.replay(entity, range) };
        let ids = streams(journal.shard_map().initial()).unwrap_or_default();
        let events = ids.iter().zip(&copy.streams).find(|(id, _)| *id == entity);
        let events = events.map_or(&[][..], |(_, events)| events);
        let records: Vec<_> = events[events.partition_point(|it| it.seq < range.from)..]
            .iter()
            .take_while(|it| it.seq <= range.to)
            .take(range.max.try_into().unwrap_or(usize::MAX))
            .map(|it| it.record(entity))
            .collect();
        let Some(last) = records.last() else { return journal.replay(entity, range) };
        (range.from, range.max) = (last.seq.next(), range.max - records.len() as u64);
        stream::iter([Ok(records)]).chain(journal.replay(entity, range)).boxed()
    }

    /// Waits until [`replay`](Self::replay) sees every event that was committed before the call.
    pub(crate) async fn catch_up(self) -> Result<(), JournalError> {
        let Self { journal, mirror } = self;
        if !mirror.is_used() {
            return journal.barrier(ShardId(0)).await.map(drop);
        }
        let (sender, fetched) = oneshot::channel();
        mirror.state.lock().waiting.push(sender);
        mirror.wanted.notify_one();
        let fetched = tokio::select! {
            biased;
            fetched = fetched => fetched.map_err(|_| JournalError::Closed)?,
            error = journal.stopped() => return Err(error),
        };
        fetched.map_err(|reason| JournalError::Unavailable { shard: ShardId(0), reason })
    }
}
