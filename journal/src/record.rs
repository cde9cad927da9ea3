//! Events and batches, as they are written and read back.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::id::{EntityId, Position, Seq, Term, Timestamp};
pub use crate::request::{InvalidRequestId, MAX_REQUEST_ID_BYTES, RequestId};

/// Maximum length of an event name, tag, metadata key or metadata value, in UTF-8 bytes.
pub const MAX_NAME_BYTES: usize = 255;

/// Maximum number of batches in an atomic append.
pub const MAX_TOGETHER: usize = 64;

/// The request that produced a batch. The journal stores it with its reply, so that a retry gets
/// the original reply even after a restart or failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The caller's idempotency key.
    pub id: RequestId,
    /// The encoded reply.
    pub reply: Bytes,
}

/// An event to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEvent {
    /// The event's stable name, which selects the decoder for its payload.
    pub name: Arc<str>,
    /// The version of the payload's schema.
    pub schema_version: u16,
    /// Labels by which projections can find the event.
    pub tags: Vec<String>,
    /// Additional data that is not part of the payload, such as a trace id.
    pub metadata: BTreeMap<String, String>,
    /// The encoded event. At most [`Limits::max_payload_bytes`].
    pub payload: Bytes,
}

impl NewEvent {
    /// Creates an event without tags or metadata.
    #[must_use]
    pub fn new(name: impl Into<Arc<str>>, schema_version: u16, payload: impl Into<Bytes>) -> Self {
        Self {
            name: name.into(),
            schema_version,
            tags: Vec::new(),
            metadata: BTreeMap::new(),
            payload: payload.into(),
        }
    }
}

/// Events of one entity that are written atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendBatch {
    /// The entity that the events belong to.
    pub entity: EntityId,
    /// The writer epoch: the term returned by [`claim`](crate::Journal::claim).
    pub epoch: Term,
    /// The entity's highest sequence number before this batch. The batch is rejected if the actual
    /// number differs.
    pub expected_seq: Seq,
    /// When the events happened, by the writer's clock.
    pub timestamp: Timestamp,
    /// The request that produced these events, if it has an id.
    pub request: Option<Request>,
    /// 1 to [`Limits::max_batch_events`] events.
    pub events: Vec<NewEvent>,
}

/// An event as stored in the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventRecord {
    /// The entity that the event belongs to.
    pub entity: EntityId,
    /// The event's index in the entity's stream.
    pub seq: Seq,
    /// The event's position in the shard's commit order.
    pub position: Position,
    /// The writer epoch under which the event was written.
    pub epoch: Term,
    /// When the event happened, by the writer's clock.
    pub timestamp: Timestamp,
    /// The request that produced the batch. Set only on the batch's last event.
    pub request: Option<Request>,
    /// The event itself.
    pub event: NewEvent,
}

/// Size limits for an append. An append that exceeds a limit is rejected before anything is
/// written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of an event's payload in bytes. Defaults to 1 MiB.
    pub max_payload_bytes: usize,
    /// Maximum number of events in a batch, capped at [`Position::MAX_RECORDS_PER_ENTRY`]. Defaults
    /// to 4,096.
    pub max_batch_events: usize,
    /// Maximum encoded size of a batch in bytes. Defaults to 16 MiB.
    pub max_batch_bytes: usize,
}

impl Limits {
    pub(crate) const DEFAULT: Self = Self {
        max_payload_bytes: 1024 * 1024,
        max_batch_events: 4096,
        max_batch_bytes: 16 * 1024 * 1024,
    };
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The requests that [`Indexes::find_requests`](crate::Indexes::find_requests) looks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSearch {
    /// The entity that may have executed them.
    pub entity: EntityId,
    /// Their [fingerprints](RequestId::fingerprint).
    pub fingerprints: Vec<u64>,
    /// The first event to search.
    pub from: Seq,
    /// The last event to search.
    pub to: Seq,
    /// The earliest timestamp of the events to search.
    pub since: Timestamp,
}

impl RequestSearch {
    /// Returns whether a record of the entity is among those that are searched for.
    #[must_use]
    pub fn matches(&self, record: &EventRecord) -> bool {
        let is_wanted = |id: &RequestId| self.fingerprints.contains(&id.fingerprint(&self.entity));
        (self.from..=self.to).contains(&record.seq)
            && record.timestamp >= self.since
            && record.request.as_ref().is_some_and(|request| is_wanted(&request.id))
    }
}
