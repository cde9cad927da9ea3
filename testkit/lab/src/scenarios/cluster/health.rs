//! Cluster health checks: every node is a member, every group is fully replicated, and every entity
//! is available.

use duractor_testkit::__private::machines;

use super::{
    account::{Account, Look},
    clients::failed,
    life::singletons,
    locks::all_free,
    world::World,
};
use crate::scenarios::prelude::*;

/// Invariant V: time limit for an entity to become available again.
pub(crate) const SERVES_WITHIN: Duration = Duration::from_secs(10);
/// Time limit for every group to have all of its replicas in place.
pub(crate) const REPLICATED_WITHIN: Duration = Duration::from_secs(60);
/// Time limit for a node to rejoin after losing its disk, or to leave.
const MEMBERS_WITHIN: Duration = Duration::from_secs(20);

/// Repeats an attempt at this interval until it succeeds. Returns its first error after `until`.
pub(crate) async fn retry<T>(
    until: Instant,
    interval_ms: u64,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    loop {
        match attempt().await {
            Err(_) if Instant::now() <= until => sleep(Duration::from_millis(interval_ms)).await,
            result => return result,
        }
    }
}

/// Waits until every account replies through every node and every singleton is running.
pub(crate) async fn await_available(world: &Arc<World>) {
    let until = Instant::now() + SERVES_WITHIN;
    let accounts = (0..world.plan.accounts).map(|account| serves(world, account, until));
    tokio::join!(join_all(accounts), all_free(world));
    for name in singletons(world) {
        // A failed singleton may wait up to 10 s before restarting, and singletons keep failing
        // before the load phase. One that ran while another was awaited may therefore be down when
        // it is checked.
        let until = Instant::now() + 2 * SERVES_WITHIN;
        while world.resource.runs_in(&name).is_none() {
            if Instant::now() > until {
                return world.violated(format!("V: {name} is not running"));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Waits until an account replies through each node in turn.
async fn serves(world: &World, account: usize, until: Instant) {
    for id in world.machines.nodes.keys().copied() {
        let mut last = "the node is not up".to_owned();
        loop {
            match inspect(world, id, account).await {
                Some(Ok(_)) => break,
                Some(Err(error)) => last = error.to_string(),
                None => {}
            }
            if Instant::now() > until {
                return world.violated(format!(
                    "V: account {account} does not reply through node {id}: {last}"
                ));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}

async fn inspect(
    world: &World,
    id: NodeId,
    account: usize,
) -> Option<Result<(u64, u64), AskError>> {
    let (process, host) = world.process(id)?;
    let ask = world.find::<Account>(&host, account)?.ask(Look).timeout(Duration::from_secs(1));
    let looked = world.call(&process, Duration::from_secs(3), ask.into_future()).await?;
    if let Err(error) = &looked {
        failed(world, &process, error);
    }
    Some(looked)
}

/// Waits until all replicas are in place.
pub(crate) async fn await_replicated(world: &Arc<World>) {
    let until = Instant::now() + REPLICATED_WITHIN;
    while !is_fully_replicated(world) {
        if Instant::now() > until {
            let status: Vec<_> =
                world.clusters().map(|cluster| cluster.status().problems).collect();
            return world
                .violated(format!("V: the cluster never became fully replicated: {status:?}"));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until every node reports that it is ready.
pub(crate) async fn await_ready(world: &Arc<World>) {
    let attempt = async || {
        let mut reasons = world.clusters().filter_map(|it| Some((it.me(), it.readiness().err()?)));
        let Some((member, reason)) = reasons.next() else { return Ok(()) };
        Err(format!("V: node {member} never became ready: {reason}"))
    };
    world.check(retry(Instant::now() + REPLICATED_WITHIN, 50, attempt).await);
}

/// Returns whether every node is up and every group has all of its replicas.
pub(crate) fn is_fully_replicated(world: &World) -> bool {
    machines::is_fully_replicated(world, world.plan.shards)
}

/// Returns whether every group becomes fully replicated within a second, during the load phase. No
/// disk may be lost before that.
pub(crate) async fn soon_replicated(world: &World) -> bool {
    let until = Instant::now() + Duration::from_secs(1);
    while !world.is_ending() && Instant::now() < until {
        if is_fully_replicated(world) {
            return true;
        }
        sleep(Duration::from_millis(50)).await;
    }
    false
}

/// Waits until a node is ready or the load phase ends.
pub(crate) async fn ready(world: &Arc<World>, node: NodeId, failure: &str) {
    let is_ready = || world.cluster(node).is_some_and(|cluster| cluster.status().ready);
    let until = Instant::now() + MEMBERS_WITHIN;
    while !is_ready() {
        if !world.is_ending() && Instant::now() > until {
            // Faults are still being injected, so only the end of the run can judge this.
            return world.log_step(56, || format!("{failure}, so far"));
        }
        sleep(Duration::from_millis(50)).await;
        if world.is_ending() {
            return;
        }
    }
}
