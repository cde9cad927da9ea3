//! Node-side writes that take effect once across leader changes.
//!
//! This is a minimal version of what entities do. The writer
//! [claims](duractor_journal::Journal::claim) a shard when this node becomes its leader, reads an
//! entity's last sequence number and recent requests with a barrier and a replay, and then appends
//! after that sequence number. A request that was already written gets its recorded reply. After
//! any error, the cached state of the entity is dropped and read again.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use duractor_journal::{
    AppendBatch, EntityId, Journal, JournalError, LogJournal, Member, NewEvent, Ownership,
    ReplayRange, Request, RequestId, Seq, ShardId, Term, Timestamp,
};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::wire::Written;

/// Number of an entity's most recent events that are searched for duplicate requests.
const WINDOW: u64 = 1024;

/// A deduplicating writer, for callers that retry a request until it is acknowledged.
pub struct Owner {
    journal: Arc<LogJournal>,
    ownerships: Arc<Mutex<Vec<Ownership>>>,
    shards: Vec<tokio::sync::Mutex<Shard>>,
    watching: JoinHandle<()>,
}

/// The owner's state for one shard.
#[derive(Default)]
struct Shard {
    /// The leadership term and the epoch claimed under it.
    claimed: Option<(Term, Term)>,
    entities: HashMap<EntityId, Entity>,
}

type Entity = Arc<tokio::sync::Mutex<Option<EntityCache>>>;

/// Cached state of an entity.
struct EntityCache {
    last_seq: Seq,
    /// Recent requests, each with the sequence number of its first event.
    requests: BTreeMap<RequestId, Seq>,
}

impl Owner {
    /// Creates a writer that tracks the journal's shard ownership.
    #[must_use]
    pub fn new(journal: Arc<LogJournal>) -> Self {
        let shards = usize::from(journal.shards());
        let ownerships = Arc::new(Mutex::new(vec![Ownership::Other { leader: None }; shards]));
        let (mut changes, seen) = (journal.ownerships(), ownerships.clone());
        let watching = tokio::spawn(async move {
            while let Some((shard, ownership)) = changes.next().await {
                seen.lock()[usize::from(shard.0)] = ownership;
            }
        });
        let shards = (0..shards).map(|_| tokio::sync::Mutex::default()).collect();
        Self { journal, ownerships, shards, watching }
    }

    /// Writes batches of one entity in order, each under its request id. Batches that were already
    /// written are skipped.
    pub async fn write(
        &self,
        entity: &EntityId,
        batches: Vec<(RequestId, Vec<NewEvent>)>,
    ) -> Written {
        let mut first_seqs = vec![None; batches.len()];
        let trouble = self.try_write(entity, batches, &mut first_seqs).await.err();
        let leader = match &trouble {
            Some(JournalError::NotLeader { leader, .. }) => *leader,
            _ => None,
        };
        Written { first_seqs, trouble: trouble.map(|error| error.to_string()), leader }
    }

