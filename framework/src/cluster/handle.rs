//! [`Cluster`], the handle to a running cluster node.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duractor_journal::{
    Env, Journal, JournalError, Member, NodeId, ShardId, Transport, transport::Channel, wait::Boxed,
};
use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use ractor::{Actor, ActorRef};
use tokio::{sync::oneshot, time::Instant};
use tracing::Instrument;

use super::{
    controller::{
        context::{ClusterContext, TICK},
        execute::{MAX_HOPS, hand_over},
        founding,
        handoff_hooks::HandoffHooks,
        manager::{Manager, ManagerMessage},
        mirror::Mirror,
        mirroring, old_copy,
        readiness::Readiness,
        request_handler::{Rejected, RequestHandler},
        state_store::StateStore,
        task_delay, witness,
    },
    data_dir::{counters::PeerCounters, mirror_file::MirrorFile},
    isolation,
    links::watch_certificate,
    model::{
        error::{ClusterError, RejectReason},
        readiness::NotReady,
        state::{ClusterState, Phase},
    },
    planner::balance::Rules,
    protocol::{
        discovery::{Dialled, Discovery, Finder, lookup_delays},
        groups::Groups,
        wire::{Reply, Request},
    },
    restoring::{IfEmpty, Restorer},
    start::{ClusterComponents, Opened},
    status::{ClusterStatus, not_ready, status},
};
use crate::{
    config::{
        Config,
        backend::SharedStorage,
        ignored::{Applied, check_environment},
    },
    net::link::{Certificates, LinkTraffic},
    support::task::{deadline, or_clean_up, or_undo},
};

/// The polling interval while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay between attempts to reach the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A handle to this process's node in its cluster. Cheap to clone; all clones refer to the same
/// node.
///
/// Dropping the handle does not stop the node. Call [`shutdown`](Cluster::shutdown) instead.
#[derive(Clone)]
pub struct Cluster {
    pub(super) shared: Arc<ClusterContext>,
    manager: ActorRef<ManagerMessage>,
    readiness: Arc<Readiness>,
}

impl Cluster {
    /// Forms a new cluster with this node as its first member. The data directory must be empty, or
    /// be that of a stopped standalone node, whose data and number of shards the cluster then keeps.
    ///
    /// Call this once in a cluster's lifetime, on one node. The other nodes call
    /// [`start`](Self::start) and join. If `cluster.bootstrap_expect` is set, this is the same as
    /// `start`, except in a standalone node's directory.
    ///
    /// # Errors
    ///
    /// Nothing has been written after these errors:
    ///
    /// - [`ClusterError::AlreadyFormed`] if the data directory already belongs to a cluster.
    /// - [`ClusterError::NotEmpty`] if the data directory contains other files.
    /// - [`ClusterError::WrongIdentity`] if it is a standalone node's and `node.number` is not 1.
    /// - [`JournalError::Locked`] if that standalone node is running.
    /// - [`ClusterError::ClusterExists`] if a seed node reports that the cluster already exists.
    /// - [`ClusterError::FormingElsewhere`] if a node with a lower number is bootstrapping too.
    ///
    /// After any other error, call this again. If that returns `AlreadyFormed`, `start` resumes the
    /// interrupted bootstrap.
    pub async fn bootstrap(config: Config, env: Env) -> Result<Self, ClusterError> {
        Self::bootstrap_with(ClusterComponents::configured(config, env)?).await
    }

