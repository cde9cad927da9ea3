//! The streams of shard 0 that every member needs, and their form in a member's mirror.

use bytes::Bytes;
use duractor_journal::{
    EntityId, EventRecord, InvalidId, Member, NewEvent, Position, Seq, Term, Timestamp,
};
use serde::{Deserialize, Serialize};

use super::{
    event::{in_shard_0, state_entity},
    lineage::LINEAGE_KIND,
    site::{ROLE_PREFIX, SITE_KIND},
};

/// The default of `cluster.state_replicas`.
pub(crate) const DEFAULT_STATE_REPLICAS: u16 = 5;
/// The kind of the stream that records the shapes of stored data.
pub(crate) const SCHEMAS_KIND: &str = "duractor.schemas";

/// Returns the cluster state, the lineage, the stored schemas and the site's role. Messages and
/// files refer to them by position. They are read in this order, so that a member with a cluster's
/// state also has its lineage.
pub(crate) fn streams(initial_shards: u16) -> Result<Vec<EntityId>, InvalidId> {
    let others = [(LINEAGE_KIND, ""), (SCHEMAS_KIND, ""), (SITE_KIND, ROLE_PREFIX)];
    let others = others.map(|(kind, prefix)| in_shard_0(kind, prefix, initial_shards));
    [state_entity(initial_shards)].into_iter().chain(others).collect()
}

/// The cluster leader's announcement that not every member replicates shard 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) replicas: Vec<Member>,
    /// The last event of each of the [`streams`].
    pub(crate) heads: Vec<Seq>,
}

/// A committed event of one of the [`streams`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirroredEvent {
    pub(crate) seq: Seq,
    at_ms: u64,
    name: String,
    version: u16,
    pub(crate) payload: Bytes,
}

impl MirroredEvent {
    pub(crate) fn of(EventRecord { seq, timestamp, event, .. }: EventRecord) -> Self {
        let (name, version) = (event.name.to_string(), event.schema_version);
        Self { seq, at_ms: timestamp.0, name, version, payload: event.payload }
    }

    /// Returns the event as a record without a position or an epoch.
    pub(crate) fn record(&self, entity: &EntityId) -> EventRecord {
        EventRecord {
            entity: entity.clone(),
            seq: self.seq,
            position: Position::ZERO,
            epoch: Term(0),
            timestamp: Timestamp(self.at_ms),
            request: None,
            event: NewEvent::new(&*self.name, self.version, self.payload.clone()),
        }
    }
}
