//! Proving that this cluster's log continues what a backup location or a standby has received.
//!
//! A copy of a data directory has the identity of its original, and its positions grow past the
//! original's, so neither is proof. Instead, the owner of shard 0 appends a record *after* each cut
//! and before the cut leaves the cluster. The receiver stores a [`Receipt`] that names the record.
//! A copy that has the record was taken after the cut. An older copy can never write that record,
//! because the record has a random session number that only the original process knew.

use std::{collections::BTreeMap, sync::OnceLock};

use duractor::Node;
use duractor_journal::{
    AppendBatch, EntityId, Journal, JournalError, NewEvent, Position, ReplayRange, Seq, ShardId,
    Term, Timestamp, wait::spawn,
};
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    error::{BackupError, Result},
    format::manifest::{Receipt, Writer},
};

/// The number of records between two summaries, and of records that are kept before a summary.
const SUMMARY_EVERY: u64 = 64;
const KEPT_RECORDS: u64 = 32;
/// The number of the newest sessions whose receipts can be checked.
const MAX_SESSIONS: usize = 256;
/// How often an append is attempted. The archiver and the site compete for sequence numbers.
const ATTEMPTS: usize = 4;

/// The payload of an event of the sessions entity. Earlier releases read it as a [`Writer`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub(crate) writer: Writer,
    /// The last receipt of each session. It replaces all earlier records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    summary: Option<Vec<Receipt>>,
    /// The [id](crate::Location::id) of the location that was written to last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    location: Option<u64>,
}

/// One session's access to the records. All methods need this node to own shard 0.
pub(crate) struct History {
    node: Node,
    session: u64,
    /// The newest receipt of this session, and the cut that it covers.
    issued: Mutex<Option<(Receipt, Vec<Position>)>>,
    /// The location that this session writes to.
    location: OnceLock<u64>,
}

impl History {
    pub(crate) fn new(node: &Node) -> Self {
        let session = node.env().entropy.next_u64();
        Self { node: node.clone(), session, issued: Mutex::default(), location: OnceLock::new() }
    }

    /// Names a location in the following records, and so before the first manifest is written.
    pub(crate) fn set_location(&self, id: u64) {
        self.location.get_or_init(|| id);
    }

    /// Returns the id of the location that this data was last backed up to.
    pub(crate) async fn location(&self) -> Result<Option<u64>> {
        Ok(read(&*self.node.journal(), ReplayRange::ALL).await?.pop().and_then(|it| it.1.location))
    }

    /// Records the session without a cut. `epoch` is the writer epoch of shard 0.
    pub(crate) async fn begin(&self, epoch: Term) -> Result<Writer> {
        Ok(self.record(epoch, None).await?.0)
    }

    /// Returns the receipt for a cut that has been taken. An idle cluster writes nothing.
    pub(crate) async fn receipt(&self, epoch: Term, cut: &[Position]) -> Result<Receipt> {
        let issued = self.issued.lock().clone();
        let receipt = match issued {
            Some((receipt, covered)) if self.is_unchanged(&covered, cut).await => receipt,
            _ => Receipt { session: self.session, seq: self.record(epoch, None).await?.1 },
        };
        *self.issued.lock() = Some((receipt, cut.to_vec()));
        Ok(receipt)
    }

    /// Returns whether this log has the cut of a receipt from any session.
    pub(crate) async fn holds(&self, receipt: Receipt) -> Result<bool> {
        if self.issued.lock().as_ref().is_some_and(|(issued, _)| *issued == receipt) {
            return Ok(true);
        }
        let journal = self.node.journal();
        journal.barrier(ShardId(0)).await?;
        has_record(&*journal, receipt).await
    }

    /// Permanently gives up the receipts of a session. Use it if a shard is behind a cut although
    /// shard 0 has its receipt, as after copying the nodes at different times. Later writes would
    /// hide that.
    pub(crate) async fn disown(&self, epoch: Term, receipt: Receipt) -> Result<()> {
        *self.issued.lock() = None;
        self.record(epoch, Some(receipt.session)).await.map(drop)
    }

    /// Returns whether nothing but these records was written between two cuts.
    pub(crate) async fn is_unchanged(&self, before: &[Position], now: &[Position]) -> bool {
        let ([from, others @ ..], [through, rest @ ..]) = (before, now) else { return false };
        if others != rest || from >= through {
            return before == now;
        }
        let journal = self.node.journal();
        let Ok(entity) = entity(&*journal) else { return false };
        journal.changes(ShardId(0), *from, *through, 64 << 10).await.is_ok_and(|changes| {
            changes.through >= *through
                && !changes.compacted
                && changes.records.iter().all(|record| record.entity == entity)
                && changes.deleted.iter().all(|(deleted, _)| *deleted == entity)
        })
    }

