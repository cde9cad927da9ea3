//! Entities: kinds, keys, states, events, quarantines and deliveries.
//!
//! | Route under `/api/v1` | Parameters or body | Response |
//! |---|---|---|
//! | `GET /entities` | | [`Kinds`] |
//! | `GET /schemas/{kind}` | | [`KindSchemas`] |
//! | `GET /entities/{kind}` | `after`, `limit` | [`KeyPage`] |
//! | `GET /entities/{kind}/{key}` | | [`EntitySummary`] |
//! | `GET /entities/{kind}/{key}/state` | `seq` or `at_ms` | [`EntityState`] |
//! | `GET /entities/{kind}/{key}/events` | `from`, `before` or `newest=true`; `limit` | [`EntityEvents`] |
//! | `GET /entities/{kind}/{key}/timeline` | as for `events` | [`EntityEvents`] |
//! | `POST /entities/{kind}/{key}/release` | [`Reason`](super::Reason) | [`Released`] |
//! | `POST /entities/{kind}/{key}/deliveries/retry` | [`RetryRequest`] | [`Retries`] |
//! | `POST /entities/{kind}/{key}/deliveries/discard` | [`DiscardRequest`] | [`WorkEnded`] |
//! | `POST /entities/{kind}/{key}/deliveries/fail` | [`FailDeliveryRequest`] | [`WorkEnded`] |
//! | `POST /entities/{kind}/{key}/reminders/fail` | [`FailReminderRequest`] | [`WorkEnded`] |
//! | `POST /entities/{kind}/{key}/delete` | [`Reason`](super::Reason) | [`Deleted`] |
//! | `GET /quarantine` | `after`, `limit` | [`QuarantinePage`] |
//! | `GET /deliveries/failing` | `limit` | [`FailingList`] |
//! | `GET /deliveries/abandoned` | `after`, `limit` | [`AbandonedPage`] |
//!
//! `state` and `events` need the `payloads` permission, and the changes need the operator role.
//!
//! Percent-encode `{kind}` and `{key}`. Every route with a `{key}` also accepts the parameter `key`,
//! which overrides it, as in `/entities/file/-/events?key=..`, because HTTP clients remove `.` and
//! `..` from paths.
//!
//! The routes under `/entities` take the parameter `tenant`, which defaults to the user's own tenant,
//! or else to the default tenant.
//!
//! Pass a page's `next` as `after` to get the following page, until `next` is null.

use std::collections::BTreeMap;

use duractor::tenant::Tenant;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{activities::PendingCall, common::Problem};

/// A shard whose entities are missing from a list, in whole or in part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ShardProblem {
    /// The shard.
    pub shard: u16,
    /// The cause.
    pub message: String,
}

/// The application's entity kinds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Kinds {
    /// The kinds, ordered by name.
    pub kinds: Vec<Kind>,
    /// The nodes that did not reply, and are not counted.
    pub unreachable: Vec<Problem>,
}

/// An entity kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Kind {
    /// The kind's name.
    pub kind: String,
    /// Whether any node has registered the kind. Otherwise an earlier release did.
    pub registered: bool,
    /// The nodes that have registered the kind.
    pub registered_on: Vec<u32>,
    /// The number of entities in memory.
    pub active: u64,
    /// The number of quarantined entities.
    pub quarantined: u64,
}

/// The stored shapes of a kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct KindSchemas {
    /// The kind's name.
    pub kind: String,
    /// The newest shape of each version of each event, state, command and reply.
    pub shapes: Vec<KindShape>,
}

/// The shape of one version of an event, state, command or reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct KindShape {
    /// What the shape describes.
    pub subject: ShapeSubject,
    /// The name of the event or command, or null for a state.
    pub name: Option<String>,
    /// The version.
    pub version: u16,
    /// The shape in a Rust-like notation, such as `{ sku: string, pieces: Option<u32> }`.
    pub text: String,
    /// The shape as it is stored.
    pub shape: Value,
}

/// What a shape describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ShapeSubject {
    /// An event.
    Event,
    /// The state.
    State,
    /// A command.
    Command,
    /// The reply to a command.
    Reply,
}

