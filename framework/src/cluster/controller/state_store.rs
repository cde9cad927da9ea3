//! Storage of the cluster state in the journal: reading the local replica, and appending events.

use std::{fmt::Debug, sync::Arc, time::Duration};

use duractor_journal::{
    AppendBatch, CommitStatus, EntityId, Env, EventRecord, Journal, JournalError, NewEvent,
    ReplayRange, Seq, ShardId, ShardMap, Term, Timestamp,
};
use futures_util::StreamExt;

use super::mirror::{Mirror, SystemStreams};
use crate::{
    cluster::model::{
        error::ClusterError,
        event::{ClusterEvent, LaterEvent, StateEvent, state_entity},
        state::ClusterState,
    },
    codec::event::Event,
};

/// The timeout for each journal call, so that a node without a quorum stays responsive.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// An expected sequence number that never matches, so the append is always rejected.
const NEVER: Seq = Seq(u64::MAX / 2);

/// This node's copy of the cluster state, and its access to the journal.
pub(crate) struct StateStore {
    journal: Arc<dyn Journal>,
    mirror: Arc<Mirror>,
    env: Env,
    entity: EntityId,
    epoch: Term,
    /// Whether the outcome of the last append from this node is unknown.
    in_doubt: bool,
    pub(crate) state: ClusterState,
    /// The recorded splits.
    pub(crate) map: ShardMap,
    /// The shard whose split was started and is not recorded as committed.
    pub(crate) splitting: Option<ShardId>,
}

impl StateStore {
    pub(crate) fn new(
        journal: Arc<dyn Journal>,
        mirror: Arc<Mirror>,
        env: Env,
    ) -> Result<Self, ClusterError> {
        let entity = entity_of(&*journal)?;
        let epoch = Term(0);
        let state = ClusterState::default();
        let map = ShardMap::new(journal.shard_map().initial());
        Ok(Self {
            journal,
            mirror,
            env,
            entity,
            epoch,
            in_doubt: false,
            state,
            map,
            splitting: None,
        })
    }

    /// Applies any new events from the journal.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::State`] if an event cannot be read. No decisions may be made then.
    pub(crate) async fn refresh(&mut self) -> Result<(), ClusterError> {
        // Do not query the head: it also reports deletions, which requires reading back to the
        // first event.
        let range = ReplayRange::from(Seq(self.state.revision + 1));
        let streams = SystemStreams { journal: &*self.journal, mirror: &self.mirror };
        let mut pieces = streams.replay(&self.entity, range);
        while let Some(piece) = with_timeout(pieces.next()).await? {
            for record in piece? {
                if record.seq.0 != self.state.revision + 1 {
                    let reason = format!("event {} follows {}", record.seq, self.state.revision);
                    return Err(ClusterError::State { reason });
                }
                for event in decode(&record)? {
                    match event {
                        StateEvent::Original(event) => {
                            self.state.apply(&event, record.seq, record.timestamp)
                        }
                        StateEvent::Later(event) => self.apply_later(&event, record.seq)?,
                    }
                }
            }
        }
        Ok(())
    }

    fn apply_later(&mut self, event: &LaterEvent, seq: Seq) -> Result<(), ClusterError> {
        match event {
            LaterEvent::ReplicationChanged { .. } => {}
            LaterEvent::SplitStarted { shard, .. } => self.splitting = Some(*shard),
            LaterEvent::ShardSplit { split } => {
                self.map = self.map.clone().with(split.clone()).map_err(invalid_state)?;
                self.splitting = None;
            }
        }
        self.state.apply_later(event, seq);
        Ok(())
    }

    /// Like [`refresh`](Self::refresh), but guaranteed to see every event recorded before the call.
    /// The leader uses it before it decides.
    pub(crate) async fn refresh_all(&mut self) -> Result<(), ClusterError> {
        if self.in_doubt {
            self.settle().await?;
        }
        with_timeout(self.journal.barrier(ShardId(0))).await??;
        self.refresh().await
    }

    /// Waits until an append with an unknown outcome is resolved. A leader that temporarily lost
    /// its quorum still has the event in its log and commits it later, whereas a barrier only waits
    /// for entries that are already committed.
    async fn settle(&mut self) -> Result<(), ClusterError> {
        let nothing = NewEvent::new("settle", 1, Vec::new());
        match with_timeout(self.journal.append(self.batch(NEVER, vec![nothing]))).await? {
            // These errors arise when the batch is applied, which is after all earlier entries.
            Err(JournalError::WrongExpectedSeq { .. } | JournalError::StaleEpoch { .. }) => {
                crate::sometimes!(true, "doubtful_cluster_change_settled");
                self.in_doubt = false;
                Ok(())
            }
            Err(error) => Err(error.into()),
            Ok(_) => Err(invalid_state("the cluster state contains events that no node wrote")),
        }
    }

    /// Appends an event that was decided on the local state. It is rejected if another node has
    /// appended an event since; refresh and decide again in that case.
    ///
    /// Other entities are written under the epoch of their shard's owner. This entity has many
    /// writers and no permanent one, so it uses whichever epoch is current, and relies on the
    /// expected sequence number for concurrency control.
    pub(crate) async fn record(
        &mut self,
        event: &(impl Event + Debug),
    ) -> Result<(), ClusterError> {
        self.record_all(std::slice::from_ref(event)).await
    }

