//! The events of a shard's register, and their sum in memory. This code is pure.
//!
//! ```text
//! erased    = digest [flags kind]     the journal's record; a restore writes only the digest
//! tenant-erased = digest              a tenant's tombstone, see `runtime::erased_tenants`
//! trimmed, prepared, completed, swept  see `Step`
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, Seq, ShardId, ShardMap, Timestamp,
    erasure::{Erasure, INHERITED, erased_tenant},
};

use crate::{Event, codec::CodecError};

/// The flags of an `erased` event: the entity never took part in a two-phase commit; it has a
/// notice; it is itself a notice.
pub(super) const NO_TRANSACTIONS: u8 = 1;
pub(super) const HAS_NOTICE: u8 = 2;
pub(super) const IS_NOTICE: u8 = 4;

/// Returns the event that erases an entity of a kind.
pub(super) fn erased(erasure: Erasure, flags: u8, kind: &str) -> NewEvent {
    erasure.event(&[&[flags], kind.as_bytes()].concat())
}

/// Returns the flags and the kind of such an event.
pub(super) fn details(event: &NewEvent) -> (u8, String) {
    let details =
        event.payload.split_first_chunk::<32>().and_then(|(_digest, it)| it.split_first());
    details
        .map(|(flags, kind)| (*flags, String::from_utf8_lossy(kind).into_owned()))
        .unwrap_or_default()
}

/// The register's other events.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(super) enum Step {
    /// The events of a framework entity up to `to` are deleted, because they named erased entities.
    /// Nodes must purge them, and the snapshots before `to`.
    #[event(name = "trimmed")]
    Trimmed { entity: EntityId, to: Seq },
    /// Nothing refers to the entities that were erased up to the event `through`. They are gone once
    /// every node has purged up to this event, and up to `needs` in other shards. Only earlier
    /// releases wrote anything in `missed`.
    #[event(name = "prepared")]
    Prepared { through: Seq, needs: Vec<(ShardId, Seq)>, missed: Vec<(Seq, String)> },
    /// The erasures up to the event `through` are complete.
    #[event(name = "completed")]
    Completed { through: Seq },
    /// Every shard has a tenant's tombstone, and this one has none of its entities left.
    #[event(name = "swept")]
    Swept { tenant: [u8; 32] },
}

impl Step {
    pub(super) fn to_event(&self) -> Result<NewEvent, CodecError> {
        let schema = self.schema();
        Ok(NewEvent::new(schema.name, schema.version, self.encode()?))
    }
}

/// An incomplete erasure.
#[derive(Debug, Clone)]
pub(super) struct Open {
    pub(super) seq: Seq,
    pub(super) position: Position,
    pub(super) at: Timestamp,
    pub(super) erasure: Erasure,
    pub(super) flags: u8,
    /// Empty if it is unknown.
    pub(super) kind: String,
}

/// Prepared erasures, and how far every node must purge each shard for them.
#[derive(Debug, Clone)]
pub(super) struct Round {
    pub(super) through: Seq,
    pub(super) needs: Vec<(ShardId, Seq)>,
}

/// What a shard's register says.
#[derive(Debug, Default)]
pub(super) struct Register {
    /// The last event that was applied.
    pub(super) seq: Seq,
    /// The event and the time of every erasure, by digest.
    pub(super) erased: BTreeMap<[u8; 32], (Seq, Timestamp)>,
    pub(super) open: VecDeque<Open>,
    pub(super) prepared: Seq,
    pub(super) rounds: VecDeque<Round>,
    /// When the erasures up to each event were completed.
    pub(super) completed: BTreeMap<Seq, Timestamp>,
    /// How far each entity is trimmed, and the event that says so.
    pub(super) trimmed: BTreeMap<EntityId, (Seq, Seq)>,
    /// The last event that gave the nodes something to purge.
    pub(super) to_purge: Seq,
    /// The tenants that have a tombstone, and may still have entities.
    pub(super) unswept: BTreeSet<[u8; 32]>,
}

impl Register {
    /// Applies the next event. Events of later releases are ignored.
    pub(super) fn apply(&mut self, record: &EventRecord, shards: &ShardMap) {
        let EventRecord { seq, position, timestamp: at, ref event, .. } = *record;
        self.seq = seq;
        self.unswept.extend(erased_tenant(record));
        if let Some(erasure) = Erasure::recorded_by(record, shards) {
            self.erased.entry(erasure.digest).or_insert((seq, at));
            let (flags, kind) = details(event);
            if event.tags.iter().any(|tag| tag == INHERITED) {
                self.completed.insert(seq, at);
            } else if flags & IS_NOTICE == 0 {
                self.open.push_back(Open { seq, position, at, erasure, flags, kind });
            }
            return;
        }
        for step in
            Step::decode(&event.name, event.schema_version, &event.payload).unwrap_or_default()
        {
            match step {
                Step::Trimmed { entity, to } => {
                    self.trimmed.insert(entity, (to, seq));
                    self.to_purge = seq;
                }
                Step::Prepared { through, mut needs, .. } => {
                    needs.push((shards.of(&record.entity), seq));
                    self.rounds.push_back(Round { through, needs });
                    (self.prepared, self.to_purge) = (through, seq);
                }
                Step::Completed { through } => {
                    self.open.retain(|open| open.seq > through);
                    self.rounds.retain(|round| round.through > through);
                    self.completed.entry(through).or_insert(at);
                }
                Step::Swept { tenant } => drop(self.unswept.remove(&tenant)),
            }
        }
    }

    /// Returns the erasures that are not yet prepared, oldest first.
    pub(super) fn unprepared(&self) -> impl Iterator<Item = &Open> {
        self.open.range(self.open.partition_point(|open| open.seq <= self.prepared)..)
    }

    /// Returns how far an entity is trimmed.
    pub(super) fn trimmed_to(&self, entity: &EntityId) -> Seq {
        self.trimmed.get(entity).map_or(Seq::ZERO, |(to, _)| *to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are on users' disks. Never change the expected values.
    #[test]
    fn events_match_golden_bytes() {
        let entity = EntityId::new("k", "1").unwrap();
        let (needs, missed) = (vec![(ShardId(2), Seq(3))], vec![(Seq(4), "p".to_owned())]);
        let cases: [(_, _, &[u8]); 4] = [
            (Step::Trimmed { entity: entity.clone(), to: Seq(9) }, "trimmed", b"\x01k\x011\x09"),
            (
                Step::Prepared { through: Seq(5), needs, missed },
                "prepared",
                b"\x01\x04\x01p\x01\x02\x03\x05",
            ),
            (Step::Completed { through: Seq(5) }, "completed", b"\x05"),
            (Step::Swept { tenant: [7; 32] }, "swept", &[7; 32]),
        ];
        for (step, name, bytes) in cases {
            assert_eq!(step.to_event().unwrap(), NewEvent::new(name, 1, bytes));
        }
        let event = erased(Erasure::of(&entity, 1), NO_TRANSACTIONS | HAS_NOTICE, "k");
        assert_eq!((&*event.name, &event.payload[32..]), ("erased", &b"\x03k"[..]));
    }
}
