//! What an inspection returns. The types that implement serde's traits are exchanged between
//! releases as JSON, so a new field needs a default.

use std::collections::BTreeMap;

use bytes::Bytes;
use duractor_journal::{EntityId, Member, RequestId, Seq, ShardId, Tenant, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cursor::Cursor;
use crate::{
    codec::shape::render::RenderError,
    entity::{
        pending_work::{PendingDelivery, PendingReminder},
        system_state::retry::RetryRisk,
    },
    services::{coordination::HolderInfo, schedule::Occurrences},
};

/// A list that is collected from several shards.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listed<T> {
    /// The items.
    pub items: Vec<T>,
    /// The number of items before the limit was applied.
    pub total: usize,
    /// The shards that did not reply.
    pub gaps: Vec<Gap>,
}

/// One step of a scan of all entities. It can be empty and still have a `next`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Scanned<T> {
    /// The items that this step found.
    pub items: Vec<T>,
    /// Where the scan continues, or `None` if it is complete.
    pub next: Option<Cursor>,
    /// The shards and entities that this step had to skip.
    pub gaps: Vec<Gap>,
}

/// A shard that is missing from a result, in whole or in part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Gap {
    /// The shard.
    pub shard: ShardId,
    /// The cause.
    pub reason: String,
}

/// An entity kind on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KindInfo {
    /// The kind's name.
    pub kind: String,
    /// The number of entities in memory.
    pub active: usize,
    /// The number of quarantined entities.
    pub quarantined: usize,
}

/// What is known about an entity, without payloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityInfo {
    /// The entity's shard.
    pub shard: ShardId,
    /// The shard's owner, or `None` on a standalone node.
    pub owner: Option<Member>,
    /// Whether the owner has registered the kind.
    pub registered: bool,
    /// Whether the entity is in memory.
    pub active: bool,
    /// The sequence number of the newest event.
    pub revision: Seq,
    /// The events up to this sequence number are deleted.
    pub deleted_to: Seq,
    /// The quarantine, if there is one.
    pub quarantine: Option<Quarantine>,
    /// The entity's deliveries and reminders, or why they cannot be read.
    pub work: Result<WorkInfo, String>,
    /// Whether the entity is [deleted](crate::Effect::delete).
    #[serde(default)]
    pub is_deleted: bool,
}

/// An entity's deliveries and reminders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkInfo {
    /// The oldest 1,000 pending deliveries.
    pub deliveries: Vec<PendingDelivery>,
    /// The number of pending deliveries.
    pub pending_total: usize,
    /// The abandoned deliveries that can be retried, ordered by number.
    pub abandoned: Vec<Abandoned>,
    /// The number of deliveries that were ever abandoned.
    pub abandoned_total: u64,
    /// The first 1,000 reminders, ordered by name.
    pub reminders: Vec<PendingReminder>,
    /// The id of the transaction for which the entity is prepared, if any.
    pub transaction: Option<String>,
    /// The last error of each pending delivery that has failed on the shard's current owner, by
    /// number. An error can quote a payload; see [`redact`](crate::inspect::redact).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub delivery_errors: BTreeMap<u64, String>,
    /// The oldest 1,000 pending calls to activities.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<CallInfo>,
}

/// A quarantined entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quarantine {
    /// The entity.
    pub entity: EntityId,
    /// The node that quarantined it, or `None` on a standalone node.
    pub owner: Option<Member>,
    /// When it was quarantined.
    pub since: Timestamp,
    /// Why its state cannot be recovered. This can quote a payload; see
    /// [`redact`](crate::inspect::redact).
    pub reason: String,
}

/// An abandoned delivery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Abandoned {
    /// The sender.
    pub from: EntityId,
    /// The delivery.
    pub delivery: PendingDelivery,
    /// Why it was abandoned. This can quote a payload; see [`redact`](crate::inspect::redact).
    pub reason: String,
    /// The reason why a retry must be forced, if it must.
    pub risk: Option<RetryRisk>,
}

/// A call to an [activity](crate::activity) that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CallInfo {
    /// The entity that made the call.
    pub from: EntityId,
    /// The call's number, unique per entity.
    pub number: u64,
    /// The activity's name.
    pub activity: String,
    /// When the call was made.
    pub since: Timestamp,
    /// The number of failed attempts.
    pub failures: u32,
    /// The error of the last one. This can quote a payload; see [`redact`](crate::inspect::redact).
    pub last_error: Option<String>,
    /// When the next attempt is due. It is in the past while that attempt waits or runs.
    pub due: Timestamp,
}

