//! Access to a node's parts and lifecycle, for tools that run beside it.

use std::{
    path::Path,
    sync::{Arc, OnceLock, Weak, atomic::Ordering::SeqCst},
    time::Duration,
};

use duractor_journal::{EntityId, Env, Journal, Seq, env::Memory};
use duractor_snapshot::{Criteria, Snapshot, SnapshotStore};
use tokio::{sync::Notify, time::Instant};

use super::Node;
use crate::{
    cluster::{Cluster, model::readiness::NotReady},
    entity::error::AskError,
    runtime::backup_hooks::BackupHooks,
    runtime::encryption::EncryptionStatus,
    services::backup::Archiver,
    sharding::snapshot_replication::Fetched,
    support::task::until,
};

/// How long a program has to start its components after it first finds the node ready.
const ATTACH_GRACE: Duration = Duration::from_secs(10);

/// Returns the memory as the node's budget measures it.
pub fn memory(node: &Node) -> Option<Memory> {
    node.shared.capacity.memory.measure(&*node.env().offload)
}

/// Lists the problems that the node knows of at first hand.
pub fn problems(node: &Node) -> Vec<String> {
    super::problems::list(&node.shared, node.cluster.as_ref())
}

/// Sets whether a component beside the node has problems, which degrade the health in events too.
pub fn set_outside_problems(node: &Node, has_problems: bool) {
    node.events.has_outside_problems.store(has_problems, SeqCst);
}

/// How far the node's startup and shutdown have progressed.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// When [`Node::readiness`] first succeeded.
    first_ready: OnceLock<Instant>,
    stopping: OnceLock<()>,
    /// The outcome of the services' last step, which all concurrent shutdowns wait for.
    pub(super) finished: tokio::sync::OnceCell<Result<(), crate::runtime::error::NodeError>>,
    stopped: OnceLock<()>,
    changed: Notify,
}

impl Lifecycle {
    pub(super) fn begin_stop(&self) {
        self.stopping.get_or_init(|| ());
        self.changed.notify_waiters();
    }

    pub(super) fn finish_stop(&self) {
        self.stopped.get_or_init(|| ());
        self.begin_stop();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.get().is_some()
    }

    pub(super) async fn stopping(&self) {
        until(&self.changed, || self.stopping.get().copied()).await;
    }
}

impl Node {
    /// Returns the node's journal.
    #[must_use]
    pub fn journal(&self) -> Arc<dyn Journal> {
        self.shared.journal.clone()
    }

    /// Returns the node's snapshot store.
    #[must_use]
    pub fn snapshots(&self) -> Arc<dyn SnapshotStore> {
        self.shared.snapshots.clone()
    }

    /// Returns an entity's newest snapshot at `least` or later, from this node or else from another
    /// voter of its shard. Returns `None` if no voter has one.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unavailable`] if none was found, but a store could not be read.
    pub async fn covering_snapshot(
        &self,
        entity: &EntityId,
        least: Seq,
    ) -> Result<Option<Snapshot>, AskError> {
        let shard = self.shared.map.of(entity);
        let unavailable = |reason| AskError::Unavailable { shard, reason };
        let newest = Criteria { min_seq: least, ..Criteria::ALL };
        let local = self.shared.snapshots.load(entity, newest).await;
        let local = local.map_err(|error| unavailable(format!("cannot read a snapshot: {error}")));
        let Some(replicator) = &self.shared.replicator else { return local };
        if let Ok(Some(_)) = local {
            return local;
        }
        match replicator.fetch(shard, entity, least, 0).await {
            Fetched::Found(snapshot) => Ok(Some(snapshot)),
            Fetched::Nothing => local,
            Fetched::Unknown => {
                Err(unavailable("a voter that may have a snapshot did not respond".into()))
            }
        }
    }

    /// Checks that every member supports a [cluster level](crate::cluster::event::LEVEL). A
    /// standalone node supports all levels of its release.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unavailable`] if a member runs an older release.
    pub fn check_level(&self, level: u16) -> Result<(), AskError> {
        self.shared.releases.check_level(level)
    }

    /// Returns the keys with which the node encrypts its data, or `None` if encryption is off.
    #[must_use]
    pub fn keyring(&self) -> Option<duractor_journal::encryption::Keyring> {
        self.shared.keyring.clone()
    }

    /// Connects the node to its archiver. Only the first call has an effect.
    #[doc(hidden)]
    pub fn attach_backup(&self, hooks: Weak<dyn BackupHooks>) {
        self.shared.state::<Archiver>().get_or_init(|| hooks);
    }

    pub(crate) fn mute_metrics(&self) {
        self.metrics.muted.get_or_init(|| ());
    }

    pub(crate) fn pause_polling(&self, time: Duration) {
        self.shared.time.pause_polling(time);
    }

    /// Returns the node's encryption keys, and how many of its files need each of them.
    #[must_use]
    pub fn encryption_status(&self) -> EncryptionStatus {
        EncryptionStatus::of(&self.shared)
    }

    /// Returns the node's data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the node's injected dependencies.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.shared.env
    }

    /// Checks that the node accepts commands and that its shutdown has not begun.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::ShuttingDown`], or the failure that stopped the node.
    pub fn check_running(&self) -> Result<(), AskError> {
        self.shared.status.check_open()?;
        self.lifecycle.stopping.get().map_or(Ok(()), |()| Err(AskError::ShuttingDown))
    }

    /// Checks that this node is caught up and can serve. Use it for a readiness probe, and to
    /// decide when a rolling restart may stop the next node. It does no I/O.
    ///
    /// A cluster node becomes ready once its replicas have caught up with their leaders, and a node
    /// that started with an empty disk once it also has its share of replicas. It does not wait for
    /// shards that are unavailable. It then stays ready through elections and failures of other
    /// nodes, until it is cut off, removed or stopped, or its log fails. A standalone node is ready
    /// while it runs.
    ///
    /// A node with a full disk is not ready if the other nodes [serve in its
    /// place](NotReady::DiskFull). Nor is a node whose settings ask for a [component that is not
    /// running](NotReady::MissingComponent). That check begins 10 seconds after this method first
    /// succeeds, so a program can wait for readiness before it starts its components. A site is not
    /// ready while it [has no confirmed role](NotReady::SiteUnconfirmed), or if it is
    /// [fenced](NotReady::SiteFenced).
    ///
    /// # Errors
    ///
    /// Returns the reason why the node is not ready.
    pub fn readiness(&self) -> Result<(), NotReady> {
        match self.check_running() {
            Ok(()) => self.cluster().map_or(Ok(()), Cluster::readiness)?,
            Err(AskError::NodeFailed { .. }) => return Err(NotReady::Failed),
            Err(_) => return Err(NotReady::Stopping),
        }
        self.shared.site().readiness()?;
        if self.lifecycle.first_ready.get_or_init(Instant::now).elapsed() < ATTACH_GRACE {
            return Ok(());
        }
        self.services.0.iter().try_for_each(|service| service.check_attached(&self.shared))
    }

    /// Waits until [`shutdown`](Self::shutdown) or [`kill`](Self::kill) has been called.
    pub async fn stopping(&self) {
        self.lifecycle.stopping().await;
    }

    /// Waits until [`shutdown`](Self::shutdown) or [`kill`](Self::kill) has completed.
    pub async fn stopped(&self) {
        until(&self.lifecycle.changed, || self.lifecycle.stopped.get().copied()).await;
    }
}
