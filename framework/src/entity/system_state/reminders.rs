//! Commands that an entity sends itself at a later time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duractor_journal::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Reserved, Section, call::Call, timetable::Timetable};
use crate::support::{
    clock_step::{ClockStep, STEP_TOLERANCE},
    counted::Counted,
};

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
    /// Returns when the current period began, for a repeating reminder.
    fn began(&self) -> Timestamp {
        Timestamp(self.due.0.saturating_sub(self.every_ms))
    }

    /// Returns the new time of a reminder that is ahead. If the step occurred during its current
    /// period, it keeps the time that was left. Otherwise it is unknown how much of the period has
    /// passed, and only a whole one is certain not to repeat the last occurrence.
    fn realigned(&self, now: Timestamp, step: Option<ClockStep>) -> Timestamp {
        let whole_period = now.plus(Duration::from_millis(self.every_ms));
        let began = self.began();
        let is_during = |step: &ClockStep| {
            began.since(step.from) <= STEP_TOLERANCE && step.from.since(self.due) <= STEP_TOLERANCE
        };
        let shifted = |step: ClockStep| step.to.plus(self.due.since(step.from));
        step.filter(is_during).map_or(whole_period, |step| shifted(step).min(whole_period))
    }
}

/// An entity's reminders.
#[derive(Debug, Default)]
pub(crate) struct Reminders {
    last: u64,
    reminders: BTreeMap<String, Counted<Reminder>>,
    /// The names by id.
    names: BTreeMap<u64, String>,
    /// A reminder's id is both its number and its revision.
    timetable: Timetable,
    /// The ids of the repeating reminders, by the start of their current period.
    repeating: BTreeSet<(Timestamp, u64)>,
}

impl Reminders {
    pub(super) fn new(last: u64, reminders: Vec<(String, Reminder)>) -> Self {
        let mut all = Self { last, ..Self::default() };
        reminders.into_iter().for_each(|(name, reminder)| all.set(name, reminder));
        all
    }

    pub(super) fn section(&self) -> Section {
        let reminders = self.reminders.iter().map(|(name, set)| (name.clone(), set.0.clone()));
        Section::Reminders { last: self.last, reminders: reminders.collect() }
    }

    /// Returns the highest id assigned.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn by_name(&self) -> &BTreeMap<String, Counted<Reminder>> {
        &self.reminders
    }

    pub(crate) fn timetable(&self) -> &Timetable {
        &self.timetable
    }

    /// Returns the reminder with this id, if it is still set.
    pub(crate) fn get(&self, id: u64) -> Option<(&String, &Reminder)> {
        let name = self.names.get(&id)?;
        Some((name, &**self.reminders.get(name)?))
    }

    /// Returns a repeating reminder that is due in more than one period, which means that the clock
    /// that last set its time was ahead of this one.
    pub(crate) fn ahead(&self, now: Timestamp) -> Option<(&String, &Reminder)> {
        let (_, id) =
            self.repeating.last().filter(|(began, _)| began.since(now) > STEP_TOLERANCE)?;
        self.get(*id)
    }

    /// Returns the event that moves such a reminder back. `step` is the latest backward step of
    /// this node's clock. The reminder keeps its id, so an occurrence in flight still takes effect
    /// once.
    pub(crate) fn realign(&self, now: Timestamp, step: Option<ClockStep>) -> Option<Reserved> {
        let (name, reminder) = self.ahead(now)?;
        let Reminder { id, every_ms, call, .. } = reminder.clone();
        let name = name.clone();
        let due = reminder.realigned(now, step);
        Some(Reserved::Remind { name, id, due, every_ms, call })
    }

    pub(super) fn set(&mut self, name: String, reminder: Reminder) {
        let id = reminder.id;
        self.remove(&name);
        self.last = self.last.max(id);
        self.names.insert(id, name.clone());
        self.timetable.insert((reminder.due, id), id);
        self.repeating.extend((reminder.every_ms > 0).then(|| (reminder.began(), id)));
        self.reminders.insert(name, Counted(reminder));
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Reminder> {
        let Counted(reminder) = self.reminders.remove(name)?;
        self.names.remove(&reminder.id);
        self.timetable.remove(reminder.id);
        self.repeating.remove(&(reminder.began(), reminder.id));
        Some(reminder)
    }

    /// Records that a reminder was handled at `at`. A recurring reminder is next due at its first
    /// occurrence after that; missed occurrences are skipped.
    pub(super) fn fired(&mut self, id: u64, at: Timestamp) {
        let Some(name) = self.names.get(&id).cloned() else { return };
        let Some(reminder) = self.remove(&name).filter(|it| it.every_ms > 0) else { return };
        let passed = at.0.saturating_sub(reminder.due.0) / reminder.every_ms + 1;
        let later = reminder.every_ms.saturating_mul(passed);
        let due = Timestamp(reminder.due.0.saturating_add(later));
        // Assign a new id, so that a duplicate of this occurrence is not mistaken for the next.
        self.set(name, Reminder { id: self.last + 1, due, ..reminder });
    }
}