/// An operator's change to a pending call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CallChange {
    /// Makes the next attempt due at once.
    Retry,
    /// Ends the call with [`ByOperator`](crate::activity::ActivityFailure::ByOperator), unless an
    /// attempt that is running ends it first.
    Fail {
        /// The reason that the entity receives.
        reason: String,
    },
}

/// The result of [`Inspector::end_work`](crate::inspect::Inspector::end_work).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Ending {
    /// The work was abandoned, or its last attempt succeeded.
    Ended,
    /// No attempt was rejected in time, or the sender has yet to handle the outcome. For example,
    /// the receiver is unreachable, or the work is not due or waits behind other work.
    StillPending,
    /// The entity has no such pending work.
    NotFound,
}

/// An entity's state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateInfo {
    /// The sequence number of the last event that the state includes.
    pub revision: Seq,
    /// The state as JSON, unless nothing can be shown.
    pub json: Option<Value>,
    /// Why the state is missing or is not the current one.
    pub error: Option<String>,
}

/// Where a page of events starts or ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EventRange {
    /// The oldest events from this sequence number onwards.
    From(Seq),
    /// The newest events before this sequence number. [`Seq::MAX`] selects the newest page.
    Before(Seq),
}

/// One page of an entity's events, including the framework's own.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventPage {
    /// The sequence number of the entity's newest event.
    pub revision: Seq,
    /// The events up to this sequence number are deleted.
    pub deleted_to: Seq,
    /// The events, oldest first.
    pub events: Vec<EventInfo>,
}

/// A stored event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventInfo {
    /// The sequence number.
    pub seq: Seq,
    /// When the event was written.
    pub timestamp: Timestamp,
    /// The event's name.
    pub name: String,
    /// The version of its schema.
    pub version: u16,
    /// Whether the framework wrote the event for itself.
    pub is_system: bool,
    /// The request id of the command. Only the command's last event has it.
    pub request_id: Option<RequestId>,
    /// The size of the payload.
    pub payload_bytes: u64,
    /// The contents, or `None` in a timeline.
    pub contents: Option<EventContents>,
}

/// The parts of an event that the application supplies.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventContents {
    /// The metadata.
    pub metadata: BTreeMap<String, String>,
    /// The payload as it is stored.
    pub payload: Bytes,
    /// The payload, rendered through its stored shape.
    pub json: Result<Value, RenderError>,
}

/// A lock or semaphore that has holders or waiters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockInfo {
    /// The name.
    pub name: String,
    /// Whether it is a semaphore.
    pub is_semaphore: bool,
    /// The shard that stores it.
    pub shard: ShardId,
    /// The total number of permits.
    pub permits: u32,
    /// The holders whose leases have not expired.
    pub holders: Vec<HolderInfo>,
    /// The number of waiters.
    pub waiters: u64,
    /// The tenant to which the name belongs.
    pub tenant: Tenant,
}

/// A singleton, a worker, or the task that runs a projection or a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SingletonInfo {
    /// The name.
    pub name: String,
    /// The shard whose owner runs it.
    pub shard: ShardId,
    /// The shard's owner, or `None` on a standalone node or if the shard did not reply.
    pub owner: Option<Member>,
    /// When the current run started, or `None` if it is not known to be running.
    pub since: Option<Timestamp>,
    /// How often it has failed on the owner since that node started.
    pub failures: u64,
}

/// A schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The name.
    pub name: String,
    /// The cron expression, preceded by `CRON_TZ=` and its time zone unless that is UTC.
    pub pattern: String,
    /// The shard whose owner runs it.
    pub shard: ShardId,
    /// The shard's owner, or `None` on a standalone node.
    pub owner: Option<Member>,
    /// Its last and next occurrences.
    pub occurrences: Occurrences,
}

/// An attempt of a transaction across shards that has locked entities.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionInfo {
    /// The transaction's id.
    pub id: String,
    /// The attempt's id.
    pub attempt: u64,
    /// The shard that stores the decision.
    pub coordinator: ShardId,
    /// The entities that are prepared and wait for the decision.
    pub participants: Vec<EntityId>,
    /// When the first of them was prepared.
    pub since: Timestamp,
}

/// A tenant that has entities.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantInfo {
    /// The tenant.
    pub tenant: Tenant,
    /// The number of its entities of the application's kinds, including deleted ones.
    pub entities: u64,
}
