//! The data that a workflow's function shares with its replay.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    panic::resume_unwind,
};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};

use super::{
    backlog::Backlog,
    policy::ClosePolicy,
    record::{Action, Record, StepError},
    steps::{Fault, MAX_STEPS, MAX_STEPS_TO_END, Planned, Steps, Work},
    ties::Ties,
    waits::{Wait, Waits},
};
use crate::entity::system_state::Call;

/// How a function has ended.
pub(super) enum End {
    Returned(Bytes),
    Continued(Call),
}

pub(super) struct Execution {
    pub(super) id: EntityId,
    /// The time of the latest event.
    pub(super) now: Timestamp,
    pub(super) steps: Steps,
    pub(super) waits: Waits,
    pub(super) ties: Ties,
    /// Whether no code has handled the latest event before.
    pub(super) is_live: bool,
    pub(super) is_revised: bool,
    /// Whether the function is being polled within a shield.
    pub(super) is_shielded: bool,
    /// Whether a step has failed because the run has too many.
    knows_limit: bool,
    /// The steps without a result that a cancellation reaches: children, and calls with a policy.
    stoppable: BTreeMap<u32, Option<EntityId>>,
    /// Those that have yet to be cancelled, and those that were.
    cancelling: BTreeSet<u32>,
    cancelled: BTreeSet<u32>,
    /// Those whose futures were dropped in a shield.
    detached: BTreeSet<u32>,
    /// Whether one has begun since the function last waited.
    has_begun_stoppable: bool,
    /// The last answer for each name of a patch.
    pub(super) patches: BTreeMap<&'static str, bool>,
    /// The replies to updates that have yet to be recorded, by their promises.
    pub(super) answers: BTreeMap<u64, Option<Bytes>>,
    /// The progress value that has yet to be recorded.
    pub(super) progress: Option<String>,
    pub(super) end: Option<End>,
    pub(super) fault: Option<Fault>,
}

impl Execution {
    pub(super) fn new(id: &EntityId, backlog: &Backlog) -> Self {
        Self {
            id: id.clone(),
            now: Timestamp::default(),
            steps: Steps::default(),
            waits: Waits::new(backlog),
            ties: Ties::default(),
            is_live: false,
            is_revised: false,
            is_shielded: false,
            knows_limit: false,
            stoppable: BTreeMap::new(),
            cancelling: BTreeSet::new(),
            cancelled: BTreeSet::new(),
            detached: BTreeSet::new(),
            has_begun_stoppable: false,
            patches: BTreeMap::new(),
            answers: BTreeMap::new(),
            progress: None,
            end: None,
            fault: None,
        }
    }

    /// Records a fault, unless there is one already.
    pub(super) fn fail(&mut self, reason: String, step: Option<u32>) {
        self.fault.get_or_insert(Fault { reason, step });
    }

    /// Begins a step. Returns its number in the workflow, and its recorded `number` if it has one.
    pub(super) fn begin(&mut self, mut planned: Planned) -> (u32, Option<u64>) {
        let action = planned.what.action;
        let is_repeated = planted!(StepRepeated) && action == Action::Ask;
        let recorded = self.fault.is_none().then(|| self.steps.take_expected(&planned)).flatten();
        let recorded = recorded.filter(|_| !is_repeated);
        self.steps.last += u32::from(recorded.is_none());
        let step = recorded.as_ref().map_or(self.steps.last, |recorded| recorded.step);
        let stoppable = match &planned.work {
            Work::Child(child, _) => Some(Some(child.clone())),
            Work::Call(_) if planned.options.policy != ClosePolicy::Abandon => Some(None),
            _ => None,
        };
        self.has_begun_stoppable |= stoppable.is_some();
        self.stoppable.extend(stoppable.map(|child| (step, child)));
        if let Some(recorded) = recorded {
            return (step, Some(recorded.number));
        }
        let is_ending = self.knows_limit || self.is_shielded || self.waits.is_cancelled();
        // A failed timeout would abandon the work that it guards, as if that had not been executed.
        let is_timeout = || action == Action::Sleep && self.steps.has_new_work();
        if step as usize > MAX_STEPS && action.has_result() && !is_ending && !is_timeout() {
            planned.work = Work::Refused;
        }
        if self.fault.is_none() {
            self.fault = self.steps.add(planned).err();
        } else if step as usize > 2 * MAX_STEPS_TO_END {
            // Nothing else would end a loop that begins steps and awaits none.
            resume_unwind(Box::new(()));
        }
        (step, None)
    }

    pub(super) fn is_stoppable(&self, step: u32) -> bool {
        self.stoppable.contains_key(&step)
    }

