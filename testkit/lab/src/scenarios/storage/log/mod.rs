//! Crash-consistency simulation of the log. Runs a random workload through [`LogJournal`], ends the
//! process at random, and checks the log after each restart. The time from one start to the next
//! crash or shutdown is called a lifetime.
//!
//! Each module uses only those listed above it. This module runs the lifetimes.
//!
//! | module | contents |
//! |---|---|
//! | `history` | state kept across all lifetimes |
//! | `life` | one lifetime: calls and their results |
//! | `check` | reads checked against the model |
//! | `load` | writes, claims, deletions and maintenance |

mod check;
mod history;
mod life;
mod load;

use duractor_testkit::env::run_sim_with;
use tokio::time::error::Elapsed;

use self::{
    history::{CALL_TIMEOUT, EntityUsage, Lives},
    life::{CallResults, Life},
};
use super::{
    Planted,
    keys::Keys,
    plan::{End, Plan, finish},
    planted::checked,
};
use crate::scenarios::prelude::*;

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    checked(planted, |report| {
        let mut rng = Rng::new(seed);
        let faults = DiskFaults::draw_kind(&mut rng);
        run_sim_with(seed, faults, async |sim| {
            let mut lives = Lives::new(&sim, rng, planted, Keys::new(seed, planted), trace);
            let result = lives.all().await;
            report.acked = lives.model.acked;
            report.checked = lives.model.checked;
            report.lives = lives.count;
            report.take_faults(sim.disk());
            report.fault("power_loss", lives.crashes);
            report.fault("kill", lives.kills);
            report.trace = lives.trace.hash ^ sim.disk().trace_hash();
            result
        })
    })
}

impl Lives<'_> {
    async fn all(&mut self) -> Checked {
        for _ in 0..2 + self.rng.below(4) {
            let mut plan = Plan::draw(&mut self.rng);
            if self.torn_tails {
                let crash_at = Some(1 + self.rng.below(40));
                plan = Plan { end: End::Crash, crash_at, steps: plan.steps, ..Plan::fault_free() };
            }
            self.life(&plan).await?;
        }
        // After any faults, the log must be complete and usable, and remain so after another
        // restart.
        self.life(&Plan::fault_free()).await?;
        self.life(&Plan::fault_free()).await
    }

    /// Opens the log, lifting the faults if that times out.
    ///
    /// On a full disk, opening blocks until there is space. With random read failures it may block
    /// until they stop, because each failed replica is restarted and then has one more entry to
    /// read.
    async fn open(&self, plan: &Plan) -> Result<Result<Arc<LogJournal>, JournalError>, Elapsed> {
        let open = LogJournal::open(self.config.clone(), self.env());
        let mut open = std::pin::pin!(open);
        let opened = timeout(CALL_TIMEOUT, &mut open).await;
        let disk = self.sim.disk();
        if opened.is_ok() || disk.is_down() || (plan.free_bytes.is_none() && plan.rules.is_empty())
        {
            return opened;
        }
        // A new leader starts by writing an entry, which needs disk space.
        disk.set_capacity(None);
        disk.heal();
        timeout(CALL_TIMEOUT, open).await
    }

    async fn life(&mut self, plan: &Plan) -> Checked {
        self.count += 1;
        self.trace.line(|| format!("lifetime {}: {plan:?}", self.count));
        self.keys.advance();
        self.config.keyring = self.keys.keyring(&self.env());
        self.config.compress = self.keys.compress();
        plan.begin(self.sim.disk());
        self.uses.fill(EntityUsage::default());
        let ended = match self.open(plan).await {
            // After a power loss the simulated process retries forever; a real one would be dead.
            Err(_) if self.sim.disk().is_down() => plan.end,
            Err(_) => return violated("opening the log timed out"),
            Ok(Err(error)) => self.check_open_error(plan, &error).map(|()| plan.end)?,
            Ok(Ok(journal)) => {
                plan.opened(self.sim.disk());

                let life = Life {
                    lives: self,
                    plan,
                    journal,
                    results: CallResults::default(),
                    tail: None,
                    space_limited: plan.free_bytes.is_some(),
                    closing: false,
                };
                life.live().await?
            }
        };
        self.model.ended();
        let down = self.sim.disk().is_down();
        finish(self.sim, ended);
        match ended {
            End::Kill if !down => self.kills += 1,
            End::Shutdown if !down => {}
            _ => self.crashes += 1,
        }
        let at = self.sim.disk().trace_hash();
        self.trace.mix(at);
        self.trace.line(|| format!("  ended: {ended:?}, power already off: {down}"));
        Ok(())
    }
}

impl Life<'_, '_> {
    async fn live(mut self) -> Checked<End> {
        let before = self.lives.sent_before;
        self.lives.sent_before = self.lives.model.sent.len();
        self.read_all().await?;
        let eager = self.lives.torn_tails || self.lives.rng.chance(0.6);
        if eager && self.retry(before) && self.lives.rng.chance(0.5) {
            // End the process before anything else is written.
            self.settle().await?;
            return Ok(if self.lives.rng.chance(0.5) { End::Kill } else { End::Crash });
        }
        self.claim_shards().await?;
        if self.lives.rng.chance(0.4) {
            let shard = ShardId(self.lives.rng.below(self.journal.shards().into()) as u16);
            self.tail = Some((self.journal.tail(shard, Position::ZERO), Position::ZERO));
        }
        let disk = self.lives.sim.disk().clone();
        for step in 0..self.plan.steps {
            if disk.is_down() {
                break;
            }
            self.step().await?;
            self.process_results()?;
            if self.space_limited && step * 2 > self.plan.steps {
                self.settle().await?;
                disk.set_capacity(None);
                self.space_limited = false;
            }
        }
        if self.plan.end == End::Crash && self.lives.rng.chance(0.5) {
            // Crash with operations in flight.
            return Ok(End::Crash);
        }
        self.settle().await?;
        self.follow()?;
        if !disk.is_down() {
            self.try_to_write().await?;
        }
        if matches!(self.plan.end, End::Shutdown | End::ShutdownThenCrash) {
            self.shut_down().await?;
        }
        self.process_results()?;
        Ok(self.plan.end)
    }

    /// Checks that writes succeed if no fault is active.
    async fn try_to_write(&mut self) -> Checked {
        for shard in 0..self.journal.shards() {
            self.claim(ShardId(shard)).await?;
        }
        for _ in 0..3 {
            self.burst();
        }
        let flying = |lives: &Lives<'_>| lives.uses.iter().any(|used| used.waiting > 0);
        for _ in 0..CALL_TIMEOUT.as_secs() {
            self.settle().await?;
            if !flying(self.lives) || self.down() {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        let unanswered = self.lives.model.in_flight().filter(|_| !self.down());
        match unanswered {
            // Batches accepted before the disk was found to be full wait for space.
            Some(_) if self.space_limited => Ok(()),
            Some(number) => violated(format!("batch #{number} never completed")),
            None if !self.space_limited && !self.plan.failing() && !self.down() => {
                let broken = self.lives.uses.iter().position(|used| used.broken);
                broken.map_or(Ok(()), |index| violated(format!("entity {index} is not writable")))
            }
            None => Ok(()),
        }
    }

    async fn shut_down(&mut self) -> Checked {
        self.closing = true;
        if timeout(CALL_TIMEOUT, self.journal.shutdown()).await.is_err() && !self.down() {
            return violated("shutdown timed out");
        }
        self.process_results()?;
        match self.lives.model.in_flight() {
            Some(number) if !self.down() => {
                violated(format!("batch #{number} was still pending after shutdown"))
            }
            _ => Ok(()),
        }
    }
}
