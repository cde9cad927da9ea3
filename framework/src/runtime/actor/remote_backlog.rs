//! Discovery of [backlogs](crate::entity::backlog) on other nodes.
//!
//! A backlog grows only through many deliveries, so it suffices to ask a sample of the receivers.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::EntityId;
use tokio::time::sleep;

use crate::{
    runtime::{
        dispatch,
        node_context::NodeContext,
        remote_inspect::{Backlog, pending_work},
    },
    support::task::{deadline, spawn},
};

/// The number of deliveries to other nodes per query. It is prime, so that a regular pattern of
/// receivers does not hide one of them.
const SAMPLE_EVERY: u64 = 31;
/// The delay between queries of a backlog's source.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Notes a completed delivery, and occasionally checks whether its receiver has a backlog.
pub(super) fn delivered(shared: &Arc<NodeContext>, receiver: &EntityId) {
    let is_local = shared.check_accepts(shared.map.of(receiver)).is_ok();
    let count = &shared.capacity.remote_deliveries;
    if is_local || count.fetch_add(1, Relaxed) % SAMPLE_EVERY != SAMPLE_EVERY - 1 {
        return;
    }
    let (shared, receiver) = (shared.clone(), receiver.clone());
    spawn(Box::pin(async move {
        tokio::select! {
            biased;
            () = shared.status.closing() => {}
            () = follow(&shared, &receiver) => {}
        }
    }));
}

/// Records the receiver's backlog, if it has one, for as long as the source confirms it.
async fn follow(shared: &Arc<NodeContext>, receiver: &EntityId) {
    let Some(source) = query(shared, receiver).await else { return };
    let Some(recorded) = shared.capacity.backlogs.learn(receiver, &source) else { return };
    if let Ok(work) = pending_work(shared, &source, deadline(QUERY_TIMEOUT)).await {
        recorded.set_blocker(work.blocking_receiver());
    }
    loop {
        sleep(POLL_INTERVAL).await;
        if query(shared, &source).await.as_ref() != Some(&source) {
            return;
        }
    }
}

/// Returns the source of an entity's backlog. A node that is unreachable counts as having none.
async fn query(shared: &Arc<NodeContext>, entity: &EntityId) -> Option<EntityId> {
    dispatch::ask(shared, entity, &Backlog {}, (true, deadline(QUERY_TIMEOUT))).await.ok().flatten()
}
