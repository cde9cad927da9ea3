//! State of one seed's snapshot store, kept across all process lifetimes.

use super::model::Model;
use crate::scenarios::{
    prelude::*,
    storage::{Planted, keys::Keys, plan::Plan, planted::env_with},
};

pub(super) struct Lives<'a> {
    pub(super) sim: &'a SimEnv,
    pub(super) rng: Rng,
    pub(super) planted: Option<Planted>,
    pub(super) trace: Trace,
    pub(super) model: Model,
    pub(super) report: &'a mut Report,
    /// Whether the previous lifetime ended in a power loss, so that everything readable is durable.
    pub(super) lost_power: bool,
    /// Whether the disk failed in any lifetime. After a failed sync, durability is unknown.
    pub(super) disk_failed: bool,
    /// Number of files set aside.
    pub(super) aside: usize,
    pub(super) keys: Keys,
}

impl Lives<'_> {
    pub(super) fn env(&self) -> Env {
        env_with(self.sim, self.planted)
    }

    pub(super) fn fault_active(&self, plan: &Plan) -> bool {
        plan.failing() || plan.free_bytes.is_some() || self.sim.disk().is_down()
    }

    /// Checks that an active fault explains the failure of a valid call.
    pub(super) fn failed(&self, plan: &Plan, error: &SnapshotError) -> Checked {
        let expected = match error {
            SnapshotError::DiskFull { .. } => plan.free_bytes.is_some() || plan.failing(),
            SnapshotError::Io { .. }
            | SnapshotError::Failed { .. }
            | SnapshotError::FailedUnderWay { .. } => self.fault_active(plan),
            // Unreadable pages look damaged.
            SnapshotError::Damaged { .. } => plan.failing() || self.sim.disk().is_down(),
            _ => false,
        };
        if expected { Ok(()) } else { violated(format!("call failed unexpectedly: {error}")) }
    }
}
