//! Mailboxes, which queue an entity's commands across its incarnations.
//!
//! ```text
//!             push                 open               crash
//!   Vacant ─────────► Starting ─────────► Active ─────────► Restarting ──► Starting
//!                        │ poisoned         │ idle
//!                        ▼                  ▼
//!                    Quarantined           Gone (unregistered; a sender creates a new mailbox)
//! ```
//!
//! The actor's ractor channel carries only [`Wake`]. Commands stay in this mailbox's queue, so
//! an actor that stops or crashes loses none: whether it may stop is decided under the mailbox's
//! lock, and the next incarnation continues with the same queue. A mailbox has at most one wakeup
//! in flight. An active entity may also be [hibernated](hibernation).

mod ending;
mod failures;
mod hibernation;
mod suspension;
#[cfg(test)]
mod tests;
mod timers;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::{
        Arc, Weak,
        atomic::{
            AtomicBool, AtomicU16, AtomicU32, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use dashmap::DashMap;
use duractor_journal::{EntityId, JournalError, RequestId, Seq, ShardId};
use parking_lot::{Mutex, MutexGuard};
use ractor::ActorRef;
use tokio::{sync::Notify, time::Instant};

use self::{failures::FailedDelivery, hibernation::SpareActors};
pub(crate) use self::{
    hibernation::{Resident, Seat, Turn},
    suspension::Suspension,
    timers::SuspendedTimers,
};
use crate::{
    codec::catalog::Catalog,
    entity::{
        erased::BoxEntity,
        erased_effect::{BoxEnvelope, Sent, Source},
        error::AskError,
        rejection::Rejection,
        settings::EntitySettings,
        state_machine::{Rules, requests::Surroundings},
        system_state::{Origin, WorkItem, is_reserved},
        txn::Settled,
    },
    runtime::{
        idle_tracker::{IdleTracker, Usage, Used},
        node_context::NodeContext,
        observed::QuarantineGuard,
        replica_cache::ReplicaCache,
        watchdog::{Activity, Watched},
    },
    sharding::ownership::{Reader, ShardOwnership},
};

/// The queue capacity that an idle entity retains.
const IDLE_CAPACITY: usize = 4;
/// How many more tells than its mailbox holds a node keeps for one entity.
pub(crate) const TELL_BACKLOG: usize = 1024;

/// Makes an actor check the mailbox of its entity. A surplus one is harmless, so one that was meant
/// for the actor's previous entity is too.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wake;

// This message is never sent to another node.
impl ractor::Message for Wake {}

/// The outcome of a background work item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkOutcome {
    Ended,
    /// The item is a reminder that has failed. It is retried, but the later ones need not wait.
    Failing,
    /// The item is a call that waits for a wakeup.
    Left,
}

/// A notification to an incarnation from the journal or a background task.
pub(crate) enum Notice {
    /// The outcome of the batch whose last event has this sequence number.
    Batch { last: Seq, result: Result<(), JournalError> },
    /// The batch whose last event has this sequence number is on this node's disk.
    OnDisk { last: Seq },
    /// The outcome of a confirmation round that reads are waiting for.
    Confirmed { round: u64, result: Result<(), JournalError> },
    /// The outcome of a registration in the wakeup index.
    Entered(Result<(), AskError>),
    /// A background work item ended.
    WorkItem(WorkItem, WorkOutcome),
    /// The outcome of the entity's single-shard transaction.
    Settled(Settled),
    /// The entity was erased.
    Erased,
    /// The entity should passivate if it is idle.
    Passivate,
    /// A timer may be due.
    Timer,
    /// Saving the snapshot has succeeded or failed.
    Saved,
    /// A command's lookup has ended or timed out.
    LookedUp,
}

/// Which commands an actor can take from its mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Nothing,
    /// Only transaction steps, because the entity is locked or its pipeline is full.
    Steps,
    All,
}

/// An actor's next piece of work.
pub(crate) enum Work {
    Notices(Vec<Notice>),
    Command(BoxEnvelope),
    /// The actor sleeps until it is woken.
    Nothing,
}

/// A rejected command and the reason.
pub(crate) struct RejectedCommand {
    pub(crate) error: AskError,
    pub(crate) envelope: BoxEnvelope,
}

