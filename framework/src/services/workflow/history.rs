//! The state of a workflow: the events that a replay needs.

use std::{
    mem,
    sync::{Arc, OnceLock, Weak},
};

use bytes::Bytes;
use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};

use super::{backlog::Backlog, keys::Keys, owned::Ownership, record::Record};
use crate::entity::system_state::activities::CallKey;

/// How many carried items cost as much in a snapshot as one event does in a recovery.
const ITEMS_PER_EVENT: usize = 8;

/// The state of a workflow. It is stored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct History {
    /// The events to replay. A workflow that has ended has only its parent and its progress.
    pub(super) records: Vec<Record>,
    /// What the last continuation has carried over. It precedes the record of the start.
    pub(super) backlog: Backlog,
    pub(super) ownership: Ownership,
    /// The highest number that a step has had.
    pub(super) last_step: u32,
    pub(super) must_restart: bool,
    pub(super) restarts: u32,
    /// The encoded reply, or the reason for the termination.
    pub(super) end: Option<Result<Bytes, String>>,
    pub(super) identity: Identity,
    /// The events of earlier histories since a continuation was last worth a snapshot.
    unsaved: usize,
}

/// A history in a snapshot, where the backlog and the owned work are records too.
#[derive(Serialize, Deserialize)]
#[serde(rename = "History")]
struct Stored {
    records: Vec<Record>,
    last_step: u32,
    must_restart: bool,
    restarts: u32,
    end: Option<Result<Bytes, String>>,
}

impl From<History> for Stored {
    fn from(history: History) -> Self {
        let History {
            mut records, backlog, ownership, last_step, must_restart, restarts, end, ..
        } = history;
        let start = records.iter().position(|it| matches!(it, Record::Started { .. })).unwrap_or(0);
        records.splice(start..start, backlog.records());
        records.extend(ownership.into_records());
        Self { records, last_step, must_restart, restarts, end }
    }
}

impl From<Stored> for History {
    fn from(Stored { mut records, last_step, must_restart, restarts, end }: Stored) -> Self {
        let mut ownership = Ownership::default();
        let owned = records.extract_if(.., |record| Ownership::is_changed_by(record));
        owned.for_each(|record| ownership.apply(&record));
        Self { records, ownership, last_step, must_restart, restarts, end, ..Self::default() }
    }
}

/// The identity of one history in memory, which lasts as long as records are only appended to it.
#[derive(Debug, Default)]
pub(super) struct Identity(OnceLock<Arc<()>>);

impl Identity {
    pub(super) fn get(&self) -> Weak<()> {
        Arc::downgrade(self.0.get_or_init(Arc::default))
    }
}

impl Clone for Identity {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl History {
    pub(super) fn apply(&mut self, record: &Record) {
        match record {
            Record::Finished { reply } => self.end(Ok(reply.clone())),
            Record::Terminated { reason } => self.end(Err(reason.clone())),
            Record::RestartRequested { .. } => self.must_restart = self.end.is_none(),
            Record::Restarted { discarded } => {
                (self.must_restart, self.identity) = Default::default();
                self.restarts += 1;
                self.records.retain(|record| match record {
                    Record::Ended { step, .. } => !discarded.contains(step),
                    _ => record.step().is_none_or(|step| !discarded.contains(&step)),
                });
            }
            Record::Continued { at, version, input, seed, consumed } => {
                self.begin_again(*seed, consumed);
                let (at, version, input) = (*at, *version, input.clone());
                self.records.push(Record::Started { at, version, input });
            }
            _ if Ownership::is_changed_by(record) => self.ownership.apply(record),
            _ => {
                // Earlier values keep their places, so that positions do not change.
                if let Record::Progressed { .. } = record
                    && let Some(Record::Progressed { json }) =
                        self.records.iter_mut().rfind(|it| matches!(it, Record::Progressed { .. }))
                {
                    *json = String::new();
                }
                self.last_step = self.last_step.max(record.step().unwrap_or(0));
                self.records.push(record.clone());
            }
        }
    }