    /// Starts this node as the member that owns its data directory or, if that is empty, by joining
    /// the cluster through its seed nodes.
    ///
    /// Nodes can start in any order. Returns once the node is running, which can be before it is
    /// [ready](Self::wait_ready).
    ///
    /// With `cluster.bootstrap_expect = N`, an empty node waits without a time limit. It joins a
    /// cluster if there is one; otherwise nodes 1 to N form one once all of them are running. Drop
    /// the future to stop waiting.
    ///
    /// With `journal.url`, the node finds its cluster in the database, or creates it there. Its
    /// directory then fails with [`ClusterError::WrongIdentity`] if the URL is missing. It also
    /// does if the schema is empty or has another cluster, unless a backup has been restored there
    /// since or `site.follow` is set.
    ///
    /// A [restored](crate::restore) directory forms a new cluster, and must be node 1's.
    ///
    /// If the log is damaged or missing and other nodes have its contents, the node sets its data
    /// aside and rejoins. It does the same if its previous run stopped with
    /// [`RejectReason::OutdatedDirectory`].
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`], whose message describes the remedy.
    pub async fn start(config: Config, env: Env) -> Result<Self, ClusterError> {
        Self::start_with(ClusterComponents::configured(config, env)?).await
    }

    /// Makes this node the only member of a new cluster, to recover from the permanent loss of a
    /// majority of nodes.
    ///
    /// The node must not be running. `confirm` must be `CLUSTER/NODE`, such as `"orders/2"`. The
    /// operation can take several minutes. Afterwards, [`start`](Self::start) the node.
    ///
    /// Data that only the lost nodes had is lost, and those nodes must never be started with their
    /// disks again. This node's data is kept, except for snapshots in the data directory that are
    /// ahead of its log. The cluster starts a new [`Lineage`](crate::cluster::Lineage).
    ///
    /// Returns the shards whose local replica is missing, outdated or incomplete. They start empty
    /// or from that replica.
    ///
    /// # Errors
    ///
    /// Nothing has been written after these errors:
    ///
    /// - [`ClusterError::NotConfirmed`] if `confirm` is wrong. The error contains the expected
    ///   text.
    /// - [`JournalError::Locked`] if the node is running.
    ///
    /// The call can be repeated after a failure. After any other error, the node may not start
    /// until the call has been repeated.
    pub async fn force_new_cluster(
        config: Config,
        env: Env,
        confirm: &str,
    ) -> Result<Vec<ShardId>, ClusterError> {
        Self::force_new_cluster_with(ClusterComponents::configured(config, env)?, confirm).await
    }

    /// Forms a cluster like [`bootstrap`](Self::bootstrap), using the given components.
    ///
    /// # Errors
    ///
    /// See [`bootstrap`](Self::bootstrap).
    pub async fn bootstrap_with(parts: ClusterComponents) -> Result<Self, ClusterError> {
        Self::begin(parts, true, IfEmpty::default()).await
    }

    /// Starts the node like [`start`](Self::start), using the given components.
    ///
    /// # Errors
    ///
    /// See [`start`](Self::start).
    pub async fn start_with(parts: ClusterComponents) -> Result<Self, ClusterError> {
        Self::begin(parts, false, IfEmpty::default()).await
    }

    /// Starts the node like [`start`](Self::start) or, with `bootstrap`, like
    /// [`bootstrap`](Self::bootstrap). If the node is about to form a cluster without data, it runs
    /// the restorer first, as described for
    /// [`NodeBuilder::restore_if_empty`](crate::NodeBuilder::restore_if_empty).
    ///
    /// # Errors
    ///
    /// Fails like those methods, or with [`ClusterError::Restore`].
    pub async fn start_or_restore(
        parts: ClusterComponents,
        bootstrap: bool,
        restorer: Option<Arc<dyn Restorer>>,
    ) -> Result<Self, ClusterError> {
        let if_empty = restorer.into_iter().fold(IfEmpty::default(), IfEmpty::with);
        Self::begin(parts, bootstrap, if_empty).await
    }

    /// Starts the node. This is a plain function that returns a boxed future, so that it is
    /// compiled once in this crate; the body of an `async fn` is compiled again by every crate that
    /// awaits it.
    #[inline(never)]
    pub(crate) fn begin(
        mut parts: ClusterComponents,
        new: bool,
        if_empty: IfEmpty,
    ) -> BoxFuture<'static, Result<Self, ClusterError>> {
        let env = parts.config.runtime.isolate_cluster.then(|| parts.env.clone());
        let run = async move {
            // The node's builder may still supply the site, and checks that itself.
            check_environment(Some(&parts.config), Applied { encryption: false, site: true })?;
            if !parts.config.witness.url.is_empty() && parts.config.witness.store().is_none() {
                return Err(ClusterError::NoWitnessStore);
            }
            parts.load_keys().await?;
            let connect = parts.connect.clone();
            let open = async {
                let opened = if parts.config.journal.url.is_empty() {
                    parts.open(parts.establish(new, &if_empty).await?).await?
                } else {
                    parts.open_shared(&if_empty).await?
                };
                let undo = |cluster: Self| async move { cluster.shutdown().await }.boxed();
                or_undo(Self::run(parts, opened).boxed(), undo).await
            };
            let cluster = or_clean_up(open, async move { connect.disconnect().await }).await?;
            let founded = cluster.or_shut_down(founding::wait(&cluster.shared)).await;
            if founded.is_err() {
                cluster.shutdown().await;
            }
            founded.map(|()| cluster)
        };
        Box::pin(async move {
            let cluster = Self::isolate(run.boxed(), env).await?;
            // The entities run on the caller's runtime, so that is the one to measure.
            let shared = cluster.shared.clone();
            cluster
                .shared
                .spawn(task_delay::measure(move |ms| shared.record_task_delay(shared.me, ms)));
            Ok(cluster)
        })
    }

    /// Runs the start on the cluster's [own runtime](isolation), if it gets one.
    async fn isolate(
        start: BoxFuture<'static, Result<Self, ClusterError>>,
        env: Option<Env>,
    ) -> Result<Self, ClusterError> {
        let Some(runtime) = env.as_ref().and_then(isolation::start) else { return start.await };
        let task = Arc::new(tokio::sync::Mutex::new(runtime.spawn(start.in_current_span())));
        let abandoned = task.clone();
        let clean_up = async move {
            let task = &mut *abandoned.lock().await;
            task.abort();
            if let Ok(Ok(cluster)) = task.await {
                cluster.shutdown().await;
            }
        };
        let ended = or_clean_up(async { (&mut *task.lock().await).await }, clean_up).await;
        ended.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(ClusterError::Closed),
        })
    }

    /// Awaits a step of startup, and shuts the node down if the returned future is dropped first.
    pub(crate) async fn or_shut_down<T>(&self, step: impl Future<Output = T>) -> T {
        let cluster = self.clone();
        or_clean_up(step, async move { cluster.shutdown().await }).await
    }

    /// Forces a new cluster like [`force_new_cluster`](Self::force_new_cluster), using the given
    /// components.
    ///
    /// # Errors
    ///
    /// See [`force_new_cluster`](Self::force_new_cluster).
    pub async fn force_new_cluster_with(
        parts: ClusterComponents,
        confirm: &str,
    ) -> Result<Vec<ShardId>, ClusterError> {
        Self::force_new_cluster_with_boxed(parts, confirm).await
    }

    #[inline(never)]
    fn force_new_cluster_with_boxed(
        mut parts: ClusterComponents,
        confirm: &str,
    ) -> Boxed<'_, Result<Vec<ShardId>, ClusterError>> {
        Boxed::new(async move {
            if !parts.config.journal.url.is_empty() {
                return Err(RejectReason::needs_embedded("forcing a new cluster").into());
            }
            parts.load_keys().await?;
            parts.force(confirm).await
        })
    }

    async fn run(parts: ClusterComponents, opened: Opened) -> Result<Self, ClusterError> {
        let Opened { identity, address, gate, groups, storage, claim } = opened;
        let has_log = storage.is_none() && groups.log_id().is_some();
        let (counters, mirror) = match has_log {
            true => {
                let identity = identity.clone();
                let read = parts.blocking(move |disk, dir| {
                    let mirror = MirrorFile::read(disk, dir);
                    let mirror = mirror.filter(|it| it.cluster_id == identity.cluster_id);
                    Ok((Some(PeerCounters::read(disk, dir, &identity)), mirror))
                });
                read.await?
            }
            false => (None, None),
        };
        let witness = parts.config.witness.store().map(|store| (store, claim));
        let mirror = Arc::new(Mirror::new(mirror));
        let ClusterComponents { config, env, connect, discovery, entities, rules, .. } = parts;
        let rules = rules.unwrap_or_else(|| Rules::of_margin(config.cluster.load_margin_percent));
        let mut records = StateStore::new(groups.clone(), mirror.clone(), env.clone())?;
        // The state decides which peers are admitted. The first tick reports a failure to read it.
        let _ = records.refresh().await;
        let known: Vec<_> = identity.peers.iter().map(|(_, address)| address.clone()).collect();
        let (links, stores) = ((connect, gate.clone()), (groups, mirror, storage));
        let shared = ClusterContext::new((config, env), identity, address, links, stores);
        *shared.copy_check.counters.lock() = counters;
        shared.set_state(&records.state);
        if !entities {
            shared.hook_registry.no_members();
        }
        let ticking = Arc::new(AtomicBool::new(false));
        let arguments = (shared.clone(), records, ticking.clone(), rules);
        let spawned = Actor::spawn(None, Manager, arguments).await;
        let spawned = spawned.map_err(|error| duractor_journal::spawn::spawn_failure(&error));
        let (manager, _) = spawned.map_err(|error| ClusterError::Links {
            reason: format!("the cluster manager failed to start: {error}"),
        })?;
        let handler = RequestHandler {
            shared: Arc::downgrade(&shared),
            manager: manager.clone(),
            rejected: Rejected::default(),
        };
        gate.listen(Channel::Cluster, Arc::new(handler));
        for address in known.iter().filter(|address| **address != shared.address) {
            gate.reach(address);
        }
        shared.spawn(tick(shared.clone(), manager.clone(), ticking.clone()));
        shared.spawn(tick_on_change(shared.groups.clone(), manager.clone(), ticking));
        let dialled = Dialled(known.into_iter().collect());
        shared.spawn(find(shared.clone(), discovery, dialled));
        shared.spawn(old_copy::run(shared.clone()));
        if let Some((store, claim)) = witness {
            shared.spawn(witness::run(shared.clone(), store, claim));
        }
        shared.spawn(mirroring::run(shared.clone()));
        shared.spawn(watch_certificate(shared.clone()));
        shared.spawn(disconnect_on_log_stop(shared.clone()));
        tracing::info!(me = %shared.me, address = shared.address, "node started as a cluster member");
        let readiness = Readiness::start(&shared);
        Ok(Self { shared, manager, readiness })
    }

    /// Returns this node's member id.
    #[must_use]
    pub fn me(&self) -> Member {
        self.shared.me
    }

    /// Returns the replicated journal.
    #[must_use]
    pub fn journal(&self) -> Arc<dyn Journal> {
        self.shared.groups.clone()
    }

    /// Returns the database's stores, if `journal.url` is set.
    pub(crate) fn shared_storage(&self) -> Option<&SharedStorage> {
        self.shared.storage.as_ref()
    }

    pub(crate) fn mirror(&self) -> Arc<Mirror> {
        self.shared.mirror.clone()
    }

    /// Returns the journal with its Raft group operations.
    #[must_use]
    pub fn groups(&self) -> Arc<dyn Groups> {
        self.shared.groups.clone()
    }

    /// Returns the transport to the members of this cluster. Peers that do not belong to it are
    /// hidden.
    #[must_use]
    pub fn transport(&self) -> Arc<dyn Transport> {
        self.shared.gate.clone()
    }

    /// Declares that no [`Node`](crate::Node) will run on this cluster, because the application
    /// uses the journal directly.
    ///
    /// Membership changes need the entity runtime. Until a node runs or this method is called, the
    /// groups that this node leads therefore keep their members, and their leadership moves to
    /// other nodes.
    pub fn without_entities(&self) {
        self.shared.hook_registry.no_members();
    }

    pub(crate) fn install_hooks(&self, hooks: Weak<dyn HandoffHooks>) {
        if let Some(hooks) = hooks.upgrade() {
            let state = self.shared.state();
            hooks.set_mixed(state.is_mixed());
            hooks.set_level(state.common_level(self.shared.me));
        }
        self.shared.hook_registry.take(hooks);
    }

    /// Transfers a shard's leadership to another of its voters, and returns once that voter leads.
    /// Can be called on any node.
    ///
    /// The shard's work stops first. Commands wait during the transfer, up to their timeouts.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Refused`] with one of these reasons:
    ///
    /// - [`RejectReason::NotNow`] if the shard has no known leader or is being changed. Nothing was
    ///   done.
    /// - [`RejectReason::UnknownNode`], [`RejectReason::NoVote`], [`RejectReason::Unreachable`],
    ///   [`RejectReason::Drained`] or [`RejectReason::Lags`] if the target cannot lead the shard.
    ///   Nothing was done.
    /// - [`RejectReason::Unfinished`] if the target did not take over in time. Whichever node then
    ///   leads the shard serves it.
    pub async fn hand_over(&self, shard: ShardId, to: NodeId) -> Result<(), ClusterError> {
        self.hand_over_boxed(shard, to).await
    }

    #[inline(never)]
    fn hand_over_boxed(&self, shard: ShardId, to: NodeId) -> Boxed<'_, Result<(), ClusterError>> {
        Boxed::new(async move {
            let until = Instant::now() + self.shared.operation_timeout();
            loop {
                let result = hand_over(&self.shared, shard, to, MAX_HOPS).await;
                // The shard's leader may not have learned yet that the node was resumed.
                let is_outdated = matches!(result, Err(RejectReason::Drained { .. }))
                    && Instant::now() < until
                    && matches!(
                        self.ask_leader("transferring a shard", Request::Draining { node: to })
                            .await,
                        Ok(Reply::Draining { status: None })
                    );
                if !is_outdated {
                    return Ok(result?);
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        })
    }

    /// Returns the address at which other nodes reach this node.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// Returns the configuration in effect: [`config`](Self::config) with the node's settings that
    /// have been [reloaded](crate::config::Reloadable) since. The admin API keeps its own.
    #[must_use]
    pub fn current_config(&self) -> Arc<Config> {
        self.shared.settings()
    }

    /// Returns the certificates in use, or `None` if this node does not use TLS.
    #[must_use]
    pub fn certificates(&self) -> Option<Certificates> {
        self.shared.connect.certificates()
    }

    /// Returns the bytes that this node has exchanged with each peer.
    #[must_use]
    pub fn link_traffic(&self) -> Vec<LinkTraffic> {
        self.shared.connect.traffic()
    }

    /// Returns this node's copy of the cluster state.
    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        self.shared.state()
    }

    /// Returns whether this node has the state of its own cluster, and so the current lineage.
    pub(crate) fn has_state(&self) -> bool {
        self.state().cluster_id == Some(self.shared.identity().cluster_id)
    }

    /// Returns the error if this node has stopped because its data directory is an old copy, or has
    /// diverged from the other node's.
    pub(crate) fn outdated(&self) -> Option<ClusterError> {
        let is_outdated = |it: &&RejectReason| {
            matches!(it, RejectReason::OutdatedDirectory { .. } | RejectReason::BothAlone { .. })
        };
        self.shared.removal().filter(is_outdated).cloned().map(ClusterError::Refused)
    }

    /// Returns a serializable status report of the cluster, as seen by this node.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        status(&self.shared)
    }

    /// Lets this node's replicas continue without the absent voters that they are [waiting
    /// for](super::status::GroupRow::waiting_for), and returns the shards affected. Call it on every node
    /// that reports waiting.
    ///
    /// A node that discards a torn or damaged log tail at startup cannot tell whether it had
    /// acknowledged those writes, so it waits for the voters that may have them. After this call,
    /// each replica continues as soon as a quorum responds, and keeps every write that one of those
    /// voters has. The configuration key `recovery.wait_ms` does the same after a delay.
    ///
    /// **A write that only an absent voter has is lost, even if it was acknowledged.** Start that
    /// node again only with an empty data directory.
    pub fn skip_absent_voters(&self) -> Vec<ShardId> {
        self.shared.groups.skip_absent_voters()
    }

    /// Checks that this node is caught up and can serve, like
    /// [`Node::readiness`](crate::Node::readiness), for applications that use only the journal.
    ///
    /// # Errors
    ///
    /// Returns the reason why the node is not ready.
    pub fn readiness(&self) -> Result<(), NotReady> {
        self.readiness.check()
    }

    /// Waits until this node is a member and all its groups have a leader. Its replicas may still
    /// lag; see [`readiness`](Self::readiness).
    ///
    /// # Errors
    ///
    /// - [`ClusterError::TimedOut`] if the node is not ready in time. The error says what is
    ///   missing.
    /// - [`ClusterError::Refused`] if the cluster rejects the node.
    pub async fn wait_ready(&self, timeout: Duration) -> Result<(), ClusterError> {
        let until = deadline(timeout);
        loop {
            let Some(last) = not_ready(&self.shared) else { return Ok(()) };
            if let Some(rejection) = self.shared.rejected() {
                return Err(rejection.into());
            }
            if Instant::now() >= until {
                let after_ms = timeout.as_millis() as u64;
                let what = "waiting for the node to become ready";
                return Err(ClusterError::TimedOut { what, after_ms, last });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Leaves the cluster: moves this node's leaderships and replicas to other nodes, and then
    /// removes it.
    ///
    /// Shut the node down afterwards; its data directory is no longer usable. If all other nodes
    /// are still joining, this waits until one has joined.
    ///
    /// # Errors
    ///
    /// - A [`RejectReason`] if the node cannot leave. Nothing was done.
    /// - [`ClusterError::TimedOut`], which says what is missing. The node may still be leaving.
    ///   Call this method again to keep waiting, and keep the data directory until it returns `Ok`.
    pub async fn leave(&self) -> Result<(), ClusterError> {
        let left = async {
            self.ask_leader("leaving", Request::Leave).await?;
            self.wait_removed("leaving", self.shared.me).await
        };
        match left.await {
            // A node that has been removed learns of its success through this rejection.
            Err(ClusterError::Refused(RejectReason::Removed { .. })) => Ok(()),
            other => other,
        }
    }

    /// Removes a node whose disk or machine is permanently lost, and returns once no group depends
    /// on it. With `force`, also removes a node that is up. Succeeds if the node was already
    /// removed.
    ///
    /// To bring a node back with an empty disk, just start it: it replaces its previous
    /// incarnation.
    ///
    /// # Errors
    ///
    /// - [`RejectReason::StillUp`], [`RejectReason::WouldBreakQuorum`],
    ///   [`RejectReason::UnknownNode`] or [`RejectReason::LastNode`] if the node cannot be removed.
    ///   Nothing was done.
    /// - [`ClusterError::TimedOut`] if the removal has not finished. It continues; call this method
    ///   again to keep waiting.
    pub async fn remove(
        &self,
        node: NodeId,
        force: bool,
        reason: &str,
    ) -> Result<(), ClusterError> {
        let member = self.state().newest(node).ok_or(RejectReason::UnknownNode { node })?;
        let request = Request::Remove { node, force, reason: reason.to_owned() };
        match self.ask_leader("removing a node", request).await {
            // The node was a member, so an earlier call or attempt has removed it.
            Err(ClusterError::Refused(RejectReason::UnknownNode { .. })) => return Ok(()),
            other => other?,
        };
        self.wait_removed("removing a node", member).await
    }

    /// Stops the node gracefully. Its entities must be stopped first.
    pub async fn shutdown(&self) {
        self.shutdown_boxed().await
    }

    #[inline(never)]
    fn shutdown_boxed(&self) -> Boxed<'_, ()> {
        Boxed::new(async move {
            // An error means that the actor has already stopped.
            let _ = self.manager.stop_and_wait(None, None).await;
            // A write that outlived this node could undo one of the next.
            let saving = self.shared.copy_check.saving.lock().await;
            self.shared.abort_tasks();
            drop(saving);
            self.shared.queries.clear();
            self.shared.groups.shutdown().await;
            self.shared.connect.disconnect().await;
        })
    }

    async fn wait_removed(&self, what: &'static str, member: Member) -> Result<(), ClusterError> {
        let until = Instant::now() + self.shared.operation_timeout();
        loop {
            let reply = self.ask_leader(what, Request::MembershipStatus { member }).await?;
            if reply == (Reply::MembershipStatus { present: false }) {
                return Ok(());
            }
            if self.shared.state().phase_of(member) == Some(Phase::Removed) {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(self.timed_out(what, format!("groups still depend on {member}")));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Sends a request to the leader of shard 0, retrying until it responds or the timeout expires.
    #[inline(never)]
    pub(super) fn ask_leader(
        &self,
        what: &'static str,
        request: Request,
    ) -> Boxed<'_, Result<Reply, ClusterError>> {
        Boxed::new(async move {
            let until = Instant::now() + self.shared.operation_timeout();
            let mut tries = 0;
            let mut last = String::new();
            loop {
                // Alternate between the known leader and each other peer, because this node may
                // have missed that shard 0 moved on without it.
                let peers = self.shared.gate.peers();
                let other = peers.get(tries / 2 % peers.len().max(1)).copied();
                let known = self.shared.leader();
                let leader = if tries % 2 == 0 { known.or(other) } else { other.or(known) };
                tries += 1;
                let response = match leader {
                    Some(leader) if leader == self.shared.me => {
                        self.ask_self(request.clone()).await?
                    }
                    Some(leader) => {
                        let wait = Duration::from_secs(10);
                        self.shared.calls.ask(leader, request.clone(), wait).await
                    }
                    None => Err(RejectReason::NotNow { reason: "shard 0 has no leader".into() }),
                };
                match response {
                    Ok(reply) => return Ok(reply),
                    // Keep the earlier error, because a non-leader does not know what blocks the
                    // request.
                    Err(RejectReason::NotLeader { .. }) if !last.is_empty() => {}
                    // These are transient, and the requests are idempotent.
                    Err(
                        transient @ (RejectReason::NotLeader { .. }
                        | RejectReason::NotNow { .. }
                        | RejectReason::Unfinished { .. }),
                    ) => last = transient.to_string(),
                    Err(rejection) => return Err(rejection.into()),
                }
                if let Some(rejection) = self.shared.removal() {
                    return Err(rejection.clone().into());
                }
                if Instant::now() >= until {
                    return Err(self.timed_out(what, last));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        })
    }

    async fn ask_self(
        &self,
        request: Request,
    ) -> Result<Result<Reply, RejectReason>, ClusterError> {
        let (reply, response) = oneshot::channel();
        let asked = self.manager.cast(ManagerMessage::Local { request, reply });
        asked.map_err(|_| ClusterError::Closed)?;
        response.await.map(Reply::into_result).map_err(|_| ClusterError::Closed)
    }
}

/// Sends periodic ticks to the manager, with at most one outstanding.
async fn tick(
    shared: Arc<ClusterContext>,
    manager: ActorRef<ManagerMessage>,
    ticking: Arc<AtomicBool>,
) {
    loop {
        if !ticking.swap(true, Ordering::Relaxed) && manager.cast(ManagerMessage::Tick).is_err() {
            let what = "it has stopped, so this node no longer takes part in cluster changes";
            shared.problem("the cluster manager", Some(what.to_owned()));
            return;
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Sends the manager a tick as soon as a group changes.
async fn tick_on_change(
    groups: Arc<dyn Groups>,
    manager: ActorRef<ManagerMessage>,
    ticking: Arc<AtomicBool>,
) {
    let mut changes = groups.group_changes();
    while changes.next().await.is_some() {
        if !ticking.swap(true, Ordering::Relaxed) && manager.cast(ManagerMessage::Tick).is_err() {
            return;
        }
    }
}

/// Disconnects the node when its log stops, so that it counts as down. Other nodes then take over
/// its leaderships and eventually its replicas, and no quorum relies on it.
async fn disconnect_on_log_stop(shared: Arc<ClusterContext>) {
    let error = shared.groups.stopped().await;
    if matches!(error, JournalError::Closed) {
        tracing::info!("the log was closed, as during shutdown; closing the links");
    } else {
        tracing::error!(%error, "the log no longer accepts writes; this node is disconnected from \
                               its cluster until it is restarted");
    }
    shared.connect.disconnect().await;
}

/// Runs discovery for as long as the node runs, because the addresses behind a name can change.
async fn find(shared: Arc<ClusterContext>, sources: Vec<Arc<dyn Discovery>>, mut dialled: Dialled) {
    let mut next_delay = lookup_delays(&shared.config);
    let mut finder = Finder::new(&sources);
    loop {
        let (mut found, errors) = finder.find().await;
        let problem = errors.first().map(ToString::to_string);
        shared.problem("discovery", problem);
        let own = [shared.address.as_str(), shared.config.net.listen.as_str()];
        found.retain(|address| !own.contains(&address.as_str()));
        // A wrong seed would keep the node linked to a second cluster, and so not ready, even after
        // the seed was removed.
        let sees_second = shared.second_cluster().is_some();
        let is_useless = |address: &str| {
            errors.is_empty() && (sees_second || shared.connect.unreached(address).is_some())
        };
        // Include the peers from the previous run, which matter until the state is loaded.
        let is_member = |address: &str| {
            let last = shared.identity().peers;
            let now = shared.state().present();
            last.iter().map(|(_, known)| known).chain(now.values()).any(|known| known == address)
        };
        dialled.follow(found, &shared.gate, is_useless, is_member);
        tokio::time::sleep(next_delay(&shared.env)).await;
    }
}
