//! The barrier workload.
//!
//! For each generation (**W**): no party passes before all have arrived, no more parties pass than
//! the barrier has, the barrier either opens for all or breaks for all, and later arrivals get a
//! higher generation. At the end of the run (**V**), a broken barrier is reported to its waiters,
//! and all parties can pass together again.

use super::{clients::failed, locks::options, records::barriers::check, world::World};
use crate::scenarios::prelude::*;

const NAME: &str = "gate";
/// Grace period beyond a party's own timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(6);
/// Invariant V: time limit for all parties to pass again. It includes detecting parties that died
/// earlier.
const WORKS_WITHIN: Duration = Duration::from_secs(20);

/// Arrives at the barrier repeatedly, until the load phase ends.
pub(crate) async fn run(world: Arc<World>, mut rng: Rng) {
    while !world.is_ending() {
        let time_limit = Duration::from_millis(100 + rng.below(1_500));
        let own = rng.chance(0.3);
        arrive(&world, world.any_node(&mut rng), own, time_limit).await;
        world.pause(2, &mut rng).await;
    }
}

/// Waits at the barrier once, in its own session or the node's. Returns `None` if the outcome is
/// unknown.
async fn arrive(
    world: &World,
    node: NodeId,
    own: bool,
    time_limit: Duration,
) -> Option<(u64, bool)> {
    let (process, host) = world.process(node)?;
    let party = world.barriers.arrive(world.tick());
    let reply =
        world.call(&process, time_limit + GRACE_PERIOD, wait(world, &host, own, time_limit)).await;
    world.log_step(67 ^ (party as u64) << 8, || {
        format!("party {party} of the barrier at node {node}: {reply:?}")
    });
    let outcome = match reply {
        Some(Ok(generation)) => (generation, true),
        Some(Err(CoordinationError::Broken { generation, .. })) => (generation, false),
        Some(Err(error)) => {
            check_error(world, &process, &error);
            return None;
        }
        None if process.is_dead() => return None,
        None => {
            world.violated(format!(
                "V: party {party} of a barrier got no result within its timeout"
            ));
            return None;
        }
    };
    world.count(if outcome.1 { "barriers_passed" } else { "barriers_broken" });
    world.barriers.outcome(party, world.tick(), outcome.0, outcome.1);
    Some(outcome)
}

fn wait(
    world: &World,
    host: &Node,
    own: bool,
    time_limit: Duration,
) -> impl Future<Output = Result<u64, CoordinationError>> + Send + use<> {
    let session = if own { host.open_session(options(world)) } else { host.session().clone() };
    let parties = world.plan.extra.parties;
    async move { session.barrier(NAME, parties)?.wait(time_limit).await }
}

fn check_error(world: &World, process: &Process, error: &CoordinationError) {
    use CoordinationError as E;
    match error {
        E::Ask(error) => failed(world, process, error),
        E::Timeout { .. } | E::SessionEnded | E::Lost { .. } => {}
        _ if process.is_dead() => {}
        _ => {
            world.violated(format!("S: unexpected barrier error at node {}: {error}", process.node))
        }
    }
}

/// Checks that waiters are notified when another party times out, and that all parties can then
/// pass together.
pub(crate) async fn work(world: &Arc<World>) {
    let parties = world.plan.extra.parties as usize;
    if parties == 0 {
        return;
    }
    let nodes = world.ids();
    if parties > 2 {
        let gives_up = arrive(world, nodes[1], true, Duration::from_millis(500));
        let waits = arrive(world, nodes[0], false, WORKS_WITHIN);
        // The party meant to time out may instead pass together with earlier arrivals.
        let (gave_up, outcome) = tokio::join!(gives_up, waits);
        if outcome.is_none() && gave_up.is_none_or(|(_, passed)| !passed) {
            return world.violated("V: a broken barrier was not reported to its waiter");
        }
    }
    let until = Instant::now() + WORKS_WITHIN;
    loop {
        let places = nodes.iter().cycle().take(parties);
        let all = places.map(move |node| arrive(world, *node, false, WORKS_WITHIN / 4));
        let outcome = join_all(all).await;
        if outcome.iter().all(|outcome| matches!(outcome, Some((_, true)))) {
            break;
        }
        if Instant::now() > until {
            return world
                .violated(format!("V: parties can no longer pass the barrier: {outcome:?}"));
        }
    }
    world.check(check(&world.barriers.inner.lock(), parties));
}