    /// Clears the history, except for what a continuation carries over.
    fn begin_again(&mut self, seed: CallKey, consumed: &[(String, u32)]) {
        let Self { records, backlog, unsaved, .. } = self.clear();
        let since_start = records.iter().rev().position(|it| matches!(it, Record::Started { .. }));
        let unsaved = unsaved + 1 + since_start.unwrap_or(0);
        self.records.push(Record::Revised { seed: Some(seed) });
        self.records
            .extend(records.iter().rfind(|it| matches!(it, Record::Watched { .. })).cloned());
        let mut carried = self.ownership.work.len();
        if let Some(Record::SeedKept { .. }) = records.last() {
            let mut keys = Keys::default();
            records.iter().for_each(|record| keys.add(record));
            let counts = keys.into_counts();
            carried += counts.len() / ITEMS_PER_EVENT;
            self.records.push(Record::SeedKept { counts });
        }
        self.backlog = backlog;
        self.backlog.carry(records, consumed);
        carried += self.backlog.len();
        self.unsaved = if unsaved * ITEMS_PER_EVENT >= carried { 0 } else { unsaved };
        if planted!(OwnedWorkForgotten) {
            self.ownership.work.clear();
        }
    }

    /// Returns whether a snapshot after the last continuation would cost no more than the events
    /// that it replaces.
    pub(super) fn is_worth_a_snapshot(&self) -> bool {
        self.unsaved == 0
    }

    /// Returns a copy on which the function can run.
    pub(super) fn without_ownership(&self) -> Self {
        let (records, backlog, end) =
            (self.records.clone(), self.backlog.clone(), self.end.clone());
        let (ownership, identity) = Default::default();
        Self { records, backlog, end, ownership, identity, ..*self }
    }

    /// Keeps only the parent, the progress and the owned work, and returns the former history.
    fn clear(&mut self) -> Self {
        let mut before = mem::take(self);
        self.ownership = mem::take(&mut before.ownership);
        let newest = |is_kind: fn(&&Record) -> bool| before.records.iter().rfind(is_kind).cloned();
        self.records.extend(newest(|it| matches!(it, Record::Adopted { .. })));
        self.records.extend(newest(|it| matches!(it, Record::Progressed { .. })));
        before
    }

    fn end(&mut self, end: Result<Bytes, String>) {
        self.end = self.clear().end.or(Some(end));
    }

    pub(super) fn is_running(&self) -> bool {
        self.records.iter().any(|record| matches!(record, Record::Started { .. }))
    }

    pub(super) fn has_started(&self) -> bool {
        self.is_running() || self.end.is_some()
    }

    pub(super) fn parent(&self) -> Option<Parent> {
        parent(self.records.iter())
    }

    /// Returns the newest progress value as JSON.
    pub(super) fn progress(&self) -> Option<&str> {
        self.records.iter().rev().find_map(|record| match record {
            Record::Progressed { json } => Some(json.as_str()),
            _ => None,
        })
    }

    /// Returns how many of the records the function has handled without a fault.
    pub(super) fn handled(&self) -> usize {
        let mut handled = self.records.len();
        while let Some(Record::Stalled { records }) = self.records[..handled].last() {
            handled = handled.saturating_sub(*records as usize + 1);
        }
        handled
    }
}

/// The step of another run that has started this one.
pub(super) struct Parent {
    pub(super) id: EntityId,
    /// The number of the step's delivery.
    pub(super) number: u64,
    pub(super) seed: CallKey,
}

pub(super) fn parent<'a>(records: impl DoubleEndedIterator<Item = &'a Record>) -> Option<Parent> {
    records.rev().find_map(|record| match record {
        Record::Adopted { parent, number, seed } => {
            Some(Parent { id: parent.clone(), number: *number, seed: *seed })
        }
        _ => None,
    })
}
