//! Counts and descriptions of the violations found.

/// Maximum number of descriptions to keep. Further ones add little.
const MAX_NOTES: usize = 20;

/// The result of a series of trials.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Number of acknowledged events.
    pub acked: u64,
    /// Number of acknowledged events that are missing, changed or misplaced.
    pub lost: u64,
    /// Number of events that are present more than once.
    pub duplicated: u64,
    /// Number of other violations, such as a partial batch, an unrequested deletion or a journal
    /// that fails to open.
    pub other: u64,
    /// Descriptions of the first violations.
    pub notes: Vec<String>,
}

impl Findings {
    pub(crate) fn lost(&mut self, events: u64, what: impl FnOnce() -> String) {
        self.lost += events;
        self.note(what);
    }

    pub(crate) fn duplicated(&mut self, what: impl FnOnce() -> String) {
        self.duplicated += 1;
        self.note(what);
    }

    pub(crate) fn other(&mut self, what: impl FnOnce() -> String) {
        self.other += 1;
        self.note(what);
    }

    fn note(&mut self, what: impl FnOnce() -> String) {
        if self.notes.len() < MAX_NOTES {
            self.notes.push(what());
        }
    }

    /// Returns whether no violation was found.
    pub(crate) fn is_clean(&self) -> bool {
        self.lost + self.duplicated + self.other == 0
    }
}
