//! The context shared by all entities of a node: its journal, snapshot store, limits and status.

mod admission;

use std::{
    any::Any,
    future::poll_fn,
    panic::AssertUnwindSafe,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    task::Poll,
    time::Duration,
};

use duractor_journal::{
    EntityId, Env, Journal, JournalError, Limits, Member, ShardId, SharedShardMap, Tenant, Term,
    Timestamp,
    encryption::Keyring,
    erasure::{register_of, tenant_digest},
    shard_map::PerShard,
};
use duractor_snapshot::SnapshotStore;
use futures_util::future::BoxFuture;
use ractor::{ActorCell, ActorId, ActorRef};
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore, SetOnce, mpsc, oneshot},
    time::Instant,
};

pub(crate) use self::admission::Admission;
use crate::{
    cluster::{
        HandoffHooks,
        controller::mirror::{Mirror, SystemStreams},
        model::{event::LEVEL, lineage::Lineage, load::Load},
    },
    codec::catalog::Catalog,
    entity::{
        backlog::Backlogs,
        context::Kinds,
        envelope::RemoteReply,
        erased_effect::{Completion, Options},
        error::{AskError, has_stopped},
        pending_work::PendingWork,
        rejection::Rejection,
        system_state::is_reserved,
        trace::Tracer,
        txn::RawStep,
    },
    runtime::{
        clock_watch::ClockWatch,
        command_counters::CommandCounters,
        erased_tenants::ErasedTenants,
        failing_work::{FailingWork, ShardFailures},
        feeds::Feeds,
        lineage_watch::LineageWatch,
        memory_budget::{MemoryBudget, Resize},
        observed::Observed,
        quarantine_log::QuarantineLog,
        recent_commands::Sampler,
        tenant_limiter::TenantLimiter,
        watchdog::Watchdog,
        write_gate::WriteGate,
    },
    sharding::{
        ownership::{OwnershipEpoch, ShardOwnership},
        router::{Host, InboundCommand, Router},
        singleton_tracker::SingletonTracker,
        snapshot_replication::SnapshotReplicator,
    },
    support::{
        handover::Handover,
        load_shedder::LoadShedder,
        task::{AbortOnDrop, spawn, until},
    },
};

/// How long commands wait for this node to claim a shard that it leads.
pub(crate) const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle of the running node, whose type this layer cannot name.
pub(crate) type NodeSlot = Arc<AssertUnwindSafe<SetOnce<Weak<dyn Any + Send + Sync>>>>;

/// Returns the error for a command that timed out waiting for the claim.
pub(crate) fn not_claimed(shard: ShardId) -> AskError {
    let reason =
        format!("this node leads the shard but could not claim it within {CLAIM_TIMEOUT:?}");
    AskError::Unavailable { shard, reason }
}

/// Asks the entities' supervisor to spawn an actor.
pub(crate) struct Spawn(pub(crate) Arc<dyn Supervised>);

// Local only: never sent to another node.
impl ractor::Message for Spawn {}

/// A type-erased actor for entities, which the supervisor spawns and notifies when it stops.
pub(crate) trait Supervised: Send + Sync {
    /// Spawns the actor, linked to the supervisor. Does not wait for its entity's recovery.
    fn spawn(self: Arc<Self>, supervisor: ActorCell) -> BoxFuture<'static, Option<ActorId>>;

    /// Reports that the actor stopped. `failure` is the cause, if the stop was unexpected.
    fn ended(&self, failure: &str);
}

/// A type-erased registry of one entity kind.
pub(crate) trait DynRegistry: Send + Sync {
    /// Returns the kind's name.
    fn name(&self) -> &'static str;

    /// Returns the number of entities in memory.
    fn active(&self) -> usize;

    /// Returns an estimate of their memory, without what their states refer to.
    fn bytes(&self) -> usize;

    /// Accepts an encoded command, such as one from a caller on another node.
    fn inbound(self: Arc<Self>, inbound: InboundCommand);

    /// Returns the shard's `n` most-used entities with their recent use counts, hottest first.
    fn hottest(&self, shard: ShardId, now: u64, n: usize) -> Vec<(u64, EntityId)>;

    /// Preloads an entity's state, so that it starts quickly when the shard moves to this node.
    fn preload(self: Arc<Self>, id: EntityId) -> BoxFuture<'static, ()>;