    async fn try_write(
        &self,
        entity: &EntityId,
        batches: Vec<(RequestId, Vec<NewEvent>)>,
        first_seqs: &mut [Option<u64>],
    ) -> Result<(), JournalError> {
        let shard = entity.shard(self.journal.shards());
        let (epoch, slot) = self.owned(shard, entity).await?;
        let mut slot = slot.lock().await;
        let mut known = match slot.take() {
            Some(known) => known,
            None => self.recover(shard, entity).await?,
        };
        let mut in_flight = Vec::new();
        for (index, (id, events)) in batches.into_iter().enumerate() {
            if let Some(first) = known.requests.get(&id) {
                first_seqs[index] = Some(first.0);
                continue;
            }
            let (expected_seq, count) = (known.last_seq, events.len() as u64);
            known.last_seq = expected_seq.plus(count);
            let first = expected_seq.next();
            let reply = first.0.to_le_bytes().to_vec().into();
            let appended = self.journal.append(AppendBatch {
                entity: entity.clone(),
                epoch,
                expected_seq,
                timestamp: Timestamp(1),
                request: Some(Request { id: id.clone(), reply }),
                events,
            });
            in_flight.push((index, id, first, appended));
        }
        let mut failed = None;
        for (index, id, first, appended) in in_flight {
            match appended.await {
                Ok(_) => {
                    first_seqs[index] = Some(first.0);
                    known.remember(id, first);
                }
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        if let Some(error) = failed {
            self.lost(shard, epoch).await;
            return Err(error);
        }
        *slot = Some(known);
        Ok(())
    }

    /// Deletes the entity's events up to `to`. This is idempotent.
    ///
    /// # Errors
    ///
    /// Returns any error from the journal.
    pub async fn delete(&self, entity: &EntityId, to: Seq) -> Result<(), JournalError> {
        let shard = entity.shard(self.journal.shards());
        let (epoch, slot) = self.owned(shard, entity).await?;
        let _slot = slot.lock().await;
        let deleted = self.journal.delete_to(entity, to, epoch).await;
        if deleted.is_err() {
            self.lost(shard, epoch).await;
        }
        deleted
    }

    /// Returns the writer epoch, claiming one if necessary, and the entity's cache entry.
    async fn owned(
        &self,
        shard: ShardId,
        entity: &EntityId,
    ) -> Result<(Term, Entity), JournalError> {
        let mut owned = self.shards[usize::from(shard.0)].lock().await;
        let term = self.leadership(shard).map_err(|leader| {
            owned.claimed = None;
            JournalError::NotLeader { shard, leader }
        })?;
        let epoch = match owned.claimed {
            Some((under, epoch)) if under == term => epoch,
            _ => {
                owned.claimed = None;
                owned.entities.clear();
                let epoch = self.journal.claim(shard).await?;
                owned.claimed = Some((term, epoch));
                epoch
            }
        };
        Ok((epoch, owned.entities.entry(entity.clone()).or_default().clone()))
    }

    fn leadership(&self, shard: ShardId) -> Result<Term, Option<Member>> {
        let ownerships = self.ownerships.lock();
        match ownerships[usize::from(shard.0)] {
            Ownership::Mine { term } => Ok(term),
            Ownership::Other { leader } => Err(leader),
        }
    }

    /// Discards a possibly stale epoch after an error, so that the next write claims a new one.
    async fn lost(&self, shard: ShardId, epoch: Term) {
        let mut owned = self.shards[usize::from(shard.0)].lock().await;
        if owned.claimed.is_some_and(|(_, claimed)| claimed == epoch) {
            owned.claimed = None;
        }
    }

    async fn recover(
        &self,
        shard: ShardId,
        entity: &EntityId,
    ) -> Result<EntityCache, JournalError> {
        self.journal.barrier(shard).await?;
        let head = self.journal.head(entity).await?;
        let from = Seq(head.last_seq.0.saturating_sub(WINDOW)).max(head.deleted_to).next();
        let mut known = EntityCache { last_seq: head.last_seq, requests: BTreeMap::new() };
        let mut chunks = self.journal.replay(entity, ReplayRange::from(from));
        while let Some(chunk) = chunks.next().await {
            for record in chunk? {
                known.last_seq = known.last_seq.max(record.seq);
                let Some(Request { id, reply }) = record.request else { continue };
                if let Ok(first) = reply[..].try_into() {
                    known.remember(id, Seq(u64::from_le_bytes(first)));
                }
            }
        }
        Ok(known)
    }
}

impl EntityCache {
    fn remember(&mut self, id: RequestId, first: Seq) {
        self.requests.insert(id, first);
        if self.requests.len() > 2 * WINDOW as usize {
            let oldest = self.last_seq.0.saturating_sub(WINDOW);
            self.requests.retain(|_, first| first.0 >= oldest);
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.watching.abort();
    }
}