/// One page of a kind's keys, in an arbitrary but stable order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct KeyPage {
    /// The kind's name.
    pub kind: String,
    /// The keys.
    pub keys: Vec<String>,
    /// The `after` of the next page, or null if this is the last.
    pub next: Option<String>,
    /// The tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// The name of an entity.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct EntityName {
    /// The kind.
    pub kind: String,
    /// The key.
    pub key: String,
    /// The tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// What is known about an entity, without payloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct EntitySummary {
    /// The kind.
    pub kind: String,
    /// The key.
    pub key: String,
    /// The entity's shard.
    pub shard: u16,
    /// The node that owns the shard.
    pub owner: u32,
    /// Whether the owner has registered the kind.
    pub registered: bool,
    /// Whether the entity is in memory.
    pub active: bool,
    /// The sequence number of the newest event.
    pub revision: u64,
    /// The events up to this sequence number are deleted.
    pub deleted_to: u64,
    /// The quarantine, if there is one.
    pub quarantine: Option<Quarantined>,
    /// The oldest 1,000 pending deliveries.
    pub deliveries: Vec<Delivery>,
    /// The number of pending deliveries.
    pub pending_total: u64,
    /// The abandoned deliveries that can be retried.
    pub abandoned: Vec<AbandonedDelivery>,
    /// The number of deliveries that were ever abandoned, including those retried or discarded.
    pub abandoned_total: u64,
    /// The first 1,000 reminders, ordered by name.
    pub reminders: Vec<Reminder>,
    /// The oldest 1,000 pending calls to activities.
    #[serde(default)]
    pub calls: Vec<PendingCall>,
    /// The id of the transaction for which the entity is prepared, if any.
    pub transaction: Option<String>,
    /// Why the deliveries, reminders and calls cannot be read, in which case none are listed.
    pub error: Option<String>,
    /// Whether the entity is deleted.
    #[serde(default)]
    pub deleted: bool,
    /// The tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// A quarantined entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Quarantined {
    /// The kind.
    pub kind: String,
    /// The key.
    pub key: String,
    /// The entity's shard.
    pub shard: u16,
    /// The node that quarantined the entity.
    pub node: u32,
    /// When it did.
    pub since_ms: u64,
    /// Why the state cannot be recovered.
    pub reason: String,
    /// Whether the reason was shortened, because the user lacks the `payloads` permission.
    pub redacted: bool,
    /// The tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// One page of the quarantined entities, ordered by kind and key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct QuarantinePage {
    /// The entities.
    pub entities: Vec<Quarantined>,
    /// The number of quarantined entities on all pages.
    pub total: u64,
    /// The `after` of the next page, or null if this is the last.
    pub next: Option<String>,
    /// The shards that did not reply.
    pub unreachable: Vec<ShardProblem>,
}

/// The result of clearing a quarantine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Released {
    /// Whether the entity was quarantined.
    pub released: bool,
    /// What was done.
    pub message: String,
}

/// The result of deleting an entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Deleted {
    /// Whether this request deleted the entity. It is false if the entity was already deleted.
    pub deleted: bool,
    /// What was done.
    pub message: String,
}

/// A pending delivery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Delivery {
    /// The delivery's number, unique per sender.
    pub number: u64,
    /// The receiver.
    pub to: EntityName,
    /// The command's name.
    pub command: String,
    /// When the delivery was created.
    pub since_ms: u64,
    /// The error of the last attempt, shortened if the user lacks the `payloads` permission. It is
    /// null until an attempt fails, and again after a restart or a shard move.
    #[serde(default)]
    pub last_error: Option<String>,
}

/// The deliveries, outcomes and reminders that were rejected and are being retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FailingList {
    /// The oldest of them.
    pub failing: Vec<Failing>,
    /// The number of all.
    pub total: u64,
    /// The shards that did not reply.
    pub unreachable: Vec<ShardProblem>,
}

/// A delivery, an outcome or a reminder that was rejected and is being retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Failing {
    /// The entity that made the delivery or set the reminder.
    pub from: EntityName,
    /// The delivery's number, or null for a reminder.
    pub number: Option<u64>,
    /// The reminder's name, or null for a delivery or its outcome.
    pub reminder: Option<String>,
    /// The entity that rejects the command.
    pub to: EntityName,
    /// The command's name.
    pub command: String,
    /// When the shard's current owner saw the first rejection.
    pub since_ms: u64,
    /// The number of rejections since then.
    pub rejections: u32,
    /// The last error, shortened if the user lacks the `payloads` permission.
    pub last_error: String,
}

/// A request to end a delivery that keeps being rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FailDeliveryRequest {
    /// Why the change is made. The sender receives it in the delivery's outcome.
    #[serde(default)]
    pub reason: String,
    /// The delivery's number.
    pub number: u64,
}

