//! The results of an import.

use std::{fmt, io};

use duractor_journal::CommitStatus;
use serde::{Deserialize, Serialize};

use crate::entity::error::AskError;

/// The number of bad lines after which an import looks for no more.
const MAX_BAD_LINES: usize = 100;

/// A line that cannot be imported.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BadLine {
    /// The line's number, counted from 1 and including blank lines.
    pub line: u64,
    /// The cause. It may quote the line, but never a stored payload.
    pub reason: String,
}

impl fmt::Display for BadLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason)
    }
}

/// What an import wrote or, in a dry run, would write.
// Exchanged between releases as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ImportReport {
    /// The events that were written.
    pub events: u64,
    /// The snapshots that were written.
    pub snapshots: u64,
    /// The lines that were skipped because the cluster already had them.
    pub skipped: u64,
    /// Those of the skipped lines that could not be compared, because the cluster no longer stores
    /// that event or snapshot.
    pub uncompared: u64,
    /// The lines whose bytes were used without a comparison with their JSON, because the cluster
    /// has no schema for that version.
    pub unchecked: u64,
    /// The lines that were left out because their entity is erased.
    pub erased: u64,
    /// The entities whose pending deliveries, reminders and calls wait for
    /// [`Node::resume_work`](crate::Node::resume_work). A dry run does not count them.
    pub paused: u64,
    /// Up to 100 lines that cannot be imported, in order. Only the report of a batch has any.
    pub bad_lines: Vec<BadLine>,
}

impl ImportReport {
    pub(super) fn reject(&mut self, line: u64, reason: impl ToString) {
        let bad = BadLine { line, reason: reason.to_string() };
        self.bad_lines.insert(self.bad_lines.partition_point(|other| *other < bad), bad);
        self.bad_lines.truncate(MAX_BAD_LINES);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bad_lines.len() >= MAX_BAD_LINES
    }

    pub(super) fn add(&mut self, other: Self) {
        self.events += other.events;
        self.snapshots += other.snapshots;
        self.skipped += other.skipped;
        self.uncompared += other.uncompared;
        self.unchecked += other.unchecked;
        self.erased += other.erased;
        self.paused += other.paused;
        other.bad_lines.into_iter().for_each(|bad| self.reject(bad.line, bad.reason));
    }
}

/// The reason why an import failed. It is always safe to repeat an import.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// Lines are invalid or conflict with stored events. Has up to 100 of them, in order.
    #[error("{}; nothing was imported", summary(.0))]
    BadLines(Vec<BadLine>),
    /// Entities were changed between the check and the write. Other lines were imported.
    #[error(
        "{}; the entity was changed during the import, and only a part of the file was imported",
        summary(.0)
    )]
    Overtaken(Vec<BadLine>),
    /// The input cannot be read.
    #[error("cannot read line {line}: {source}; nothing was imported")]
    Input {
        /// The number of the line that was being read.
        line: u64,
        /// The cause.
        source: io::Error,
    },
    /// A scratch file cannot be created, written or read.
    #[error("cannot use a temporary file: {0}")]
    Scratch(#[from] io::Error),
    /// The cluster could not check the lines.
    #[error("{0}; nothing was imported")]
    Unavailable(#[source] AskError),
    /// The cluster failed after writing had begun.
    #[error("{0}; repeat the import to complete it")]
    Interrupted(#[source] AskError),
}

impl ImportError {
    /// Returns whether a part of the file may have been imported.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            Self::BadLines(_) | Self::Input { .. } | Self::Unavailable(_) => CommitStatus::None,
            Self::Overtaken(_) | Self::Scratch(_) | Self::Interrupted(_) => CommitStatus::Unknown,
        }
    }

    /// Returns the lines that caused the failure, if any did.
    #[must_use]
    pub fn bad_lines(&self) -> &[BadLine] {
        match self {
            Self::BadLines(lines) | Self::Overtaken(lines) => lines,
            _ => &[],
        }
    }
}

fn summary(lines: &[BadLine]) -> String {
    match lines {
        [] => "a line is invalid".to_owned(),
        [only] => only.to_string(),
        [first, ..] if lines.len() >= MAX_BAD_LINES => {
            format!("{first} (one of at least {MAX_BAD_LINES} bad lines)")
        }
        [first, ..] => format!("{first} (one of {} bad lines)", lines.len()),
    }
}
