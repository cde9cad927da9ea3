//! The children and calls that a run may have to stop, also after its function has forgotten them.

use std::collections::BTreeMap;

use super::{
    policy::{Owned, Sweep, WorkId},
    record::Record,
};

/// A run's unfinished work. It outlasts continuations and the run's end.
#[derive(Debug, Clone, Default)]
pub(super) struct Ownership {
    pub(super) work: BTreeMap<WorkId, Owned>,
    pub(super) sweep: Option<Sweep>,
}

impl Ownership {
    pub(super) fn is_changed_by(record: &Record) -> bool {
        matches!(record, Record::Owned { .. } | Record::Released { .. } | Record::Swept { .. })
    }

    pub(super) fn apply(&mut self, record: &Record) {
        match record {
            Record::Owned { work } => self.work.extend(work.iter().cloned()),
            Record::Released { id } => drop(self.work.remove(id)),
            Record::Swept { rest } => self.sweep = *rest,
            _ => {}
        }
    }

    /// Returns the records that restore this value.
    pub(super) fn into_records(self) -> impl Iterator<Item = Record> {
        let work = Some(Vec::from_iter(self.work)).filter(|work| !work.is_empty());
        let sweep = self.sweep.map(|rest| Record::Swept { rest: Some(rest) });
        work.map(|work| Record::Owned { work }).into_iter().chain(sweep)
    }
}
