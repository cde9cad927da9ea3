//! Cluster errors, whether the failed operation may have taken effect, and how to resolve them.

use std::{fmt, io, path::PathBuf};

use duractor_journal::{CommitStatus, JournalError, Member, NodeId, ShardId};
use duractor_snapshot::SnapshotError;
use serde::{Deserialize, Serialize};

use super::restore_error::RestoreError;
use crate::{config::ConfigError, net::link::UPGRADE_PROCEDURE};

/// The highest replication factor.
pub(crate) const MAX_REPLICATION: u8 = 9;

/// The reason why another node rejected a request. Sent between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "why", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RejectReason {
    /// The node is not the cluster leader. Send the request to the leader.
    #[error("the node does not lead the cluster; {}", .address.as_deref().map_or("no leader is currently known, so retry later".to_owned(), |a| format!("the leader is at {a}")))]
    NotLeader {
        /// The leader's address, if known.
        address: Option<String>,
    },
    /// The two nodes belong to different clusters.
    #[error("{reason}")]
    OtherCluster {
        /// The mismatch and its remedy.
        reason: String,
    },
    /// The member was removed from the cluster.
    #[error(
        "{member} was removed from the cluster; to rejoin as a new member, start the node with \
         an empty data directory"
    )]
    Removed {
        /// The removed member.
        member: Member,
    },
    /// The node rejoined with another disk, and this is the old disk.
    #[error(
        "{member} was replaced by {by}, so this disk can no longer be used; move its data \
         directory away"
    )]
    Replaced {
        /// The old incarnation.
        member: Member,
        /// The new incarnation.
        by: Member,
    },
    /// The node's current incarnation is still running.
    #[error(
        "node {node} is still up and cannot be replaced or removed; stop the running node, or \
         give the new one another number"
    )]
    StillUp {
        /// The running node.
        node: NodeId,
    },
    /// The cluster has no such node.
    #[error("the cluster has no node {node}")]
    UnknownNode {
        /// The unknown node.
        node: NodeId,
    },
    /// Without the node, some shards would have no quorum.
    #[error(
        "without node {node}, {} would have no quorum; first bring other nodes back, or resume \
         drained nodes", list(.shards)
    )]
    WouldBreakQuorum {
        /// The node that the shards depend on.
        node: NodeId,
        /// The shards that would have no quorum.
        shards: Vec<ShardId>,
    },
    /// The node is the last one in the cluster.
    #[error(
        "node {node} is the last node of the cluster, and its data directory holds the only copy \
         of all data; to end the cluster, stop the node (deleting the directory loses all data)"
    )]
    LastNode {
        /// The last node.
        node: NodeId,
    },
    /// No other node can take over the node's shards.
    #[error(
        "no node can take over the shards of node {node}: no other node is both up and not \
         drained"
    )]
    NobodyTakesOver {
        /// The node to be drained.
        node: NodeId,
        /// The shards in which it is a voter.
        shards: Vec<ShardId>,
    },
    /// The proposed leader's replica of the shard is lagging.
    #[error("node {node} is {entries} entries behind in {shard}; wait until it has caught up")]
    Lags {
        /// The proposed leader.
        node: NodeId,
        /// The shard.
        shard: ShardId,
        /// The number of missing log entries.
        entries: u64,
    },
    /// The proposed leader is not a voter in the shard.
    #[error("node {node} is not a voter in {shard}")]
    NoVote {
        /// The proposed leader.
        node: NodeId,
        /// The shard.
        shard: ShardId,
    },
    /// The node is unreachable or is about to stop.
    #[error("node {node} is unreachable or is about to stop")]
    Unreachable {
        /// The node.
        node: NodeId,
    },
    /// The node is drained, so it must not lead any shard.
    #[error("node {node} is drained; resume it first")]
    Drained {
        /// The drained node.
        node: NodeId,
    },
    /// There is no such shard.
    #[error("the cluster has no {shard}")]
    UnknownShard {
        /// The unknown shard.
        shard: ShardId,
    },
    /// The group has changed since this step was planned.
    #[error("{shard} has changed since this step was planned: {reason}")]
    Stale {
        /// The shard.
        shard: ShardId,
        /// What changed.
        reason: String,
    },
    /// The request cannot be executed at the moment. It had no effect; retry later.
    #[error("temporarily rejected: {reason}")]
    NotNow {
        /// The reason why it cannot be executed.
        reason: String,
    },
    /// The request did not finish. It may have taken effect.
    #[error("the operation did not finish: {reason}")]
    Unfinished {
        /// The reason why it did not finish.
        reason: String,
    },
    /// The node asked to join only if it is new, but the cluster has a disk under its number.
    #[error("node {node} is already a member, and joining would replace its disk")]
    WouldReplaceDisk {
        /// The node's number.
        node: NodeId,
    },
    /// The replication factor is out of range.
    #[error("the replication factor must be 1 to {MAX_REPLICATION}, not {factor}")]
    InvalidReplication {
        /// The requested factor.
        factor: u8,
    },
    /// A member's release does not support the operation.
    #[error(
        "node {node} runs an older release that does not support this operation; upgrade all \
         nodes first, or remove the node if it is permanently down"
    )]
    OlderRelease {
        /// One of the nodes that run an older release.
        node: NodeId,
    },
    /// The shard has reached a limit on splitting.
    #[error("cannot split {shard}: {reason}")]
    CannotSplit {
        /// The shard.
        shard: ShardId,
        /// The limit.
        reason: String,
    },
    /// The operation does not apply to a cluster whose data is in a database.
    #[error("{operation} is not possible with journal.url")]
    NeedsEmbeddedJournal {
        /// The operation.
        operation: String,
    },
    /// This node's data directory has gone back in time, so the node has stopped. Its next start
    /// sets the directory aside and rejoins.
    #[error(
        "the data directory of node {member} is an old copy: node {by} has seen a later state of \
         it. Restart the node, which then sets the directory aside and rejoins. If the other nodes \
         have permanently lost their quorum, run `duractor force-new-cluster` on the newest \
         directory"
    )]
    OutdatedDirectory {
        /// This node.
        member: Member,
        /// The peer that has the evidence.
        by: Member,
    },
    /// Both of two nodes have continued alone, because their witness has gone back to an earlier
    /// state. Each may have acknowledged writes that the other lacks.
    #[error(
        "this node and {other} have both continued alone, because the witness went back to an \
         earlier state, so each may have writes that the other lacks. Stop both, compare them with \
         `duractor dump`, run `duractor force-new-cluster` on the one to keep, and start the other \
         with an empty data directory"
    )]
    BothAlone {
        /// The other node.
        other: Member,
    },
}

