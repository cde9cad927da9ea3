//! The singleton that runs a schedule's occurrences, one after the other.

use std::{future::Future, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use duractor_journal::Timestamp;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::sleep;

use super::{
    calendar::{Calendar, Next, Schedule},
    record::{Advance, Record, Schedules, Step, Superseded, record_of},
};
use crate::{
    entity::erased_effect::{SideError, panic_text},
    runtime::error::NodeError,
    services::singleton::{Plan, Singleton},
};

/// The clock is looked at this often at least: it may have been set.
const LOOK_AT_CLOCK: Duration = Duration::from_secs(5);
/// An occurrence that was waited for was not missed where it is late by no more: timers are late, and so is the
/// next look at a clock that was set.
const PUNCTUAL: Duration = Duration::from_secs(10);
/// The wait before an occurrence that failed is run again; it doubles up to the second.
const AGAIN_MIN: Duration = Duration::from_millis(100);
const AGAIN_MAX: Duration = Duration::from_secs(5);

/// An occurrence of a schedule, as it is run: see
/// [`NodeBuilder::scheduled`](crate::NodeBuilder::scheduled).
#[derive(Clone)]
pub struct Occurrence {
    singleton: Singleton,
    at: Timestamp,
}

impl Occurrence {
    /// The schedule's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.singleton.name()
    }

    /// When it was due, in milliseconds since 1970. The same in every run of this occurrence, and of no
    /// other one of the schedule.
    #[must_use]
    pub fn at(&self) -> Timestamp {
        self.at
    }

    /// Name and time in one: the same in every run of this occurrence, so that whoever gets it can tell
    /// a repeat. Usable as a request id where the name is short (200 bytes).
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}@{}", self.name(), self.at.0)
    }

    /// The fencing token: see [`Singleton::token`]. Every later run, of this occurrence or of another one
    /// of the schedule, has a higher one.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.singleton.token()
    }

    /// The singleton that runs it: for entities, and to hear that it is time to finish. Whoever stops early then
    /// returns an error, and the next owner runs the occurrence again: `Ok` says that it is done.
    #[must_use]
    pub fn singleton(&self) -> &Singleton {
        &self.singleton
    }
}

type Run = dyn Fn(Occurrence) -> BoxFuture<'static, Result<(), SideError>> + Send + Sync;

/// The singleton of a schedule. It is in the shard of its record, so that both move together.
pub(crate) fn plan<F>(
    name: &str,
    schedule: Schedule,
    run: impl Fn(Occurrence) -> F + Send + Sync + 'static,
) -> Result<Plan, NodeError>
where
    F: Future<Output = Result<(), SideError>> + Send + 'static,
{
    let id = record_of(name)?;
    let calendar = Arc::new(Calendar::new(name, schedule)?);
    let run: Arc<Run> = Arc::new(move |occurrence| run(occurrence).boxed());
    Ok(Plan::at(id, move |singleton| {
        let (calendar, run) = (calendar.clone(), run.clone());
        Keeper { calendar, singleton, run, awaited: None, failures: 0, held_up: false }.keep()
    }))
}

struct Keeper {
    calendar: Arc<Calendar>,
    singleton: Singleton,
    run: Arc<Run>,
    /// The occurrence that is waited for.
    awaited: Option<Timestamp>,
    /// How often the occurrence that was begun has failed, one time after the other.
    failures: u32,
    /// It was said that a clock was ahead.
    held_up: bool,
}

