//! The records that commit erasures.
//!
//! Each shard has a *register*, a reserved entity whose events are never deleted. An event named
//! [`ERASED`] erases the entity whose digest begins its payload. From the moment that it commits,
//! the journal lists and returns nothing of that entity, reports its head as [`Head::ERASED`], and
//! rejects every write to it. Replicas therefore agree, whenever each of them [purges](crate::Purger).

use std::{collections::BTreeMap, fmt};

use aws_lc_rs::digest::{Context, SHA256};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};

use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId, Term, Timestamp},
    journal::{Head, Journal, ReplayRange},
    record::{AppendBatch, EventRecord, NewEvent},
    shard_map::ShardMap,
};

/// The entity kind of the registers.
pub const REGISTER: &str = "duractor.erasures";
/// The name of the event that commits an erasure.
pub const ERASED: &str = "erased";
/// The tag of an [`ERASED`] event that a new shard has inherited in a split. The erasure was
/// already complete then.
pub const INHERITED: &str = "inherited";

/// The name of the event after which a shard accepts no new entities of a tenant. Its payload is
/// the [`tenant_digest`]. The journal only passes it on in a split; the shard's owner enforces it.
pub const TENANT_ERASED: &str = "tenant-erased";

/// The shard of a tenant's tombstone in a list of erasures.
const EVERY_SHARD: ShardId = ShardId(u16::MAX);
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
    /// Returns the erasure of an entity in a cluster with these shards.
    #[must_use]
    pub fn of(entity: &EntityId, shards: impl Into<ShardMap>) -> Self {
        let mut sha = Context::new(&SHA256);
        [entity.kind(), "/", entity.key()].iter().for_each(|part| sha.update(part.as_bytes()));
        let mut digest = [0; 32];
        digest[..8].copy_from_slice(&entity.hash64().to_be_bytes());
        digest[8..].copy_from_slice(&sha.finish().as_ref()[..24]);
        Self { shard: shards.into().of(entity), digest }
    }

    /// Returns the erasure that a record commits, if any.
    #[must_use]
    pub fn recorded_by(record: &EventRecord, shards: impl Into<ShardMap>) -> Option<Self> {
        if record.entity.kind() != REGISTER || &*record.event.name != ERASED {
            return None;
        }
        let digest = *record.event.payload.first_chunk()?;
        Some(Self { shard: shards.into().of(&record.entity), digest })
    }

    /// Like [`recorded_by`](Self::recorded_by), but also returns a tenant's tombstone. A list of
    /// these is everything that a restore must repeat.
    #[must_use]
    pub fn listed_for(record: &EventRecord, shards: impl Into<ShardMap>) -> Option<Self> {
        let tenant = erased_tenant(record).map(|digest| Self { shard: EVERY_SHARD, digest });
        tenant.or_else(|| Self::recorded_by(record, shards))
    }

    /// Returns whether this is a tenant's tombstone, which belongs in every shard.
    #[must_use]
    pub fn is_tenant(&self) -> bool {
        self.shard == EVERY_SHARD
    }

    /// Returns the register's event that commits this erasure. The journal ignores `details`.
    #[must_use]
    pub fn event(&self, details: &[u8]) -> NewEvent {
        let name = if self.is_tenant() { TENANT_ERASED } else { ERASED };
        NewEvent::new(name, 1, [&self.digest, details].concat())
    }

    /// Returns the entity's [hash](EntityId::hash64).
    #[must_use]
    pub fn hash64(&self) -> u64 {
        self.digest.first_chunk().map_or(0, |hash| u64::from_be_bytes(*hash))
    }
}

impl fmt::Display for Erasure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        data_encoding::HEXLOWER.encode_write(&self.digest, f)
    }
}

/// Identifies an erased tenant without naming it.
#[must_use]
pub fn tenant_digest(name: &str) -> [u8; 32] {
    let mut digest = [0; 32];
    digest.copy_from_slice(aws_lc_rs::digest::digest(&SHA256, name.as_bytes()).as_ref());
    digest
}

