//! What runs on top of a node's journal, as far as the cluster has to ask it before it changes a group
//! that is led here.

use std::{
    any::Any,
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use duractor_journal::{Member, ShardId, Term};
use futures_util::future::BoxFuture;

/// The entities of a node.
pub(crate) trait Tenant: Send + Sync {
    /// A group is to get these voters, of whom `joining` do not vote yet and are replicas already: they
    /// must get what belongs to it and is not in its log. What is returned is kept until it is done. It
    /// counts only if this node has led the group all the time, in this `term`.
    ///
    /// The error says why the change must wait. What they got meanwhile is good for the next attempt.
    fn prepare(
        self: Arc<Self>,
        shard: ShardId,
        term: Term,
        voters: BTreeSet<Member>,
        joining: BTreeSet<Member>,
    ) -> BoxFuture<'static, Result<Box<dyn Any + Send>, String>>;

    /// The group keeps its voters: whoever was prepared before does not come.
    fn nobody_comes(&self, shard: ShardId);

    /// The group's leadership is to go to another node: what the shard runs here stops. Its singletons
    /// have some time to `finish` before, in which all else goes on. Returns when everything has stopped.
    /// What is returned is kept until the hand-over is over, whatever came of it: where this node leads
    /// on, it runs the shard again then.
    fn hand_over(
        self: Arc<Self>,
        shard: ShardId,
        to: Member,
        finish: Duration,
    ) -> BoxFuture<'static, Box<dyn Any + Send>>;

    /// Whether the shard's singletons were told to finish, and have time left.
    fn is_finishing(&self, shard: ShardId) -> bool;

    /// Whether the members are of different releases now, as while the cluster is upgraded. Said again and again.
    fn set_mixed(&self, mixed: bool);
}

/// Who is on top of the journal.
pub(crate) struct Tenancy {
    inner: Mutex<Who>,
}

enum Who {
    /// Nobody yet, or nobody any more.
    Expected,
    /// A node's entities.
    Entities(Weak<dyn Tenant>),
    /// Nobody ever: the application uses the journal itself.
    Nobody,
}

/// The answer to who is there.
pub(crate) enum Present {
    /// Ask it.
    Tenant(Arc<dyn Tenant>),
    /// Nobody needs to be asked.
    Nobody,
    /// Nobody now. Groups must keep their members; what is led here may go to others.
    NotNow,
}

impl Tenancy {
    pub(crate) fn new() -> Self {
        Self { inner: Mutex::new(Who::Expected) }
    }

    fn lock(&self) -> MutexGuard<'_, Who> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn take(&self, tenant: Weak<dyn Tenant>) {
        *self.lock() = Who::Entities(tenant);
    }

    pub(crate) fn nobody(&self) {
        *self.lock() = Who::Nobody;
    }

    pub(crate) fn present(&self) -> Present {
        match &*self.lock() {
            Who::Expected => Present::NotNow,
            Who::Nobody => Present::Nobody,
            Who::Entities(tenant) => tenant.upgrade().map_or(Present::NotNow, Present::Tenant),
        }
    }
}
