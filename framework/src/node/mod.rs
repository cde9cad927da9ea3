//! A node: the journal, the snapshot store and the entities of one process.
//!
//! | module | what it holds |
//! |---|---|
//! | here | [`Node`], as it runs |
//! | `assemble` | opening what it stands on, and starting its actors |
//! | `builder` | [`NodeBuilder`]: what can be said before that; `builder/tasks`: of singletons and the like; `builder/join`: of the cluster |

mod assemble;
mod builder;
pub(crate) mod client;

pub use builder::NodeBuilder;

use std::{sync::Arc, time::Duration};

use duractor_journal::ShardId;
use tokio::time::Instant;

use crate::{
    cluster::Cluster,
    entity::{context::Kinds, error::AskError, event_sourced::EventSourced},
    runtime::{
        command_counters::LedgerCounts,
        dispatch,
        entity_ref::{EntityRef, find_kind},
        error::NodeError,
        metrics::publish,
        node_context::Shared,
        ownership_watcher::AllKinds,
        supervisor::{Root, RootMessage, actor_error},
    },
    services::{
        coordination::{
            Barrier, CoordinationError, Lock, Semaphore, Session, SessionOptions, Sessions,
        },
        leader::Leader,
        query::keys::{PATIENCE, Search},
        schedule::{CountAnew, Schedules},
        singleton::{Plan, keep_all},
        transaction::Transaction,
    },
    sharding::singleton_tracker::Ending,
    support::task::deadline,
};

/// A running node. Cheap to clone; all clones are the same node.
///
/// Call [`shutdown`](Node::shutdown) before the process ends: it finishes what was accepted. A
/// process that dies without it loses nothing that was acknowledged. Dropping a node does not stop
/// it.
#[derive(Clone)]
pub struct Node {
    shared: Arc<Shared>,
    kinds: Arc<Kinds>,
    all: AllKinds,
    root: Root,
    cluster: Option<Cluster>,
    /// The cluster was started with the node.
    brought: bool,
    shutdown_timeout: Duration,
    sessions: Arc<Sessions>,
    session: SessionOptions,
    leader: Leader,
}

