//! A node: the journal, the snapshot store and the entities of one process.
//!
//! | Module | Contents |
//! |---|---|
//! | this module | the running [`Node`] |
//! | `assemble` | opening the stores, and starting the actors and the services |
//! | `builder` | [`NodeBuilder`] and its options, including singletons and similar tasks, and joining a cluster |
//! | `events` | the stream of cluster events |
//! | `lineage` | the lineage of the node's data, and resuming paused work |
//! | `stamp` | the check that a standalone node has its own, current snapshot store |

mod access;
mod assemble;
mod builder;
pub(crate) mod client;
mod erasure;
pub(crate) mod events;
mod export;
mod lineage;
pub(crate) mod parts;
mod problems;
mod projections;
mod query;
mod stamp;
mod storage;
mod store;
pub(crate) mod tenant;

pub use builder::NodeBuilder;

use std::{path::Path, sync::Arc, time::Duration};

use duractor_journal::{ShardId, Tenant, wait::Boxed};
use tokio::time::Instant;

use crate::{
    cluster::Cluster,
    entity::{context::Kinds, error::AskError, event_sourced::EventSourced},
    runtime::{
        command_counters::CommandStats,
        entity_ref::{EntityRef, find_kind},
        error::NodeError,
        metrics::{
            Metrics,
            series::{Series, Traffic},
        },
        node_context::{AllKinds, NodeContext},
        recent_commands::RecentCommands,
        service::Services,
        supervisor::Root,
    },
    services::{
        actor::{SingletonActor, SingletonRef},
        coordination::{
            Barrier, CoordinationError, CoordinationService, Lock, Semaphore, Session,
            SessionOptions,
        },
        inspect::Inspector,
        leader::{Leader, LeaderService},
        query::keys::{Deleted, Search},
        schedule::{ResetSchedule, Schedules},
        schemas::StoredSchemas,
        transaction::Transaction,
    },
    sharding::singleton_tracker::Ending,
};

/// A running node. Cheap to clone; all clones refer to the same node.
///
/// Call [`shutdown`](Node::shutdown) before the process exits, so that accepted commands finish. A
/// process that dies without it loses nothing that was acknowledged.
///
/// Dropping a node does not stop it or any of its features, because other nodes and pending work
/// may depend on it. An [`EntityRef`] or any other handle keeps working without the `Node`. The
/// node is freed once it has been shut down or its runtime has ended, and its handles are dropped.
///
/// # Examples
///
/// ```
/// # use duractor::Node;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let node = Node::builder(dir.path()).start().await?;
/// assert!(node.cluster().is_none());
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Node {
    shared: Arc<NodeContext>,
    dir: Arc<Path>,
    kinds: Arc<Kinds>,
    all: AllKinds,
    metrics: Arc<Metrics>,
    root: Root,
    cluster: Option<Cluster>,
    /// Whether the node started the cluster, and therefore shuts it down.
    owns_cluster: bool,
    shutdown_timeout: Duration,
    services: Arc<Services>,
    lifecycle: Arc<parts::Lifecycle>,
    events: Arc<events::EventSource>,
    /// Set if this is the handle of a named tenant's activity.
    scope: Option<Arc<tenant::Scope>>,
}