    /// Loads an entity so that it checks for pending work.
    fn wake(self: Arc<Self>, id: &EntityId, tell: Completion);

    /// Returns the pending work of an entity that this node runs.
    fn follow_ups(
        self: Arc<Self>,
        id: EntityId,
    ) -> BoxFuture<'static, Result<PendingWork, AskError>>;

    /// Clears an entity's quarantine. Returns `false` if it was not quarantined.
    fn release(&self, id: &EntityId) -> bool;
    /// Removes the erased entities from memory. Returns whether an actor still has one's state.
    fn evict_erased(&self, is_erased: &dyn Fn(&EntityId) -> bool) -> bool;

    /// Passes a transaction step to an entity.
    fn step(self: Arc<Self>, entity: EntityId, step: RawStep, options: Options, reply: RemoteReply);

    /// Passivates entities that have been idle too long or exceed the limit. `now` is from
    /// [`NodeContext::millis`].
    fn sweep(&self, now: u64);

    /// Changes the number of entities that the memory budget allows.
    fn resize(&self, resize: Resize, now: u64);

    /// Makes every entity finish or reject its queued commands, and then passivate.
    fn close_all(&self, reject: bool);

    /// Drops the entities whose actors were stopped before they could passivate. A registry and its
    /// mailboxes form a reference cycle that would keep the whole node alive.
    fn forget_all(&self);

    /// Makes a shard's busy entities check whether they may continue. Their queued commands are
    /// rejected with `reject` if it is given, and are otherwise left for the next incarnations.
    fn stop_working(&self, shard: ShardId, reject: Option<&AskError>);

    /// Evicts a shard's entities a few at a time, without rejecting commands. Evicting an entity
    /// that remembers many requests takes some tenths of a millisecond, so evicting all at once
    /// would stall the node's other work.
    fn evict_gradually(&self, shard: ShardId) -> BoxFuture<'static, ()>;
}

/// A callback that receives the result of adding an entity to the wakeup index.
pub(crate) type IndexCallback = Box<dyn FnOnce(Result<(), AskError>) + Send>;

/// The scheduler of wakeups for entities with background work, in the shards that this node owns.
pub(crate) trait WakeupScheduler: Send + Sync {
    /// Records in the journal that the shard's owner must wake the entity no later than `due` or,
    /// with `remember`, start it immediately.
    fn enter(
        &self,
        entity: &EntityId,
        shard: ShardId,
        due: Option<Timestamp>,
        remember: bool,
        done: IndexCallback,
    );

    /// Notes that the entity is in the index with this time or an earlier one.
    fn note(&self, entity: &EntityId, shard: ShardId, due: Timestamp);

    /// Sets the time of the next work of an entity that is in the index.
    fn plan(&self, entity: &EntityId, shard: ShardId, due: Timestamp);

    /// Schedules a wakeup no later than `after` from now, regardless of the due time.
    fn recheck(&self, entity: &EntityId, shard: ShardId, after: Duration);

    /// Postpones the next check until `after` from now, unless the check or the entity is due first.
    fn postpone(&self, entity: &EntityId, shard: ShardId, after: Duration);

    /// Records that the entity needs no wakeup before `due`, or none at all.
    fn leave(&self, entity: &EntityId, shard: ShardId, due: Option<Timestamp>, forget: bool);
}

/// This node's ownership state for a shard.
pub(crate) struct Shard {
    pub(crate) hold: ShardOwnership,
    pub(crate) runs: Arc<SingletonTracker>,
    pub(crate) failures: ShardFailures,
    pub(crate) erased_tenants: ErasedTenants,
}

impl Shard {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self {
            hold: ShardOwnership::new(shard),
            runs: Arc::default(),
            failures: ShardFailures::default(),
            erased_tenants: ErasedTenants::default(),
        }
    }
}

/// The registries of all kinds.
pub(crate) type AllKinds = Arc<Vec<Arc<dyn DynRegistry>>>;

/// The states of a node's services, one of each type.
pub(crate) type States = Vec<Box<dyn Any + Send + Sync>>;

