//! Passing long times quickly.
//!
//! A node looks for idle entities every second, which adds up over weeks. The kit therefore moves
//! only the wall clock over the times in which no entity is in memory and no work is due. If an
//! entity stays in memory, for example for a timer, the kit pauses the node's polling instead, and
//! Tokio's clock jumps from one timer to the next.

use std::time::Duration;

use duractor::{Node, testing::pause_polling};
use tokio::time::sleep;

use super::stores::Stores;
use crate::simulator::{due::DueTimes, env::SimEnv};

/// How long the node runs before the kit looks for idle time, and after the last pause.
const RUN: Duration = Duration::from_secs(300);
/// How long before work is due a jump ends, so that the node notices the jump in time.
const MARGIN: Duration = Duration::from_secs(10);
/// The longest time that passes without looking for idle time.
const SHORT: Duration = Duration::from_secs(3_600);

/// Lets `time` pass on the wall clock.
pub(super) async fn pass(sim: &SimEnv, node: &Node, stores: &Stores, time: Duration) {
    let began = sim.time();
    let left = || time.saturating_sub(sim.time().since(began));
    let mut pause = RUN;
    while time > SHORT && left() > 2 * RUN {
        sleep(RUN).await;
        let idle = idle_time(node, stores).await.unwrap_or_default();
        let jump = idle.min(left()).saturating_sub(MARGIN);
        sim.advance_wall_clock(jump);
        if jump > pause {
            pause = RUN;
            continue;
        }
        // No entity is passivated during a pause, so pauses start short.
        pause = pause.min(left().saturating_sub(RUN));
        pause_polling(node, pause);
        sleep(pause).await;
        pause = pause.saturating_mul(4);
    }
    sleep(left()).await;
}

/// Returns for how long no entity will do anything, if that is known.
async fn idle_time(node: &Node, stores: &Stores) -> Option<Duration> {
    // An entity in memory may have timers, and reading the entities would consume a fault.
    if node.inspect().local_kinds().iter().any(|kind| kind.active > 0) || stores.has_read_faults() {
        return None;
    }
    let due = DueTimes::read(node).await?;
    let now = node.env().clock.now();
    (!due.is_busy(now)).then(|| due.next(now).map_or(Duration::MAX, |next| next.since(now)))
}
