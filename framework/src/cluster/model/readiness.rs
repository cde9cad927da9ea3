//! The reasons why a node is not ready.

use duractor_journal::ShardId;

/// The reason why a node is not ready. Returned by [`Node::readiness`](crate::Node::readiness).
///
/// The messages contain no paths, addresses, names or payloads, so a probe can show them without
/// authentication. [`ClusterStatus::problems`](crate::cluster::ClusterStatus::problems) has the
/// details.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The node is shutting down, or has been shut down.
    #[error("the node is stopping")]
    Stopping,
    /// The node's log has failed.
    #[error("the node has failed and must be restarted")]
    Failed,
    /// The node is leaving the cluster, or was removed or replaced.
    #[error("the node is leaving the cluster, or was removed from it")]
    Removed,
    /// The node is not a full member yet, or does not run its entities yet.
    #[error("the node is still starting, or joining its cluster")]
    Starting,
    /// The node reaches too few members to serve.
    #[error("the node reaches too few members of its cluster")]
    CutOff,
    /// Some replicas have not caught up since the node started or was last cut off.
    #[error("the node is catching up in {}", list(.shards))]
    CatchingUp {
        /// The shards of those replicas.
        shards: Vec<ShardId>,
    },
    /// The node started with an empty disk and is not yet a voter in all of its shards.
    #[error("the node has not received its replicas of {} yet", list(.shards))]
    AwaitingReplicas {
        /// The shards that it has yet to receive.
        shards: Vec<ShardId>,
    },
    /// The node is linked to a member of another cluster with the same name.
    #[error("the node sees a second cluster with the same name")]
    SecondCluster,
    /// The node cannot renew its leases in the database of `journal.url`.
    #[error("the node does not reach its database")]
    NoDatabase,
    /// The node's disk is full, and the other nodes serve in its place. Only a minority of the nodes
    /// is ever in this state, so a cluster whose disks are all full still serves reads.
    #[error("the node's disk is full")]
    DiskFull,
    /// The configuration asks for a component that the program has not started.
    #[error(
        "{setting} is set, but the program has not started {component}; start the node with \
         `start_with_admin`"
    )]
    #[non_exhaustive]
    MissingComponent {
        /// The key that asks for the component, such as `backup.url`.
        setting: &'static str,
        /// The component, in words.
        component: &'static str,
    },
    /// The node's [site](crate::site) rejects commands until it has confirmed its role with the
    /// other sites. If this lasts, the site's settings conflict with its data or with another site.
    #[error("the site has no confirmed role; if that lasts, see `duractor site status`")]
    SiteUnconfirmed,
    /// The node's site is [fenced](crate::site::SiteRole::Fenced).
    #[error("the site is fenced, because another site is the primary; see `duractor site status`")]
    SiteFenced,
    /// The node is one of two with a [witness](crate::config::witness), and could not yet continue
    /// if the other one stopped.
    #[error("the witness has not recorded the node as in sync yet, so it could not take over")]
    NotInSync,
}

fn list(shards: &[ShardId]) -> String {
    let numbers: Vec<_> = shards.iter().map(|shard| shard.0.to_string()).collect();
    format!("{} {}", if shards.len() == 1 { "shard" } else { "shards" }, numbers.join(", "))
}
