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

/// A child, or a call that the code does not abandon, without a result.
#[derive(Clone)]
pub(super) struct Stoppable {
    pub(super) child: Option<EntityId>,
    /// The policy that the code has chosen. The run's owned work has the one that was recorded.
    pub(super) policy: Option<ClosePolicy>,
    /// Whether the run's cancellation spares it.
    pub(super) is_shielded: bool,
}

impl Stoppable {
    /// Returns how the run's cancellation reaches it.
    fn reach(&self) -> Reach {
        match (&self.child, self.policy) {
            (None, None) => Reach::UnlessAbandoned,
            _ => Reach::Always,
        }
    }
}

/// Whether the cancellation of a step depends on its recorded policy. The code cannot tell that
/// policy, because an earlier release may have begun the step with another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    UnlessAbandoned,
    Always,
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
    /// Whether the function has seen its cancellation, so that its further calls are a response.
    pub(super) knows_cancellation: bool,
    /// Whether a timeout is dropping its future.
    pub(super) is_timing_out: bool,
    stoppable: BTreeMap<u32, Stoppable>,
    /// The stoppable steps that have yet to be cancelled, and those that were.
    cancelling: BTreeMap<u32, Reach>,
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
            knows_cancellation: false,
            is_timing_out: false,
            stoppable: BTreeMap::new(),
            cancelling: BTreeMap::new(),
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
        let policy = planned.options.policy;
        let stoppable = match &planned.work {
            Work::Child(child, _) => {
                Some(Stoppable { child: Some(child.clone()), policy, is_shielded: false })
            }
            Work::Call(_) if policy != Some(ClosePolicy::Abandon) => {
                let is_cleanup = policy.is_none() && self.knows_cancellation;
                Some(Stoppable { child: None, policy, is_shielded: is_cleanup })
            }
            _ => None,
        };
        self.has_begun_stoppable |= stoppable.as_ref().is_some_and(|it| !it.is_shielded);
        self.stoppable.extend(stoppable.map(|it| (step, it)));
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

    /// Returns whether a cancellation reaches the step even if the function has seen that before.
    pub(super) fn is_always_cancelled(&self, step: u32) -> bool {
        self.stoppable.get(&step).is_some_and(|it| it.reach() == Reach::Always)
    }

    /// Notes that the function has seen its cancellation, if there is one. Returns whether there is.
    pub(super) fn see_cancellation(&mut self) -> bool {
        self.knows_cancellation |= self.waits.is_cancelled();
        self.waits.is_cancelled()
    }

    /// Has a child or a call cancelled, unless it has ended or was cancelled before.
    pub(super) fn cancel_step(&mut self, step: u32, reach: Reach) {
        if self.stoppable.contains_key(&step) && !self.cancelled.contains(&step) {
            let due = self.cancelling.entry(step).or_insert(reach);
            *due = reach.max(*due);
        }
    }

    /// Returns the steps that a cancellation could reach.
    pub(super) fn stoppable(&self) -> Vec<(u32, Stoppable)> {
        let mut shielded = self.detached.clone();
        if !self.stoppable.is_empty() {
            shielded.extend(self.waits.iter().filter_map(Wait::shielded_step));
        }
        let mut all = Vec::from_iter(self.stoppable.clone());
        all.iter_mut().for_each(|(step, it)| it.is_shielded |= shielded.contains(step));
        all
    }

    pub(super) fn cancel_unshielded(&mut self) {
        let unshielded = self.stoppable().into_iter().filter(|(_, it)| !it.is_shielded);
        unshielded.for_each(|(step, it)| self.cancel_step(step, it.reach()));
    }

    /// Takes the next step that must be cancelled, with its child.
    pub(super) fn next_to_cancel(
        &mut self,
        is_abandoned: impl Fn(u32) -> bool,
    ) -> Option<(u32, Option<EntityId>)> {
        let mut due = std::iter::from_fn(|| self.cancelling.pop_first());
        let (step, _) =
            due.find(|(step, reach)| *reach == Reach::Always || !is_abandoned(*step))?;
        self.cancelled.insert(step);
        Some((step, self.stoppable.get(&step).and_then(|it| it.child.clone())))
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
        if let Some(step) = self.waits.step(id).filter(|_| self.is_timing_out) {
            self.cancel_step(step, Reach::UnlessAbandoned);
        }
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
            Record::Watched { ignored } => {
                self.waits.ignored = Some(*ignored);
                self.knows_cancellation |= *ignored > 0;
            }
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
