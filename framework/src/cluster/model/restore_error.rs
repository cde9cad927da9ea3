//! Errors of writing a restored data directory, and of starting from one.

use std::{fmt, path::PathBuf};

use duractor_journal::{JournalError, NodeId};
use duractor_snapshot::SnapshotError;

/// An error writing a restored data directory, or starting a node from one. No existing data is
/// changed after any of them, and a restore that had begun can be resumed.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The directory contains something other than an unfinished restore.
    #[error(
        "{} is not empty (it contains {entry}); restore into a new or empty directory",
        .dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
        /// One of the files or directories in it.
        entry: String,
    },
    /// The directory holds an unfinished restore of another restore point.
    #[error(
        "{} holds an unfinished restore of {from:?}; repeat that restore to resume it, or empty \
         the directory", .dir.display()
    )]
    OtherRestore {
        /// The data directory.
        dir: PathBuf,
        /// The source of the unfinished restore.
        from: String,
    },
    /// Another restore is writing to the directory.
    #[error("another restore is writing to {}", .dir.display())]
    InUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// A node was started from a directory whose restore has not finished.
    #[error(
        "{} holds an unfinished restore of {from:?}, so its data is incomplete; repeat that \
         restore to resume it, or empty the directory", .dir.display()
    )]
    Unfinished {
        /// The data directory.
        dir: PathBuf,
        /// The source of the unfinished restore.
        from: String,
    },
    /// Restored data was given to a node other than node 1.
    #[error(
        "restored data can only start as node 1, but {} belongs to node {node}; restore into the \
         directory of node 1 alone, and start the other nodes with empty directories, which \
         receive the data when they join", .dir.display()
    )]
    NotFirstNode {
        /// The data directory.
        dir: PathBuf,
        /// The configured node number.
        node: NodeId,
    },
    /// A node of a cluster with the same name is running.
    #[error(
        "{} holds restored data, but {peer} of an existing cluster {cluster:?} is running; stop \
         all nodes of that cluster first, or give the restored one another cluster.name",
        .dir.display()
    )]
    ClusterIsRunning {
        /// The data directory.
        dir: PathBuf,
        /// The cluster's name.
        cluster: String,
        /// The node that responded.
        peer: String,
    },
    /// The plan cannot be carried out.
    #[error("cannot restore: {reason}")]
    InvalidPlan {
        /// What is wrong with the plan.
        reason: String,
    },
    /// The restorer that was given for an empty directory failed.
    #[error("the restore at startup failed: {reason}")]
    Failed {
        /// The restorer's error.
        reason: String,
    },
    /// A file in the data directory cannot be read, written or parsed.
    #[error("{}: {reason}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause of the failure.
        reason: String,
    },
    /// The journal could not be opened, or returned an error.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The snapshot store could not be opened.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// The database has a cluster, or a restore that this one cannot continue.
    #[error("cannot restore into the schema {schema:?} in journal.url: {reason}")]
    DatabaseNotEmpty {
        /// The value of `journal.schema`.
        schema: String,
        /// What it holds, and the remedy.
        reason: String,
    },
    /// The database needs a restore, but a node of a cluster with the same name is running.
    #[error(
        "the schema {schema:?} has no cluster, but {peer} of cluster {cluster:?} is running; check \
         journal.url and journal.schema, or stop that cluster"
    )]
    ClusterIsElsewhere {
        /// The value of `journal.schema`.
        schema: String,
        /// The cluster's name.
        cluster: String,
        /// The node that responded.
        peer: String,
    },
    /// The node would begin a new history in an empty directory, although its cluster has backups.
    #[error(
        "{} has no data, but backup.url has backups, so this node would begin a second history; \
         check node.data_dir, join the cluster if it still runs, or restore with `duractor restore` \
         or backup.restore_if_empty. To begin without data, choose an empty backup.url", .dir.display()
    )]
    DirectoryIsEmpty {
        /// The data directory.
        dir: PathBuf,
    },
    /// Like [`DirectoryIsEmpty`](Self::DirectoryIsEmpty), for the database of `journal.url`.
    #[error(
        "the schema {schema:?} has no cluster, but backup.url has backups, so this node would begin \
         a second history; check journal.url and journal.schema, or set backup.restore_if_empty. To \
         begin without data, choose an empty backup.url"
    )]
    SchemaIsEmpty {
        /// The value of `journal.schema`.
        schema: String,
    },
}

/// Delegates to `Display`, so that `unwrap` and a `main` that returns this error print a readable
/// message.
impl fmt::Debug for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl RestoreError {
    pub(crate) fn file(path: impl Into<PathBuf>, reason: impl ToString) -> Self {
        Self::File { path: path.into(), reason: reason.to_string() }
    }
}