/// A message to the node's ownership watcher.
pub(crate) enum OwnershipMessage {
    /// The owner found that its epoch is stale. The shard must be claimed again under this term.
    Fenced { shard: ShardId, term: Term, epoch: Term },
    /// The shard is about to move to another node, so its local work must stop. `done` is notified
    /// when it has.
    Handoff { number: u64, shard: ShardId, to: Member, done: oneshot::Sender<()> },
    /// The handoff has ended, successfully or not.
    HandoffEnded { number: u64, shard: ShardId },
    /// The journal may no longer be waiting for the shard's lapsed lease.
    GraceEnded { shard: ShardId },
}

/// A guard for an activity that runs because this node owns a shard.
pub(crate) struct OwnershipGuard {
    shared: Arc<NodeContext>,
    shard: ShardId,
}

impl OwnershipGuard {
    /// Registers an activity until the guard is dropped.
    pub(crate) fn enter(shared: &Arc<NodeContext>, shard: ShardId) -> Self {
        if let Some(Shard { hold, .. }) = shared.shard(shard) {
            hold.enter();
        }
        Self { shared: shared.clone(), shard }
    }
}

impl Drop for OwnershipGuard {
    fn drop(&mut self) {
        if let Some(Shard { hold, .. }) = self.shared.shard(self.shard) {
            hold.leave();
        }
    }
}

/// The node's lifecycle status. Flags are set once and never cleared.
#[derive(Debug, Default)]
struct Status {
    /// The node is shutting down.
    closing: OnceLock<()>,
    /// The node was stopped as if its process had died.
    killed: OnceLock<()>,
    /// The journal stopped permanently, with this cause.
    failed: OnceLock<Arc<str>>,
}

/// The components and status shared across one node.
pub(crate) struct NodeContext {
    pub(crate) env: Env,
    /// The node's runtime, for work that must outlive the caller's runtime.
    pub(crate) runtime: Handle,
    pub(crate) journal: Arc<dyn Journal>,
    /// The journal's shard map.
    pub(crate) map: SharedShardMap,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    /// The replicator for snapshots, if there are other nodes.
    pub(crate) replicator: Option<Arc<SnapshotReplicator>>,
    /// The router to entities on other nodes, if there are any.
    pub(crate) router: Option<Arc<Router>>,
    pub(crate) limits: Limits,
    /// Limits the number of concurrent recoveries.
    pub(crate) permits: Arc<Semaphore>,
    /// The maximum number of pending commands on the node.
    pub(crate) max_open: u64,
    pub(crate) shedder: LoadShedder,
    pub(crate) memory: MemoryBudget,
    pub(crate) counters: CommandCounters,
    pub(crate) recent: Sampler,
    /// The number of pending commands that are accepted work, and do not count against `max_open`.
    pub(crate) accepted_work: AtomicU64,
    pub(crate) backlogs: Arc<Backlogs>,
    /// The number of completed deliveries to other nodes.
    pub(crate) remote_deliveries: AtomicU64,
    pub(crate) watchdog: Arc<Watchdog>,
    pub(crate) observed: Observed,
    /// Every write to an application's entity must be reported here.
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) write_gate: WriteGate,
    /// Runs what follows a commit on [`runtime`](Self::runtime).
    pub(crate) commits: Arc<Handover<Box<dyn FnOnce() + Send>>>,
    /// The lineage of the writer epochs. See also [`current_lineage`](Self::current_lineage).
    pub(crate) lineage: LineageWatch,
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) admission: Arc<dyn Admission>,
    states: States,
    /// The load on each shard.
    pub(crate) load: Arc<Load>,
    /// The origin for millisecond timestamps, which keeps them small.
    pub(crate) start: Instant,
    pub(crate) clock_watch: ClockWatch,
    /// Until when a test has paused the periodic checks, by [`millis`](Self::millis).
    pub(crate) polling_paused_until: AtomicU64,
    pub(crate) shards: OnceLock<PerShard<Shard>>,
    pub(crate) supervisor: OnceLock<ActorRef<Spawn>>,
    /// The channel to the ownership watcher.
    pub(crate) watcher: OnceLock<mpsc::UnboundedSender<OwnershipMessage>>,
    pub(crate) kinds: OnceLock<Weak<Kinds>>,
    pub(crate) all_kinds: OnceLock<Weak<Vec<Arc<dyn DynRegistry>>>>,
    /// The shapes that were recorded when the node started, including its own.
    pub(crate) shapes: OnceLock<Catalog>,
    /// The receiver of encoded commands.
    pub(crate) host: OnceLock<Arc<dyn Host>>,
    /// The wakeup scheduler.
    pub(crate) wakeups: OnceLock<Arc<dyn WakeupScheduler>>,
    /// The hooks that the cluster calls, kept alive for as long as the node runs.
    pub(crate) handoff_hooks: OnceLock<Arc<dyn HandoffHooks>>,
    /// The running node, once it has started.
    pub(crate) node: NodeSlot,
    /// Whether members run different releases, so that one may decode what another cannot.
    pub(crate) mixed_versions: AtomicBool,
    /// The highest level that every member supports.
    pub(crate) level: AtomicU16,
    pub(crate) tracer: Option<Arc<dyn Tracer>>,
    /// Set if the node's data is encrypted.
    pub(crate) keyring: Option<Keyring>,
    pub(crate) quarantine_log: QuarantineLog,
    pub(crate) tenant_limiter: TenantLimiter,
    status: Status,
    /// The number of entities in memory plus the tasks that work for them.
    busy: AtomicUsize,
    /// Notified when `busy` drops to 0.
    quiet: Notify,
    /// Notified when the node stops accepting commands.
    closed: Notify,
    /// Notified once, when the node fails or is down.
    pub(crate) failing: Notify,
}