impl Node {
    /// The entity of a kind with this key. It need not exist: one without events is in the default
    /// state.
    ///
    /// # Errors
    /// [`AskError::NotRegistered`], [`AskError::InvalidId`].
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        EntityRef::find(&self.kinds, key)
    }

    /// The keys of the next entities of a kind after this key, which need not exist, or of the first ones:
    /// at most `max`, and fewer only where there are no more. Their order means nothing and stays, so whoever
    /// asks page by page, each time after the last key of the page before, gets them all, each once.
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
    ///
    /// An entity exists from the first thing on that was stored of it, be it an event, a delivery or a
    /// reminder, and for ever: also where its events were deleted. One that only answered does not. One that
    /// comes into being while the pages are read may be missing.
    ///
    /// Any node may be asked. The entities of all kinds are gone through for it, so that a kind with few
    /// among millions takes as long as all of them.
    ///
    /// # Errors
    /// [`AskError::InvalidId`] where `after` cannot be a key; otherwise those of a command, as where a shard
    /// does not answer within 5 seconds. The same page may always be asked for again.
    pub async fn keys<E: EventSourced>(
        &self,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<String>, AskError> {
        let mut search = Search::begin(E::KIND, after, max, self.shared.journal.shards())?;
        while let Some((agenda, question)) = search.question()? {
            let tries = (true, deadline(PATIENCE));
            search.answered(dispatch::ask(&self.shared, &agenda, &question, tries).await?);
        }
        Ok(search.keys)
    }

    /// The node's own session, which [`lock`](Self::lock) and the like use. Its lease and its label are
    /// those of [`NodeBuilder::session`].
    #[must_use]
    pub fn session(&self) -> &Session {
        self.sessions.own(&self.shared, &self.kinds, &self.session)
    }

    /// Opens another session: with a lease of its own, and which ends by itself.
    #[must_use]
    pub fn open_session(&self, options: SessionOptions) -> Session {
        self.sessions.open(&self.shared, &self.kinds, options)
    }

    /// The lock of this name, for the node's own session. [Deadlocks](CoordinationError::Deadlock) are not
    /// found in which this one takes part, as many tasks use it: whoever takes several locks at once had
    /// better [open a session](Self::open_session) for that.
    ///
    /// # Errors
    /// As [`Session::lock`].
    pub fn lock(&self, name: &str) -> Result<Lock, CoordinationError> {
        self.session().lock(name)
    }

    /// The semaphore of this name with so many permits, for the node's own session.
    ///
    /// # Errors
    /// As [`Session::semaphore`].
    pub fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore, CoordinationError> {
        self.session().semaphore(name, permits)
    }

    /// The barrier of this name for so many parties, for the node's own session.
    ///
    /// # Errors
    /// As [`Session::barrier`].
    pub fn barrier(&self, name: &str, parties: u32) -> Result<Barrier, CoordinationError> {
        self.session().barrier(name, parties)
    }

    /// The cluster that the node is in: for its status, and for what operators do.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// The cluster's leader: who it is, and what only it does.
    #[must_use]
    pub fn leader(&self) -> &Leader {
        &self.leader
    }

    /// Commands on several entities, of which all are carried out or none: see [`Transaction`].
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self.shared.clone())
    }

    /// Has a [schedule](NodeBuilder::scheduled) count from now on, by the clock of the node that runs it. For
    /// use where an occurrence was run while a clock was far ahead: no other is run before that time, as none
    /// is run twice. Set the clocks right first: what was run ahead of its time comes again. False where the
    /// schedule is not held up.
    ///
    /// # Errors
    /// Those of a command to an entity.
    pub async fn schedule_anew(&self, name: &str) -> Result<bool, AskError> {
        self.entity::<Schedules>(name)?.ask(CountAnew {}).await
    }

    /// What became of the commands so far. The same is told about once a second, and at the end of a
    /// shutdown, to the recorder of the [`metrics`](https://docs.rs/metrics) crate that is in force on the
    /// node's threads: counters `duractor_commands_accepted_total`, `_replied_total`, `_rejected_total` and
    /// `_dead_lettered_total`, gauges `duractor_commands_open`, `duractor_disk_full` (1 where the log gets no
    /// more room), by `kind` `duractor_entities_active`, by `shard` `duractor_shard_commands_per_second`, and
    /// `duractor_hottest_entity_commands_per_second`; all with the label `node` in a cluster.
    #[must_use]
    pub fn ledger(&self) -> LedgerCounts {
        self.shared.ledger.counts()
    }

    /// How many entities of a kind are in memory.
    ///
    /// # Errors
    /// [`AskError::NotRegistered`].
    pub fn active<E: EventSourced>(&self) -> Result<usize, AskError> {
        Ok(find_kind::<E>(&self.kinds)?.active())
    }

    /// First has [singletons](NodeBuilder::singleton) and schedules finish, while everything else goes on:
    /// they have half of the builder's `shutdown_timeout`. In a cluster, hands this node's leaderships to
    /// others, each once its shard's singletons have finished, so that its shards are served on at once; all
    /// of them within `cluster.hand_over_ms` after that.
    ///
    /// Then its sessions end: who waits for a lock gives up, and who holds one hears it from
    /// [`Guard::lost`](crate::Guard::lost) and has a second to give it back. What is held for longer is free
    /// when its lease has run out.
    ///
    /// Then takes no more commands, answers every accepted one, saves the snapshots that are due, stops the
    /// entities and closes journal and snapshot store. Commands that are not done within what is left of
    /// the `shutdown_timeout` are refused. Returns when all that is done, also where another call did it.
    ///
    /// Wait for it in a task of its own, or at the end of `main`: where its future is dropped, the node stays half shut
    /// down until it is called again. Singletons, schedules and the leader's handlers must not wait for it, as it waits
    /// for them.
    pub async fn shutdown(&self) {
        let began = Instant::now();
        let finish = self.shutdown_timeout / 2;
        let endings = self.end_singletons(finish);
        let is_open = self.shared.check_open().is_ok();
        if let (Some(cluster), true) = (&self.cluster, is_open) {
            cluster.step_down_as_configured().await;
        }
        // Those that nobody could take over, or that are to stay.
        for ending in &endings {
            if !ending.finished().await {
                tracing::warn!("singletons did not finish in time");
            }
        }
        let left = self.shutdown_timeout.saturating_sub(began.elapsed().min(finish));
        if is_open {
            self.sessions.settle().await;
        }
        if self.shared.close() {
            tracing::info!("the node is shutting down");
        }
        // None begins any more.
        drop(endings);
        self.close_all(false);
        if !self.shared.quiet(left).await {
            tracing::warn!("the node was not quiet in time: what is left is refused");
            self.close_all(true);
        }
        // Ends the entities that are left; they answer their callers on the way.
        let _ = self.root.stop_and_wait(None, None).await;
        self.forget_all();
        self.shared.let_go();
        self.shared.journal.shutdown().await;
        self.shared.snapshots.shutdown().await;
        publish(&self.shared, self.all.iter().map(AsRef::as_ref));
        if let (Some(cluster), true) = (&self.cluster, self.brought) {
            cluster.shutdown().await;
        }
        tracing::info!(ledger = ?self.ledger(), "the node is shut down");
    }

    /// Tells all singletons to finish within a time. None begins until what is returned is dropped.
    fn end_singletons(&self, within: Duration) -> Vec<Ending> {
        let shards = (0..self.shared.journal.shards()).map(ShardId);
        let shards = shards.filter_map(|shard| self.shared.shard(shard));
        shards.map(|shard| shard.runs.end(within)).collect()
    }

    fn run_singletons(self, plans: Vec<Plan>) -> Result<Self, NodeError> {
        for plan in plans {
            for task in keep_all(&self.shared, &plan)? {
                self.root.cast(RootMessage::Keep(task)).map_err(actor_error)?;
            }
        }
        Ok(self)
    }

    /// Ends the node at once and finishes nothing, as if the process died: for tests. Callers that
    /// wait hear [`AskError::Lost`](crate::AskError::Lost) or
    /// [`AskError::ShuttingDown`](crate::AskError::ShuttingDown). Side effects end at their next `await`;
    /// tasks that the application spawned itself go on. The journal and the snapshot store stay open.
    pub async fn kill(&self) {
        self.shared.kill();
        let _ = self.root.kill_and_wait(None).await;
        self.close_all(true);
        self.forget_all();
    }

    fn forget_all(&self) {
        self.all.iter().for_each(|kind| kind.forget_all());
    }

    fn close_all(&self, refuse: bool) {
        for kind in self.all.iter() {
            kind.close_all(refuse);
        }
    }
}
