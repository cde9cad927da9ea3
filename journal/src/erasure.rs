//! The records that commit erasures.
//!
//! Each shard has a *register*, a reserved entity whose events are never deleted. An event named
//! [`ERASED`] erases the entity whose digest begins its payload. From the moment that it commits,
//! the journal lists and returns nothing of that entity, reports its head as [`Head::ERASED`], and
//! rejects every write to it. Replicas therefore agree, whenever each of them [purges](crate::Purger).

use std::{collections::BTreeSet, fmt};

use aws_lc_rs::digest::{Context, SHA256};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};

use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId, Term, Timestamp},
    journal::{Head, Journal, ReplayRange},
    record::{AppendBatch, EventRecord, NewEvent},
};

/// The entity kind of the registers.
pub const REGISTER: &str = "duractor.erasures";
/// The name of the event that commits an erasure.
pub const ERASED: &str = "erased";
/// The most erasures that are recorded in one batch.
const EVENTS_PER_BATCH: usize = 256;

/// Identifies an erased entity without naming it. It is displayed as 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Erasure {
    /// The entity's shard.
    pub shard: ShardId,
    /// The entity's [hash](EntityId::hash64) in big-endian order, by which the log's indexes find
    /// it, followed by the first 24 bytes of the SHA-256 digest of `kind/key`.
    pub digest: [u8; 32],
}

impl Erasure {
    /// Returns the erasure of an entity in a cluster with `shards` shards.
    #[must_use]
    pub fn of(entity: &EntityId, shards: u16) -> Self {
        let mut sha = Context::new(&SHA256);
        [entity.kind(), "/", entity.key()].iter().for_each(|part| sha.update(part.as_bytes()));
        let mut digest = [0; 32];
        digest[..8].copy_from_slice(&entity.hash64().to_be_bytes());
        digest[8..].copy_from_slice(&sha.finish().as_ref()[..24]);
        Self { shard: entity.shard(shards), digest }
    }

    /// Returns the erasure that a record commits, if any.
    #[must_use]
    pub fn recorded_by(record: &EventRecord, shards: u16) -> Option<Self> {
        if record.entity.kind() != REGISTER || &*record.event.name != ERASED {
            return None;
        }
        let digest = *record.event.payload.first_chunk()?;
        Some(Self { shard: record.entity.shard(shards), digest })
    }

    /// Returns the register's event that commits this erasure. The journal ignores `details`.
    #[must_use]
    pub fn event(&self, details: &[u8]) -> NewEvent {
        NewEvent::new(ERASED, 1, [&self.digest, details].concat())
    }

    /// Returns the entity's [hash](EntityId::hash64).
    #[must_use]
    pub fn hash64(&self) -> u64 {
        self.digest.first_chunk().map_or(0, |hash| u64::from_be_bytes(*hash))
    }
}

impl fmt::Display for Erasure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.digest.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Returns a shard's register. `shard` is taken modulo `shards`.
#[must_use]
pub fn register_of(shard: ShardId, shards: u16) -> EntityId {
    let shard = ShardId(shard.0 % shards.max(1));
    let mut n = 0_u64;
    loop {
        match EntityId::new(REGISTER, &format!("{}-{n}", shard.0)) {
            Ok(id) if id.shard(shards) == shard => return id,
            _ => n += 1,
        }
    }
}

/// Returns whether an entity is erased, according to the journal's replica of its shard.
///
/// # Errors
///
/// Returns any read error.
pub async fn is_erased(journal: &dyn Journal, entity: &EntityId) -> Result<bool, JournalError> {
    Ok(journal.head(entity).await? == Head::ERASED)
}

/// Commits an erasure into a journal on which no node runs, unless it is already recorded. A node
/// that starts on the journal completes it. `epoch` is the shard's writer epoch.
///
/// This reads the shard's whole register, so use [`record_all`] for many erasures.
///
/// # Errors
///
/// Returns any error of reading or appending. It is safe to repeat the call.
pub async fn record(
    journal: &dyn Journal,
    erasure: Erasure,
    epoch: Term,
    timestamp: Timestamp,
) -> Result<(), JournalError> {
    record_all(journal, erasure.shard, [erasure], epoch, timestamp).await
}

/// Like [`record`], for those of `erasures` that are in `shard`. Nothing else may write to that
/// shard's register meanwhile.
///
/// # Errors
///
/// The same as for [`record`].
pub async fn record_all(
    journal: &dyn Journal,
    shard: ShardId,
    erasures: impl IntoIterator<Item = Erasure>,
    epoch: Term,
    timestamp: Timestamp,
) -> Result<(), JournalError> {
    let shards = journal.shards();
    if shard.0 >= shards {
        return Err(JournalError::UnknownShard { shard, shards });
    }
    let mut missing: BTreeSet<_> = erasures.into_iter().collect();
    missing.retain(|erasure| erasure.shard == shard);
    let (register, mut expected_seq) = (register_of(shard, shards), Seq::ZERO);
    let mut chunks = journal.replay(&register, ReplayRange::ALL);
    while let Some(chunk) = chunks.next().await {
        for record in chunk? {
            if let Some(erasure) = Erasure::recorded_by(&record, shards) {
                missing.remove(&erasure);
            }
            expected_seq = record.seq;
        }
    }
    let events: Vec<_> = missing.iter().map(|erasure| erasure.event(&[])).collect();
    for events in events.chunks(journal.limits().max_batch_events.clamp(1, EVENTS_PER_BATCH)) {
        let (entity, events) = (register.clone(), events.to_vec());
        let batch = AppendBatch { entity, epoch, expected_seq, timestamp, request: None, events };
        expected_seq = journal.append(batch).await?.last_seq;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are on users' disks and in their backups. Never change the expected values.
    #[test]
    fn erasure_matches_golden_bytes() {
        let erasure = Erasure::of(&EntityId::new("order", "17").unwrap(), 12);
        assert_eq!(erasure.to_string()[16..], *"ba125075dcddef7ae87e8bdf937ab1216cb8df85b7749d88");
        assert_eq!(erasure.hash64(), EntityId::new("order", "17").unwrap().hash64());
        assert_eq!(erasure.event(&[7]).payload, [&erasure.digest[..], &[7]].concat());
        assert_eq!(register_of(ShardId(0), 1).to_string(), "duractor.erasures/0-0");
    }
}
