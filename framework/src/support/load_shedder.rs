//! Load shedding: a caller's node rejects commands before it routes them to an overloaded owner.
//!
//! Like CoDel, this judges a queue by the *fastest* command of an interval, which a slow entity or
//! a burst does not affect. An owner is overloaded if that command took a tenth of its timeout while
//! the number of open commands keeps growing, or most of its timeout in any case. Callers that wait
//! for their replies do not make the queue grow, so they are only delayed.
//!
//! From then on, only as many commands may be open as keep the queue one interval long. The limit
//! ends once it has rejected nothing for some seconds.

use std::{sync::Arc, time::Duration};

use duractor_journal::Member;
use parking_lot::Mutex;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(250);
/// The number of intervals without a rejection after which a limit ends. Callers on a busy runtime
/// arrive in waves.
const QUIET_INTERVALS: u32 = 20;
/// The lowest limit.
const FLOOR: usize = 64;
/// A queue of up to this many commands is never an overload.
const SHORT_QUEUE: usize = 256;
/// The number of commands per interval that pass any limit, in case the open ones are stuck.
const PROBES: usize = 4;
/// The share of its timeout after which the fastest command shows an overload, if the queue grows.
const DELAYED: f64 = 0.1;
/// The share after which it does so in any case.
const NEARLY_EXPIRED: f64 = 0.75;
/// The number of owners that have a limit of their own.
const OWNERS: usize = 64;

/// The state of the commands to each owner.
pub(crate) struct LoadShedder(Vec<Arc<Mutex<Queue>>>);

/// The node that runs a command's entity, if it is known.
#[derive(Clone, Copy)]
pub(crate) enum Owner {
    Local,
    Remote(Option<Member>),
}

/// An open command. Dropping it closes the command.
pub(crate) struct Admitted {
    queue: Arc<Mutex<Queue>>,
    began: Instant,
    timeout: Duration,
    is_success: bool,
}

#[derive(Default)]
struct Queue {
    open: usize,
    limit: Option<usize>,
    /// The latency without a queue.
    base: Duration,
    /// The number of intervals in a row in which commands ended and a long queue grew.
    growing: u32,
    /// The number of intervals since the last rejection.
    quiet: u32,
    interval: Interval,
}

#[derive(Default)]
struct Interval {
    began: Option<Instant>,
    /// The number of open commands at its start.
    open: usize,
    admitted: usize,
    succeeded: usize,
    has_rejected: bool,
    /// The lowest latency, and that command's timeout.
    fastest: Option<(Duration, Duration)>,
}

impl Default for LoadShedder {
    fn default() -> Self {
        Self((0..OWNERS).map(|_| Arc::default()).collect())
    }
}

impl LoadShedder {
    /// Admits a command, or returns the number of open ones.
    pub(crate) fn admit(
        &self,
        owner: Owner,
        (now, timeout): (Instant, Duration),
    ) -> Result<Admitted, u64> {
        let queue = &self.0[match owner {
            Owner::Local => 0,
            Owner::Remote(None) => 1,
            Owner::Remote(Some(member)) => 2 + member.node.0 as usize % (OWNERS - 2),
        }];
        queue.lock().admit(now)?;
        Ok(Admitted { queue: queue.clone(), began: now, timeout, is_success: false })
    }
}

impl Admitted {
    /// Restarts the clock when the caller begins to wait. The reply may have arrived long before.
    pub(crate) fn begin_waiting(&mut self) {
        self.began = Instant::now();
    }

    /// Closes the command. An early error says nothing about the queue.
    pub(crate) fn finish(mut self, is_success: bool) {
        self.is_success = is_success;
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let (latency, is_success) = (self.began.elapsed(), self.is_success);
        let Queue { open, interval, .. } = &mut *self.queue.lock();
        *open -= 1;
        interval.succeeded += usize::from(is_success);
        if (is_success || latency.div_duration_f64(self.timeout) >= NEARLY_EXPIRED)
            && interval.fastest.is_none_or(|(fastest, _)| latency < fastest)
        {
            interval.fastest = Some((latency, self.timeout));
        }
    }
}

impl Queue {
    fn admit(&mut self, now: Instant) -> Result<(), u64> {
        let elapsed = now.saturating_duration_since(*self.interval.began.get_or_insert(now));
        if elapsed >= INTERVAL {
            self.limit = self.next_limit(elapsed);
            self.interval = Interval { began: Some(now), open: self.open, ..Interval::default() };
        }
        if self.limit.is_some_and(|limit| self.open >= limit) && self.interval.admitted >= PROBES {
            self.interval.has_rejected = true;
            return Err(self.open as u64);
        }
        self.interval.admitted += 1;
        self.open += 1;
        Ok(())
    }

