//! Commands that an entity sends itself at a later time.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Reserved, Section, call::Call};
use crate::support::clock_step::{ClockStep, STEP_TOLERANCE};

/// A scheduled reminder. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reminder {
    /// Distinguishes the reminder from a replaced one with the same name.
    pub(crate) id: u64,
    pub(crate) due: Timestamp,
    /// The repeat interval, or 0 for a one-time reminder.
    pub(crate) every_ms: u64,
    pub(crate) call: Call,
}

impl Reminder {
    /// Returns whether it repeats and is due in more than one period, which means that the clock
    /// that last set its time was ahead of this one.
    fn is_ahead(&self, now: Timestamp) -> bool {
        let period = Duration::from_millis(self.every_ms);
        self.every_ms > 0 && self.due.since(now) > period + STEP_TOLERANCE
    }

    /// Returns the new time of a reminder that is ahead. If the step occurred during its current
    /// period, it keeps the time that was left. Otherwise it is unknown how much of the period has
    /// passed, and only a whole one is certain not to repeat the last occurrence.
    fn realigned(&self, now: Timestamp, step: Option<ClockStep>) -> Timestamp {
        let whole_period = now.plus(Duration::from_millis(self.every_ms));
        let began = Timestamp(self.due.0.saturating_sub(self.every_ms));
        let is_during = |step: &ClockStep| {
            began.since(step.from) <= STEP_TOLERANCE && step.from.since(self.due) <= STEP_TOLERANCE
        };
        let shifted = |step: ClockStep| step.to.plus(self.due.since(step.from));
        step.filter(is_during).map_or(whole_period, |step| shifted(step).min(whole_period))
    }
}

/// An entity's reminders, by name.
#[derive(Debug, Default)]
pub(crate) struct Reminders {
    last: u64,
    reminders: BTreeMap<String, Reminder>,
}

impl Reminders {
    pub(super) fn new(last: u64, reminders: Vec<(String, Reminder)>) -> Self {
        Self { last, reminders: reminders.into_iter().collect() }
    }

    pub(super) fn section(&self) -> Section {
        let reminders = self.reminders.iter().map(|(name, set)| (name.clone(), set.clone()));
        Section::Reminders { last: self.last, reminders: reminders.collect() }
    }

    /// Returns the highest id assigned.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn by_name(&self) -> &BTreeMap<String, Reminder> {
        &self.reminders
    }

    /// Returns the reminder with this id, if it is still set.
    pub(crate) fn get(&self, id: u64) -> Option<(&String, &Reminder)> {
        self.reminders.iter().find(|(_, reminder)| reminder.id == id)
    }

    /// Returns when the earliest reminder is due.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.reminders.values().map(|reminder| reminder.due).min()
    }

    /// Returns whether a repeating reminder would pause because the clock has gone back.
    pub(crate) fn is_ahead(&self, now: Timestamp) -> bool {
        self.reminders.values().any(|reminder| reminder.is_ahead(now))
    }

    /// Returns the event that moves the first such reminder back. `step` is the latest backward
    /// step of this node's clock. The reminder keeps its id, so an occurrence in flight still takes
    /// effect once.
    pub(crate) fn realign(&self, now: Timestamp, step: Option<ClockStep>) -> Option<Reserved> {
        let (name, reminder) = self.reminders.iter().find(|(_, it)| it.is_ahead(now))?;
        let Reminder { id, every_ms, call, .. } = reminder.clone();
        let name = name.clone();
        let due = reminder.realigned(now, step);
        Some(Reserved::Remind { name, id, due, every_ms, call })
    }

    pub(super) fn set(&mut self, name: String, reminder: Reminder) {
        self.last = self.last.max(reminder.id);
        self.reminders.insert(name, reminder);
    }

    pub(super) fn cancel(&mut self, name: &str) {
        self.reminders.remove(name);
    }

    /// Records that a reminder was handled at `at`. A recurring reminder is next due at its first
    /// occurrence after that; missed occurrences are skipped.
    pub(super) fn fired(&mut self, id: u64, at: Timestamp) {
        let Some(name) = self.get(id).map(|(name, _)| name.clone()) else { return };
        let Some(reminder) = self.reminders.get_mut(&name) else { return };
        if reminder.every_ms == 0 {
            self.reminders.remove(&name);
            return;
        }
        let passed = at.0.saturating_sub(reminder.due.0) / reminder.every_ms + 1;
        let later = reminder.every_ms.saturating_mul(passed);
        reminder.due = Timestamp(reminder.due.0.saturating_add(later));
        // Assign a new id, so that a duplicate of this occurrence is not mistaken for the next.
        self.last += 1;
        reminder.id = self.last;
    }
}