impl RejectedCommand {
    /// Sends the error to the command's caller.
    pub(crate) fn reply(mut self) {
        self.envelope.reject(self.error);
        self.envelope.send();
    }
}

impl From<RejectedCommand> for AskError {
    fn from(rejected: RejectedCommand) -> Self {
        rejected.error
    }
}

/// The registry of all entities of one kind on a node.
pub(crate) struct EntityRegistry {
    pub(crate) rules: Rules,
    pub(crate) shared: Arc<NodeContext>,
    /// Used for lookups. Its own order is random, so it is sorted whenever it is iterated.
    pub(crate) mailboxes: DashMap<EntityId, Arc<Mailbox>, foldhash::quality::RandomState>,
    pub(crate) active: AtomicUsize,
    /// The number of entities that the node's memory budget allows.
    pub(crate) capacity: AtomicUsize,
    pub(crate) shadows: ReplicaCache,
    /// Whether entities recover from their events where they can, because `apply` has changed.
    pub(crate) distrusts_snapshots: AtomicBool,
    /// Each save of a snapshot holds a clone, so that one can wait for those that have begun.
    pub(crate) saves: Mutex<Arc<()>>,
    pub(crate) spares: SpareActors,
    idle: Mutex<IdleTracker<Mailbox>>,
}

/// One entity's mailbox and lifecycle state.
pub(crate) struct Mailbox {
    pub(crate) id: EntityId,
    /// The entity's shard when its latest incarnation began.
    shard: AtomicU16,
    pub(crate) kind: Arc<EntityRegistry>,
    inner: Mutex<Inner>,
    /// The number of queued and in-flight commands. Incremented only under the lock.
    load: AtomicU32,
    /// The number of running side effects and snapshot saves. Incremented only under the lock.
    tasks: AtomicU32,
    /// The part of `load` that is accepted work, which does not count against the mailbox limit.
    accepted_work: AtomicU32,
    /// Whether the entity must stop as soon as a shard handoff begins: work is in flight or may
    /// start by itself, or the next owner may be able to serve what this one cannot.
    pub(crate) working: AtomicBool,
    /// When commands were last handled, by [`Time::millis`](super::node_context::Time::millis).
    pub(crate) usage: Usage,
    /// The number of consecutive incarnations that have failed.
    pub(crate) failures: AtomicU32,
    /// The number of background work items that are in a long backoff. They do not keep the entity
    /// in memory.
    pub(crate) backing_off: AtomicUsize,
    /// Whether `Inner::suspension` is set, which the actor reads without the lock.
    suspending: AtomicBool,
}

#[derive(Default)]
struct Inner {
    phase: Phase,
    /// The incarnation counter.
    generation: u32,
    /// Whether a [`Wake`] is in flight or the actor is processing the mailbox.
    awake: bool,
    queue: VecDeque<BoxEnvelope>,
    /// The number of commands at the head of the queue, after the steps, that were put back.
    unstashed: usize,
    notices: Vec<Notice>,
    /// The senders and numbers of the deliveries that arrived while the mailbox was crowded.
    crowding: BTreeSet<(EntityId, u64)>,
    /// The failed deliveries, by sender.
    failed: BTreeMap<EntityId, FailedDelivery>,
    /// Set while a [`Suspension`] exists, and notified once it is in effect.
    suspension: Option<Arc<Notify>>,
    /// The timers that wait for the incarnation after a suspension.
    timers: Option<Box<SuspendedTimers>>,
    /// A hibernated incarnation, until an actor takes it.
    hibernated: Option<Box<dyn Resident>>,
}

#[derive(Default)]
enum Phase {
    #[default]
    Vacant,
    Starting,
    Active(ActorRef<Wake>),
    /// Active, but without an actor.
    Hibernated(Weak<Mailbox>),
    /// Like `Hibernated`, but one write is in flight. See [`Turn::Committing`].
    Committing(Weak<Mailbox>),
    /// Active, and an actor is about to take it, or its write is being completed.
    Resuming,
    Restarting,
    /// No incarnation may start. See [`Suspension`].
    Suspended,
    Quarantined(Box<QuarantineGuard>),
    Gone,
}

