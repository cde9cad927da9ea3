//! Hooks through which the cluster consults the entity runtime before it changes a group that this
//! node leads.

use std::{
    any::Any,
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{EntityId, Member, ShardId, Term};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

/// Hooks for membership changes and shard handoffs, implemented by a node's entity runtime.
pub(crate) trait HandoffHooks: Send + Sync {
    /// Prepares a change of the group's voters to `voters`. The members in `joining` are already
    /// replicas but do not vote yet, and must receive the shard's data that is not in its log. The
    /// caller holds the returned guard until the change completes. The preparation is valid only if
    /// this node leads the group throughout, in this `term`.
    ///
    /// An error explains why the change must wait. Data transferred so far is reused by the next
    /// attempt.
    fn prepare(
        self: Arc<Self>,
        shard: ShardId,
        term: Term,
        voters: BTreeSet<Member>,
        joining: BTreeSet<Member>,
    ) -> BoxFuture<'static, Result<Box<dyn Any + Send>, String>>;

    /// Reports that the group keeps its voters, so members prepared earlier will not join.
    fn cancel_preparation(&self, shard: ShardId);

    /// Stops the shard's work on this node before a leadership transfer, and returns once
    /// everything has stopped. Singletons first get the `finish` grace period, during which all
    /// other work continues. The caller holds the returned guard until the transfer ends, whatever
    /// its outcome. If this node is still the leader then, it resumes running the shard.
    fn hand_over(
        self: Arc<Self>,
        shard: ShardId,
        to: Member,
        finish: Duration,
    ) -> BoxFuture<'static, Box<dyn Any + Send>>;

    /// Returns whether the shard's singletons have been asked to finish and are still within their
    /// grace period.
    fn is_finishing(&self, shard: ShardId) -> bool;

    /// Returns the entities that must stay in a shard when it is split, or why it cannot be split
    /// now.
    fn check_split(&self, _shard: ShardId) -> BoxFuture<'static, Result<Vec<EntityId>, String>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Sets the members on which each shard should be placed, its preferred leader first.
    fn set_placement(&self, _replicas: Vec<Vec<Member>>) {}

    /// Sets whether the members run different releases, as during a rolling upgrade. Called
    /// periodically.
    fn set_mixed(&self, mixed: bool);

    /// Sets the highest level that every member supports. Called periodically.
    fn set_level(&self, _level: u16) {}
}

/// Registration of the hooks of the layer above the journal.
#[derive(Default)]
pub(crate) struct HookRegistry(Mutex<Registration>);

#[derive(Default)]
enum Registration {
    /// No hooks are registered yet.
    #[default]
    Expected,
    /// The hooks of a node's entity runtime.
    Entities(Weak<dyn HandoffHooks>),
    /// No hooks will ever be registered: the application uses the journal directly.
    NoHooks,
}

/// The result of looking up the registered hooks.
pub(crate) enum HookLookup {
    /// Hooks that must be consulted.
    HandoffHooks(Arc<dyn HandoffHooks>),
    /// No hooks are needed.
    NoHooks,
    /// The hooks are currently unavailable. Groups must keep their members, but leadership may move
    /// to other nodes.
    Unavailable,
}

impl HookRegistry {
    pub(crate) fn take(&self, hooks: Weak<dyn HandoffHooks>) {
        *self.0.lock() = Registration::Entities(hooks);
    }

    pub(crate) fn no_members(&self) {
        *self.0.lock() = Registration::NoHooks;
    }

    pub(crate) fn present(&self) -> HookLookup {
        match &*self.0.lock() {
            Registration::Expected => HookLookup::Unavailable,
            Registration::NoHooks => HookLookup::NoHooks,
            Registration::Entities(hooks) => {
                hooks.upgrade().map_or(HookLookup::Unavailable, HookLookup::HandoffHooks)
            }
        }
    }
}