    /// Has a child or a call cancelled, unless it has ended or was cancelled before.
    pub(super) fn cancel_step(&mut self, step: u32) {
        let is_due = self.is_stoppable(step) && !self.cancelled.contains(&step);
        self.cancelling.extend(is_due.then_some(step));
    }

    /// Returns the steps that a cancellation could reach, each with its child and whether it is in a
    /// shield.
    pub(super) fn stoppable(&self) -> Vec<(u32, Option<EntityId>, bool)> {
        let mut shielded = self.detached.clone();
        if !self.stoppable.is_empty() {
            shielded.extend(self.waits.iter().filter_map(Wait::shielded_step));
        }
        let all = self.stoppable.iter();
        all.map(|(step, child)| (*step, child.clone(), shielded.contains(step))).collect()
    }

    pub(super) fn cancel_unshielded(&mut self) {
        let unshielded = self.stoppable().into_iter().filter(|(.., is_shielded)| !is_shielded);
        unshielded.for_each(|(step, ..)| self.cancel_step(step));
    }

    /// Takes the next step that must be cancelled, with its child.
    pub(super) fn next_to_cancel(&mut self) -> Option<(u32, Option<EntityId>)> {
        let step = self.cancelling.pop_first()?;
        self.cancelled.insert(step);
        Some((step, self.stoppable.get(&step).cloned().flatten()))
    }

    /// Handles what the function has left behind, once it waits or has ended. Only then is it known
    /// which of its new steps are in a shield.
    pub(super) fn settle(&mut self) {
        if mem::take(&mut self.has_begun_stoppable) && self.waits.is_cancelled() {
            self.cancel_unshielded();
        }
        if self.end.is_some() {
            let unanswered = mem::take(&mut self.waits.unanswered);
            self.answers.extend(unanswered.into_iter().map(|number| (number, None)));
        }
    }

    /// Replies to an update, unless that has happened.
    pub(super) fn answer(&mut self, promise: u64, reply: Option<Bytes>) {
        self.answers.extend(self.waits.unanswered.take(&promise).map(|it| (it, reply)));
    }

    /// Returns whether the function has asked for something that the history does not have yet.
    pub(super) fn has_unrecorded(&self) -> bool {
        self.steps.has_new() || !self.cancelling.is_empty() || !self.answers.is_empty()
    }

    /// Removes a future that was dropped.
    pub(super) fn drop_wait(&mut self, id: u32) {
        let step = self.waits.remove(id).and_then(|wait| wait.shielded_step());
        self.detached.extend(step.filter(|step| self.stoppable.contains_key(step)));
    }

    /// Makes a record visible to the function, which awaits the `signals`.
    pub(super) fn receive(&mut self, record: &Record, signals: &[&'static str]) {
        match record {
            Record::Started { at, .. } => {
                self.count(*at);
                self.waits.last_cancelled = *at;
            }
            Record::Signalled { at, .. } | Record::Requested { at, .. } => {
                self.count(*at);
                if let Some((name, value)) = record.signal()
                    && let Some(name) = signals.iter().find(|known| **known == name)
                {
                    self.waits.signal(name, value);
                }
            }
            Record::Cancelled { at } => {
                self.count(*at);
                self.waits.last_cancelled = *at;
                self.waits.cancel();
                self.cancel_unshielded();
            }
            Record::Watched { ignored } => self.waits.ignored = Some(*ignored),
            Record::CancelledAgain { at, .. } => {
                self.count(*at);
                self.waits.last_cancelled = *at;
                if self.waits.repeat_cancellation() > MAX_STEPS_TO_END {
                    self.fail("the workflow's code keeps ignoring its cancellation".into(), None);
                }
            }
            Record::Ended { at, step, result } => {
                self.count(*at);
                self.knows_limit |= *result == Err(StepError::LimitReached);
                self.stoppable.remove(step);
                self.cancelling.remove(step);
                self.detached.remove(step);
                self.waits.end(*step, result.clone());
            }
            Record::ChildCancelled { step } => {
                self.cancelling.remove(step);
                self.cancelled.insert(*step);
            }
            Record::Replied { number } => {
                self.waits.unanswered.remove(number);
                self.answers.remove(number);
            }
            Record::Revised { .. } => {
                self.is_revised = true;
                // The futures of a compensation are shielded from their next poll on.
                let wakers = self.waits.iter().filter_map(|wait| wait.waker.as_ref());
                wakers.for_each(|waker| waker.wake_by_ref());
            }
            _ => {}
        }
    }

    fn count(&mut self, event: Timestamp) {
        self.waits.count();
        self.now = self.now.max(event);
    }
}