    async fn record(&self, epoch: Term, disowned: Option<u64>) -> Result<(Writer, Seq)> {
        for _ in 1..ATTEMPTS {
            match self.try_record(epoch, disowned).await {
                Err(BackupError::Journal(JournalError::WrongExpectedSeq { .. })) => {}
                recorded => return recorded,
            }
        }
        self.try_record(epoch, disowned).await
    }

    async fn try_record(&self, epoch: Term, disowned: Option<u64>) -> Result<(Writer, Seq)> {
        let node = &self.node;
        let journal = node.journal();
        let entity = entity(&*journal)?;
        let last = journal.head(&entity).await?.last_seq;
        let newest = read(&*journal, ReplayRange::from(last.max(Seq(1)))).await?.pop();
        let location =
            self.location.get().copied().or(newest.as_ref().and_then(|it| it.1.location));
        let writer = Writer {
            family: newest.map_or(self.session, |(_, record)| record.writer.family),
            session: self.session,
            lineage: node.lineage().number(),
            cluster: node.cluster().and_then(|cluster| cluster.state().cluster_id),
        };
        let seq = last.next();
        let trims = seq.0.is_multiple_of(SUMMARY_EVERY);
        let mut summary = None;
        if trims || disowned.is_some() {
            let all = sessions(&*journal).await?.into_iter();
            let mut all: Vec<_> = all.map(|(session, seq)| Receipt { session, seq }).collect();
            all.retain(|receipt| Some(receipt.session) != disowned);
            all.sort_by_key(|receipt| receipt.seq);
            summary = Some(all.split_off(all.len().saturating_sub(MAX_SESSIONS)));
        }
        let now = node.env().clock.now();
        append(&*journal, epoch, last, &Record { writer, summary, location }, now).await?;
        if trims {
            // This may wait for other nodes, and the next summary makes up for a failure.
            let runtime = node.site_runtime();
            let to = Seq(seq.0 - KEPT_RECORDS);
            spawn(Box::pin(async move { drop(runtime.trim_entity(entity, to).await) }));
        }
        Ok((writer, seq))
    }
}

/// Ends the records of a restored journal, whose positions are unrelated to those of any cut. With
/// `inherited`, it holds that one receipt. `location` is the id of the backup's location.
pub(crate) async fn restart(
    journal: &dyn Journal,
    epoch: Term,
    (family, location): (u64, u64),
    inherited: Option<Receipt>,
    now: Timestamp,
) -> Result<()> {
    let last = journal.head(&entity(journal)?).await?.last_seq;
    let writer = Writer { family, ..Writer::default() };
    let summary = Some(inherited.into_iter().collect());
    let record = Record { writer, summary, location: Some(location) };
    append(journal, epoch, last, &record, now).await
}

/// Returns whether this node's replica has the record of a receipt.
pub(crate) async fn has_record(journal: &dyn Journal, receipt: Receipt) -> Result<bool> {
    Ok(sessions(journal).await?.get(&receipt.session).is_some_and(|last| *last >= receipt.seq))
}

pub(crate) fn entity(journal: &dyn Journal) -> Result<EntityId> {
    let entity = duractor::__private::backup_sessions_entity(journal.shard_map().initial());
    entity.ok_or_else(|| BackupError::unavailable("shard 0 has no keys"))
}

async fn read(journal: &dyn Journal, range: ReplayRange) -> Result<Vec<(Seq, Record)>> {
    let entity = entity(journal)?;
    let mut records = Vec::new();
    for stored in journal.replay(&entity, range).try_concat().await? {
        let record = serde_json::from_slice(&stored.event.payload)
            .map_err(|error| BackupError::unavailable(format!("{entity}: {error}")))?;
        records.push((stored.seq, record));
    }
    Ok(records)
}

/// Returns the last record of each session.
async fn sessions(journal: &dyn Journal) -> Result<BTreeMap<u64, Seq>> {
    let mut sessions = BTreeMap::new();
    for (seq, Record { writer, summary, .. }) in read(journal, ReplayRange::ALL).await? {
        if let Some(summary) = summary {
            sessions = summary.into_iter().map(|it| (it.session, it.seq)).collect();
        }
        sessions.insert(writer.session, seq);
    }
    Ok(sessions)
}

async fn append(
    journal: &dyn Journal,
    epoch: Term,
    expected_seq: Seq,
    record: &Record,
    timestamp: Timestamp,
) -> Result<()> {
    let entity = entity(journal)?;
    let payload = serde_json::to_vec(record).map_err(BackupError::unavailable)?;
    let events = vec![NewEvent::new("began", 1, payload)];
    let batch = AppendBatch { entity, epoch, expected_seq, timestamp, request: None, events };
    journal.append(batch).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_format_is_stable() {
        let writer = r#"{"family":1,"session":2,"lineage":3,"cluster":null"#;
        for (rest, location) in [("}", None), (r#","location":4}"#, Some(4))] {
            let stored = [writer, rest].concat();
            let record: Record = serde_json::from_str(&stored).unwrap();
            assert_eq!(
                (record.location, serde_json::to_string(&record).unwrap()),
                (location, stored)
            );
        }
    }
}
