//! The singleton that runs a schedule's occurrences in sequence.

use std::{collections::BTreeSet, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use duractor_journal::Timestamp;
use futures_util::FutureExt;
use tokio::time::sleep;

use super::{
    calendar::{Calendar, Next, Schedule},
    progress::ended,
    record::{Advance, Record, ResetSchedule, Schedules, Step, Superseded, record_of},
};
use crate::{
    entity::erased_effect::{BoxError, panic_text},
    runtime::error::NodeError,
    services::singleton::{Run, Singleton, SingletonSpec, erased},
    support::task::Backoff,
};

/// The maximum interval between checks of the wall clock, which may have been adjusted.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How late an awaited occurrence may be without counting as missed. Timers fire late, and a clock
/// adjustment is noticed only at the next check.
const MAX_TIMER_LATENESS: Duration = Duration::from_secs(10);
/// The delays before a failed occurrence is retried.
const BACKOFF: Backoff = Backoff::from_millis(100, 5_000);

/// A running occurrence of a schedule. See
/// [`NodeBuilder::scheduled`](crate::NodeBuilder::scheduled).
#[derive(Clone)]
pub struct Occurrence {
    singleton: Singleton,
    at: Timestamp,
}

impl Occurrence {
    /// Returns the schedule's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.singleton.name()
    }

    /// Returns when the occurrence was due, in milliseconds since the Unix epoch. This is the same
    /// in every run of the occurrence, and unique within the schedule.
    #[must_use]
    pub fn at(&self) -> Timestamp {
        self.at
    }

    /// Returns an id made of the name and the time. It is the same in every run of this occurrence,
    /// so receivers can detect duplicates. It is usable as a request id if the name is short
    /// (200 bytes).
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}@{}", self.name(), self.at.0)
    }

    /// Returns the fencing token; see [`Singleton::token`]. Every later run of any occurrence of
    /// the schedule has a higher one.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.singleton.token()
    }

    /// Returns the singleton that runs the occurrence, which gives access to entities and signals
    /// when to finish. An occurrence that stops early on that signal must return an error, so that
    /// the next owner runs it again; `Ok` marks it as complete.
    #[must_use]
    pub fn singleton(&self) -> &Singleton {
        &self.singleton
    }
}

/// Returns the plan for a schedule's singleton. It runs in its record's shard, so that both move
/// together.
pub(crate) fn plan(
    name: &str,
    schedule: Schedule,
    run: Arc<Run<Occurrence>>,
) -> Result<SingletonSpec, NodeError> {
    let id = record_of(name)?;
    let calendar = Arc::new(Calendar::new(name, schedule)?);
    let expression = calendar.expression().to_owned();
    let run = erased(move |singleton| {
        let (calendar, run) = (calendar.clone(), run.clone());
        let ended = BTreeSet::new();
        ScheduleRunner {
            calendar,
            singleton,
            run,
            awaited: None,
            failures: 0,
            blocked: false,
            ended,
        }
        .run_loop()
    });
    Ok(SingletonSpec::scheduled(id, expression, run))
}

struct ScheduleRunner {
    calendar: Arc<Calendar>,
    singleton: Singleton,
    run: Arc<Run<Occurrence>>,
    /// The occurrence being waited for.
    awaited: Option<Timestamp>,
    /// The number of consecutive failures of the started occurrence.
    failures: u32,
    /// Whether the warning about a clock that was ahead has been logged.
    blocked: bool,
    /// Occurrences that have ended. They lie ahead if the record's settled time was moved back.
    ended: BTreeSet<Timestamp>,
}

impl ScheduleRunner {
    /// Runs due occurrences until the singleton must finish. A failure to update the record ends
    /// the run, and the singleton is restarted.
    async fn run_loop(mut self) -> Result<(), BoxError> {
        let mut record = self.set(self.singleton.now()?).await?;
        self.ended = self.read_ended().await?;
        self.singleton.work_resumed().await;
        while !self.singleton.is_ending() {
            let now = self.singleton.now()?;
            if record.is_ahead(now) {
                self.resume_if_passed_over(&record, now).await?;
                // The schedule may have been reset.
                record = self.set(now).await?;
            }
            self.report_blocked(&record, now);
            let next = self.next(&record, now);
            let name = self.singleton.name();
            let wait = match next {
                Next::Wait(due) => due.since(now),
                Next::Never => Duration::MAX,
                Next::Run(at) if record.begun.is_none() && self.ended.contains(&at) => {
                    record = self.advance(Step::Skip(at)).await?;
                    continue;
                }
                Next::Run(at) => {
                    record = self.advance(Step::Begin(at)).await?;
                    match self.run_occurrence(at).await {
                        Ok(()) => {
                            self.failures = 0;
                            record = self.done(at).await?;
                            continue;
                        }
                        Err(error) => {
                            tracing::warn!(name, at = at.0, error, "a scheduled occurrence failed");
                            self.failures += 1;
                            BACKOFF.after(self.failures - 1)
                        }
                    }
                }
                Next::GiveUp(at) => {
                    tracing::error!(
                        name,
                        at = at.0,
                        "abandoning a scheduled occurrence that keeps failing"
                    );
                    self.failures = 0;
                    record = self.advance(Step::GiveUp(at)).await?;
                    continue;
                }
                Next::Skip(to) => {
                    tracing::warn!(name, at = to.0, "skipping a missed scheduled occurrence");
                    record = self.advance(Step::Skip(to)).await?;
                    continue;
                }
            };
            if self.ends_within(wait).await {
                break;
            }
        }
        Ok(())
    }