/// A request to end a reminder that keeps being rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FailReminderRequest {
    /// Why the change is made.
    #[serde(default)]
    pub reason: String,
    /// The reminder's name.
    pub name: String,
}

/// The result of ending deliveries or a reminder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WorkEnded {
    /// What was done.
    pub message: String,
}

/// An abandoned delivery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AbandonedDelivery {
    /// The sender, to which a retry is addressed.
    pub from: EntityName,
    /// The delivery's number, unique per sender.
    pub number: u64,
    /// The receiver.
    pub to: EntityName,
    /// The command's name.
    pub command: String,
    /// When the delivery was created.
    pub since_ms: u64,
    /// Why it was abandoned.
    pub reason: String,
    /// Whether the reason was shortened, because the user lacks the `payloads` permission.
    pub redacted: bool,
    /// Why a retry needs `force`, or null if it does not.
    pub needs_force: Option<String>,
}

/// One step of a scan for abandoned deliveries. It can be empty and still have a `next`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AbandonedPage {
    /// The deliveries.
    pub deliveries: Vec<AbandonedDelivery>,
    /// The `after` of the next page, or null if the scan is complete.
    pub next: Option<String>,
    /// The shards and entities that this step had to skip.
    pub unreachable: Vec<ShardProblem>,
}

/// A request to send abandoned deliveries again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RetryRequest {
    /// Why the change is made.
    pub reason: String,
    /// The delivery's number, or null for all abandoned deliveries of the entity.
    pub number: Option<u64>,
    /// Whether to retry deliveries that have `needs_force` too.
    pub force: bool,
}

/// A request to discard abandoned deliveries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DiscardRequest {
    /// Why the change is made.
    pub reason: String,
    /// The delivery's number, or null for all abandoned deliveries of the entity.
    pub number: Option<u64>,
}

/// The result of retrying deliveries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Retries {
    /// The deliveries that were queued again.
    pub retried: Vec<Retried>,
    /// The numbers of the deliveries that were left alone because they need `force`.
    pub skipped: Vec<u64>,
    /// What was done.
    pub message: String,
}

/// An abandoned delivery that was queued again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Retried {
    /// The number of the abandoned delivery.
    pub number: u64,
    /// The number of the delivery that replaces it.
    pub new_number: u64,
    /// Whether an earlier request had already done this, so that nothing was changed.
    pub already: bool,
}

/// A pending reminder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Reminder {
    /// The reminder's name.
    pub name: String,
    /// When it is due.
    pub due_ms: u64,
    /// The command's name.
    pub command: String,
}

/// An entity's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct EntityState {
    /// The kind.
    pub kind: String,
    /// The key.
    pub key: String,
    /// The sequence number of the last event that the state includes.
    pub revision: u64,
    /// The state, or null if there is an `error` and nothing can be shown.
    pub state: Value,
    /// Why the state is missing or is not the current one. For a quarantined entity, `state` is the
    /// last state that can be recovered.
    pub error: Option<String>,
    /// The tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// One page of an entity's events, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct EntityEvents {
    /// The kind.
    pub kind: String,
    /// The key.
    pub key: String,
    /// The sequence number of the entity's newest event.
    pub revision: u64,
    /// The events up to this sequence number are deleted.
    pub deleted_to: u64,
    /// The events. A page ends early once it has 1 MiB of stored data.
    pub events: Vec<EntityEvent>,
    /// The `from` of the page of newer events, or null if there are none.
    pub next: Option<u64>,
    /// The `before` of the page of older events, or null if there are none.
    pub previous: Option<u64>,
    /// The tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// A stored event. The timeline omits the fields from `metadata` onwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct EntityEvent {
    /// The sequence number.
    pub seq: u64,
    /// When the event was written.
    pub at_ms: u64,
    /// The event's name.
    pub name: String,
    /// The version of the event's schema.
    pub version: u16,
    /// Whether Duractor wrote the event for itself, for example to record a delivery.
    pub system: bool,
    /// The request id of the command. Only the command's last event has it.
    pub request_id: Option<String>,
    /// The size of the stored payload.
    pub payload_bytes: u64,
    /// The metadata, such as a correlation id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
    /// The event's fields: an object if they have names, and otherwise an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// Why the payload cannot be rendered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The stored payload in base64, if it cannot be rendered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
}
