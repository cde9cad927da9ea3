//! The entity that records a schedule's progress.

use std::time::Duration;

use duractor_journal::{EntityId, InvalidId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
};

/// The kind of these entities. Their keys are the schedules' names.
const KIND: &str = "duractor.schedule";

/// The maximum skew between the clocks of healthy nodes.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(10);

/// Returns the id of the named schedule's record.
pub(super) fn record_of(name: &str) -> Result<EntityId, InvalidId> {
    EntityId::new(KIND, name)
}

pub(crate) struct Schedules;

/// A schedule's progress. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(super) expression: String,
    /// All occurrences up to this time are settled.
    pub(super) settled: Timestamp,
    /// The occurrence that was started and is not known to have ended.
    pub(super) begun: Option<Timestamp>,
    /// The highest fencing token seen.
    pub(super) token: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Recorded {
    /// The schedule is new or has changed, and counts from this time.
    #[event(name = "set")]
    Set { expression: String, from: Timestamp, token: u64 },
    #[event(name = "begun")]
    Begun { at: Timestamp, token: u64 },
    #[event(name = "done")]
    Done { at: Timestamp },
    #[event(name = "given-up")]
    GivenUp { at: Timestamp },
    /// The occurrences up to this time were missed. Also moves the settled time back after a clock
    /// was ahead.
    #[event(name = "skipped")]
    Skipped { to: Timestamp },
}

/// A step reported by a schedule's runner. Add new variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Sets the expression. If it is new, the schedule counts from this time.
    Set(String, Timestamp),
    Begin(Timestamp),
    Done(Timestamp),
    GiveUp(Timestamp),
    Skip(Timestamp),
}

/// Applies a step, and replies with the updated record.
#[derive(Debug, Clone, Command)]
#[command(reply = Result<Record, Superseded>, name = "advance")]
pub(crate) struct Advance {
    pub(super) token: u64,
    pub(super) step: Step,
}

/// Resets the schedule to count from now, if a clock that was far ahead settled future occurrences.
/// Replies whether it did.
#[derive(Debug, Clone, Command)]
#[command(reply = bool, name = "count-anew")]
pub(crate) struct ResetSchedule {}

/// A later run of the singleton has taken over, or another occurrence is running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("a later run has taken over, with token {token}")]
pub(crate) struct Superseded {
    token: u64,
}

impl Record {
    /// Returns whether a clock that was far ahead settled future occurrences.
    pub(super) fn is_ahead(&self, now: Timestamp) -> bool {
        self.settled.since(now) > MAX_CLOCK_SKEW
    }

    /// Returns the event for a step, if the step changes anything.
    fn decide(&self, Advance { token, step }: Advance) -> Result<Option<Recorded>, Superseded> {
        let superseded = Err(Superseded { token: self.token });
        if token < self.token {
            return superseded;
        }
        Ok(match step {
            Step::Set(expression, _) if expression == self.expression => None,
            Step::Set(expression, from) => Some(Recorded::Set { expression, from, token }),
            Step::Begin(at) if self.begun.is_some_and(|begun| begun != at) => return superseded,
            Step::Begin(_) if self.begun.is_some() && self.token == token => None,
            Step::Begin(at) if self.begun.is_none() && at <= self.settled => return superseded,
            Step::Begin(at) => Some(Recorded::Begun { at, token }),
            Step::Done(at) if self.begun == Some(at) => Some(Recorded::Done { at }),
            Step::GiveUp(at) if self.begun == Some(at) => Some(Recorded::GivenUp { at }),
            Step::Skip(to) if to > self.settled => Some(Recorded::Skipped { to }),
            // The step was already applied, so this is a duplicate.
            Step::Done(_) | Step::GiveUp(_) | Step::Skip(_) => None,
        })
    }
}

impl EventSourced for Schedules {
    const KIND: &'static str = KIND;
    type State = Record;
    type Event = Recorded;
    type Commands = (Advance, ResetSchedule);

    fn apply(record: &mut Record, event: &Recorded) {
        match event {
            Recorded::Set { expression, from, token } => {
                record.expression.clone_from(expression);
                // The clock of the node that sets the expression may be behind that of the node
                // that ran the last occurrence.
                (record.settled, record.token) = (record.settled.max(*from), *token);
            }
            Recorded::Begun { at, token } => {
                (record.begun, record.token) = (Some(*at), *token);
            }
            Recorded::Done { at } | Recorded::GivenUp { at } => {
                // A changed expression may count from a later time than the occurrence started
                // before the change.
                (record.settled, record.begun) = (record.settled.max(*at), None);
            }
            Recorded::Skipped { to } => record.settled = *to,
        }
    }

    fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().snapshot_every(100).delete_events(true);
        // The commands are idempotent, so duplicates need no tracking.
        settings.dedup_count(0)
    }
}

impl Handle<Advance> for Schedules {
    fn handle(
        &self,
        record: &Record,
        advance: Advance,
        _: &Context,
    ) -> Effect<Self, Result<Record, Superseded>> {
        match record.decide(advance) {
            Ok(Some(event)) => Self::persist(event).reply(|record| Ok(record.clone())),
            Ok(None) => Effect::reply(Ok(record.clone())),
            Err(superseded) => Effect::reply(Err(superseded)),
        }
    }
}

impl Handle<ResetSchedule> for Schedules {
    fn handle(&self, record: &Record, _: ResetSchedule, context: &Context) -> Effect<Self, bool> {
        let to = context.now();
        if record.is_ahead(to) {
            Self::persist(Recorded::Skipped { to }).reply_with(true)
        } else {
            Effect::reply(false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    fn take(record: &mut Record, token: u64, step: Step) -> Result<bool, Superseded> {
        let event = record.decide(Advance { token, step })?;
        let changes = event.is_some();
        event.iter().for_each(|event| Schedules::apply(record, event));
        Ok(changes)
    }

    #[test]
    fn occurrences_start_one_at_a_time_and_only_once() {
        let mut record = Record::default();
        let at = |n: u64| Timestamp(1000 * n);
        assert_eq!(take(&mut record, 1, Step::Set("* * * * *".into(), at(0))), Ok(true));
        assert_eq!(take(&mut record, 1, Step::Begin(at(1))), Ok(true));
        assert_eq!(take(&mut record, 1, Step::Begin(at(1))), Ok(false), "a duplicate");
        assert!(
            take(&mut record, 1, Step::Begin(at(2))).is_err(),
            "the first occurrence has not ended"
        );
        assert_eq!(take(&mut record, 1, Step::Done(at(1))), Ok(true));
        assert_eq!(take(&mut record, 1, Step::Done(at(1))), Ok(false), "a duplicate");
        assert!(
            take(&mut record, 1, Step::Begin(at(1))).is_err(),
            "the occurrence is already complete"
        );
        assert_eq!(take(&mut record, 1, Step::Skip(at(3))), Ok(true));
        assert!(take(&mut record, 1, Step::Begin(at(3))).is_err(), "the occurrence was skipped");
        // An unchanged expression has no effect, and a new one counts from its time.
        assert_eq!(take(&mut record, 1, Step::Set("* * * * *".into(), at(9))), Ok(false));
        assert_eq!(take(&mut record, 1, Step::Set("0 * * * *".into(), at(9))), Ok(true));
        assert_eq!(record.settled, at(9));
        // If a node whose clock is behind sets the expression, settled occurrences do not run
        // again.
        assert_eq!(take(&mut record, 1, Step::Set("* * * * *".into(), at(4))), Ok(true));
        assert!(take(&mut record, 1, Step::Begin(at(9))).is_err());
    }

    #[test]
    fn superseded_runner_changes_nothing() {
        let mut record = Record::default();
        let at = Timestamp(1000);
        take(&mut record, 1, Step::Begin(at)).unwrap();
        assert_eq!(
            take(&mut record, 2, Step::Begin(at)),
            Ok(true),
            "the successor runs the occurrence again"
        );
        for step in [Step::Begin(at), Step::Done(at), Step::GiveUp(at), Step::Skip(at)] {
            assert_eq!(take(&mut record, 1, step), Err(Superseded { token: 2 }));
        }
        assert_eq!(take(&mut record, 2, Step::Done(at)), Ok(true));
    }

    #[test]
    fn event_encodings_are_stable() {
        let (at, expression) = (Timestamp(300), "@daily".to_owned());
        golden::<Recorded>(&[
            (&[Recorded::Set { expression, from: at, token: 2 }], "set", 1, "06406461696c79ac0202"),
            (&[Recorded::Begun { at, token: 2 }], "begun", 1, "ac0202"),
            (&[Recorded::Done { at }], "done", 1, "ac02"),
            (&[Recorded::GivenUp { at }], "given-up", 1, "ac02"),
            (&[Recorded::Skipped { to: at }], "skipped", 1, "ac02"),
        ]);
    }
}
