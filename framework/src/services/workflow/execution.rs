//! The data that a workflow's function shares with its replay.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::resume_unwind,
};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};

use super::{
    record::{Action, Record, StepError},
    steps::{Fault, MAX_STEPS, MAX_STEPS_TO_END, Planned, Steps, Work},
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
    /// Whether no code has handled the latest event before.
    pub(super) is_live: bool,
    pub(super) is_revised: bool,
    /// Whether the function is being polled within a shield.
    pub(super) is_shielded: bool,
    /// Whether a step has failed because the run has too many.
    knows_limit: bool,
    /// The children without a result, and the steps of those that have yet to be cancelled.
    pub(super) children: BTreeMap<u32, EntityId>,
    pub(super) cancelling: BTreeSet<u32>,
    /// The children whose futures were dropped in a shield.
    detached: BTreeSet<u32>,
    /// The progress value that has yet to be recorded.
    pub(super) progress: Option<String>,
    pub(super) end: Option<End>,
    pub(super) fault: Option<Fault>,
}

impl Execution {
    pub(super) fn new(id: &EntityId) -> Self {
        Self {
            id: id.clone(),
            now: Timestamp::default(),
            steps: Steps::default(),
            waits: Waits::default(),
            is_live: false,
            is_revised: false,
            is_shielded: false,
            knows_limit: false,
            children: BTreeMap::new(),
            cancelling: BTreeSet::new(),
            detached: BTreeSet::new(),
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
        if let Work::Child(child, _) = &planned.work {
            self.children.insert(step, child.clone());
        }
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

    /// Has a child cancelled, if the step is one that has not ended.
    pub(super) fn cancel_child(&mut self, step: u32) {
        self.cancelling.extend(self.children.contains_key(&step).then_some(step));
    }

    /// Removes a future that was dropped.
    pub(super) fn drop_wait(&mut self, id: u32) {
        let step = self.waits.remove(id).and_then(|wait| wait.shielded_step());
        self.detached.extend(step.filter(|step| self.children.contains_key(step)));
    }

    /// Makes a record visible to the function, which awaits the `signals`.
    pub(super) fn receive(&mut self, record: &Record, signals: &[&'static str]) {
        match record {
            Record::Started { at, .. } => self.count(*at),
            Record::Signalled { at, name, version, payload } => {
                self.count(*at);
                if let Some(name) = signals.iter().find(|known| *known == name) {
                    self.waits.signal(name, (*version, payload.clone()));
                }
            }
            Record::Cancelled { at } => {
                self.count(*at);
                self.waits.cancel();
                let mut shielded = self.detached.clone();
                shielded.extend(self.waits.iter().filter_map(Wait::shielded_step));
                self.cancelling.extend(self.children.keys().filter(|it| !shielded.contains(it)));
            }
            Record::Ended { at, step, result } => {
                self.count(*at);
                self.knows_limit |= *result == Err(StepError::LimitReached);
                self.children.remove(step);
                self.cancelling.remove(step);
                self.waits.end(*step, result.clone());
            }
            Record::ChildCancelled { step } => drop(self.cancelling.remove(step)),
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
        self.waits.events += 1;
        if self.is_live {
            self.steps.at_once = (0, 0);
        }
        self.now = self.now.max(event);
    }
}