    async fn set(&self, now: Timestamp) -> Result<Record, BoxError> {
        self.advance(Step::Set(self.calendar.expression().to_owned(), now)).await
    }

    async fn read_ended(&self) -> Result<BTreeSet<Timestamp>, BoxError> {
        let shared = self.singleton.shared()?;
        Ok(ended(&shared, self.singleton.name()).await?)
    }

    /// Resets the schedule if its history proves that the next occurrence has not run, because a
    /// forward step of a clock passed over it. After a backward step, that occurrence has run.
    async fn resume_if_passed_over(
        &mut self,
        record: &Record,
        now: Timestamp,
    ) -> Result<(), BoxError> {
        let ended = self.read_ended().await?;
        let is_open = |due: Timestamp| due <= record.settled && !ended.contains(&due);
        if record.begun.is_none()
            && ended.first().is_some_and(|first| *first <= now)
            && self.calendar.after(now).is_some_and(is_open)
        {
            let name = self.singleton.name();
            tracing::warn!(name, "resuming a schedule that ran while a clock was ahead");
            self.ended.extend(ended);
            self.singleton.entity::<Schedules>(name)?.ask(ResetSchedule {}).await?;
        }
        Ok(())
    }

    /// Logs once that the schedule is blocked because an occurrence ran while a clock was far ahead.
    fn report_blocked(&mut self, record: &Record, now: Timestamp) {
        let blocked = record.is_ahead(now);
        if blocked && !self.blocked {
            let name = self.singleton.name();
            let until = record.settled.0;
            tracing::warn!(
                name,
                until,
                now = now.0,
                "the schedule is blocked because a clock was ahead; correct the clocks and reset \
                 the schedule"
            );
        }
        self.blocked = blocked;
    }

    /// Returns the next action.
    fn next(&mut self, record: &Record, now: Timestamp) -> Next {
        let next = self.calendar.next(record, self.failures > 0, now);
        let awaited = self.awaited.take();
        if let Next::Wait(due) = next {
            self.awaited = Some(due);
        }
        match next {
            Next::Skip(at) if awaited == Some(at) && now.since(at) <= MAX_TIMER_LATENESS => {
                Next::Run(at)
            }
            next => next,
        }
    }

    /// Records that an occurrence is complete, retrying for as long as necessary, for example while
    /// the disk is full. An occurrence that is not recorded would run again.
    async fn done(&self, at: Timestamp) -> Result<Record, BoxError> {
        let mut backoff = BACKOFF;
        loop {
            let error = match self.advance(Step::Done(at)).await {
                Ok(record) => return Ok(record),
                Err(error) => error,
            };
            if error.is::<Superseded>() || !self.singleton.is_current() {
                return Err(error);
            }
            tracing::warn!(
                name = self.singleton.name(),
                at = at.0,
                error,
                "failed to record a completed occurrence; retrying"
            );
            // Keep retrying during the grace period too, because the handoff or shutdown waits for
            // a while.
            tokio::select! {
                biased;
                () = self.singleton.closing() => return Err(error),
                () = sleep(backoff.advance()) => {}
            }
        }
    }

    async fn run_occurrence(&self, at: Timestamp) -> Result<(), String> {
        let occurrence = Occurrence { singleton: self.singleton.next_run(), at };
        let run = self.run.clone();
        let ran = AssertUnwindSafe(async move { run(occurrence).await }).catch_unwind().await;
        match ran {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(panic) => Err(panic_text(panic.as_ref())),
        }
    }

    async fn advance(&self, step: Step) -> Result<Record, BoxError> {
        let step = match step {
            Step::Begin(_) if planted!(ScheduleUnrecorded) => {
                Step::Set(self.calendar.expression().to_owned(), Timestamp(0))
            }
            Step::Done(at) if planted!(ScheduleUnrecorded) => {
                self.send_step(Step::Begin(at)).await?;
                step
            }
            step => step,
        };
        self.send_step(step).await
    }

    async fn send_step(&self, step: Step) -> Result<Record, BoxError> {
        let record = self.singleton.entity::<Schedules>(self.singleton.name())?;
        // Runs under one leadership are already sequential, so the epoch suffices as a token.
        Ok(record.ask(Advance { token: self.singleton.token_epoch().0, step }).await??)
    }

    /// Sleeps for `wait`, or until the next clock check. Returns true if the singleton must finish.
    async fn ends_within(&self, wait: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.singleton.ending() => true,
            () = sleep(wait.min(CLOCK_CHECK_INTERVAL)) => false,
        }
    }
}
