//! Locks, singletons, schedules and open transactions.
//!
//! | Route under `/api/v1` | Parameters | Response |
//! |---|---|---|
//! | `GET /locks` | `after`, `limit` | [`LockPage`] |
//! | `GET /singletons` | | [`Singletons`] |
//! | `GET /schedules` | | [`Schedules`] |
//! | `GET /transactions` | `limit` | [`Transactions`] |

use duractor::tenant::Tenant;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::entities::{EntityName, ShardProblem};

/// One step of a scan for locks and semaphores in use. It can be empty and still have a `next`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LockPage {
    /// The locks and semaphores that have holders or waiters.
    pub locks: Vec<LockStatus>,
    /// The `after` of the next page, or null if the scan is complete.
    pub next: Option<String>,
    /// The shards and locks that this step had to skip.
    pub unreachable: Vec<ShardProblem>,
}

/// A lock or semaphore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LockStatus {
    /// The name.
    pub name: String,
    /// Whether it is a semaphore. Otherwise it is a lock.
    pub semaphore: bool,
    /// The shard that stores it.
    pub shard: u16,
    /// The total number of permits, which is 1 for a lock.
    pub permits: u32,
    /// The holders whose leases have not expired.
    pub holders: Vec<LockHolder>,
    /// The number of waiters.
    pub waiters: u64,
    /// The tenant, unless it is the default tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// A holder of a lock, or of permits of a semaphore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LockHolder {
    /// The session's id.
    pub session: String,
    /// The session's label.
    pub label: String,
    /// The session's node.
    pub node: u32,
    /// The number of permits held.
    pub permits: u32,
    /// The fencing token.
    pub token: u64,
    /// When the permits were granted.
    pub since_ms: u64,
}

/// The singletons, including workers, projections and the tasks that run schedules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Singletons {
    /// The singletons, ordered by name.
    pub singletons: Vec<SingletonStatus>,
    /// The shards that did not reply.
    pub unreachable: Vec<ShardProblem>,
}

/// A singleton.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SingletonStatus {
    /// The name.
    pub name: String,
    /// The shard whose owner runs it.
    pub shard: u16,
    /// The shard's owner, or null if it did not reply.
    pub node: Option<u32>,
    /// Whether it is known to be running.
    pub running: bool,
    /// When the current run started.
    pub since_ms: Option<u64>,
    /// How often it has failed on that node since the node started.
    pub failures: u64,
}

/// The schedules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Schedules {
    /// The schedules, ordered by name.
    pub schedules: Vec<ScheduleStatus>,
    /// The shards that did not reply.
    pub unreachable: Vec<ShardProblem>,
}

/// A schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// The name.
    pub name: String,
    /// The cron expression, preceded by `CRON_TZ=` and its time zone unless that is UTC.
    pub pattern: String,
    /// The shard whose owner runs it.
    pub shard: u16,
    /// The shard's owner.
    pub node: u32,
    /// When the last occurrence that has ended was due.
    pub last_ms: Option<u64>,
    /// Whether that occurrence was abandoned because it kept failing.
    pub last_failed: bool,
    /// When the occurrence that is in progress was due.
    pub running_ms: Option<u64>,
    /// When the next occurrence is due, or null if there is none.
    pub next_ms: Option<u64>,
}

/// The open transactions across shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Transactions {
    /// The transactions, oldest first.
    pub transactions: Vec<OpenTransaction>,
    /// Whether there are more than `limit`.
    pub truncated: bool,
    /// The shards that did not reply, whose participants are missing.
    pub unreachable: Vec<ShardProblem>,
}

/// A transaction attempt that has locked entities.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The transaction's id.
    pub id: String,
    /// The attempt's id, in hexadecimal.
    pub attempt: String,
    /// The shard that stores the decision.
    pub coordinator_shard: u16,
    /// The entities that are prepared and wait for the decision.
    pub participants: Vec<EntityName>,
    /// When the first of them was prepared.
    pub since_ms: u64,
    /// The time since then.
    pub age_ms: u64,
}
