//! The cluster's state in the journal: reading it as far as this node has it, and adding to it.

use std::{sync::Arc, time::Duration};

use duractor_journal::{
    AppendBatch, Effect, EntityId, Env, EventRecord, Journal, JournalError, NewEvent, ReplayRange,
    Seq, ShardId, Term, Timestamp,
};
use futures_util::StreamExt;

use crate::{
    cluster::model::{
        error::ClusterError,
        event::{ClusterEvent, state_entity},
        state::ClusterState,
    },
    codec::event::Event,
};

/// No call of the journal may take longer: a node without a quorum must go on answering.
const PATIENCE: Duration = Duration::from_secs(5);
/// What expects so many events is refused, always.
const NEVER: Seq = Seq(u64::MAX / 2);

/// The state as this node has read it.
pub(crate) struct Records {
    journal: Arc<dyn Journal>,
    env: Env,
    entity: EntityId,
    epoch: Term,
    /// Nobody knows what became of the last event that was recorded here.
    in_doubt: bool,
    pub(crate) state: ClusterState,
}

impl Records {
    pub(crate) fn new(journal: Arc<dyn Journal>, env: Env) -> Result<Self, ClusterError> {
        let entity = entity_of(&*journal)?;
        let (epoch, state) = (Term(0), ClusterState::default());
        Ok(Self { journal, env, entity, epoch, in_doubt: false, state })
    }

    /// Takes over what is new in the journal.
    ///
    /// # Errors
    /// [`ClusterError::State`] where an event cannot be read: then nothing may be decided.
    pub(crate) async fn refresh(&mut self) -> Result<(), ClusterError> {
        // The head is not asked for: it tells of deletions too, and is read back to the first event.
        let range = ReplayRange::from(Seq(self.state.revision + 1));
        let mut pieces = self.journal.replay(&self.entity, range);
        while let Some(piece) = patiently(pieces.next()).await? {
            for record in piece? {
                if record.seq.0 != self.state.revision + 1 {
                    let reason = format!("event {} follows {}", record.seq, self.state.revision);
                    return Err(ClusterError::State { reason });
                }
                for event in decode(&record)? {
                    self.state.apply(&event, record.seq, record.timestamp);
                }
            }
        }
        Ok(())
    }

    /// As [`refresh`](Self::refresh), and sees everything that was recorded before: for decisions,
    /// at the leader.
    pub(crate) async fn refresh_all(&mut self) -> Result<(), ClusterError> {
        if self.in_doubt {
            self.settle().await?;
        }
        patiently(self.journal.barrier(ShardId(0))).await??;
        self.refresh().await
    }

    /// Waits until an event whose outcome is not known has one. A leader that was without a quorum for a while
    /// has it in its log and commits it afterwards, and the barrier only waits for what was committed.
    async fn settle(&mut self) -> Result<(), ClusterError> {
        let nothing = NewEvent::new("settle", 1, Vec::new());
        match patiently(self.journal.append(self.batch(NEVER, nothing))).await? {
            // Said by who came to it, after everything that was written before.
            Err(JournalError::WrongExpectedSeq { .. } | JournalError::StaleEpoch { .. }) => {
                self.in_doubt = false;
                Ok(())
            }
            Err(error) => Err(error.into()),
            Ok(_) => Err(ClusterError::State { reason: "it has events that nobody wrote".into() }),
        }
    }