impl NodeContext {
    pub(crate) fn new(
        (env, tracer): (Env, Option<Arc<dyn Tracer>>),
        (journal, mirror): (Arc<dyn Journal>, Arc<Mirror>),
        snapshots: Arc<dyn SnapshotStore>,
        keyring: Option<Keyring>,
        (replicator, router): (Option<Arc<SnapshotReplicator>>, Option<Arc<Router>>),
        (states, admission): (States, Arc<dyn Admission>),
        (recoveries, max_open): (usize, u64),
    ) -> Arc<Self> {
        let limits = journal.limits();
        let map = journal.shard_map();
        let load = Arc::new(Load::new(map.clone()));
        let clock_watch = ClockWatch::new(&*env.clock);
        Arc::new(Self {
            load,
            map,
            env,
            runtime: Handle::current(),
            journal,
            snapshots,
            replicator,
            router,
            limits,
            permits: Arc::new(Semaphore::new(recoveries.clamp(1, Semaphore::MAX_PERMITS))),
            max_open,
            shedder: LoadShedder::default(),
            memory: MemoryBudget::default(),
            counters: CommandCounters::default(),
            recent: Sampler::new(),
            accepted_work: AtomicU64::new(0),
            backlogs: Arc::default(),
            remote_deliveries: AtomicU64::new(0),
            watchdog: Watchdog::new(),
            observed: Observed::default(),
            feeds: Arc::default(),
            write_gate: WriteGate::default(),
            commits: Handover::new(Handle::current(), |job: Box<dyn FnOnce() + Send>| job()),
            lineage: LineageWatch::default(),
            mirror,
            admission,
            states,
            start: Instant::now(),
            clock_watch,
            polling_paused_until: AtomicU64::new(0),
            shards: OnceLock::new(),
            supervisor: OnceLock::new(),
            watcher: OnceLock::new(),
            kinds: OnceLock::new(),
            all_kinds: OnceLock::new(),
            shapes: OnceLock::new(),
            host: OnceLock::new(),
            wakeups: OnceLock::new(),
            handoff_hooks: OnceLock::new(),
            node: NodeSlot::default(),
            mixed_versions: AtomicBool::new(false),
            level: AtomicU16::new(LEVEL),
            tracer,
            keyring,
            quarantine_log: QuarantineLog::default(),
            tenant_limiter: TenantLimiter::default(),
            status: Status::default(),
            busy: AtomicUsize::new(0),
            quiet: Notify::new(),
            closed: Notify::new(),
            failing: Notify::new(),
        })
    }