/// Returns the digest of the tenant whose erasure a record commits, if any.
#[must_use]
pub fn erased_tenant(record: &EventRecord) -> Option<[u8; 32]> {
    let is_tombstone = record.entity.kind() == REGISTER && &*record.event.name == TENANT_ERASED;
    record.event.payload.first_chunk().copied().filter(|_| is_tombstone)
}

/// Returns a shard's register. `shard` is taken modulo the number of shards.
#[must_use]
pub fn register_of(shard: ShardId, shards: impl Into<ShardMap>) -> EntityId {
    let map = shards.into();
    let shard = ShardId(shard.0 % map.count());
    let mut n = 0_u64;
    loop {
        match EntityId::new(REGISTER, &format!("{}-{n}", shard.0)) {
            Ok(id) if map.of(&id) == shard => return id,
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
    Ok(journal.head_from(entity, Seq::MAX).await? == Head::ERASED)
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
    let shard = journal.shard_map().get().of_hash(erasure.hash64());
    record_all(journal, shard, [erasure], epoch, timestamp).await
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
    let map = journal.shard_map().get();
    if shard.0 >= map.count() {
        return Err(JournalError::UnknownShard { shard, shards: map.count() });
    }
    let erasures =
        erasures.into_iter().filter(|it| it.is_tenant() || map.of_hash(it.hash64()) == shard);
    let events = erasures.map(|erasure| (erasure.digest, erasure.event(&[]))).collect();
    append_missing(journal, &register_of(shard, &map), events, (epoch, timestamp)).await
}

/// Writes the register of the newest shard of `map`, before the split that creates the shard.
/// Until then the register belongs to the parent, whose writer epoch is `epoch`.
#[doc(hidden)]
pub async fn prepare_split(
    journal: &dyn Journal,
    (parent, map): (ShardId, &ShardMap),
    (epoch, timestamp): (Term, Timestamp),
) -> Result<(), JournalError> {
    let child = ShardId(map.count() - 1);
    let mut events = BTreeMap::new();
    let mut chunks = journal.replay(&register_of(parent, map), ReplayRange::ALL);
    while let Some(chunk) = chunks.next().await {
        for record in chunk? {
            if let Some(digest) = erased_tenant(&record) {
                events.insert(digest, record.event);
            } else if let Some(erasure) = Erasure::recorded_by(&record, map)
                && map.of_hash(erasure.hash64()) == child
            {
                let event = NewEvent { tags: vec![INHERITED.into()], ..erasure.event(&[]) };
                events.insert(erasure.digest, event);
            }
        }
    }
    append_missing(journal, &register_of(child, map), events, (epoch, timestamp)).await
}

/// Appends the events, by digest, that a register does not have yet.
async fn append_missing(
    journal: &dyn Journal,
    register: &EntityId,
    mut events: BTreeMap<[u8; 32], NewEvent>,
    (epoch, timestamp): (Term, Timestamp),
) -> Result<(), JournalError> {
    let mut chunks = journal.replay(register, ReplayRange::ALL);
    let mut expected_seq = Seq::ZERO;
    while let Some(chunk) = chunks.next().await {
        for record in chunk? {
            if let Some(erasure) = Erasure::listed_for(&record, 1) {
                events.remove(&erasure.digest);
            }
            expected_seq = record.seq;
        }
    }
    let events: Vec<_> = events.into_values().collect();
    for events in events.chunks(journal.limits().max_batch_events.clamp(1, EVENTS_PER_BATCH)) {
        let entity = register.clone();
        let events = events.to_vec();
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
        assert_eq!(
            (TENANT_ERASED, &*data_encoding::HEXLOWER.encode(&tenant_digest("abc"))),
            ("tenant-erased", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad")
        );
    }
}
