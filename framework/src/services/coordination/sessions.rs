//! The registry of a node's sessions.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor_journal::Tenant;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    options::SessionOptions,
    session::{Inner, Session},
};
use crate::{entity::context::Kinds, runtime::node_context::NodeContext};

/// How long a shutdown waits for held permits to be released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// All sessions of one node, including the node's own.
#[derive(Default)]
pub(crate) struct Sessions {
    own: OnceLock<Session>,
    /// The node's own session for each named tenant, and the number of them at which unused ones
    /// are next removed.
    tenants: Mutex<(BTreeMap<Tenant, Session>, usize)>,
    all: Mutex<Vec<Weak<Inner>>>,
    /// Whether the node is shutting down. Accessed only while `all` is locked.
    closed: AtomicBool,
}

impl Sessions {
    pub(crate) fn open(
        &self,
        shared: &Arc<NodeContext>,
        kinds: &Arc<Kinds>,
        options: SessionOptions,
    ) -> Session {
        let session = Session::open(shared, kinds, options);
        let mut all = self.all.lock();
        if all.len() == all.capacity() {
            all.retain(|session| session.strong_count() > 0);
            // Pruning visits every session, so do not repeat it until their number has doubled.
            let live = all.len();
            all.reserve(live + 1);
        }
        all.push(session.downgrade());
        if self.closed.load(Relaxed) {
            session.inner.close();
        }
        session
    }

    /// Returns the node's own session, opening it with these options on first use.
    pub(crate) fn own(
        &self,
        shared: &Arc<NodeContext>,
        kinds: &Arc<Kinds>,
        options: &SessionOptions,
    ) -> &Session {
        self.own.get_or_init(|| self.open(shared, kinds, options.clone().shared()))
    }

    /// Returns the node's own session for the tenant of these options. Tenants do not share one,
    /// because they would share its limits and its renewals.
    pub(crate) fn own_in_tenant(
        &self,
        shared: &Arc<NodeContext>,
        kinds: &Arc<Kinds>,
        options: SessionOptions,
    ) -> Session {
        if options.tenant.is_default() {
            return self.own(shared, kinds, &options).clone();
        }
        let (tenants, prune_at) = &mut *self.tenants.lock();
        if tenants.len() > *prune_at {
            tenants.retain(|_, it| Arc::strong_count(&it.inner) > 1 || it.inner.has_lease());
            *prune_at = 2 * tenants.len();
        }
        let session = tenants.entry(options.tenant.clone());
        session.or_insert_with(|| self.open(shared, kinds, options.shared())).clone()
    }

    /// Closes all sessions before the node stops accepting commands. Notifies holders and waiters,
    /// then waits briefly for everything to be released. Anything not released stays held until its
    /// lease expires, because its holder may still be working. Sessions opened later cannot acquire
    /// anything.
    pub(crate) async fn settle(&self) {
        let until = Instant::now() + RELEASE_TIMEOUT;
        let all: Vec<_> = {
            let all = self.all.lock();
            self.closed.store(true, Relaxed);
            all.iter().filter_map(Weak::upgrade).collect()
        };
        all.iter().for_each(|session| session.close());
        while !all.iter().all(|session| session.is_idle()) && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
    }
}
