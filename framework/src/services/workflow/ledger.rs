//! An index of a history's records, which does not depend on the workflow's code.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use duractor_journal::{EntityId, Timestamp};

use super::record::{Action, REFUSED, Record, Recorded};
use crate::entity::system_state::activities::CallKey;

#[derive(Default)]
pub(super) struct Ledger {
    started: Option<Timestamp>,
    pub(super) seed: Option<CallKey>,
    pub(super) is_revised: bool,
    pub(super) is_cancelled: bool,
    pub(super) signals: usize,
    /// The calls, commands and children without a result, by step and by their own numbers.
    numbers: BTreeMap<u32, (Action, u64)>,
    steps: BTreeMap<(Action, u64), u32>,
    /// The steps that were not executed, and have not failed yet.
    pub(super) refused: BTreeSet<u32>,
    /// How many calls and children have had each name and digest.
    equal: BTreeMap<(String, u64), u64>,
}

impl Ledger {
    pub(super) fn add(&mut self, record: &Record) {
        match record {
            Record::Started { at, .. } => self.started = Some(*at),
            Record::Revised { seed } => (self.seed, self.is_revised) = (*seed, true),
            Record::Cancelled { .. } => self.is_cancelled = true,
            Record::Signalled { .. } => self.signals += 1,
            Record::Ended { step, .. } => {
                self.refused.remove(step);
                self.numbers.remove(step).and_then(|number| self.steps.remove(&number));
            }
            _ => record.recorded().into_iter().for_each(|step| self.begin(step)),
        }
    }

    fn begin(&mut self, Recorded { step, what, number, .. }: Recorded) {
        if number == REFUSED && what.action.has_result() {
            self.refused.insert(step);
        } else if matches!(what.action, Action::Call | Action::Ask | Action::Child) {
            self.numbers.insert(step, (what.action, number));
            self.steps.insert((what.action, number), step);
        }
        if matches!(what.action, Action::Call | Action::Child) {
            *self.equal.entry((what.name, what.digest)).or_default() += 1;
        }
    }

    pub(super) fn has_started(&self) -> bool {
        self.started.is_some()
    }

    /// Returns the step that waits for the call or delivery with this number.
    pub(super) fn step(&self, action: Action, number: u64) -> Option<u32> {
        self.steps.get(&(action, number)).copied()
    }

    /// Returns the number of the call or delivery that a step waits for.
    pub(super) fn number(&self, step: u32) -> Option<u64> {
        self.numbers.get(&step).map(|(_, number)| *number)
    }

    /// Returns the idempotency key of the next call with this name and digest.
    ///
    /// The key depends on the run's seed or start, the input, and the number of equal calls before
    /// it. A run that has lost its last steps in a restore therefore repeats them with the same keys.
    pub(super) fn key(&self, id: &EntityId, restarts: u32, (name, input): (&str, u64)) -> CallKey {
        let equal = self.equal.get(&(name.to_owned(), input)).copied().unwrap_or(0);
        let started = self.started.filter(|_| self.seed.is_none()).unwrap_or_default();
        let numbers = [started.0, restarts.into(), input, equal].map(u64::to_be_bytes).concat();
        let seed = self.seed.as_ref().map_or(&[][..], |seed| seed);
        let texts = [id.kind(), id.key(), name].join("\0");
        let hash = digest(&SHA256, &[seed, &numbers, texts.as_bytes()].concat());
        std::array::from_fn(|at| hash.as_ref()[at])
    }
}
