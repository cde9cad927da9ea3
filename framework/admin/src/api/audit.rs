//! The entries of the audit log.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A part of one node's audit log, oldest entry first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AuditPage {
    /// The node number.
    pub node: u32,
    /// The entries.
    pub entries: Vec<AuditEntry>,
    /// The numbers of the lines in this page that are not valid entries.
    pub invalid_lines: Vec<u64>,
    /// The `from` of the next page, or null if this is the last.
    pub next: Option<u64>,
    /// The hash of the last entry that the node wrote or, before its first write, found. If no
    /// entry has this hash, the file was truncated or replaced.
    pub head: Option<String>,
}

/// One line of the audit log. A change has two: one before it starts, and one with its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AuditEntry {
    /// The entry's number in this node's log, starting at 1.
    pub seq: u64,
    /// When the entry was written.
    pub at_ms: u64,
    /// The node that received the request.
    pub node: u32,
    /// Who made the request.
    pub user: String,
    /// The request's method and path.
    pub action: String,
    /// The request's body without the reason, as JSON text, or empty. A long one is cut short.
    pub parameters: String,
    /// Why the change was made.
    pub reason: String,
    /// The stage or the result of the change.
    pub outcome: AuditOutcome,
    /// The hash of the previous entry, or empty for the first.
    pub previous: String,
    /// The SHA-256 hash of all other fields, in hexadecimal.
    pub hash: String,
}

/// The stage or the result of an audited change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AuditOutcome {
    /// The change is about to start.
    Requested,
    /// The change was made.
    Succeeded,
    /// The change was not made.
    Failed,
    /// The change may have been made.
    Unknown,
}
