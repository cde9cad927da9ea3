//! An index of a history's records, which does not depend on the workflow's code.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    keys::Keys,
    policy::WorkId,
    record::{Action, REFUSED, Record, Recorded},
};

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) keys: Keys,
    pub(super) has_started: bool,
    pub(super) is_revised: bool,
    pub(super) is_cancelled: bool,
    pub(super) signals: usize,
    /// The calls, commands and children without a result, by step and by their own numbers.
    work: BTreeMap<u32, WorkId>,
    steps: BTreeMap<WorkId, u32>,
    /// The steps that were not executed, and have not failed yet.
    pub(super) refused: BTreeSet<u32>,
}

impl Ledger {
    pub(super) fn add(&mut self, record: &Record) {
        self.keys.add(record);
        match record {
            Record::Started { .. } => self.has_started = true,
            Record::Revised { .. } => self.is_revised = true,
            Record::Cancelled { .. } => self.is_cancelled = true,
            Record::Signalled { .. } | Record::Requested { .. } => self.signals += 1,
            Record::Ended { step, .. } => {
                self.refused.remove(step);
                self.work.remove(step).and_then(|id| self.steps.remove(&id));
            }
            _ => record.recorded().into_iter().for_each(|step| self.begin(step)),
        }
    }

    fn begin(&mut self, Recorded { step, what, number, .. }: Recorded) {
        let id = match what.action {
            action if number == REFUSED && action.has_result() => {
                self.refused.insert(step);
                return;
            }
            Action::Call => WorkId::Call(number),
            Action::Ask => WorkId::Ask(number),
            Action::Child => WorkId::Child(number),
            Action::Sleep | Action::CancelCall | Action::Patch => return,
        };
        self.work.insert(step, id);
        self.steps.insert(id, step);
    }

    /// Returns the step that waits for this work.
    pub(super) fn step(&self, id: WorkId) -> Option<u32> {
        self.steps.get(&id).copied()
    }

    /// Returns the work that a step waits for.
    pub(super) fn work(&self, step: u32) -> Option<WorkId> {
        self.work.get(&step).copied()
    }
}
