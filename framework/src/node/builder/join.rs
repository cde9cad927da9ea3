//! Starting a node together with its cluster, from one configuration.

use std::{path::Path, time::Duration};

use duractor_journal::{Env, ShardId};
use futures_util::FutureExt;

use super::NodeBuilder;
use crate::{
    cluster::{Cluster, ClusterComponents, ClusterError, Phase, RejectReason, restoring::IfEmpty},
    config::{Config, EncryptionSection, backend::Backend, witness::WitnessStore},
    node::Node,
    runtime::error::NodeError,
};

/// How long a node that starts with its cluster waits to become a ready member. This leaves time to
/// start nodes one by one by hand.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until this node is a ready member. A joining node first receives a copy of shard 0, which
/// takes time in proportion to its size. That wait has no limit, because each restart would begin
/// the copy again and never finish either.
pub(super) async fn wait_ready(cluster: &Cluster) -> Result<(), ClusterError> {
    cluster.or_shut_down(keep_waiting(cluster)).await
}

async fn keep_waiting(cluster: &Cluster) -> Result<(), ClusterError> {
    loop {
        match cluster.wait_ready(READY_TIMEOUT).await {
            Err(ClusterError::TimedOut { last, .. }) if is_catching_up(cluster) => {
                tracing::info!(last, "this node is still joining the cluster");
            }
            // Shards with a leader must not wait for those without one, because they may need this
            // node's vote.
            Err(ClusterError::TimedOut { last, .. }) if is_needed(cluster) => {
                tracing::warn!(
                    last,
                    "starting although some of this node's shards are unavailable"
                );
                return Ok(());
            }
            // The node reports that it is not ready until the other cluster is gone.
            Err(ClusterError::Refused(RejectReason::OtherCluster { reason }))
                if is_needed(cluster) =>
            {
                tracing::warn!(reason, "starting although another cluster has the same name");
                return Ok(());
            }
            ready => return ready,
        }
    }
}

/// Returns whether this node is a member with a working log, and at least one of its groups has a
/// leader.
fn is_needed(cluster: &Cluster) -> bool {
    let (state, groups) = (cluster.state(), cluster.groups());
    let phase = state.phase_of(cluster.me());
    let is_member = matches!(phase, Some(Phase::Joined | Phase::Leaving | Phase::Removing));
    let is_led = |shard| groups.group(ShardId(shard)).leader.is_some();
    is_member && groups.stopped().now_or_never().is_none() && (0..groups.shards()).any(is_led)
}

fn is_catching_up(cluster: &Cluster) -> bool {
    let state = cluster.state();
    let group = cluster.groups().group(ShardId(0));
    let joins = match state.phase_of(cluster.me()) {
        Some(phase) => phase == Phase::Joining,
        // If shard 0 is present but the cluster state is not, the state is unreadable and waiting
        // will not help.
        None => group.applied_index.is_none() || state.revision > 0,
    };
    // A founder gets its copy only once all the other founders are running.
    let may_be_founding = cluster.config().bootstrap_expect > 0;
    joins && (may_be_founding || group.leader.is_some_and(|leader| leader != cluster.me()))
}

/// The cluster that a node starts and joins.
pub(super) struct ClusterSetup {
    pub(super) config: Config,
    bootstrap: bool,
}

impl Node {
    /// Creates a builder for a cluster node from its configuration.
    ///
    /// On [start](NodeBuilder::start), the node joins or rejoins the cluster. It waits up to 60 s
    /// to become a ready member, or for as long as a new node is receiving its copy of shard 0. A
    /// member then starts without the shards that have no leader, and fails if none has one.
    /// With `cluster.bootstrap_expect`, an empty node waits without a time limit until the cluster
    /// has formed or has admitted it; drop the future to stop waiting.
    /// [Shutting down](Node::shutdown) the node also shuts down its part of the cluster.
    ///
    /// To configure or wait for something between starting the cluster and starting the node, use
    /// [`Node::builder`] with [`NodeBuilder::cluster`] instead.
    pub fn clustered(config: Config) -> NodeBuilder {
        let dir = config.node.data_dir.clone();
        let cluster_setup = Some(ClusterSetup { config, bootstrap: false });
        NodeBuilder { cluster_setup, ..Self::builder(dir) }
    }

