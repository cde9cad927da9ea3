//! Cluster events, as sent by `GET /api/v1/events` and to the webhook.

use duractor::{NodeEventKind, monitoring::ClusterHealth, tenant::Tenant};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::status::Health;

/// Something that happened in the cluster. It is the `data` of a server-sent event, which has no
/// event name, and the body of a webhook request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeEvent {
    /// An opaque id. Send it to the same node as `Last-Event-ID` to resume after this event.
    pub id: String,
    /// What happened. It determines which of the optional fields are present.
    #[serde(rename = "type")]
    pub event_type: EventType,
    /// The node that the event is about. For `health-changed` and `missed`, this is the observer.
    pub node: u32,
    /// The node that observed the event.
    pub observer: u32,
    /// The cluster's name.
    pub cluster: String,
    /// When the event was observed, by the observer's clock.
    pub at_ms: u64,
    /// A description for people.
    pub message: String,
    /// For `leader-changed`: the shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u16>,
    /// For `leader-changed`: the new leader's Raft term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// For `leader-changed`: the previous leader, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_leader: Option<u32>,
    /// For `health-changed`: the new health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// For `health-changed`: the previous health. It equals `health` if the state is only repeated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_health: Option<Health>,
    /// For `entity-quarantined`: the entity's kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// For `entity-quarantined`: the entity's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// For `missed`: the number of events, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// For `entity-quarantined`: the entity's tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// The type of a [`NodeEvent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EventType {
    /// The node has become the leader of a shard. The leader of shard 0 is the cluster leader.
    LeaderChanged,
    /// The observer can no longer reach the node.
    NodeDown,
    /// The node has joined, or is reachable again.
    NodeUp,
    /// The cluster's health has changed.
    HealthChanged,
    /// The node has quarantined an entity.
    EntityQuarantined,
    /// The node's log is out of disk space.
    DiskFull,
    /// The node's log has disk space again.
    DiskRecovered,
    /// The subscriber has missed events at this point, and should read the status again.
    Missed,
    /// A type that a later release has added.
    #[serde(other)]
    Unknown,
}

impl NodeEvent {
    pub(crate) fn of(event: &duractor::monitoring::NodeEvent, cluster: &str) -> Self {
        let mut json = Self {
            id: event.id.to_string(),
            event_type: EventType::Unknown,
            node: event.node.0,
            observer: event.id.observer().0,
            cluster: cluster.to_owned(),
            at_ms: event.at.0,
            message: event.to_string(),
            shard: None,
            term: None,
            previous_leader: None,
            health: None,
            previous_health: None,
            kind: None,
            key: None,
            count: None,
            tenant: None,
        };
        json.event_type = match &event.kind {
            NodeEventKind::LeaderChanged { shard, term, previous } => {
                (json.shard, json.term) = (Some(shard.0), Some(term.0));
                json.previous_leader = previous.map(|node| node.0);
                EventType::LeaderChanged
            }
            NodeEventKind::NodeDown => EventType::NodeDown,
            NodeEventKind::NodeUp => EventType::NodeUp,
            NodeEventKind::HealthChanged { health, previous } => {
                json.health = Some(health_of(*health));
                json.previous_health = Some(health_of(*previous));
                EventType::HealthChanged
            }
            NodeEventKind::EntityQuarantined { entity } => {
                (json.kind, json.key) =
                    (Some(entity.kind().into()), Some(entity.local_key().into()));
                json.tenant = entity.tenant().map(|_| Tenant::of(entity));
                EventType::EntityQuarantined
            }
            NodeEventKind::DiskFull => EventType::DiskFull,
            NodeEventKind::DiskRecovered => EventType::DiskRecovered,
            NodeEventKind::Missed { count } => {
                json.count = *count;
                EventType::Missed
            }
            _ => EventType::Unknown,
        };
        json
    }
}

fn health_of(health: ClusterHealth) -> Health {
    match health {
        ClusterHealth::Healthy => Health::Healthy,
        ClusterHealth::Unavailable => Health::Unavailable,
        _ => Health::Degraded,
    }
}