/// Formats shards as `shard 1, shard 2`.
pub(crate) fn list(shards: &[ShardId]) -> String {
    shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl RejectReason {
    pub(crate) fn needs_embedded(operation: &str) -> Self {
        Self::NeedsEmbeddedJournal { operation: operation.into() }
    }

    /// Refuses a node whose release is older than the previous one. Every release can decode this.
    pub(crate) fn unsupported_release(node: NodeId) -> Self {
        let reason = format!("node {node} last ran a release before 0.1.1; {UPGRADE_PROCEDURE}");
        Self::NotNow { reason }
    }

    /// Returns whether the rejection is permanent because the member is gone or must be replaced.
    pub(crate) fn is_final(&self) -> bool {
        matches!(
            self,
            Self::Removed { .. }
                | Self::Replaced { .. }
                | Self::OutdatedDirectory { .. }
                | Self::BothAlone { .. }
        )
    }

    /// Returns whether the request may have taken effect.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            RejectReason::Unfinished { .. } => CommitStatus::Unknown,
            _ => CommitStatus::None,
        }
    }
}

/// An error starting, joining or changing a cluster. [`ClusterError::commit_status`] reports
/// whether the operation may have taken effect.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node already belongs to a cluster.
    #[error(
        "{} already belongs to cluster {cluster:?}; start the node instead of forming a new \
         cluster", .dir.display()
    )]
    AlreadyFormed {
        /// The data directory.
        dir: PathBuf,
        /// The cluster's name.
        cluster: String,
    },
    /// Another node reports that the cluster to be formed already exists.
    #[error(
        "{address} reports that cluster {cluster:?} already exists; start this node to join it"
    )]
    ClusterExists {
        /// The cluster's name.
        cluster: String,
        /// The node that reported it.
        address: String,
    },
    /// The data directory contains files, but no node identity.
    #[error(
        "{} is not empty (it contains {file}) and has no node identity; if it belongs to a \
         standalone node, start it once as node 1 with `bootstrap` (--bootstrap) to form a new \
         cluster with its data; otherwise choose another directory, or move its contents away", .dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
        /// One of the files in it.
        file: String,
    },
    /// The data directory is empty, and no other nodes are configured.
    #[error(
        "{} is empty and no other nodes are known; form a new cluster on one node, or set \
         discovery.seeds to nodes of the cluster to join", .dir.display()
    )]
    NotFormed {
        /// The data directory.
        dir: PathBuf,
    },
    /// The data directory belongs to another node, cluster or journal.
    #[error("cannot use the data directory {}: {reason}", .dir.display())]
    WrongIdentity {
        /// The data directory.
        dir: PathBuf,
        /// The mismatch and its remedy.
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
    /// Forced recovery after a lost quorum was requested without the correct confirmation text.
    #[error(
        "forming a new cluster from this node discards all data that only other nodes have; \
         confirm with the text {expected:?}"
    )]
    NotConfirmed {
        /// The required confirmation text.
        expected: String,
    },
    /// A node of the cluster rejected the request.
    #[error(transparent)]
    Refused(#[from] RejectReason),
    /// The operation timed out.
    #[error("{what} took longer than {after_ms} ms: {last}")]
    TimedOut {
        /// The operation.
        what: &'static str,
        /// The timeout, in milliseconds.
        after_ms: u64,
        /// The last known progress or error.
        last: String,
    },
    /// The links to other nodes could not be started.
    #[error("cannot start the links to other nodes: {reason}")]
    Links {
        /// The cause of the failure.
        reason: String,
    },
    /// The journal could not be opened, or returned an error.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The snapshot store could not be opened, or returned an error.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// The cluster's stored state cannot be read by this release.
    #[error("the cluster's state cannot be read: {reason}")]
    State {
        /// The cause of the failure.
        reason: String,
    },
    /// The node is shut down.
    #[error("the node is shut down")]
    Closed,
    /// Another node is forming the cluster at the same time.
    #[error(
        "node {node} is also forming a new cluster; start this node without --bootstrap to join \
         it, or set cluster.bootstrap_expect on all nodes"
    )]
    FormingElsewhere {
        /// The other node.
        node: NodeId,
    },
    /// The node cannot start from restored data, or the restore at startup failed.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The encryption keys could not be loaded.
    #[error(transparent)]
    Encryption(#[from] duractor_journal::encryption::EncryptionError),
    /// `journal.url` is set, but the program has no backend to open it.
    #[error(
        "journal.url is set, but this program has no database backend; add the duractor-postgres \
         crate and call `.backend(Postgres)` on the builder of `Node::clustered`"
    )]
    NoBackend,
    /// A new cluster cannot be forced from this node, because it has no replica of shard 0.
    #[error(
        "this node has no replica of shard 0, which stores the cluster's state; force the new \
         cluster from a node whose data directory has no file named `mirror`, or restore a backup"
    )]
    NoStateReplica,
    /// `witness.url` is set, but the program has no store to open it.
    #[error(
        "witness.url is set, but the program has not opened it; start the node with \
         `start_with_admin`, or pass a `duractor_backup::witness::Witness` to \
         `config.witness.set_store`"
    )]
    NoWitnessStore,
    /// The node was running alone, and cannot check whether its data directory is an old copy.
    #[error(
        "this node was running alone, and cannot read its witness: {reason}; repair the witness. \
         If its record is lost, this data directory is not an old copy and the other node has not \
         run alone since, stop that node, run `duractor force-new-cluster` here, and start the \
         other with an empty directory"
    )]
    WitnessUnreadable {
        /// The cause of the failure.
        reason: String,
    },
    /// The node was running alone, another node has continued without it since, and nothing shows
    /// whether that node has this one's writes.
    #[error(
        "this node was running alone, but its witness now names node {other}. If this data \
         directory is an old copy, start with an empty one. Otherwise the witness has gone back, and \
         each node may have writes that the other lacks: stop both, compare them with `duractor \
         dump`, and run `duractor force-new-cluster` on the one to keep"
    )]
    WitnessNamesOther {
        /// The other node.
        other: Member,
    },
}

/// Delegates to `Display`, so that `unwrap` and a `main` that returns this error print a readable
/// message.
impl fmt::Debug for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl ClusterError {
    /// Returns whether the operation may have taken effect.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            // The snapshot store is used last, after part of the work is done.
            ClusterError::TimedOut { .. } | ClusterError::Closed | ClusterError::Snapshots(_) => {
                CommitStatus::Unknown
            }
            ClusterError::Refused(rejection) => rejection.commit_status(),
            ClusterError::Journal(error) => error.commit_status(),
            _ => CommitStatus::None,
        }
    }
}

/// Converts an I/O error on a file in the data directory.
pub(crate) fn file_error(path: impl Into<PathBuf>, error: &io::Error) -> ClusterError {
    ClusterError::File { path: path.into(), reason: error.to_string() }
}
