//! A sample of the commands that a node has recently completed.
//!
//! Memory and time are bounded, whatever the number of entities. A window starts by keeping every
//! command. Whenever a sample is full, it drops half of its commands and keeps half as many from
//! then on. Failed and slow commands have samples of their own, so a flood of fast ones cannot hide
//! them.

use std::{
    mem,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::EntityId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{entity::rejection::Rejection, support::hash::mix};

/// A report covers the current window and the previous one.
const WINDOW_MS: u64 = 10_000;
/// The most commands in one sample.
const CAPACITY: usize = 512;
/// The latencies that divide the successful commands into samples.
const BOUNDS: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(100)];
/// The sample of the failed commands, which is the last.
const FAILED: usize = BOUNDS.len() + 1;

/// A sample of the commands to the application's entities that a node completed or rejected in the
/// last 10 to 20 seconds.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RecentCommands {
    /// The time that the sample covers.
    pub period: Duration,
    /// At most a few thousand commands, in no particular order.
    pub commands: Vec<SampledCommand>,
}

/// One of the [`RecentCommands`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SampledCommand {
    /// The entity that the command was sent to.
    pub entity: EntityId,
    /// The command's name, which is unknown if a tenant's rate limit rejected it.
    pub command: Option<&'static str>,
    /// The time from the command's arrival on this node to its reply.
    pub latency: Duration,
    /// Why it failed, as in the `reason` label of `duractor_rejections_total`.
    pub failure: Option<&'static str>,
    /// The number of commands that this one stands for.
    pub weight: u64,
}

/// The collector of [`RecentCommands`].
pub(crate) struct Sampler {
    start: Instant,
    /// The number of the current window. It changes only under the lock.
    window: AtomicU64,
    seen: AtomicU64,
    /// For each sample, how often it has been halved in this window.
    halvings: [AtomicU32; FAILED + 1],
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    /// Each command has the number of halvings that it survives.
    current: [Vec<(u32, SampledCommand)>; FAILED + 1],
    previous: Vec<SampledCommand>,
}

impl Default for Sampler {
    fn default() -> Self {
        let (window, seen, halvings, kept) = Default::default();
        Self { start: Instant::now(), window, seen, halvings, kept }
    }
}

impl Sampler {
    /// Counts a command that has ended at `now`.
    pub(crate) fn record(
        &self,
        (entity, command): (&EntityId, Option<&'static str>),
        (now, latency): (Instant, Duration),
        failure: Option<Rejection>,
    ) {
        let class = failure.map_or(BOUNDS.partition_point(|it| *it <= latency), |_| FAILED);
        let halvings = &self.halvings[class];
        let rank = mix(self.seen.fetch_add(1, Relaxed)).trailing_zeros();
        if rank < halvings.load(Relaxed) && self.window_at(now) <= self.window.load(Relaxed) {
            return;
        }
        let mut kept = self.kept.lock();
        self.advance(&mut kept, now);
        let sample = &mut kept.current[class];
        let failure = failure.map(|reason| Rejection::ALL[reason as usize].1);
        if rank >= halvings.load(Relaxed) {
            let entity = entity.clone();
            sample.push((rank, SampledCommand { entity, command, latency, failure, weight: 1 }));
        }
        while sample.len() >= CAPACITY {
            let least = halvings.fetch_add(1, Relaxed) + 1;
            sample.retain(|(rank, _)| *rank >= least);
        }
    }

    pub(crate) fn report(&self) -> RecentCommands {
        let now = Instant::now();
        let mut kept = self.kept.lock();
        self.advance(&mut kept, now);
        let began = Duration::from_millis(self.window_at(now).saturating_sub(1) * WINDOW_MS);
        let mut commands = self.weigh(kept.current.clone());
        commands.extend_from_slice(&kept.previous);
        RecentCommands { period: now.duration_since(self.start).saturating_sub(began), commands }
    }

    fn window_at(&self, now: Instant) -> u64 {
        now.duration_since(self.start).as_millis() as u64 / WINDOW_MS
    }

    /// Begins the window of `now`, unless it has begun.
    fn advance(&self, kept: &mut Kept, now: Instant) {
        let window = self.window_at(now);
        let passed = window.saturating_sub(self.window.fetch_max(window, Relaxed));
        if passed > 0 {
            let ended = self.weigh(mem::take(&mut kept.current));
            kept.previous = if passed == 1 { ended } else { Vec::new() };
            self.halvings.iter().for_each(|it| it.store(0, Relaxed));
        }
    }

    fn weigh(&self, samples: [Vec<(u32, SampledCommand)>; FAILED + 1]) -> Vec<SampledCommand> {
        let mut commands = Vec::new();
        for (sample, halvings) in samples.into_iter().zip(&self.halvings) {
            let weight = 2_u64.saturating_pow(halvings.load(Relaxed));
            commands.extend(sample.into_iter().map(|(_, it)| SampledCommand { weight, ..it }));
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(sampler: &Sampler, key: &str, ms: u64, failure: Option<Rejection>) {
        let entity = EntityId::new("counter", key).unwrap();
        sampler.record(
            (&entity, Some("Add")),
            (Instant::now(), Duration::from_millis(ms)),
            failure,
        );
    }

    fn count(sampler: &Sampler, key: &str) -> u64 {
        let commands = sampler.report().commands;
        commands.iter().filter(|it| it.entity.key() == key).map(|it| it.weight).sum()
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_fast_commands_is_estimated_and_hides_no_slow_or_failed_one() {
        let sampler = Sampler::default();
        record(&sampler, "slow", 500, None);
        record(&sampler, "failing", 0, Some(Rejection::Busy));
        for n in 0..100_000 {
            record(&sampler, &if n % 2 == 0 { "hot".to_owned() } else { n.to_string() }, 1, None);
        }
        assert!(sampler.report().commands.len() <= CAPACITY + 2);
        assert!((40_000..60_000).contains(&count(&sampler, "hot")), "{}", count(&sampler, "hot"));
        assert_eq!([count(&sampler, "slow"), count(&sampler, "failing")], [1, 1]);

        // A new window keeps every command again, and the one after it forgets the flood.
        tokio::time::sleep(Duration::from_secs(15)).await;
        record(&sampler, "rare", 1, None);
        assert!(count(&sampler, "rare") == 1 && count(&sampler, "hot") > 0);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!([count(&sampler, "rare"), count(&sampler, "hot")], [1, 0]);
        assert_eq!(sampler.report().period, Duration::from_secs(15));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(sampler.report().commands.is_empty());
    }
}