    /// Like [`Node::clustered`], but loads the configuration from the file, environment variables
    /// and flags of this process, such as `--config node1.toml`. Pass `--bootstrap` for the [first
    /// start](NodeBuilder::bootstrap) of a cluster's first node.
    ///
    /// As usual, `--help` and invalid flags print a message and exit the process. An application
    /// with flags of its own should flatten [`Flags`](crate::config::Flags) into them instead.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Config`], which lists all problems, if the configuration is invalid.
    #[cfg(feature = "cli")]
    pub fn from_args() -> Result<NodeBuilder, NodeError> {
        let Args { node, bootstrap } = clap::Parser::parse();
        let config = node.load().map_err(ClusterError::from)?;
        Ok(Self::clustered(config).bootstrap(bootstrap))
    }
}

/// Run a node of a cluster.
#[cfg(feature = "cli")]
#[derive(clap::Parser)]
struct Args {
    #[command(flatten)]
    node: crate::config::Flags,
    /// Form a new cluster with this node as its first member. Use only for the cluster's first
    /// start.
    #[arg(long)]
    bootstrap: bool,
}

impl NodeBuilder {
    /// Returns the configuration from which the builder or its cluster was created, if any.
    #[must_use]
    pub fn config(&self) -> Option<&Config> {
        let own = self.cluster_setup.as_ref().map(|setup| &setup.config);
        own.or(self.cluster.as_ref().map(Cluster::config))
    }

    /// Sets the backend that stores the cluster's data if `journal.url` is set.
    ///
    /// This has no effect without [`Node::clustered`]. For a cluster that you start yourself, use
    /// [`JournalSection::set_backend`](crate::config::JournalSection::set_backend).
    pub fn backend(mut self, backend: impl Backend) -> Self {
        if let Some(cluster_setup) = &mut self.cluster_setup {
            cluster_setup.config.journal.set_backend(backend);
        }
        self
    }

    /// Sets the store that `witness.url` names.
    ///
    /// This has no effect without [`Node::clustered`]. For a cluster that you start yourself, use
    /// [`WitnessSection::set_store`](crate::config::witness::WitnessSection::set_store).
    pub fn witness(mut self, store: impl WitnessStore) -> Self {
        if let Some(cluster_setup) = &mut self.cluster_setup {
            cluster_setup.config.witness.set_store(store);
        }
        self
    }

    /// Rejects storage settings that the node would otherwise ignore.
    pub(super) fn check_storage(&self) -> Result<(), NodeError> {
        let sets_url = |config: &Config| !config.journal.url.is_empty();
        let has_url = self.config().is_some_and(sets_url);
        let reason = if self.cluster_setup.is_some() && self.journal.is_some() {
            "`Node::clustered` opens the cluster's own journal; remove the call to `journal`, or \
             set journal.url and call `backend`"
        } else if has_url && self.snapshots.is_some() {
            "with journal.url, snapshots are in the database; remove the call to `snapshots`"
        } else if self.storage.config.as_ref().is_some_and(sets_url) && !has_url {
            "journal.url needs a cluster node, even if it is the only one; use `Node::clustered`"
        } else if self.config().is_none()
            && self.storage.config.as_ref().is_some_and(|it| !it.witness.url.is_empty())
        {
            "witness.url needs a cluster of two nodes; use `Node::clustered`"
        } else {
            return Ok(());
        };
        Err(NodeError::StorageConflict { reason })
    }

    /// Returns the node's data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.dir
    }

    /// Sets whether the node forms a new cluster instead of joining one. Pass `true` only once in a
    /// cluster's life, on one node, as for [`Cluster::bootstrap`]. Has no effect without
    /// [`Node::clustered`], or if `cluster.bootstrap_expect` is set and the directory is not a
    /// standalone node's.
    pub fn bootstrap(mut self, bootstrap: bool) -> Self {
        if let Some(cluster_setup) = &mut self.cluster_setup {
            cluster_setup.bootstrap = bootstrap;
        }
        self
    }
}

impl ClusterSetup {
    /// Uses the builder's own encryption settings, if it has any.
    pub(super) fn inherit_keys(&mut self, encryption: &EncryptionSection) {
        if encryption.is_enabled() {
            self.config.encryption = encryption.clone();
        }
    }

    /// Starts the node's cluster component.
    pub(super) async fn join(self, env: Env, if_empty: IfEmpty) -> Result<Cluster, ClusterError> {
        let Self { config, bootstrap } = self;
        let parts = ClusterComponents::configured(config, env)?;
        Cluster::begin(parts, bootstrap, if_empty).await
    }
}
