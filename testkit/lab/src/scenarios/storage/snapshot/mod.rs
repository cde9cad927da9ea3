//! Crash-consistency simulation of the snapshot store. Runs random saves, deletes and loads through
//! [`RedbSnapshots`], ends the process at random, and checks the store after each restart.
//!
//! Each module uses only those listed above it. This module runs the process lifetimes.
//!
//! | module | contents |
//! |---|---|
//! | `states` | snapshots derived deterministically from a number |
//! | `model` | the store's possible contents, given the results of its calls |
//! | `history` | state kept across all lifetimes |
//! | `load` | saves and deletions |
//! | `check` | reads checked against the model |

mod check;
mod history;
mod load;
mod model;
mod states;

use duractor_testkit::env::run_sim_with;

use self::{history::Lives, load::InFlightCall, model::Model};
use super::{
    Planted,
    keys::Keys,
    plan::{End, Plan, finish},
    planted::checked,
};
use crate::scenarios::prelude::*;

pub(super) use self::states::{content, id};

const PATH: &str = "/data/snapshots.redb";
/// A call that takes longer than this is considered hung.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    checked(planted, |report| {
        let mut rng = Rng::new(seed);
        let faults = DiskFaults::draw_kind(&mut rng);
        run_sim_with(seed, faults, async |sim| {
            let trace = Trace::new(trace);
            let mut lives = Lives {
                sim: &sim,
                rng,
                planted,
                trace,
                model: Model::default(),
                report,
                lost_power: false,
                disk_failed: false,
                aside: 0,
                keys: Keys::new(seed, planted),
            };
            let result = lives.all().await;
            let hash = lives.trace.hash;
            report.take_faults(sim.disk());
            report.trace = hash ^ sim.disk().trace_hash();
            result
        })
    })
}

impl Lives<'_> {
    async fn all(&mut self) -> Checked {
        for _ in 0..2 + self.rng.below(3) {
            let plan = Plan::draw(&mut self.rng);
            self.life(&plan).await?;
        }
        self.life(&Plan::fault_free()).await?;
        self.life(&Plan::fault_free()).await
    }

    async fn life(&mut self, plan: &Plan) -> Checked {
        self.report.lives += 1;
        self.trace.line(|| format!("lifetime {}: {plan:?}", self.report.lives));
        plan.begin(self.sim.disk());
        let options = self.options();
        self.keys.advance();
        let keyring = self.keys.keyring(&self.env());
        let open = RedbSnapshots::open_with_keyring(PATH, options, keyring, self.env());
        let open = timeout(CALL_TIMEOUT, open).await;
        let end = match open {
            Err(_) => return violated("opening the snapshot store timed out"),
            Ok(Err(error)) => {
                self.trace.line(|| format!("  failed to open: {error}"));
                self.failed(plan, &error)?;
                plan.end
            }
            Ok(Ok(store)) => {
                plan.opened(self.sim.disk());
                self.live(plan, &store).await?
            }
        };
        let down = self.sim.disk().is_down();
        finish(self.sim, end);
        self.lost_power = down || !matches!(end, End::Kill | End::Shutdown);
        self.disk_failed |= plan.failing();
        let kind = if self.lost_power { "power_loss" } else { "kill" };
        self.report.fault(kind, u64::from(self.lost_power || end == End::Kill));
        self.trace.mix(self.sim.disk().trace_hash());
        self.trace.line(|| format!("  ended: {end:?}, power already off: {down}"));
        Ok(())
    }

    async fn live(&mut self, plan: &Plan, store: &Arc<RedbSnapshots>) -> Checked<End> {
        self.read_all(plan, store, self.lost_power).await?;
        let disk = self.sim.disk().clone();
        for step in 0..plan.steps.min(20) {
            if disk.is_down() {
                break;
            }
            if step * 2 > plan.steps {
                disk.set_capacity(None);
            }
            let mut in_flight: Vec<InFlightCall> = Vec::new();
            for _ in 0..1 + self.rng.below(4) {
                let call = self.call(store, plan.failing() || self.disk_failed);
                in_flight.push(call);
            }
            if plan.end == End::Crash && self.rng.chance(0.05) {
                return Ok(End::Crash);
            }
            for (call, result) in in_flight {
                let Ok(result) = timeout(CALL_TIMEOUT, result).await else {
                    return violated("a call timed out");
                };
                self.trace.line(|| format!("  result {call}: {result:?}"));
                self.trace.mix(call ^ u64::from(result.is_ok()));
                self.model.record_result(call, &result);
                match result {
                    Ok(()) => self.report.acked += 1,
                    Err(error) => self.failed(plan, &error)?,
                }
            }
        }
        if !disk.is_down() {
            self.read_all(plan, store, false).await?;
        }
        if matches!(plan.end, End::Shutdown | End::ShutdownThenCrash) {
            let ended = timeout(CALL_TIMEOUT, store.shutdown()).await;
            if ended.is_err() {
                return violated("shutdown timed out");
            }
        }
        Ok(plan.end)
    }
}