impl EntityRegistry {
    pub(crate) fn new(entity: BoxEntity, shared: Arc<NodeContext>, catalog: &Catalog) -> Arc<Self> {
        let mut rules = Rules::new(entity, shared.limits);
        rules.backlogs = shared.capacity.backlogs.clone();
        let node = shared.clone();
        rules.call_key = Box::new(move || {
            let random = || u128::from(node.env.entropy.next_u64());
            (random() << 64 | random()).to_be_bytes()
        });
        let node = shared.clone();
        rules.replica = Box::new(move || node.admission.replica(node.lineage.state().lineage));
        let node = shared.clone();
        rules.surroundings = Box::new(move |age| Surroundings {
            now: node.time.clock_watch.earliest_now(&*node.env.clock, age),
            finds_requests_quickly: node.journal.finds_requests_quickly(),
            has_older_member: !node.releases.has_level(10),
        });
        let node = shared.clone();
        rules.rejection = Box::new(move |entity, delivery| {
            node.shard(node.map.of(entity))?.failures.rejection(entity, delivery)
        });
        rules.generations = catalog.state_generations(rules.entity.kind());
        Arc::new(Self {
            rules,
            shared,
            mailboxes: DashMap::default(),
            active: AtomicUsize::new(0),
            capacity: AtomicUsize::new(usize::MAX),
            shadows: ReplicaCache::default(),
            distrusts_snapshots: AtomicBool::new(false),
            saves: Mutex::default(),
            spares: SpareActors::default(),
            idle: Mutex::new(IdleTracker::new()),
        })
    }

    pub(crate) fn settings(&self) -> &EntitySettings {
        &self.rules.settings
    }

    /// Locks the idle tracker. Never lock a mailbox while holding this guard.
    pub(crate) fn idle(&self) -> MutexGuard<'_, IdleTracker<Mailbox>> {
        self.idle.lock()
    }

    fn remove(&self, mailbox: &Arc<Mailbox>) {
        self.mailboxes.remove_if(&mailbox.id, |_, known| Arc::ptr_eq(known, mailbox));
    }
}

