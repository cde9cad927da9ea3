//! Tables, and the states of many entities.
//!
//! | Route under `/api/v1` | Parameters or body | Response |
//! |---|---|---|
//! | `GET /tables` | | [`Tables`] |
//! | `POST /tables/{table}/rows` | [`ReadRows`] | JSON lines; needs the `payloads` permission |
//! | `GET /states/{kind}` | `field`, `is`, `value`, `after`, `limit` | [`StatePage`]; needs it too |
//!
//! All take the parameter `tenant`. Without it, they cover every tenant that the user may see.

use duractor::inspect::{ColumnType, TableContents};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::EntityState;

/// The tables that `duractor sql` can query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Tables {
    /// The tables, by name.
    pub tables: Vec<Table>,
}

/// A table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Table {
    /// The name.
    pub name: String,
    /// `states`, `events`, `workflows`, `pending-work` or `read-model`.
    #[schema(value_type = String)]
    pub contents: TableContents,
    /// The kind or the projection that the rows belong to, if there is one.
    pub of: Option<String>,
    /// The columns, in order.
    pub columns: Vec<Column>,
}

/// A column of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Column {
    /// The name.
    pub name: String,
    /// `integer`, `real`, `text`, `boolean`, `time` in milliseconds, or `json`.
    #[serde(rename = "type")]
    #[schema(value_type = String)]
    pub ty: ColumnType,
}

/// A request for the rows of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadRows {
    /// Why the rows are read, for the audit log.
    pub reason: String,
    /// The query that the rows are for, without its values, for the audit log.
    pub statement: String,
    /// The columns to return, in this order. Defaults to all.
    pub columns: Option<Vec<String>>,
    /// Only the rows with this key.
    pub key: Option<String>,
    /// In a table of events, only those at or after this time.
    pub since_ms: Option<u64>,
    /// In a table of events, only those before this time.
    pub until_ms: Option<u64>,
    /// Whether an entity or an event that cannot be read gives a warning instead of an error.
    pub skip_unreadable: bool,
}

/// One step of a scan of a kind's states. It can be empty and still have a `next`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StatePage {
    /// The states that meet the condition, and the entities whose states cannot be read.
    pub states: Vec<EntityState>,
    /// The `after` of the next page, or null if the scan is complete.
    pub next: Option<String>,
}
