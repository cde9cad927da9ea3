//! Event queries across entities.
//!
//! | Route under `/api/v1` | Response |
//! |---|---|
//! | `GET /query/events` | [`QueryPage`]; needs the `payloads` permission |
//! | `GET /query/timeline` | [`QueryPage`] without payloads, metadata and tags |

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::entities::{EntityEvent, EntityName};

/// One page of an event query. Each entity's events are in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct QueryPage {
    /// The events. The deletion of an entity is the system event `duractor.deleted`.
    pub events: Vec<QueriedEvent>,
    /// The `after` of the next page, which any node accepts.
    pub cursor: String,
    /// Whether the page ends before the present. It can be empty and still have more.
    pub more: bool,
    /// Whether selected events after `after` may have been deleted, and so are left out.
    #[serde(default)]
    pub gap: bool,
}

/// An event with its entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct QueriedEvent {
    /// The entity.
    #[serde(flatten)]
    pub entity: EntityName,
    /// The event.
    #[serde(flatten)]
    pub event: EntityEvent,
    /// The event's tags, which the timeline omits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
}