impl Mailbox {
    pub(crate) fn new(id: &EntityId, kind: &Arc<EntityRegistry>) -> Arc<Self> {
        Arc::new(Self {
            id: id.clone(),
            shard: kind.shared.map.of(id).0.into(),
            kind: kind.clone(),
            inner: Mutex::default(),
            load: AtomicU32::new(0),
            tasks: AtomicU32::new(0),
            accepted_work: AtomicU32::new(0),
            working: AtomicBool::new(false),
            usage: Usage::default(),
            failures: AtomicU32::new(0),
            backing_off: AtomicUsize::new(0),
            suspending: AtomicBool::new(false),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No user code runs under the lock, so a panic cannot leave it inconsistent.
        self.inner.lock()
    }

    /// Removes the mailbox from its registry, so that later commands get a new one.
    fn discard(self: &Arc<Self>, inner: &mut Inner) {
        inner.phase = Phase::Gone;
        self.kind.remove(self);
    }

    /// Enqueues a command, and wakes or starts the entity. Returns the command if this mailbox has
    /// been removed.
    pub(crate) fn push(
        self: &Arc<Self>,
        envelope: BoxEnvelope,
    ) -> Result<Option<BoxEnvelope>, RejectedCommand> {
        let shared = &self.kind.shared;
        let mut inner = self.lock();
        match &inner.phase {
            Phase::Gone => return Ok(Some(envelope)),
            Phase::Quarantined(quarantine) => {
                let (entity, reason) = (self.id.clone(), quarantine.reason.clone());
                let quarantined = AskError::Quarantined { entity, reason };
                let error = self.check_owned().err().unwrap_or(quarantined);
                return Err(self.refuse(envelope, error));
            }
            _ => {}
        }
        // Check under the lock, so that a shutdown or shard loss either sees this command or has
        // already happened.
        let taken = shared.status.check_open().and_then(|()| self.check_owned());
        let is_retried = envelope.is_accepted_work() && !envelope.is_management();
        let taken = taken.and_then(|()| self.check_role(is_retried));
        if let Err(error) = taken.and_then(|()| self.admit(&mut inner, &envelope)) {
            if matches!(inner.phase, Phase::Vacant) {
                // The mailbox was created only for this command, so a rejection must not leave it
                // behind.
                self.discard(&mut inner);
            }
            return Err(self.refuse(envelope, error));
        }
        self.load.fetch_add(1, Relaxed);
        shared.observed.counters.accept();
        if envelope.is_accepted_work() {
            self.accepted_work.fetch_add(1, Relaxed);
            shared.capacity.accepted_work.fetch_add(1, Relaxed);
        }
        shared.load.count(self.shard(), &self.id);
        inner.add(envelope);
        if matches!(inner.phase, Phase::Vacant) {
            self.kind.active.fetch_add(1, Relaxed);
            shared.status.enter();
            self.start(&mut inner);
        }
        inner.wake();
        Ok(None)
    }

    /// Counts a command that is not accepted.
    fn refuse(&self, envelope: BoxEnvelope, error: AskError) -> RejectedCommand {
        let shared = &self.kind.shared;
        shared.observed.counters.refuse(&error);
        let reason = Rejection::of(&error);
        if !reason.is_counted_by_caller() && !is_reserved(self.id.kind()) {
            let ended = (Instant::now(), Duration::ZERO);
            let command = (&self.id, Some(envelope.handler_name()));
            shared.observed.recent.record(command, ended, Some(reason));
        }
        RejectedCommand { error, envelope }
    }

    /// Returns the shard under whose epoch the current incarnation runs.
    pub(crate) fn shard(&self) -> ShardId {
        ShardId(self.shard.load(SeqCst))
    }

    /// Follows a split that has moved the entity, and returns whether there was one. Only an
    /// incarnation that has no epoch yet may call this.
    pub(crate) fn follow_split(&self) -> bool {
        let shard = self.kind.shared.map.of(&self.id).0;
        self.shard.swap(shard, SeqCst) != shard
    }

    /// Returns this node's ownership state for the entity's shard, or `None` before the node has
    /// started.
    pub(crate) fn hold(&self) -> Option<&ShardOwnership> {
        self.kind.shared.shard(self.shard()).map(|shard| &shard.hold)
    }

    /// Records that this thread runs application code for the entity until the guard is dropped.
    pub(crate) fn watched(&self, activity: Activity) -> Watched<'_> {
        self.kind.shared.observed.watchdog.watch(&self.id, activity)
    }

    fn check_owned(&self) -> Result<(), AskError> {
        self.hold().map_or(Err(AskError::ShuttingDown), ShardOwnership::check)
    }

    /// Checks that the entity may run in the cluster's role. With `retry`, the error makes the
    /// sender retry, because the role may be changing.
    pub(crate) fn check_role(&self, retry: bool) -> Result<(), AskError> {
        let admission = &self.kind.shared.admission;
        admission.check_entity(self.id.kind(), self.kind.settings(), self.shard(), retry)
    }

    /// Applies the mailbox limit and the node's limit to a command.
    fn admit(&self, inner: &mut Inner, envelope: &BoxEnvelope) -> Result<(), AskError> {
        let shared = &self.kind.shared;
        let limit = self.kind.settings().mailbox;
        let accepted_work = self.accepted_work.load(Relaxed) as usize;
        if envelope.is_accepted_work() {
            // Deliveries do not expire and their senders retry, so the attempts would pile up while
            // the entity is blocked. One attempt of each suffices.
            if accepted_work >= limit
                && let Some(delivery) = delivery_of(envelope)
                && !inner.crowding.insert(delivery)
            {
                return Err(AskError::Busy { entity: self.id.clone(), waiting: accepted_work });
            }
            return Ok(());
        }
        // A transaction's decision unblocks the commands that wait for it.
        if envelope.is_decision() {
            return Ok(());
        }
        let waiting = (self.load.load(Relaxed) as usize).saturating_sub(accepted_work);
        // A `send` from another node would wait there.
        let is_send = matches!(envelope.options().source, Source::Send);
        let backlog = if is_send { TELL_BACKLOG } else { 0 };
        if waiting >= limit.saturating_add(backlog) {
            return Err(AskError::Busy { entity: self.id.clone(), waiting });
        }
        let open = shared.observed.counters.counts().open();
        let open = open.saturating_sub(shared.capacity.accepted_work.load(Relaxed));
        // Commands to system entities belong to commands that were already accepted, and rejecting
        // them would fail those.
        if is_reserved(self.kind.rules.entity.kind()) {
            return Ok(());
        }
        shared.capacity.memory.admit()?;
        if open >= shared.capacity.max_open { Err(AskError::NodeBusy { open }) } else { Ok(()) }
    }

    /// Starts the next incarnation.
    fn start(self: &Arc<Self>, inner: &mut Inner) {
        if inner.suspend_if_requested() {
            return;
        }
        inner.phase = Phase::Starting;
        inner.generation += 1;
        inner.awake = false;
        inner.notices.clear();
        inner.failed.clear();
        self.clone().assign_actor(inner.generation);
    }
}

/// Operations for the current incarnation's actor.
impl Mailbox {
    /// Marks recovery as complete. The actor must process the mailbox next.
    pub(crate) fn open(&self, actor: &ActorRef<Wake>) {
        self.reject_abandonments();
        self.lock().activate(actor);
    }