    /// Returns the reader of the streams of shard 0 that every member has.
    pub(crate) fn system_streams(&self) -> SystemStreams<'_> {
        SystemStreams { journal: &*self.journal, mirror: &self.mirror }
    }

    /// Returns the state that a service has declared. This is a short search without a lock.
    pub(crate) fn state<T: Any>(&self) -> &T {
        self.states.iter().find_map(|it| it.downcast_ref()).expect("a service declares this state")
    }

    /// Returns the registries of all kinds, or `None` before the node starts and once it is gone.
    pub(crate) fn all_kinds(&self) -> Option<AllKinds> {
        self.all_kinds.get()?.upgrade()
    }

    /// Returns a shard, or `None` before the node has started.
    pub(crate) fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.shards.get()?.get_or_grow(shard, || self.map.count(), Shard::new)
    }

    /// Returns the oldest `limit` rejected commands that this node retries, and the number of all.
    pub(crate) fn failing_work(&self, limit: usize) -> (Vec<FailingWork>, usize) {
        let (mut oldest, mut total) = (Vec::new(), 0);
        for shard in (0..self.map.count()).filter_map(|shard| self.shard(ShardId(shard))) {
            let (found, count) = shard.failures.rejected(limit);
            oldest.extend(found);
            total += count;
        }
        oldest.sort_by_key(|it| it.since);
        oldest.truncate(limit);
        (oldest, total)
    }

    /// Calls `start` for every shard, now and whenever a split creates one. Dropping the returned
    /// handles aborts the tasks that it has returned.
    pub(crate) fn for_each_shard(
        &self,
        start: impl Fn(ShardId) -> AbortOnDrop + Send + 'static,
    ) -> Vec<AbortOnDrop> {
        let mut tasks: Vec<_> = self.map.get().shards().map(&start).collect();
        tasks.push(self.for_shards_after(tasks.len() as u16, start));
        tasks
    }

    /// Like [`for_each_shard`](Self::for_each_shard), without the first `count` shards.
    pub(crate) fn for_shards_after(
        &self,
        count: u16,
        start: impl Fn(ShardId) -> AbortOnDrop + Send + 'static,
    ) -> AbortOnDrop {
        let map = self.map.clone();
        AbortOnDrop::new(&spawn(Box::pin(async move {
            let mut tasks = Vec::new();
            for shard in count..=u16::MAX {
                map.grown(shard).await;
                tasks.push(start(ShardId(shard)));
            }
        })))
    }

    /// Returns the lineage, which a change of the role changes while the node runs.
    pub(crate) fn current_lineage(&self) -> Lineage {
        self.admission.lineage(self.lineage.state().lineage).0
    }

    /// Returns the number that stands for a writer epoch in fencing tokens.
    pub(crate) fn token_epoch(&self, epoch: Term) -> Term {
        Term(epoch.0 + self.admission.lineage(self.lineage.state().lineage).1)
    }

    /// Returns the milliseconds since the node started.
    pub(crate) fn millis(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.start).as_millis() as u64
    }

    /// Applies the memory budget, if a measurement is due. No mailbox may be locked.
    pub(crate) fn check_memory(&self) {
        let now = self.millis(Instant::now());
        if let Some(resize) = self.memory.sample(now, &*self.env.offload) {
            self.all_kinds().unwrap_or_default().iter().for_each(|kind| kind.resize(resize, now));
        }
    }

    /// Returns for how much longer a test has paused the periodic checks.
    pub(crate) fn polling_pause(&self) -> Duration {
        let until = self.polling_paused_until.load(SeqCst);
        Duration::from_millis(until.saturating_sub(self.millis(Instant::now())))
    }

    /// Checks that the node accepts commands.
    pub(crate) fn check_open(&self) -> Result<(), AskError> {
        self.closed_error().map_or(Ok(()), Err)
    }

    pub(crate) fn has_level(&self, level: u16) -> bool {
        self.level.load(SeqCst) >= level
    }

    /// Returns whether a shard that this node owns has a tenant's tombstone.
    pub(crate) async fn has_tombstone(
        &self,
        shard: ShardId,
        digest: [u8; 32],
    ) -> Result<bool, JournalError> {
        let owned = self.shard(shard).ok_or(JournalError::Closed)?;
        let register = (|| register_of(shard, &self.map), owned.hold.epoch());
        owned.erased_tenants.contains(&*self.journal, register, digest).await
    }

    /// Returns whether an application's entity, whose shard this node owns, is in an erased tenant.
    pub(crate) async fn is_in_erased_tenant(&self, id: &EntityId) -> Result<bool, JournalError> {
        match id.tenant().filter(|_| !is_reserved(id.kind())) {
            Some(name) => Box::pin(self.has_tombstone(self.map.of(id), tenant_digest(name))).await,
            None => Ok(false),
        }
    }

    /// Checks that every member supports a cluster level.
    pub(crate) fn check_level(&self, level: u16) -> Result<(), AskError> {
        let supported = self.level.load(SeqCst);
        if supported >= level {
            return Ok(());
        }
        let reason = format!(
            "this operation needs cluster level {level}, but a member's release supports only \
             level {supported}; upgrade or remove that member"
        );
        Err(AskError::unavailable(ShardId(0), reason))
    }

    /// Admits a caller's commands for an entity, and counts them against its tenant's rate limit.
    pub(crate) fn admit_caller(&self, entity: &EntityId, commands: u32) -> Result<(), AskError> {
        if !self.tenant_limiter.may_limit(entity.tenant()) || is_reserved(entity.kind()) {
            return Ok(());
        }
        self.admit_tenant(&Tenant::of(entity), commands).inspect_err(|error| {
            let ended = (Instant::now(), Duration::ZERO);
            self.recent.record((entity, None), ended, Some(Rejection::of(error)));
        })
    }

    /// Counts a caller's commands against a tenant's rate limit.
    pub(crate) fn admit_tenant(&self, tenant: &Tenant, commands: u32) -> Result<(), AskError> {
        let name = tenant.as_str();
        if !self.tenant_limiter.may_limit((!tenant.is_default()).then_some(name)) {
            return Ok(());
        }
        self.tenant_limiter.admit(name, commands, Instant::now()).map_err(|retry_after| {
            let error = AskError::RateLimited { tenant: tenant.clone(), retry_after };
            self.counters.refuse(&error);
            error
        })
    }

    /// Checks that the node accepts commands for the shard's entities.
    pub(crate) fn check_accepts(&self, shard: ShardId) -> Result<(), AskError> {
        self.check_open()?;
        self.shard(shard).ok_or(AskError::ShuttingDown)?.hold.check()
    }

    /// Returns the reason why the node rejects commands, or `None` if it accepts them.
    pub(crate) fn closed_error(&self) -> Option<AskError> {
        if let Some(cause) = self.status.failed.get() {
            return Some(AskError::NodeFailed { cause: cause.clone() });
        }
        self.status.closing.get().map(|()| AskError::ShuttingDown)
    }

    /// Returns whether the node has been shut down or killed, or is about to be.
    pub(crate) fn is_closing(&self) -> bool {
        self.status.closing.get().is_some()
    }

    /// Stops accepting commands. Returns `false` if the node was already closed.
    pub(crate) fn close(&self) -> bool {
        let first = self.status.closing.set(()).is_ok();
        self.closed.notify_waiters();
        first
    }

    /// Stops the node as if its process had died, abandoning work in progress.
    pub(crate) fn kill(&self) {
        // The node may already have been killed.
        let _ = self.status.killed.set(());
        self.close();
    }

    pub(crate) fn was_killed(&self) -> bool {
        self.status.killed.get().is_some()
    }

    /// Waits until the node is killed.
    pub(crate) async fn killed(&self) {
        until(&self.closed, || self.status.killed.get().copied()).await;
    }

    /// Waits until the node stops accepting commands.
    pub(crate) async fn closing(&self) {
        until(&self.closed, || self.closed_error().map(drop)).await;
    }

    /// Handles a permanent journal failure.
    pub(crate) fn fail(&self, cause: &str) {
        self.stop("the journal stopped permanently", cause);
    }

    /// Stops accepting commands because of a permanent `problem`, and notifies the root actor.
    pub(crate) fn stop(&self, problem: &str, cause: &str) {
        if self.is_closing() {
            // A journal that closes during shutdown has not failed, but no shard can be owned
            // without it.
            return self.release_shards();
        }
        if self.status.failed.set(cause.into()).is_ok() {
            tracing::error!(cause, "{problem}; stopping the node");
            self.closed.notify_waiters();
            self.failing.notify_one();
        }
    }

    /// Releases all shards, which notifies everything that still runs as a shard's owner.
    pub(crate) fn release_shards(&self) {
        for shard in (0..self.journal.shards()).filter_map(|shard| self.shard(ShardId(shard))) {
            let _ = shard.hold.other(None);
        }
    }

    /// Returns whether the journal stopped permanently. If so, other nodes will soon own this
    /// node's shards, regardless of its local state.
    pub(crate) fn has_failed(&self) -> bool {
        self.status.failed.get().is_some()
    }

    /// Ends a shard's epoch if the machine has been suspended during it, and claims the shard
    /// again. Another node may have taken over, which the journal reports only at its next
    /// heartbeat.
    pub(crate) fn end_epoch_after_suspend(&self, hold: &ShardOwnership) {
        if let Some(epoch) = hold.epoch()
            && hold.was_suspended(self.env.clock.suspended())
            && let Ok(Some(term)) = hold.fenced(epoch)
        {
            let shard = hold.shard();
            tracing::warn!(shard = shard.0, "the machine was suspended; claiming the shard again");
            self.notify_watcher(OwnershipMessage::Fenced { shard, term, epoch });
        }
    }

    /// Waits until work under this epoch must stop, because another node may run it. Every poll
    /// checks for a suspend, so work that is polled after this future takes no step after one.
    pub(crate) async fn lost(&self, hold: &ShardOwnership, epoch: Term) {
        let check_suspend = poll_fn(|_| {
            self.end_epoch_after_suspend(hold);
            Poll::<()>::Pending
        });
        tokio::select! {
            biased;
            () = check_suspend => {}
            () = hold.until(|| (hold.exclusive_epoch() != Some(epoch)).then_some(())) => {}
            () = until(&self.closed, || self.has_failed().then_some(())) => {}
        }
    }

    /// Waits until reads on this node see everything committed to a shard that it owns.
    pub(crate) async fn confirm(&self, shard: ShardId) -> Result<(), AskError> {
        let hold = &self.shard(shard).ok_or(AskError::ShuttingDown)?.hold;
        let settled = tokio::time::timeout(CLAIM_TIMEOUT, hold.settled_epoch()).await;
        let OwnershipEpoch { epoch, permanent } = settled.map_err(|_| not_claimed(shard))??;
        if permanent {
            return Ok(());
        }
        self.journal.confirm(shard, epoch).await.map_err(|error| self.journal_error(error))
    }

    /// Reacts to a failure of the journal, and returns the error for the caller.
    pub(crate) fn journal_error(&self, error: JournalError) -> AskError {
        self.on_journal_error(&error);
        AskError::journal(error)
    }

    /// Reacts to a journal error that means a permanent stop or a newer owner.
    pub(crate) fn on_journal_error(&self, error: &JournalError) {
        if has_stopped(error) {
            return self.fail(&error.to_string());
        }
        let &JournalError::StaleEpoch { shard, stale, .. } = error else { return };
        let Some(Shard { hold, .. }) = self.shard(shard) else { return };
        match hold.fenced(stale) {
            // Only another node that uses the same journal can have caused this.
            Err(()) => self.fail(&error.to_string()),
            Ok(None) => {}
            Ok(Some(term)) => {
                tracing::warn!(
                    shard = shard.0,
                    stale = stale.0,
                    "shard epoch is stale; another owner has claimed \
                                                the shard"
                );
                self.notify_watcher(OwnershipMessage::Fenced { shard, term, epoch: stale });
            }
        }
    }

    pub(crate) fn notify_watcher(&self, message: OwnershipMessage) {
        if let Some(watcher) = self.watcher.get() {
            // This fails only if the node is down.
            let _ = watcher.send(message);
        }
    }

    /// Registers an entity or a task that shutdown must wait for.
    pub(crate) fn enter(&self) {
        self.busy.fetch_add(1, SeqCst);
    }

    /// Unregisters an entity or a task.
    pub(crate) fn leave(&self) {
        if self.busy.fetch_sub(1, SeqCst) == 1 {
            self.quiet.notify_waiters();
        }
    }

    /// Waits until no entity is in memory and no task works for one. Returns `false` if that takes
    /// longer than `limit`.
    pub(crate) async fn quiet(&self, limit: Duration) -> bool {
        let quiet = until(&self.quiet, || (self.busy.load(SeqCst) == 0).then_some(()));
        tokio::time::timeout(limit, quiet).await.is_ok()
    }
}
