//! Skipping the time in which entities wait for reminders.

use std::time::Duration;

use duractor_journal::Timestamp;
use tokio::time::{Instant, sleep};

use super::world::World;
use crate::simulator::{due::DueTimes, machines::Site, rng::Rng};

/// How often the entities are read while they have work to do.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long work that is due can hold up a jump.
const BUSY_LIMIT: Duration = Duration::from_secs(20);
/// Time limit for reading the entities.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Lets `time` pass on the wall clocks, without simulating the time in which entities only wait.
    /// Use it for the reminders of entities and the sleeps of workflows.
    ///
    /// This waits until the deliveries, calls and reminders that are due have ended, for at most
    /// 20 s. It then [jumps](Self::advance_wall_clock) to the next reminder or retry of a call, and
    /// so on. Reminders therefore fire in order, including those that earlier ones set. Each fires a
    /// few seconds late, or later if a clock is skewed, so skip a little more than their sum.
    ///
    /// A stop takes about 5 s of virtual time. Once the stops have taken half of
    /// [`ends_within`](super::Sim::ends_within), which is after about 50 by default, the rest is one
    /// jump. There are no stops for schedules.
    pub async fn skip(&self, time: Duration) {
        let end = self.now().plus(time);
        let last_stop = self.inner.setup.ends_within / 2;
        let began = Instant::now();
        loop {
            let next = self.await_idle().await.filter(|_| began.elapsed() < last_stop);
            let left = end.since(self.now());
            if left.is_zero() {
                return;
            }
            self.advance_wall_clock(next.map_or(left, |next| next.min(left)));
        }
    }

    /// Waits for the work that is due. Returns the time until more is due on every node.
    async fn await_idle(&self) -> Option<Duration> {
        let limit = Instant::now() + BUSY_LIMIT;
        let mut rng = self.rng();
        let mut next = None;
        // Work can move between entities during one reading, so two must find none.
        let mut idle_readings = 0;
        while idle_readings < 2 && Instant::now() < limit {
            let now = self.slowest_clock();
            let due = self.read_due_times(&mut rng).await;
            next = due.as_ref().map_or(next, |due| due.next(now));
            if due.is_some_and(|due| !due.is_busy(now)) {
                idle_readings += 1;
                sleep(POLL_INTERVAL / 20).await;
            } else {
                idle_readings = 0;
                sleep(POLL_INTERVAL).await;
            }
        }
        next.map(|next| next.since(self.slowest_clock()))
    }

    async fn read_due_times(&self, rng: &mut Rng) -> Option<DueTimes> {
        let (process, node) = self.inner.any_process(rng)?;
        self.inner.call(&process, READ_TIMEOUT, DueTimes::read(&node)).await?
    }

    fn slowest_clock(&self) -> Timestamp {
        let nodes = (1..=self.nodes()).filter_map(|node| self.node(node));
        nodes.map(|node| node.env().clock.now()).min().unwrap_or_else(|| self.now())
    }
}
