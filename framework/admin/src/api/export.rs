//! Export and import.

use duractor::export::{BadLine, ImportReport};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What an import wrote or, in a dry run, would write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Imported {
    /// The events that were written.
    pub events: u64,
    /// The snapshots that were written.
    pub snapshots: u64,
    /// The lines that the cluster already had.
    pub skipped: u64,
    /// Those of the skipped lines that the cluster no longer stores, and so could not compare.
    pub uncompared: u64,
    /// The lines whose JSON was not compared with their bytes, for lack of a schema.
    pub unchecked: u64,
    /// The lines that were left out because their entity is erased.
    pub erased: u64,
    /// The entities whose pending work is paused until an operator resumes it.
    #[serde(default)]
    pub paused: u64,
    /// Up to 100 lines that cannot be imported. Only a request with `step` has any.
    pub bad_lines: Vec<RejectedLine>,
}

/// A line that cannot be imported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RejectedLine {
    /// The line's number in the request's body, from 1.
    pub line: u64,
    /// The cause.
    pub reason: String,
}

impl From<ImportReport> for Imported {
    fn from(report: ImportReport) -> Self {
        let ImportReport { events, snapshots, skipped, uncompared, unchecked, erased, .. } = report;
        let line = |BadLine { line, reason, .. }| RejectedLine { line, reason };
        let bad_lines = report.bad_lines.into_iter().map(line).collect();
        let paused = report.paused;
        Self { events, snapshots, skipped, uncompared, unchecked, erased, paused, bad_lines }
    }
}
