//! openraft's state machine, which applies entries to the group's part of the log.

use std::{io, sync::Arc};

use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use tokio::sync::Notify;

use super::{
    checkpoint::{CheckpointData, Snapshot},
    log_store::{DamageReporter, malformed, to_io},
    peers::Peers,
    types::{
        Group, RaftLogId, SnapshotMeta, StoredMembership, from_entry, stored_membership, to_log_id,
    },
};
use crate::{
    log::format::entry::LogId,
    log::group_log::{Applier, GroupLog},
};

/// Maximum number of entries applied at a time.
const MAX_APPLY_BATCH: usize = 64;

/// The state machine that applies a group's entries.
pub(crate) struct Machine {
    log: GroupLog,
    applier: Applier,
    /// The term of the last applied entry.
    term: u64,
    /// Notified when the first entry of a term is applied, at which point its leader has applied
    /// all earlier entries.
    term_applied: Arc<Notify>,
    damage_reporter: DamageReporter,
    peers: Arc<Peers>,
}

impl Machine {
    pub(crate) fn new(
        log: GroupLog,
        applier: Applier,
        term_applied: Arc<Notify>,
        damage_reporter: DamageReporter,
        peers: Arc<Peers>,
    ) -> Self {
        Self { log, applier, term: 0, term_applied, damage_reporter, peers }
    }

    /// Starts the replicas that the splits after entry `after` have created.
    fn start_children(&self, after: u64) {
        for (child, split) in self.log.map().get().children(self.log.shard()) {
            if split.index > after && self.log.sibling(child).is_new() {
                self.peers.want(child);
            }
        }
    }
}

impl RaftStateMachine<Group> for Machine {
    type SnapshotData = CheckpointData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        let state = self.log.state();
        let membership =
            stored_membership(&state.membership).ok_or_else(|| malformed("membership"))?;
        Ok((state.applied.map(to_log_id), membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Group>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(MAX_APPLY_BATCH);
        while let Some(chunk) = chunks.next().await {
            let (mut batch, mut responders) = (Vec::new(), Vec::new());
            for item in chunk {
                let (entry, responder) = item?;
                batch.push(from_entry(entry));
                responders.push(responder);
            }
            let term = batch.last().map_or(self.term, |entry| entry.id.term);
            let turn = self.applier.turn().await.map_err(to_io)?;
            let outcomes = self.log.apply(&batch).await.map_err(|error| {
                self.damage_reporter.report(self.log.shard(), &error);
                to_io(error)
            })?;
            drop(turn);
            self.start_children(batch.first().map_or(0, |entry| entry.id.index.saturating_sub(1)));
            if term > std::mem::replace(&mut self.term, term) {
                self.term_applied.notify_one();
            }
            for (responder, outcome) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcome);
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(self.log.clone())
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        content: CheckpointData,
    ) -> Result<(), io::Error> {
        let _turn = self.applier.turn().await.map_err(to_io)?;
        // This replica may be part of the quorum that committed a split. The checkpoint lacks the
        // entities that moved, so they must become part of the new shard first.
        let applied = self.log.state().applied.unwrap_or_default().index;
        for (_, split) in self.log.map().get().children(self.log.shard()) {
            if self.log.has_durable(LogId { term: split.term.0, index: split.index }) {
                self.log.apply_through(split.index).await.map_err(to_io)?;
            }
        }
        self.start_children(applied);
        content.install(&self.log).await.map_err(to_io)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(Some(snapshot(&self.log)?).filter(|it| it.meta.last_log_id.is_some()))
    }
}

/// A builder of checkpoints. Each is cut at the last applied entry, and read only when it is sent.
pub(crate) struct Builder(GroupLog);

fn snapshot(log: &GroupLog) -> Result<Snapshot, io::Error> {
    CheckpointData::now(log).into_snapshot().ok_or_else(|| malformed("membership"))
}

impl RaftSnapshotBuilder<Group> for Builder {
    type SnapshotData = CheckpointData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        snapshot(&self.0)
    }
}
