//! Optional features of a seed: scheduled tasks, workers, leader-only calls, barriers, cyclic
//! deliveries and load-based leadership moves.

use super::Planted;
use crate::scenarios::prelude::*;

/// The optional workloads of a seed. They use a separate random generator, so that regression seeds
/// keep their behavior. Every fourth seed has none of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Extra {
    /// Seed of the separate generator.
    pub(crate) seed: u64,
    pub(crate) schedules: usize,
    /// Whether half of the processes define the schedules with a different cron expression.
    pub(crate) mixed_expressions: bool,
    /// Number of workers. If nonzero, there are per-shard workers too.
    pub(crate) workers: usize,
    /// Number of clients that call the leader.
    pub(crate) callers: usize,
    /// Number of parties of the barrier, or 0 if there is no barrier.
    pub(crate) parties: u32,
    /// Number of barrier clients beyond `parties`.
    pub(crate) more: u32,
    /// Whether load balancing moves leaderships quickly and at low load.
    pub(crate) balanced: bool,
    pub(crate) cycle: Option<Cycle>,
    /// Whether an operator changes the replication factor.
    pub(crate) replication: bool,
    /// The seed of the shard splits, if there are any.
    pub(crate) splits: Option<u64>,
}

/// A ring of entities that deliver to each other.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cycle {
    /// Number of entities. A single one delivers to itself.
    pub(crate) entities: usize,
    /// Number of deliveries that each command makes.
    pub(crate) fan_out: usize,
    pub(crate) outbox: usize,
    pub(crate) mailbox: usize,
}

impl Cycle {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(mix(!seed));
        let (entities, fan_out) = (1 + rng.index(3), 1 + rng.index(2));
        Self { entities, fan_out, outbox: fan_out + rng.index(3), mailbox: 1 + rng.index(6) }
    }
}

impl Extra {
    /// Draws the optional workloads of a seed. With a planted bug, selects the workload that
    /// detects it.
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
        // One caller must reach the new leader while another waits for the old one.
        let min_callers = if wanted(Planted::LeaderGoesOn) { 4 } else { 1 };
        Self {
            schedules: if scheduled { 1 + rng.index(2) } else { 0 },
            mixed_expressions: scheduled && rng.chance(0.2),
            workers: if worked { 1 + rng.index(4) } else { 0 },
            callers: if led { min_callers + rng.index(2) } else { 0 },
            parties: if gathered { 2 + rng.below(2) as u32 } else { 0 },
            more: rng.below(2) as u32,
            balanced,
            seed: rng.next_u64(),
            cycle: (planted.is_none() && matches!(seed % 5, 0 | 4)).then(|| Cycle::draw(seed)),
            replication: planted.is_none() && seed % 7 == 5,
            splits: (planted.is_none() && has_splits(seed)).then_some(seed),
        }
    }
}
