//! openraft's state machine, which applies entries to the group's part of the log.

use std::{io, sync::Arc};

use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend, RaftSnapshotBuilder,
    alias::SnapshotOf,
    storage::{EntryResponder, RaftStateMachine},
};
use tokio::sync::Notify;

use super::{
    checkpoint::Content,
    log_store::{Alarm, to_io},
    types::{
        Group, RaftLogId, SnapshotMeta, StoredMembership, from_entry, stored_membership, to_log_id,
    },
};
use crate::log::group_log::{Applier, GroupLog};

/// Maximum number of entries applied at a time.
const BATCH: usize = 64;

/// The state machine that applies a group's entries.
pub(crate) struct Machine {
    log: GroupLog,
    applier: Applier,
    /// The term of the last applied entry.
    term: u64,
    /// Notified when the first entry of a term is applied, at which point its leader has applied
    /// all earlier entries.
    begun: Arc<Notify>,
    alarm: Alarm,
}

impl Machine {
    pub(crate) fn new(log: GroupLog, applier: Applier, begun: Arc<Notify>, alarm: Alarm) -> Self {
        Self { log, applier, term: 0, begun, alarm }
    }
}

fn applied(log: &GroupLog) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
    let state = log.state();
    let membership = stored_membership(&state.membership).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "the log contains a malformed membership")
    })?;
    Ok((state.applied.map(to_log_id), membership))
}

impl RaftStateMachine<Group> for Machine {
    type SnapshotData = Content;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        applied(&self.log)
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Group>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(BATCH);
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
                self.alarm.hear(self.log.shard(), &error);
                to_io(error)
            })?;
            drop(turn);
            if term > std::mem::replace(&mut self.term, term) {
                self.begun.notify_one();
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
        content: Content,
    ) -> Result<(), io::Error> {
        let _turn = self.applier.turn().await.map_err(to_io)?;
        content.install(&self.log).await.map_err(to_io)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Group, Content>>, io::Error> {
        snapshot(&self.log).map(|found| found.filter(|s| s.meta.last_log_id.is_some()))
    }
}

/// A builder of checkpoints. Each is cut at the last applied entry, and read only when it is sent.
pub(crate) struct Builder(GroupLog);

fn snapshot(log: &GroupLog) -> Result<Option<SnapshotOf<Group, Content>>, io::Error> {
    let content = Content::now(log);
    let (last_log_id, last_membership) = content.meta().ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "the log contains a malformed membership")
    })?;
    let meta = SnapshotMeta { last_log_id, last_membership };
    Ok(Some(SnapshotOf::<Group, Content> { meta, snapshot: content }))
}

impl RaftSnapshotBuilder<Group> for Builder {
    type SnapshotData = Content;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Group, Content>, io::Error> {
        snapshot(&self.0)?.ok_or_else(|| io::Error::other("no entries have been applied yet"))
    }
}
