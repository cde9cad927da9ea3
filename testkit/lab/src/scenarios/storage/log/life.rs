//! One process lifetime of a log: the calls made and their results.

use super::history::{EntityUsage, Lives};
use crate::scenarios::{
    prelude::*,
    storage::{plan::Plan, read::Reads},
};

/// The result of a call, tagged with the call.
pub(super) enum CallResult {
    Append(usize, Result<Appended, JournalError>),
    Delete(usize, Seq, Result<(), JournalError>),
    Maintain(Result<(), JournalError>),
}

pub(super) type CallResults = Arc<Mutex<Vec<CallResult>>>;

/// One process lifetime, while the log is open.
pub(super) struct Life<'l, 'a> {
    pub(super) lives: &'l mut Lives<'a>,
    pub(super) plan: &'l Plan,
    pub(super) journal: Arc<LogJournal>,
    pub(super) results: CallResults,
    /// Live tail of a shard that is being written to.
    pub(super) tail: Option<(RecordChunks, Position)>,
    /// Whether the plan's disk capacity limit is in force.
    pub(super) space_limited: bool,
    /// Whether shutdown has started.
    pub(super) closing: bool,
}

impl Life<'_, '_> {
    pub(super) fn rng(&mut self) -> &mut Rng {
        &mut self.lives.rng
    }

    pub(super) fn down(&self) -> bool {
        self.lives.sim.disk().is_down()
    }

    pub(super) fn reads(&self) -> Reads {
        if self.plan.failing() || self.down() { Reads::MayFail } else { Reads::Work }
    }

    pub(super) fn submit(&mut self, index: usize, batch: AppendBatch) {
        let lives = &mut *self.lives;
        let number = lives.model.sent.len();
        lives.trace.line(|| {
            let (events, seq, epoch) = (batch.events.len(), batch.expected_seq, batch.epoch);
            format!("  submit #{number}: {events} after {} {seq}, {epoch}", batch.entity)
        });
        lives.model.send(index, batch.clone());
        lives.uses[index].waiting += 1;
        let results = self.results.clone();
        let done = move |result| results.lock().push(CallResult::Append(number, result));
        self.journal.submit(batch, Box::new(done));
    }

    /// Awaits a call in a background task and queues its result.
    pub(super) fn reply<T: Send + 'static>(
        &self,
        call: BoxFuture<'static, Result<T, JournalError>>,
        to_result: impl FnOnce(Result<T, JournalError>) -> CallResult + Send + 'static,
    ) {
        let results = self.results.clone();
        tokio::spawn(async move {
            let result = to_result(call.await);
            results.lock().push(result);
        });
    }

    pub(super) fn process_results(&mut self) -> Checked {
        let results = std::mem::take(&mut *self.results.lock());
        for reply in results {
            match reply {
                CallResult::Append(number, result) => self.appended(number, &result)?,
                CallResult::Delete(index, to, result) => {
                    self.replied(index, result.is_err());
                    self.lives.trace.line(|| format!("  deleted {index} to {to}: {result:?}"));
                    self.lives.model.deleted(index, to, &result);
                    result.or_else(|error| self.failed(&error))?;
                }
                // Shutdown interrupts maintenance.
                CallResult::Maintain(Err(JournalError::Closed)) if self.closing => {}
                CallResult::Maintain(result) => result.or_else(|error| self.failed(&error))?,
            }
        }
        Ok(())
    }

    fn appended(&mut self, number: usize, result: &Result<Appended, JournalError>) -> Checked {
        self.lives.trace.line(|| format!("  result #{number}: {result:?}"));
        let index = self.lives.model.sent[number].entity;
        let position = result.as_ref().map_or(u64::MAX, |appended| appended.position.to_u64());
        self.lives.trace.mix(position ^ number as u64);
        self.lives.model.record_response(number, result)?;
        let wrong = self.lives.wrong.contains(&number);
        // Any rejection other than a deliberate one invalidates the entity's pipelined writes.
        let was_broken = self.lives.uses[index].broken;
        self.replied(index, result.is_err() && !wrong);
        match result {
            Ok(_) if wrong => violated(format!("invalid batch #{number} was accepted")),
            Err(JournalError::WrongExpectedSeq { .. }) if wrong || was_broken => Ok(()),
            Err(JournalError::StaleEpoch { .. }) if wrong => Ok(()),
            Ok(_) => Ok(()),
            Err(error) => self.failed(error),
        }
    }

    fn replied(&mut self, index: usize, broken: bool) {
        let used = &mut self.lives.uses[index];
        used.waiting = used.waiting.saturating_sub(1);
        used.broken |= broken;
    }

    /// Runs all ready tasks, then resynchronizes entities whose calls failed.
    pub(super) async fn settle(&mut self) -> Checked {
        sleep(Duration::from_millis(1)).await;
        self.process_results()?;
        for index in 0..self.lives.uses.len() {
            let used = self.lives.uses[index];
            if used.broken && used.waiting == 0 {
                self.refresh(index).await?;
            }
        }
        Ok(())
    }

    /// Reads an entity's head and resumes from it.
    pub(super) async fn refresh(&mut self, index: usize) -> Checked {
        let id = self.lives.model.entities[index].id.clone();
        match self.journal.head(&id).await {
            Ok(head) if head.last_seq < self.lives.model.committed_to(index) => {
                violated(format!("head of {id} moved back to {}", head.last_seq))
            }
            Ok(head) => {
                self.lives.uses[index] =
                    EntityUsage { accepted: Some(head.last_seq), waiting: 0, broken: false };
                Ok(())
            }
            Err(error) => self.reads().failed(&error),
        }
    }

    /// Checks that an active fault explains the failure of a valid call.
    pub(super) fn failed(&self, error: &JournalError) -> Checked {
        let expected = match error {
            JournalError::DiskFull { .. } => self.plan.free_bytes.is_some() || self.plan.failing(),
            JournalError::Failed { .. }
            | JournalError::FailedUnderWay { .. }
            | JournalError::Read { .. }
            | JournalError::Io { .. }
            | JournalError::NotLeader { .. }
            | JournalError::Unavailable { .. } => self.lives.fault_active(self.plan),
            // A write that waits for disk space is eventually abandoned. And if entries cannot be
            // applied because one of their entities is unreadable, the replica restarts and does
            // not know their outcome.
            JournalError::OutcomeUnknown { .. } => {
                self.lives.fault_active(self.plan) || (self.closing && self.space_limited)
            }
            JournalError::Closed => self.closing && self.space_limited,
            // A failed claim can leave an epoch that no writer holds.
            JournalError::StaleEpoch { .. } => self.lives.fault_active(self.plan),
            _ => false,
        };
        if expected { Ok(()) } else { violated(format!("call failed unexpectedly: {error}")) }
    }
}
