//! State of one seed's log, kept across all process lifetimes.

use crate::scenarios::{
    prelude::*,
    storage::{Planted, keys::Keys, model::Model, plan::Plan, planted::env_with},
};

/// A call that takes longer than this is considered hung: nothing in the log waits for more than a
/// second.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The driver's state for one entity.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EntityUsage {
    /// Last sequence number, including accepted writes. `None` until it has been read.
    pub(super) accepted: Option<Seq>,
    /// Number of pending calls.
    pub(super) waiting: u32,
    /// Whether a call failed, so that `accepted` is unreliable.
    pub(super) broken: bool,
}

pub(super) struct Lives<'a> {
    pub(super) sim: &'a SimEnv,
    pub(super) rng: Rng,
    pub(super) planted: Option<Planted>,
    pub(super) config: LogConfig,
    pub(super) model: Model,
    pub(super) trace: Trace,
    pub(super) uses: Vec<EntityUsage>,
    /// Per shard, whether the latest claim succeeded, so that its epoch is known.
    pub(super) claimed: Vec<bool>,
    /// Whether this seed targets torn tails. Its workload is mostly group commits of equal-sized
    /// frames, larger than a sector, that are resent after a crash.
    pub(super) torn_tails: bool,
    /// Deliberately invalid batches, which must be rejected.
    pub(super) wrong: Vec<usize>,
    /// Number of batches sent before this lifetime.
    pub(super) sent_before: usize,
    pub(super) count: u64,
    pub(super) crashes: u64,
    pub(super) kills: u64,
    pub(super) keys: Keys,
}

impl<'a> Lives<'a> {
    pub(super) fn new(
        sim: &'a SimEnv,
        mut rng: Rng,
        planted: Option<Planted>,
        keys: Keys,
        trace: bool,
    ) -> Self {
        let mut config = LogConfig::new("/data/log");
        config.shards = 1 + rng.below(4) as u16;
        config.segment_bytes = (16 << 10) + 512 * rng.below(32);
        config.merged_bytes = config.segment_bytes * (1 + rng.below(8));
        config.fan_in = 2 + rng.index(3);
        config.compact_at_percent = 1 + rng.below(60) as u8;
        config.cached_heads = rng.index(100);
        config.unsealed_segments = 1 + rng.index(4);
        let torn_tails = rng.chance(0.2);
        if torn_tails {
            config.shards = 1;
        }
        let ids = (0..2 + rng.index(8)).map(|n| id(n, &mut rng)).collect::<Vec<_>>();
        let trace = Trace::new(trace);
        trace.line(|| format!("{config:?}, {} entities", ids.len()));
        Self {
            uses: vec![EntityUsage::default(); ids.len()],
            claimed: vec![false; usize::from(config.shards)],
            model: Model::new(config.shards, ids),
            torn_tails,
            wrong: Vec::new(),
            sent_before: 0,
            count: 0,
            crashes: 0,
            kills: 0,
            keys,
            sim,
            rng,
            planted,
            config,
            trace,
        }
    }

    pub(super) fn env(&self) -> Env {
        env_with(self.sim, self.planted)
    }

    /// Returns whether a disk fault may make an operation fail.
    pub(super) fn fault_active(&self, plan: &Plan) -> bool {
        plan.failing() || plan.free_bytes.is_some() || self.sim.disk().is_down()
    }

    pub(super) fn check_open_error(&mut self, plan: &Plan, error: &JournalError) -> Checked {
        self.trace.line(|| format!("  failed to open: {error}"));
        match error {
            // Opening also writes the group's membership and votes.
            JournalError::Io { .. }
            | JournalError::Read { .. }
            | JournalError::DiskFull { .. }
            | JournalError::Failed { .. }
            | JournalError::FailedUnderWay { .. }
            | JournalError::Unavailable { .. }
                if self.fault_active(plan) =>
            {
                Ok(())
            }
            _ => violated(format!("failed to open the log: {error}")),
        }
    }
}

fn id(number: usize, rng: &mut Rng) -> EntityId {
    let key = format!("{}{number}", ["", "заказ ", "a-rather-long-key-of-an-order-"][rng.index(3)]);
    EntityId::new("order", &key).unwrap_or_else(|_| unreachable!("the id is valid"))
}