impl Node {
    /// Returns a reference to the entity of kind `E` with this key. The entity need not exist; one
    /// without events has the default state.
    ///
    /// The entity belongs to the default tenant or, [in an activity](crate::activity::Attempt::node),
    /// to the caller's. Use [`tenant`](Self::tenant) for other tenants.
    ///
    /// # Errors
    ///
    /// - [`AskError::NotRegistered`] if the kind is not registered on this node.
    /// - [`AskError::InvalidId`] if the key is invalid.
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        EntityRef::find_in(&self.kinds, &self.own_tenant(), key).map(EntityRef::limited)
    }

    /// Returns one page of the keys of a kind's entities, starting after the key `after`, or from
    /// the beginning. `after` need not exist. The page has `max` keys unless it is the last.
    ///
    /// The order is arbitrary but stable, so passing the last key of each page to the next call
    /// yields every key exactly once.
    ///
    /// An entity exists once anything has been stored for it, whether an event, a delivery or a
    /// reminder, and until it is [deleted](crate::Effect::delete). An entity that has only replied
    /// to commands does not exist. One created during the listing may be missed. To find entities
    /// to erase, use [`stored_keys`](Self::stored_keys).
    ///
    /// Any node can serve the listing. It scans the entities of all kinds, so listing a small kind
    /// among millions of entities takes as long as listing all of them.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::InvalidId`] if `after` is not a valid key. Otherwise fails like a
    /// command, for example if a shard does not reply within 5 seconds. It is always safe to
    /// request the same page again.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::prelude::*;
    /// # async fn count<E: EventSourced>(node: &Node) -> Result<usize, AskError> {
    /// let (mut count, mut after) = (0, None::<String>);
    /// loop {
    ///     let page = node.keys::<E>(after.as_deref(), 1000).await?;
    ///     count += page.len();
    ///     if page.len() < 1000 {
    ///         return Ok(count);
    ///     }
    ///     after = page.last().cloned();
    /// }
    /// # }
    /// ```
    pub async fn keys<E: EventSourced>(
        &self,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        self.keys_in(&self.own_tenant(), E::KIND, (after, max), Deleted::Omitted).await
    }

    /// Like [`keys`](Self::keys), but also lists deleted entities, whose events may remain. Use it
    /// to find all entities that you must [erase](Self::erase). The kind need not be registered.
    ///
    /// # Errors
    ///
    /// The same as for `keys`.
    pub async fn stored_keys(
        &self,
        kind: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        self.keys_in(&self.own_tenant(), kind, (after, max), Deleted::Listed).await
    }

    async fn keys_in(
        &self,
        tenant: &Tenant,
        kind: &str,
        (after, max): (Option<&str>, usize),
        deleted: Deleted,
    ) -> Result<Vec<String>, AskError> {
        self.shared.admit_tenant(tenant, 1)?;
        Search::begin(tenant, kind, after, max, &self.shared.map)?
            .run_on(&self.shared, deleted)
            .await
    }

    /// Returns the shapes that the cluster has recorded, according to this node's replica. They
    /// render stored events, states and replies as JSON, without the application's code.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Journal`] if the journal cannot be read.
    pub async fn stored_schemas(&self) -> Result<StoredSchemas, AskError> {
        StoredSchemas::of(&self.shared).await
    }

    /// Returns the handle for inspecting entities by name, in the whole cluster.
    #[must_use]
    pub fn inspect(&self) -> Inspector {
        Inspector::new(self.shared.clone(), self.all.clone())
    }

    /// Returns the node's own session, which [`lock`](Self::lock) and the related methods use.
    /// [`NodeBuilder::session`] sets its lease duration and label.
    #[must_use]
    pub fn session(&self) -> &Session {
        if let Some(scope) = &self.scope {
            return scope.session(self);
        }
        let CoordinationService { sessions, options, .. } = self.services.get();
        sessions.own(&self.shared, &self.kinds, options)
    }

    /// Opens an additional session, which has its own lease and ends independently.
    #[must_use]
    pub fn open_session(&self, options: SessionOptions) -> Session {
        let options = self.confine(options, SessionOptions::in_tenant);
        self.services.get::<CoordinationService>().sessions.open(&self.shared, &self.kinds, options)
    }

    /// Returns the named lock for the node's own session.
    ///
    /// By default, [deadlocks](CoordinationError::Deadlock) that involve this session are not
    /// detected, because many tasks share it. A task that holds several locks at once should [open
    /// its own session](Self::open_session).
    ///
    /// # Errors
    ///
    /// The same as for [`Session::lock`].
    pub fn lock(&self, name: &str) -> Result<Lock, CoordinationError> {
        self.session().lock(name)
    }

    /// Returns the named semaphore with `permits` permits, for the node's own session.
    ///
    /// # Errors
    ///
    /// The same as for [`Session::semaphore`].
    pub fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore, CoordinationError> {
        self.session().semaphore(name, permits)
    }

    /// Returns the named barrier for `parties` parties, for the node's own session.
    ///
    /// # Errors
    ///
    /// The same as for [`Session::barrier`].
    pub fn barrier(&self, name: &str, parties: u32) -> Result<Barrier, CoordinationError> {
        self.session().barrier(name, parties)
    }

    /// Returns the node's cluster, if any, for status queries and operator actions.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// Returns the handle to the cluster leader, which identifies the leader and runs leader-only
    /// work.
    #[must_use]
    pub fn leader(&self) -> &Leader {
        self.services.get::<LeaderService>().leader()
    }

    /// Returns a reference to a [singleton actor](NodeBuilder::singleton_actor).
    #[must_use]
    pub fn singleton_actor<A: SingletonActor>(&self) -> SingletonRef<A> {
        SingletonRef::new(self.shared.clone())
    }

    /// Starts building a transaction, which executes commands on several entities atomically. See
    /// [`Transaction`].
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self.shared.clone())
    }

    /// Resets a [schedule](NodeBuilder::scheduled) to count from now, by the clock of the node that
    /// runs it. Returns false if the schedule was not blocked.
    ///
    /// Use this if a clock was ahead for so long that the schedule cannot
    /// [resume by itself](crate::Schedule#clock-and-schedule-changes). Correct the clocks first.
    /// Occurrences that ran ahead of their time may run again.
    ///
    /// # Errors
    ///
    /// Fails like a command to an entity.
    pub async fn reset_schedule(&self, name: &str) -> Result<bool, AskError> {
        self.tenant(Tenant::DEFAULT).entity::<Schedules>(name)?.ask(ResetSchedule {}).await
    }

    /// Returns the counts of command outcomes so far.
    #[must_use]
    pub fn command_stats(&self) -> CommandStats {
        self.shared.observed.counters.counts()
    }

    /// Returns the current values of the node's metrics, ordered by name. In a cluster, all of them
    /// have the label `node`.
    ///
    /// The node also publishes them about once a second, and at the end of a shutdown, to the
    /// [`metrics`](https://docs.rs/metrics) recorder that is active on its threads.
    #[must_use]
    pub fn metrics(&self) -> Vec<Series> {
        self.metrics.series()
    }

    /// Returns the node's throughput, latency and errors.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.metrics.traffic()
    }

    /// Returns a sample of the commands that this node has recently completed or rejected.
    #[must_use]
    pub fn recent_commands(&self) -> RecentCommands {
        self.shared.observed.recent.report()
    }

    /// Returns the number of entities of a kind that are in memory.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::NotRegistered`] if the kind is not registered on this node.
    pub fn active_entity_count<E: EventSourced>(&self) -> Result<usize, AskError> {
        Ok(find_kind::<E>(&self.kinds)?.active())
    }

    /// Shuts the node down gracefully. Returns once the shutdown is complete, even if another call
    /// performed it.
    ///
    /// 1. The node starts no further attempts of [activities](crate::activity). The running ones
    ///    get their [grace period](crate::activity::ActivitySettings::shutdown_grace) to finish,
    ///    but at most half of the builder's `shutdown_timeout`.
    /// 2. [Singletons](NodeBuilder::singleton) and schedules get half of the remaining time to
    ///    finish, while everything else keeps running. In a cluster, each of this node's
    ///    leaderships is transferred once its shard's singletons have finished, so that the shard
    ///    stays available. All transfers must complete within a further `cluster.hand_over_ms`.
    /// 3. The node's sessions end. Tasks that wait for a lock get an error. Holders are notified
    ///    through [`Guard::lost`](crate::coordination::Guard::lost) and have one second to release; anything held
    ///    longer is freed when its lease expires.
    /// 4. The node stops accepting commands, replies to all accepted ones, saves the snapshots that
    ///    are due, stops the entities, and closes the journal and the snapshot store. Commands that
    ///    do not finish within the rest of `shutdown_timeout` are rejected.
    ///
    /// A node with backups whose cluster cannot go on without it, such as a standalone one, archives
    /// all of its writes before it closes the journal. If it cannot do so within the rest of
    /// `shutdown_timeout`, it logs an error, which [`try_shutdown`](Self::try_shutdown) returns.
    ///
    /// If the future is dropped, the node stays partly shut down until this method is called again,
    /// so await it in its own task or at the end of `main`. Singletons, schedules and leader
    /// handlers must not await it, because it waits for them.
    pub async fn shutdown(&self) {
        let _ = self.shutdown_boxed().await;
    }

    /// Like [`shutdown`](Self::shutdown), and returns whether the backups have all of the node's
    /// writes. Use it to set the exit status of a node whose disk does not outlast it.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::NotArchived`] if they may not. The node has shut down all the same.
    pub async fn try_shutdown(&self) -> Result<(), NodeError> {
        self.shutdown_boxed().await
    }

    #[inline(never)]
    fn shutdown_boxed(&self) -> Boxed<'_, Result<(), NodeError>> {
        Boxed::new(self.shutdown_inner())
    }

    async fn shutdown_inner(&self) -> Result<(), NodeError> {
        self.lifecycle.begin_stop();
        let (began, half) = (Instant::now(), self.shutdown_timeout / 2);
        if self.shared.status.check_open().is_ok() {
            for service in &self.services.0 {
                service.drain(half.saturating_sub(began.elapsed())).await;
            }
        }
        let remaining = self.shutdown_timeout - began.elapsed().min(half);
        for service in &self.services.0 {
            service.begin_shutdown(&self.shared).await;
        }
        let started = Instant::now();
        let finish = remaining / 2;
        let endings = self.end_singletons(finish);
        let is_open = self.shared.status.check_open().is_ok();
        if let (Some(cluster), true) = (&self.cluster, is_open) {
            cluster.step_down_as_configured().await;
        }
        // Wait for the singletons whose shards were not transferred to another node.
        for ending in &endings {
            if !ending.finished().await {
                tracing::warn!("singletons did not finish within the shutdown timeout");
            }
        }
        let left = remaining.saturating_sub(started.elapsed().min(finish));
        if is_open {
            for service in &self.services.0 {
                service.stop().await;
            }
        }
        let router = self.shared.router.as_ref().filter(|_| is_open);
        if let Some(router) = router {
            router.flush().await;
        }
        if self.shared.status.close() {
            tracing::info!("the node is shutting down");
        }
        // No singleton can start once the node is closed.
        drop(endings);
        self.close_all(false);
        if !self.shared.status.quiet(left).await {
            tracing::warn!(
                "commands did not finish within the shutdown timeout; rejecting the rest"
            );
            self.close_all(true);
        }
        // This stops the remaining entities, which reply to their callers as they stop.
        let _ = self.root.stop_and_wait(None, None).await;
        self.forget_all();
        let finish = || self.finish_services(self.shutdown_timeout.saturating_sub(began.elapsed()));
        let finished = self.lifecycle.finished.get_or_init(finish).await.clone();
        self.shared.release_shards();
        if let Some(router) = router {
            router.leave().await;
        }
        self.shared.journal.shutdown().await;
        self.shared.snapshots.shutdown().await;
        self.metrics.publish();
        if let (Some(cluster), true) = (&self.cluster, self.owns_cluster) {
            cluster.shutdown().await;
        }
        tracing::info!(stats = ?self.command_stats(), "the node is shut down");
        self.lifecycle.finish_stop();
        finished
    }

    async fn finish_services(&self, limit: Duration) -> Result<(), NodeError> {
        if self.shared.status.was_killed() {
            return Ok(());
        }
        for service in &self.services.0 {
            let finished = service.finish(&self.shared, limit).await;
            finished.inspect_err(|error| tracing::error!(%error, "the shutdown is incomplete"))?;
        }
        Ok(())
    }

    /// Asks all singletons to finish within a time limit. None starts until the returned guards are
    /// dropped.
    fn end_singletons(&self, within: Duration) -> Vec<Ending> {
        let shards = (0..self.shared.journal.shards()).map(ShardId);
        let shards = shards.filter_map(|shard| self.shared.shard(shard));
        shards.map(|shard| shard.runs.end(within)).collect()
    }

    /// Stops the node immediately without finishing anything, as if the process had died. Intended
    /// for tests.
    ///
    /// Waiting callers get [`AskError::Lost`](crate::AskError::Lost) or
    /// [`AskError::ShuttingDown`](crate::AskError::ShuttingDown). Side effects are cancelled at
    /// their next `await`, while tasks that the application spawned keep running. The journal and
    /// the snapshot store stay open.
    pub async fn kill(&self) {
        self.shared.status.kill();
        let _ = self.root.kill_and_wait(None).await;
        self.close_all(true);
        self.forget_all();
        self.lifecycle.finish_stop();
    }

    fn forget_all(&self) {
        self.all.iter().for_each(|kind| kind.forget_all());
    }

    fn close_all(&self, reject: bool) {
        self.all.iter().for_each(|kind| kind.close_all(reject));
    }
}
