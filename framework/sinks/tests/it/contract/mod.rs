//! The behavior that every sink must have, tested through real nodes.
//!
//! To run it against a sink, implement [`Backend`] and call [`check`].

mod cases;
mod rig;
pub(crate) mod tally;
mod tap;

use std::time::Duration;

use duractor::{EntityId, Node, projection::Sink};
use tokio::time::{Instant, sleep, timeout};

use self::tally::{Added, Totals};
pub(crate) use self::{
    rig::{Rig, id},
    tap::Poison,
};

/// A limit on waiting, so that a broken test fails instead of hanging.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A store that keeps the [`Totals`] of each tally.
pub(crate) trait Backend {
    type Sink: Sink<Added>;

    /// Whether the sink has a handler, which calls [`Poison::check`] after it has written an event.
    /// Otherwise the suite rejects such batches itself.
    const HAS_HANDLER: bool = true;

    /// Creates the sink of a version. Each start of a node calls it for each of its versions, in
    /// ascending order.
    fn sink(&self, name: &'static str, version: u32, poison: Poison) -> Self::Sink;

    /// Returns what a reader of the projection sees, while its node is running.
    async fn read(&self, name: &'static str, entity: &EntityId) -> Option<Totals>;

    /// Kills the store's server, if it has one.
    fn kill(&self) {}

    /// Starts the server again.
    async fn revive(&self) {}
}

/// Runs every case, each with its own node and projection.
pub(crate) async fn check(backend: &impl Backend) {
    macro_rules! run {
        ($($case:ident),* $(,)?) => {$(
            let (name, began) = (stringify!($case), Instant::now());
            println!("{name}");
            timeout(2 * TIMEOUT, Box::pin(cases::$case(backend, name))).await.expect(name);
            println!("  passed in {:?}", began.elapsed());
        )*};
    }
    run!(
        events_apply_once_across_failures,
        stale_writes_are_fenced,
        reset_rebuilds_from_the_first_event,
        versions_switch_when_activated,
        deletion_and_erasure_remove_the_entity,
        parked_events_apply_once_when_retried,
        keys_are_only_data,
        outage_parks_nothing,
    );
}

/// Returns the errors that a node's projection workers report.
pub(crate) async fn errors(node: &Node) -> Vec<String> {
    let workers = node.projections().status().await.into_iter().flat_map(|it| it.workers);
    workers.filter_map(|worker| worker.error).collect()
}

/// Polls until `check` holds.
pub(crate) async fn eventually(what: &str, mut check: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !check().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(10)).await;
    }
}