    fn next_limit(&mut self, elapsed: Duration) -> Option<usize> {
        let Interval { open: before, succeeded, has_rejected, fastest, .. } = self.interval;
        if let Some((latency, _)) = fastest.filter(|_| succeeded > 0 && before <= FLOOR + PROBES) {
            self.base = latency;
        }
        let share = fastest.map_or(0.0, |(latency, timeout)| latency.div_duration_f64(timeout));
        if fastest.is_some() {
            let is_growing = share >= DELAYED && self.open > before + before / 16;
            self.growing = if is_growing { self.growing + 1 } else { 0 };
        }
        self.quiet = if has_rejected || self.limit.is_none() { 0 } else { self.quiet + 1 };
        // By Little's law, this many open commands would each wait for one interval.
        let fitting = succeeded as f64 * (self.base + INTERVAL).div_duration_f64(elapsed);
        let fitting = FLOOR.max(fitting as usize);
        // Only a command ends an interval, so a long one may have been idle.
        let has_drained = elapsed >= 2 * INTERVAL && self.open < FLOOR;
        let Some(limit) = self.limit.filter(|_| self.quiet < QUIET_INTERVALS && !has_drained)
        else {
            let is_overloaded =
                self.open > SHORT_QUEUE && (self.growing >= 2 || share >= NEARLY_EXPIRED);
            return is_overloaded.then_some(fitting);
        };
        if !has_rejected {
            return Some(fitting.max(limit));
        }
        let has_no_queue = fastest.is_some_and(|(it, _)| it < self.base + INTERVAL / 25);
        Some(fitting.max(if has_no_queue { 2 * limit.max(self.open) } else { limit * 3 / 4 }))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// A server that completes ten commands per millisecond, even those that have timed out.
    #[derive(Default)]
    struct Server {
        shedder: LoadShedder,
        queue: VecDeque<Admitted>,
        /// The latency without a queue.
        base: Duration,
    }

    impl Server {
        /// Returns how many commands succeed and are rejected. `arrivals` maps the number of open
        /// commands to the number of new ones in a millisecond.
        async fn run(&mut self, seconds: usize, arrivals: impl Fn(usize) -> usize) -> [usize; 2] {
            let (mut succeeded, mut rejected) = (0, 0);
            for _ in 0..seconds * 1000 {
                for _ in 0..arrivals(self.queue.len()) {
                    match self.shedder.admit(Owner::Local, (Instant::now(), TIMEOUT)) {
                        Ok(admitted) => self.queue.push_back(admitted),
                        Err(_) => rejected += 1,
                    }
                }
                tokio::time::advance(Duration::from_millis(1)).await;
                let is_due = |it: &mut Admitted| it.began.elapsed() >= self.base;
                for done in (0..10).map_while(|_| self.queue.pop_front_if(is_due)) {
                    let is_in_time = done.began.elapsed() < TIMEOUT;
                    succeeded += usize::from(is_in_time);
                    done.finish(is_in_time);
                }
            }
            [succeeded, rejected]
        }
    }

    #[tokio::test(start_paused = true)]
    async fn overload_keeps_the_rate_and_the_limit_ends_with_it() {
        for (per_ms, base_ms) in [(11, 0), (20, 0), (50, 0), (20, 800)] {
            let mut server = Server { base: Duration::from_millis(base_ms), ..Server::default() };
            server.run(50, |_| per_ms).await;
            let [succeeded, _] = server.run(10, |_| per_ms).await;
            assert!(succeeded > 95_000, "{succeeded} at {per_ms} and {base_ms}");
            server.run(10, |_| 8).await;
            assert_eq!(server.run(5, |_| 8).await, [40_000, 0], "{per_ms} and {base_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_callers_bursts_and_slow_commands_are_not_rejected() {
        let callers = |open| 30_000 - open;
        assert_eq!(Server::default().run(20, callers).await, [200_000, 0]);
        let bursts = |open| if open == 0 { 45_000 } else { 0 };
        assert_eq!(Server::default().run(20, bursts).await, [200_000, 0]);
        let mut slow = Server { base: Duration::from_secs(3), ..Server::default() };
        assert_eq!(slow.run(20, |_| 5).await[1], 0);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_commands_do_not_keep_others_out() {
        let mut server = Server::default();
        let admit = |_| server.shedder.admit(Owner::Local, (Instant::now(), TIMEOUT)).unwrap();
        let mut stuck: Vec<_> = (0..1000).map(admit).collect();
        tokio::time::advance(TIMEOUT).await;
        stuck.pop();
        assert!(server.run(1, |_| 1).await[1] > 0);
        assert_eq!(server.run(1, |_| 1).await, [1000, 0]);
    }
}
