//! The deliveries, reminders and calls that an import has brought, and that wait for an operator.
//!
//! An import puts its number in the metadata of the events that create them, so that no entity can
//! see such an event without knowing where it came from.

use serde::{Deserialize, Serialize};

use super::{AssignedNumbers, Reserved, Section, SystemState};

/// The metadata key for the number of an event's import.
pub(crate) const IMPORT_KEY: &str = "duractor.import";

/// Returns whether an event with this name can create work.
pub(crate) fn creates_work(name: &str) -> bool {
    matches!(name, "duractor.deliver" | "duractor.remind" | "duractor.reminded" | "duractor.call")
}

/// An entity's last import, and the highest numbers that it brought. This type is stored, so its
/// fields must stay in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Imported {
    pub(super) import: u64,
    pub(super) delivery: u64,
    pub(super) reminder: u64,
    pub(super) call: u64,
}

impl Imported {
    /// Returns the import that this delivery waits for.
    pub(crate) fn of_delivery(self, number: u64) -> Option<u64> {
        (number <= self.delivery).then_some(self.import)
    }

    pub(crate) fn of_reminder(self, id: u64) -> Option<u64> {
        (id <= self.reminder).then_some(self.import)
    }

    pub(crate) fn of_call(self, number: u64) -> Option<u64> {
        (number <= self.call).then_some(self.import)
    }
}

impl SystemState {
    pub(crate) fn imported(&self) -> Option<Imported> {
        self.parts.as_ref()?.imported.as_deref().copied()
    }

    /// Notes that an import has written this event, which is applied next.
    pub(super) fn note_import(&mut self, event: &Reserved, import: u64) {
        let parts = self.parts.get_or_insert_default();
        let imported = parts.imported.get_or_insert_default();
        imported.import = import;
        match *event {
            Reserved::Deliver { number, .. } => imported.delivery = number.max(imported.delivery),
            Reserved::Called { number, .. } => imported.call = number.max(imported.call),
            Reserved::Remind { id, .. } => imported.reminder = id.max(imported.reminder),
            // The next occurrence of a repeating reminder takes the next id.
            Reserved::Reminded { id, .. }
                if parts.reminders.get(id).is_some_and(|it| it.1.every_ms > 0) =>
            {
                imported.reminder = parts.reminders.last() + 1;
            }
            _ => {}
        }
    }

    /// Notes that an import has brought all of this state.
    pub(crate) fn set_import(&mut self, import: u64) {
        let AssignedNumbers { delivery, reminder, call } = self.assigned_numbers();
        let imported = Imported { import, delivery, reminder, call };
        self.parts.get_or_insert_default().imported = Some(Box::new(imported));
    }

    /// Returns the entity's last import, if any of its work is still pending.
    pub(crate) fn pending_import(&self) -> Option<u64> {
        let (imported, parts) = (self.imported()?, self.parts.as_ref()?);
        let delivery = || imported.of_delivery(*parts.outbox.pending().keys().next()?);
        let call = || imported.of_call(*self.calls().keys().next()?);
        let mut reminders = parts.reminders.by_name().values();
        delivery().or_else(call).or_else(|| reminders.find_map(|it| imported.of_reminder(it.id)))
    }

    pub(super) fn import_section(&self) -> Option<Section> {
        self.pending_import().and(self.imported()).map(|imported| Section::Imported { imported })
    }
}