    /// Like [`record`](Self::record), but appends one or more events atomically.
    pub(crate) async fn record_all(
        &mut self,
        events: &[impl Event + Debug],
    ) -> Result<(), ClusterError> {
        let mut encoded = Vec::new();
        for event in events {
            let schema = event.schema();
            let payload = event.encode().map_err(invalid_state)?;
            encoded.push(NewEvent::new(schema.name, schema.version, payload));
            let revision = self.state.revision + encoded.len() as u64;
            tracing::info!(?event, revision, "recording a cluster change");
        }
        for _ in 0..3 {
            let batch = self.batch(Seq(self.state.revision), encoded.clone());
            self.in_doubt = true;
            let recorded = with_timeout(self.journal.append(batch)).await?;
            self.in_doubt =
                recorded.as_ref().is_err_and(|e| e.commit_status() == CommitStatus::Unknown);
            match recorded {
                Err(JournalError::StaleEpoch { current, .. }) => self.epoch = current,
                Err(error) => return Err(error.into()),
                Ok(_) => return self.refresh().await,
            }
        }
        let reason = "the shard's owner changed repeatedly".to_owned();
        Err(JournalError::Unavailable { shard: ShardId(0), reason }.into())
    }

    fn batch(&self, expected_seq: Seq, events: Vec<NewEvent>) -> AppendBatch {
        AppendBatch {
            entity: self.entity.clone(),
            epoch: self.epoch,
            expected_seq,
            timestamp: self.env.clock.now(),
            request: None,
            events,
        }
    }
}

/// Reads the events from a revision onward from this node's replica or mirror.
///
/// # Errors
///
/// Returns [`ClusterError::State`] if an event cannot be read.
pub(crate) async fn changes(
    streams: SystemStreams<'_>,
    from: Seq,
    max: u64,
) -> Result<Vec<(Seq, Timestamp, StateEvent)>, ClusterError> {
    let entity = entity_of(streams.journal)?;
    let mut pieces = streams.replay(&entity, ReplayRange { max, ..ReplayRange::from(from) });
    let mut changes = Vec::new();
    while let Some(piece) = with_timeout(pieces.next()).await? {
        for record in piece? {
            let events = decode(&record)?.into_iter();
            changes.extend(events.map(|event| (record.seq, record.timestamp, event)));
        }
    }
    Ok(changes)
}

fn entity_of(journal: &dyn Journal) -> Result<EntityId, ClusterError> {
    state_entity(journal.shard_map().initial()).map_err(invalid_state)
}

fn invalid_state(reason: impl ToString) -> ClusterError {
    ClusterError::State { reason: reason.to_string() }
}

fn decode(record: &EventRecord) -> Result<Vec<StateEvent>, ClusterError> {
    let (name, version) = (&*record.event.name, record.event.schema_version);
    let payload = &record.event.payload;
    let decoded = if LaterEvent::schemas().iter().any(|schema| schema.name == name) {
        let events = LaterEvent::decode(name, version, payload);
        events.map(|events| events.into_iter().map(StateEvent::Later).collect())
    } else {
        let events = ClusterEvent::decode(name, version, payload);
        events.map(|events| events.into_iter().map(StateEvent::Original).collect())
    };
    decoded.map_err(invalid_state)
}

/// Awaits a journal call with a timeout.
async fn with_timeout<T>(work: impl Future<Output = T>) -> Result<T, ClusterError> {
    let waited = tokio::time::timeout(JOURNAL_TIMEOUT, work).await;
    waited.map_err(|_| ClusterError::TimedOut {
        what: "a journal call on shard 0",
        after_ms: JOURNAL_TIMEOUT.as_millis() as u64,
        last: "there may be no quorum".into(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use duractor_journal::{LogConfig, LogJournal, Member};

    use super::*;

    /// The oldest file is unreadable, so a refresh succeeds only if it reads just the new events.
    #[tokio::test]
    async fn refresh_does_not_read_old_files() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = LogConfig::new(dir.path());
        // Disable file merging.
        (config.shards, config.segment_bytes, config.merged_bytes) = (1, 16 << 10, 0);
        let journal = LogJournal::open(config, Env::production()).await.expect("opens");
        journal.claim(ShardId(0)).await.expect("a claim");
        let mut records =
            StateStore::new(journal.clone(), Arc::default(), Env::production()).expect("an entity");
        let event = ClusterEvent::Joined { member: Member::new(1, 1), reason: "a test".into() };
        for _ in 0..2 {
            records.record(&event).await.expect("recorded");
            journal.maintain().await.expect("sealed");
        }
        let files = fs::read_dir(dir.path()).expect("a directory");
        let paths = files.map(|file| file.expect("a file").path());
        let sealed = paths.filter(|path| path.extension().is_some_and(|of| of == "sealed"));
        let oldest = sealed.min().expect("a sealed file");
        let mut bytes = fs::read(&oldest).expect("readable");
        bytes[64..].fill(0xff);
        fs::write(&oldest, bytes).expect("written");
        records.refresh().await.expect("nothing is new");
        records.record(&event).await.expect("recorded");
        assert_eq!(records.state.revision, 3);
        journal.shutdown().await;
    }
}
