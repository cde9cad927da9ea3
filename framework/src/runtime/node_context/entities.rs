//! The parts that run a node's entities, behind traits because they refer back to the context.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{EntityId, ShardId, Timestamp};
use futures_util::future::BoxFuture;
use ractor::{ActorCell, ActorId, ActorRef};

use super::{NodeContext, shards::Shards};
use crate::{
    cluster::HandoffHooks,
    entity::{
        context::Kinds,
        envelope::RemoteReply,
        erased_effect::{Completion, Options},
        error::AskError,
        pending_work::PendingWork,
        txn::RawStep,
    },
    runtime::memory_budget::Resize,
    sharding::router::{Host, InboundCommand},
};

/// The parts that are built last, from the rest of the context.
pub(crate) struct Entities {
    pub(crate) kinds: Weak<Kinds>,
    pub(crate) all_kinds: Weak<Vec<Arc<dyn DynRegistry>>>,
    /// The receiver of encoded commands.
    pub(crate) host: Arc<dyn Host>,
    /// `None` if background work is disabled.
    pub(crate) wakeups: Option<Arc<dyn WakeupScheduler>>,
    pub(crate) supervisor: ActorRef<Spawn>,
    pub(crate) shards: Shards,
    /// The hooks that the cluster calls, kept alive for as long as the node runs.
    pub(crate) _handoff_hooks: Arc<dyn HandoffHooks>,
}

impl NodeContext {
    /// Returns the registries of all kinds, or `None` before the node starts and once it is gone.
    pub(crate) fn all_kinds(&self) -> Option<AllKinds> {
        self.entities.get()?.all_kinds.upgrade()
    }

    /// Returns the wakeup scheduler, or `None` if no background work runs.
    pub(crate) fn wakeups(&self) -> Option<&Arc<dyn WakeupScheduler>> {
        self.entities.get()?.wakeups.as_ref()
    }
}

/// The registries of all kinds.
pub(crate) type AllKinds = Arc<Vec<Arc<dyn DynRegistry>>>;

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
    /// [`Time::millis`](super::Time::millis).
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
