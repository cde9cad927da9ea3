//! Wakeup indexes, which record the entities of a shard that have background work and when it is
//! due.
//!
//! ```text
//! entity ── enter ──► wakeup index (an entity of the shard, in the journal) ──► queue (in memory)
//!    ▲                                                                            │ due
//!    └─────────────────────────────────── wake ◄──────────────────────────────────┘
//! ```
//!
//! An entity's entry is committed *before* the batch that needs it, and is removed some time after
//! it is no longer needed: an extra wakeup is harmless, but a missed one loses work. After a crash,
//! a move or a restart, the shard's owner reads the index to find the entities to wake. An entity
//! whose entry is already early enough writes nothing.
//!
//! | Module | Contents |
//! |---|---|
//! | `copied.rs` | repeating the changes of another site's indexes |
//! | `entity.rs` | the index, stored in the journal |
//! | `moved.rs` | handing entries to the new shard after a split |
//! | `scheduler.rs` | the in-memory queue of wakeups; pure |
//! | `task.rs` | the task that reads the index while this node owns the shard, and wakes entities |

mod copied;
mod entity;
mod forget;
mod moved;
mod scheduler;
mod task;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{EntityId, ShardId, SharedShardMap, Timestamp, shard_map::PerShard};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

pub(crate) use self::{
    copied::{WakeupChange, WakeupChanges, change_wakeups},
    entity::{
        WakeupIndex, depth_prefix, entity_for, entity_in, is_address, is_outdated, shard_address,
        wakeup_index_of,
    },
    forget::forget_erased,
    moved::adopt_wakeups,
    task::{empty_index_epoch, run_wakeups},
};
use self::{
    entity::{Enter, Leave},
    scheduler::WakeupQueue,
};
use crate::{
    codec::command::Command,
    entity::{
        effect::Handle,
        envelope::{RemoteReply, remote},
        erased_effect::Options,
        error::AskError,
    },
    runtime::{
        mailbox::{EntityRegistry, RejectedCommand},
        node_context::{DynRegistry, IndexCallback, NodeContext, WakeupScheduler},
    },
};

/// The wakeup indexes of a node's shards.
pub(crate) struct Wakeups {
    shared: Weak<NodeContext>,
    kind: Weak<EntityRegistry>,
    kinds: Weak<Vec<Arc<dyn DynRegistry>>>,
    map: SharedShardMap,
    shards: PerShard<Option<ShardWakeups>>,
}

/// The wakeup state of one shard.
struct ShardWakeups {
    wakeup_index: EntityId,
    book: Mutex<WakeupQueue>,
    changed: Notify,
}

impl ShardWakeups {
    fn book(&self) -> MutexGuard<'_, WakeupQueue> {
        self.book.lock()
    }
}

impl Wakeups {
    pub(crate) fn new(
        shared: &Arc<NodeContext>,
        kind: &Arc<EntityRegistry>,
        kinds: &Arc<Vec<Arc<dyn DynRegistry>>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::downgrade(shared),
            kind: Arc::downgrade(kind),
            kinds: Arc::downgrade(kinds),
            map: shared.map.clone(),
            shards: PerShard::default(),
        })
    }

    fn of(&self, shard: ShardId) -> Option<&ShardWakeups> {
        let new = |shard| {
            let wakeup_index = wakeup_index_of(shard, &self.map.get()).ok()?;
            Some(ShardWakeups { wakeup_index, book: Mutex::default(), changed: Notify::new() })
        };
        self.shards.get_or_grow(shard, || self.map.count(), new)?.as_ref()
    }

    fn change(&self, shard: ShardId, change: impl FnOnce(&mut WakeupQueue)) {
        let Some(of) = self.of(shard) else { return };
        change(&mut of.book());
        of.changed.notify_one();
    }

    /// Sends a command to the shard's wakeup index. `done` receives the result.
    fn ask<C: Command>(&self, shard: ShardId, command: C, done: IndexCallback)
    where
        WakeupIndex: Handle<C>,
    {
        let (Some(of), Some(kind)) = (self.of(shard), self.kind.upgrade()) else {
            return done(Err(AskError::ShuttingDown));
        };
        let reply = RemoteReply::new(of.wakeup_index.clone(), move |reply_result| {
            done(reply_result.map(drop))
        });
        let envelope = remote::<WakeupIndex, C>(command, Options::default(), reply);
        kind.offer(&of.wakeup_index, envelope).unwrap_or_else(RejectedCommand::reply);
    }
}

impl WakeupScheduler for Wakeups {
    fn enter(
        &self,
        entity: &EntityId,
        shard: ShardId,
        due: Option<Timestamp>,
        remember: bool,
        done: IndexCallback,
    ) {
        let (shared, id) = (self.shared.clone(), entity.clone());
        let entered = move |result: Result<(), AskError>| {
            if let (Ok(()), Some(due), Some(shared)) = (&result, due, shared.upgrade())
                && let Some(wakeups) = shared.wakeups()
            {
                wakeups.note(&id, shard, due);
            }
            done(result);
        };
        let enter = Enter { entity: entity.clone(), due, remember };
        self.ask(shard, enter, Box::new(entered));
    }

    fn note(&self, entity: &EntityId, shard: ShardId, due: Timestamp) {
        self.change(shard, |book| book.enter(entity, due));
    }

    fn plan(&self, entity: &EntityId, shard: ShardId, due: Timestamp) {
        self.change(shard, |book| book.plan(entity, due));
    }

    fn recheck(&self, entity: &EntityId, shard: ShardId, after: Duration) {
        let Some(shared) = self.shared.upgrade() else { return };
        let at = shared.time.millis(Instant::now() + after);
        self.change(shard, |book| book.recheck(entity, at));
    }

    fn postpone(&self, entity: &EntityId, shard: ShardId, after: Duration) {
        let Some(shared) = self.shared.upgrade() else { return };
        // The clock is read under the lock, so that an immediate recheck is never in the future.
        let at = |after| shared.time.millis(Instant::now() + after);
        self.change(shard, |book| book.postpone(entity, at(after), at(Duration::ZERO)));
    }

    fn leave(&self, entity: &EntityId, shard: ShardId, due: Option<Timestamp>, forget: bool) {
        self.change(shard, |book| match due {
            Some(due) => book.rest(entity, due),
            None => book.remove(entity),
        });
        let leave = Leave { entity: entity.clone(), due, forget };
        let id = entity.clone();
        let done = move |result: Result<(), AskError>| {
            if let Err(error) = result {
                // The entity will be woken once more, and its entry is removed then.
                tracing::debug!(entity = %id, %error, "failed to remove the entity from the \
                                                       wakeup index");
            }
        };
        self.ask(shard, leave, Box::new(done));
    }
}