    /// Returns the next piece of work. Commands are returned only if the actor has capacity for
    /// them.
    pub(crate) fn next(&self, admission: Admission) -> Work {
        let mut inner = self.lock();
        if !inner.notices.is_empty() {
            return Work::Notices(mem::take(&mut inner.notices));
        }
        let fits = |next: &mut BoxEnvelope| match admission {
            Admission::Nothing => false,
            Admission::Steps => next.is_step(),
            Admission::All => !self.is_suspending() || next.is_decision(),
        };
        if let Some(envelope) = inner.queue.pop_front_if(fits) {
            if inner.unstashed > 0 && !envelope.is_step() {
                inner.unstashed -= 1;
            }
            return Work::Command(envelope);
        }
        inner.awake = false;
        if inner.queue.is_empty() && inner.queue.capacity() > IDLE_CAPACITY {
            inner.queue.shrink_to(IDLE_CAPACITY);
        }
        Work::Nothing
    }

    /// Returns the request ids among the next `count` commands.
    pub(crate) fn next_request_ids(&self, count: usize) -> Vec<RequestId> {
        let inner = self.lock();
        inner.queue.iter().take(count).filter_map(|it| it.options().request_id.clone()).collect()
    }

    /// Delivers a notice to an incarnation. May be called from any thread.
    pub(crate) fn notice(&self, generation: u32, notice: Notice) {
        let mut inner = self.lock();
        if inner.generation == generation {
            inner.notices.push(notice);
            inner.wake();
        }
    }

    /// Puts commands back at the head of the queue, preserving their order.
    pub(crate) fn put_back(&self, envelopes: impl DoubleEndedIterator<Item = BoxEnvelope>) {
        let mut inner = self.lock();
        let at = inner.steps();
        for envelope in envelopes.rev() {
            inner.queue.insert(at, envelope);
            inner.unstashed += 1;
        }
    }

    /// Sends a command's reply. The command no longer counts against the mailbox limit.
    pub(crate) fn finish(&self, envelope: BoxEnvelope) {
        // Decrement first, so that a caller that immediately sends another command finds capacity.
        self.load.fetch_sub(1, Relaxed);
        if envelope.is_accepted_work() {
            self.accepted_work.fetch_sub(1, Relaxed);
            self.kind.shared.capacity.accepted_work.fetch_sub(1, Relaxed);
            if let Some(delivery) = delivery_of(&envelope) {
                self.lock().crowding.remove(&delivery);
            }
        }
        let shared = &self.kind.shared;
        // The framework's own entities keep some commands waiting on purpose, such as for a lock.
        let arrived = envelope.options().arrived.filter(|_| !is_reserved(self.id.kind()));
        let ended = arrived.map(|at| (Instant::now(), at)).map(|(now, at)| (now, now - at));
        ended.inspect(|(_, latency)| shared.observed.counters.took(*latency));
        let command = envelope.handler_name();
        let has_caller = envelope.options().deadline.is_some();
        let Some(sent) = envelope.send() else {
            return tracing::error!(entity = %self.id, "a command finished without a reply");
        };
        shared.observed.counters.finish(sent);
        if let Some(ended) = ended {
            let failure = match sent {
                Sent::Replied => None,
                Sent::Rejected(reason) => Some(reason),
                Sent::DeadLettered => has_caller.then_some(Rejection::Timeout),
            };
            shared.observed.recent.record((&self.id, Some(command)), ended, failure);
        }
    }