    /// Records an event that was decided on the state as it is here. It is refused where somebody
    /// else recorded something meanwhile: then refresh and decide again.
    ///
    /// The shard's owner has an epoch, which entities are written under. This entity has many
    /// writers and none that lasts, so it takes the epoch in force, and what keeps two of them
    /// apart is the sequence number that each expects.
    pub(crate) async fn record(&mut self, event: &ClusterEvent) -> Result<(), ClusterError> {
        let schema = event.schema();
        let payload =
            event.encode().map_err(|error| ClusterError::State { reason: error.to_string() })?;
        tracing::info!(?event, revision = self.state.revision + 1, "the cluster changes");
        for _ in 0..3 {
            let event = NewEvent::new(schema.name, schema.version, payload.clone());
            let batch = self.batch(Seq(self.state.revision), event);
            self.in_doubt = true;
            let recorded = patiently(self.journal.append(batch)).await?;
            self.in_doubt = recorded.as_ref().is_err_and(|e| e.effect() == Effect::Unknown);
            match recorded {
                Err(JournalError::StaleEpoch { current, .. }) => self.epoch = current,
                Err(error) => return Err(error.into()),
                Ok(_) => return self.refresh().await,
            }
        }
        let reason = "the shard changed its owner again and again".to_owned();
        Err(JournalError::Unavailable { shard: ShardId(0), reason }.into())
    }

    fn batch(&self, expected_seq: Seq, event: NewEvent) -> AppendBatch {
        AppendBatch {
            entity: self.entity.clone(),
            epoch: self.epoch,
            expected_seq,
            timestamp: self.env.clock.now(),
            request: None,
            events: vec![event],
        }
    }
}

/// What happened from a revision on, as far as this node has it.
///
/// # Errors
/// [`ClusterError::State`] where an event cannot be read.
pub(crate) async fn changes(
    journal: &dyn Journal,
    from: Seq,
    max: u64,
) -> Result<Vec<(Seq, Timestamp, ClusterEvent)>, ClusterError> {
    let entity = entity_of(journal)?;
    let mut pieces = journal.replay(&entity, ReplayRange { max, ..ReplayRange::from(from) });
    let mut changes = Vec::new();
    while let Some(piece) = patiently(pieces.next()).await? {
        for record in piece? {
            let events = decode(&record)?.into_iter();
            changes.extend(events.map(|event| (record.seq, record.timestamp, event)));
        }
    }
    Ok(changes)
}

fn entity_of(journal: &dyn Journal) -> Result<EntityId, ClusterError> {
    let entity = state_entity(journal.shards());
    entity.map_err(|error| ClusterError::State { reason: error.to_string() })
}

fn decode(record: &EventRecord) -> Result<Vec<ClusterEvent>, ClusterError> {
    let event = &record.event;
    let decoded = ClusterEvent::decode(&event.name, event.schema_version, &event.payload);
    decoded.map_err(|error| ClusterError::State { reason: error.to_string() })
}

/// Waits, but not for ever.
async fn patiently<T>(work: impl Future<Output = T>) -> Result<T, ClusterError> {
    let waited = tokio::time::timeout(PATIENCE, work).await;
    waited.map_err(|_| ClusterError::TimedOut {
        what: "the journal of shard 0",
        after_ms: PATIENCE.as_millis() as u64,
        last: "there may be no quorum".into(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use duractor_journal::{LogConfig, LogJournal, Member};

    use super::*;

    /// Cause: to see whether something is new, the state's head was asked for, which is read back to the
    /// first event. Consequence: every node looked into all its files five times a second. Fix: what is new
    /// is asked for. Here the oldest file cannot be read.
    #[tokio::test]
    async fn what_is_new_is_not_looked_for_in_old_files() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut config = LogConfig::new(dir.path());
        // Files are not merged.
        (config.shards, config.segment_bytes, config.merged_bytes) = (1, 16 << 10, 0);
        let journal = LogJournal::open(config, Env::production()).await.expect("opens");
        journal.claim(ShardId(0)).await.expect("a claim");
        let mut records = Records::new(journal.clone(), Env::production()).expect("an entity");
        let event = ClusterEvent::Joined { member: Member::new(1, 1), reason: "a test".into() };
        for _ in 0..2 {
            records.record(&event).await.expect("recorded");
            journal.maintain().await.expect("sealed");
        }
        let files = fs::read_dir(dir.path()).expect("a folder");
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
