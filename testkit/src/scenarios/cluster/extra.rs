//! What some seeds have beside their load: scheduled tasks, workers, what only the leader does, barriers, and
//! leaderships that move for load.

use super::Planted;
use crate::simulator::rng::{Rng, mix};

/// What a seed has beside its load. It is drawn by a generator of its own, and everything here draws from
/// that: seeds that found something once go on as they did, and every fourth has nothing of it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Extra {
    /// Of the generator.
    pub(crate) seed: u64,
    pub(crate) schedules: usize,
    /// Half of all processes know the schedules by another expression.
    pub(crate) reworded: bool,
    /// Where there are some, there are workers of shards, too.
    pub(crate) workers: usize,
    /// Clients of the leader.
    pub(crate) callers: usize,
    /// Of the barrier; 0 where there is none.
    pub(crate) parties: u32,
    /// How many more come to the barrier than it has parties.
    pub(crate) more: u32,
    /// Leaderships move for little load, and soon.
    pub(crate) balanced: bool,
}

impl Extra {
    /// What a seed has; of a bug that must be found, what finds it.
    pub(crate) fn draw(seed: u64, planted: Option<Planted>) -> Self {
        if planted.is_none() && seed.is_multiple_of(4) {
            return Self::default();
        }
        let mut rng = Rng::new(mix(seed));
        let wanted = |bug: Planted| planted == Some(bug);
        let mut has =
            |chance, bug| if planted.is_some() { wanted(bug) } else { rng.chance(chance) };
        let scheduled = has(0.4, Planted::ScheduleUnrecorded);
        let worked = has(0.4, Planted::WorkerGoesOn);
        let led = has(0.4, Planted::LeaderGoesOn) || wanted(Planted::LeaderAskedAgain);
        let gathered = has(0.4, Planted::PartyCountedTwice);
        let balanced = has(0.1, Planted::PauseForgotten);
        Self {
            schedules: if scheduled { 1 + rng.index(2) } else { 0 },
            reworded: scheduled && rng.chance(0.2),
            workers: if worked { 1 + rng.index(4) } else { 0 },
            callers: if led { 1 + rng.index(2) } else { 0 },
            parties: if gathered { 2 + rng.below(2) as u32 } else { 0 },
            more: rng.below(2) as u32,
            balanced,
            seed: rng.next_u64(),
        }
    }
}