    /// Rejects a command.
    pub(crate) fn reject(&self, mut envelope: BoxEnvelope, error: AskError) {
        envelope.reject(error);
        self.finish(envelope);
    }

    /// Returns the number of tasks that work for the entity.
    pub(crate) fn tasks(&self) -> u32 {
        self.tasks.load(Relaxed)
    }

    /// Registers a task that works for the entity, which is not idle meanwhile.
    pub(crate) fn begin_task(&self) {
        let _inner = self.lock();
        self.tasks.fetch_add(1, Relaxed);
        self.kind.shared.status.enter();
    }

    /// Deregisters a task that has ended.
    pub(crate) fn end_task(&self) {
        self.tasks.fetch_sub(1, Relaxed);
        self.kind.shared.status.leave();
    }
}

/// Signals to the entity from outside its actor.
impl Mailbox {
    /// Returns whether an incarnation is running or starting.
    pub(crate) fn is_active(&self) -> bool {
        let phase = &self.lock().phase;
        matches!(phase, Phase::Starting) || phase.has_state()
    }

    pub(crate) fn has_queued_tell(&self) -> bool {
        self.lock().queue.iter().rev().any(|envelope| envelope.options().is_tell())
    }

    /// Asks the actor to passivate if it is idle.
    pub(crate) fn request_passivation(self: &Arc<Self>) {
        if self.drop_if_hibernated() {
            return;
        }
        let mut inner = self.lock();
        if inner.phase.has_state() {
            inner.notices.push(Notice::Passivate);
            inner.wake();
        }
    }
}

impl Phase {
    /// Returns whether an incarnation has recovered the entity's state.
    fn has_state(&self) -> bool {
        matches!(self, Self::Active(_) | Self::Hibernated(_) | Self::Committing(_) | Self::Resuming)
    }
}

/// Returns the sender and number of a command that is a delivery.
fn delivery_of(envelope: &BoxEnvelope) -> Option<(EntityId, u64)> {
    match envelope.options().origin()? {
        Origin::Delivery { from, number, .. } => Some((from.clone(), *number)),
        Origin::Record { from, number, .. } => Some((from.as_stored().clone(), *number)),
        Origin::Outcome { .. } | Origin::Reminder { .. } | Origin::Activity { .. } => None,
    }
}

impl Used for Mailbox {
    fn usage(&self) -> &Usage {
        &self.usage
    }
}

impl Reader for Mailbox {
    fn confirmed(&self, generation: u32, round: u64, result: Result<(), JournalError>) {
        self.notice(generation, Notice::Confirmed { round, result });
    }
}

impl Inner {
    /// Returns the number of queued transaction steps, which are at the head of the queue.
    fn steps(&self) -> usize {
        self.queue.iter().take_while(|envelope| envelope.is_step()).count()
    }

    /// Appends a command to the queue, or inserts a transaction step after the other steps.
    fn add(&mut self, envelope: BoxEnvelope) {
        if envelope.is_step() {
            let at = self.steps();
            return self.queue.insert(at, envelope);
        }
        self.queue.push_back(envelope);
    }

    fn activate(&mut self, actor: &ActorRef<Wake>) {
        (self.phase, self.awake) = (Phase::Active(actor.clone()), true);
    }

    /// Wakes the actor unless a wakeup is in flight. If there is no actor yet, it checks the queue
    /// once it is ready.
    fn wake(&mut self) {
        self.end_hibernation();
        self.awake |= matches!(self.phase, Phase::Resuming);
        if let Phase::Active(actor) = &self.phase
            && !self.awake
        {
            // This fails only if the actor has died, and then the next one checks the queue.
            self.awake = actor.cast(Wake).is_ok();
        }
    }
}
