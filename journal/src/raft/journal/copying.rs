//! The operations through which backups copy a running journal, and imports fill one.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::LogJournal;
use crate::{
    changes::{Changes, Hold},
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term, Timestamp},
    journal::{Ack, Journal},
    log::{
        format::{
            codec::{SKIPPED, encode_batch, encode_delete},
            frame::Kind,
        },
        group_log::GroupState,
    },
    raft::propose::{LinkedBatch, Write},
    record::{AppendBatch, NewEvent},
};

impl LogJournal {
    pub(super) fn skip(
        &self,
        entity: &EntityId,
        to: Seq,
        epoch: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        let Some(expected) = to.0.checked_sub(1).map(Seq) else {
            return self.delete_to(entity, to, epoch);
        };
        let placeholder = AppendBatch {
            entity: entity.clone(),
            epoch,
            expected_seq: expected,
            timestamp: Timestamp(0),
            request: None,
            events: vec![NewEvent::new(SKIPPED, 1, Bytes::new())],
        };
        let frame = encode_batch(&placeholder);
        let (done, outcome) = oneshot::channel();
        let write = Write {
            kind: Kind::Skip,
            epoch,
            records: 1,
            frame: encode_delete(entity, to),
            ack: Ack::Quorum,
            on_disk: None,
            batch: None,
            linked: vec![LinkedBatch {
                epoch,
                records: 1,
                frame,
                entity: entity.clone(),
                expected,
            }],
            done: Box::new(move |result| drop(done.send(result))),
        };
        self.propose(self.log.map().of(entity), write);
        Box::pin(async move { outcome.await.unwrap_or(Err(JournalError::Closed)).map(drop) })
    }

    pub(super) fn hold_writes(&self, shard: ShardId) -> Result<Hold, JournalError> {
        let replica = self.replica(shard)?;
        let (guard, term, in_flight) = self.known(shard)?.hold()?;
        let last = replica.log.state().last.unwrap_or_default().index;
        Ok(Hold::new(guard, async move {
            let lost = || {
                let reason = "its leadership was in doubt while its writes were held".into();
                JournalError::Unavailable { shard, reason }
            };
            let index = match in_flight {
                Some(committed) => committed.await.map_err(|_| lost())?,
                None => last,
            };
            // After a barrier, any entry that a later leader has committed is applied here.
            replica.barrier().await?;
            match replica.log.state().applied {
                Some(applied) if applied.term == term.0 && applied.index >= index => {
                    Ok(Position::new(index, u16::MAX))
                }
                _ => Err(lost()),
            }
        }))
    }

    pub(super) fn read_changes(
        &self,
        shard: ShardId,
        range: (Position, Position),
        max_bytes: usize,
    ) -> BoxFuture<'static, Result<Changes, JournalError>> {
        let (replica, damage_reporter) = (self.replica(shard), self.damage_reporter.clone());
        Box::pin(async move {
            let read = replica?.log.changes(range, max_bytes).await;
            read.inspect_err(|error| damage_reporter.report(shard, error))
        })
    }

    pub(super) fn list_deleted(
        &self,
        shard: ShardId,
        (since, after): (Position, Option<EntityId>),
        max: usize,
    ) -> BoxFuture<'static, Result<Vec<(EntityId, Seq)>, JournalError>> {
        let replica = self.replica(shard);
        Box::pin(async move {
            let log = replica?.log.clone();
            let GroupState { applied, epoch, .. } = log.state();
            let mut image = log.image(applied.unwrap_or_default(), epoch).await?;
            let list = move || image.narrow(since, after).and_then(|()| image.next_deleted(max));
            log.env().offload(list).await.unwrap_or(Err(JournalError::Closed))
        })
    }
}
