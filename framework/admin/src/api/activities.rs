//! Pending calls to activities.
//!
//! | Route under `/api/v1` | Parameters or body | Response |
//! |---|---|---|
//! | `GET /calls` | `after`, `limit` | [`CallPage`] |
//! | `POST /entities/{kind}/{key}/calls/retry` | [`CallRequest`] | [`CallChanged`] |
//! | `POST /entities/{kind}/{key}/calls/fail` | [`CallRequest`] | [`CallChanged`] |

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{EntityName, ShardProblem};

/// A call to an activity that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PendingCall {
    /// The entity that made the call.
    pub from: EntityName,
    /// The call's number, unique per entity.
    pub number: u64,
    /// The activity's name.
    pub activity: String,
    /// When the call was made.
    pub since_ms: u64,
    /// The number of failed attempts.
    pub failures: u32,
    /// The error of the last one, shortened if the user lacks the `payloads` permission.
    pub last_error: Option<String>,
    /// When the next attempt is due, or null if it is running or waiting for its turn.
    pub retry_at_ms: Option<u64>,
}

/// One step of a scan for pending calls. It can be empty and still have a `next`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CallPage {
    /// The calls.
    pub calls: Vec<PendingCall>,
    /// The `after` of the next page, or null if the scan is complete.
    pub next: Option<String>,
    /// The shards and entities that this step had to skip.
    pub unreachable: Vec<ShardProblem>,
}

/// A request to retry a call at once, or to fail it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CallRequest {
    /// Why the change is made. The entity receives it if the call is failed.
    #[serde(default)]
    pub reason: String,
    /// The call's number.
    pub number: u64,
}

/// The result of retrying or failing a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CallChanged {
    /// What was done.
    pub message: String,
}
