//! The runtime's hooks, which the cluster calls before it changes a group that this node leads.

use std::{
    any::Any,
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor_journal::{EntityId, Member, ShardId, Term};
use futures_util::future::{BoxFuture, join};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{
    cluster::HandoffHooks,
    runtime::{
        node_context::{NodeContext, OwnershipMessage, Shard},
        split::SplitRules,
    },
    sharding::{router::MAX_PRELOAD, singleton_tracker::Ending},
    support::task::spawn,
};

/// The time within which the journal reports the new leader after a handoff.
const LEADER_REPORT_DELAY: Duration = Duration::from_millis(20);

/// The cluster's view of a node's entities.
pub(crate) struct Hooks {
    shared: Weak<NodeContext>,
    split: SplitRules,
    /// The number of handoffs so far.
    handoffs: AtomicU64,
}

impl Hooks {
    pub(crate) fn new(shared: &Arc<NodeContext>, split: SplitRules) -> Self {
        Self { shared: Arc::downgrade(shared), split, handoffs: AtomicU64::new(0) }
    }

    /// Returns the node's context, unless the node is shutting down.
    fn shared(&self) -> Option<Arc<NodeContext>> {
        self.shared.upgrade().filter(|shared| shared.status.closed_error().is_none())
    }

    /// Asks the next owner to preload the most-used entities, so that they start quickly there.
    async fn preload(&self, shared: &NodeContext, shard: ShardId, to: Member) {
        let (Some(router), Some(kinds)) = (&shared.router, shared.all_kinds()) else { return };
        if to == router.me() {
            return;
        }
        let millis = shared.time.millis(Instant::now());
        let hottest = kinds.iter().map(|kind| kind.hottest(shard, millis, MAX_PRELOAD));
        let mut hottest: Vec<_> = hottest.flatten().collect();
        hottest.sort_by_key(|hot| std::cmp::Reverse(hot.0));
        let hottest: Vec<_> = hottest.into_iter().take(MAX_PRELOAD).map(|(_, id)| id).collect();
        if !hottest.is_empty() {
            router.ready(to, &hottest).await;
        }
    }
}

impl HandoffHooks for Hooks {
    fn prepare(
        self: Arc<Self>,
        shard: ShardId,
        term: Term,
        voters: BTreeSet<Member>,
        joining: BTreeSet<Member>,
    ) -> BoxFuture<'static, Result<Box<dyn Any + Send>, String>> {
        Box::pin(async move {
            let replicas = self.shared().and_then(|shared| shared.replicator.clone());
            let Some(replicas) = replicas else {
                return Err("the node is shutting down".to_owned());
            };
            let prepared = replicas.prepare(shard, term, &voters, &joining).await?;
            Ok(Box::new(prepared) as Box<dyn Any + Send>)
        })
    }

    fn cancel_preparation(&self, shard: ShardId) {
        if let Some(replicas) = self.shared().and_then(|shared| shared.replicator.clone()) {
            replicas.cancel_preparation(shard);
        }
    }

    fn hand_over(
        self: Arc<Self>,
        shard: ShardId,
        to: Member,
        finish: Duration,
    ) -> BoxFuture<'static, Box<dyn Any + Send>> {
        Box::pin(async move {
            // This also runs during shutdown, when singletons may still be using their grace
            // period.
            let Some(shared) = self.shared.upgrade() else { return Box::new(()) as _ };
            let Some(Shard { runs, .. }) = shared.shard(shard) else { return Box::new(()) as _ };
            let ending = runs.end(finish);
            let ready = self.preload(&shared, shard, to);
            let ((), finished) = join(ready, ending.finished()).await;
            if !finished {
                tracing::warn!(
                    shard = shard.0,
                    "singletons or activities did not finish before the handoff deadline and will \
                     be aborted"
                );
            }
            let number = self.handoffs.fetch_add(1, Relaxed);
            let (done, stopped) = oneshot::channel();
            shared.notify_watcher(OwnershipMessage::Handoff { number, shard, to, done });
            let stays = shared.router.as_ref().is_some_and(|router| router.me() == to);
            let guard =
                Handoff { shared: self.shared.clone(), number, shard, stays, _ending: ending };
            // An error means that the node is down and runs nothing.
            let _ = stopped.await;
            Box::new(guard) as _
        })
    }

    fn is_finishing(&self, shard: ShardId) -> bool {
        let shared = self.shared.upgrade();
        shared.is_some_and(|it| it.shard(shard).is_some_and(|shard| shard.runs.are_finishing()))
    }

    fn check_split(&self, shard: ShardId) -> BoxFuture<'static, Result<Vec<EntityId>, String>> {
        let checked = self.shared().map(|shared| self.split.clone().check(shared, shard));
        Box::pin(async move { checked.ok_or("the node is starting or shutting down")?.await })
    }

    fn set_placement(&self, replicas: Vec<Vec<Member>>) {
        if let Some(router) = self.shared.upgrade().and_then(|shared| shared.router.clone()) {
            router.set_placement(replicas);
        }
    }

    fn set_mixed(&self, mixed: bool) {
        if let Some(shared) = self.shared.upgrade() {
            shared.releases.are_mixed.store(mixed, Relaxed);
        }
    }

    fn set_level(&self, level: u16) {
        if let Some(shared) = self.shared.upgrade() {
            shared.releases.level.store(level, Relaxed);
        }
    }
}

/// A guard that ends the handoff when dropped.
struct Handoff {
    shared: Weak<NodeContext>,
    number: u64,
    shard: ShardId,
    /// Whether this node remains the leader, as in a split.
    stays: bool,
    _ending: Ending,
}

impl Drop for Handoff {
    fn drop(&mut self) {
        let (Some(shared), number, shard) = (self.shared.upgrade(), self.number, self.shard) else {
            return;
        };
        let stays = self.stays;
        spawn(Box::pin(async move {
            if !stays {
                sleep(LEADER_REPORT_DELAY).await;
            }
            shared.notify_watcher(OwnershipMessage::HandoffEnded { number, shard });
        }));
    }
}