impl Keeper {
    /// Runs what is due, until it is time to finish. What cannot be recorded ends it, and the singleton is
    /// started again.
    async fn keep(mut self) -> Result<(), SideError> {
        let mut record = self.set(self.singleton.now()?).await?;
        while !self.singleton.is_ending() {
            let now = self.singleton.now()?;
            if self.is_held_up(&record, now) {
                // Somebody may have had it count anew.
                record = self.set(now).await?;
            }
            let next = self.next(&record, now);
            let name = self.singleton.name();
            let wait = match next {
                Next::Wait(due) => due.since(now),
                Next::Never => Duration::MAX,
                Next::Run(at) => {
                    record = self.advance(Step::Begin(at)).await?;
                    match self.once(at).await {
                        Ok(()) => {
                            self.failures = 0;
                            record = self.done(at).await?;
                            continue;
                        }
                        Err(error) => {
                            tracing::warn!(name, at = at.0, error, "an occurrence failed");
                            self.failures += 1;
                            AGAIN_MAX.min(AGAIN_MIN * (1 << (self.failures - 1).min(7)))
                        }
                    }
                }
                Next::GiveUp(at) => {
                    tracing::error!(name, at = at.0, "an occurrence that fails is given up");
                    self.failures = 0;
                    record = self.advance(Step::GiveUp(at)).await?;
                    continue;
                }
                Next::Skip(to) => {
                    tracing::warn!(name, at = to.0, "an occurrence was missed, and is skipped");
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

    async fn set(&self, now: Timestamp) -> Result<Record, SideError> {
        self.advance(Step::Set(self.calendar.expression().to_owned(), now)).await
    }

    /// Whether nothing is run for long, as an occurrence was run by a clock that was far ahead. Says so once.
    fn is_held_up(&mut self, record: &Record, now: Timestamp) -> bool {
        let held_up = record.is_ahead(now);
        if held_up && !self.held_up {
            let (name, until) = (self.singleton.name(), record.settled.0);
            tracing::warn!(name, until, now = now.0, "a clock was ahead: no occurrence until then");
        }
        self.held_up = held_up;
        held_up
    }

    /// What is to be done now.
    fn next(&mut self, record: &Record, now: Timestamp) -> Next {
        let next = self.calendar.next(record, self.failures > 0, now);
        let awaited = self.awaited.take();
        if let Next::Wait(due) = next {
            self.awaited = Some(due);
        }
        match next {
            Next::Skip(at) if awaited == Some(at) && now.since(at) <= PUNCTUAL => Next::Run(at),
            next => next,
        }
    }

    /// Records that an occurrence is done, for as long as it takes, as while the disk is full: what is not
    /// recorded is run again.
    async fn done(&self, at: Timestamp) -> Result<Record, SideError> {
        let mut pause = AGAIN_MIN;
        loop {
            let error = match self.advance(Step::Done(at)).await {
                Ok(record) => return Ok(record),
                Err(error) => error,
            };
            if error.is::<Superseded>() || !self.singleton.is_current() {
                return Err(error);
            }
            tracing::warn!(name = self.singleton.name(), at = at.0, error, "not recorded yet");
            // Also where it is time to finish: whoever waits for that does so for a while.
            tokio::select! {
                biased;
                () = self.singleton.closing() => return Err(error),
                () = sleep(pause) => {}
            }
            pause = (pause * 2).min(AGAIN_MAX);
        }
    }

    async fn once(&self, at: Timestamp) -> Result<(), String> {
        let occurrence = Occurrence { singleton: self.singleton.again(), at };
        let run = self.run.clone();
        let ran = AssertUnwindSafe(async move { run(occurrence).await }).catch_unwind().await;
        match ran {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(panic) => Err(panic_text(panic.as_ref())),
        }
    }

    async fn advance(&self, step: Step) -> Result<Record, SideError> {
        #[cfg(feature = "planted")]
        let step = self.spoil(step).await?;
        self.tell(step).await
    }

    /// That an occurrence was begun is told with its end.
    #[cfg(feature = "planted")]
    async fn spoil(&self, step: Step) -> Result<Step, SideError> {
        if !crate::support::planted::is(crate::support::planted::Planted::ScheduleUnrecorded) {
            return Ok(step);
        }
        if let Step::Done(at) = step {
            self.tell(Step::Begin(at)).await?;
        }
        let nothing = Step::Set(self.calendar.expression().to_owned(), Timestamp(0));
        Ok(if matches!(step, Step::Begin(_)) { nothing } else { step })
    }

    async fn tell(&self, step: Step) -> Result<Record, SideError> {
        let record = self.singleton.entity::<Schedules>(self.singleton.name())?;
        // Runs under one leadership come one after the other by themselves.
        Ok(record.ask(Advance { token: self.singleton.epoch().0, step }).await??)
    }

    /// Waits so long, or until it is time to look at the clock; true where it is time to finish meanwhile.
    async fn ends_within(&self, wait: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.singleton.ending() => true,
            () = sleep(wait.min(LOOK_AT_CLOCK)) => false,
        }
    }
}
