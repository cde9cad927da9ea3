//! The state of a workflow: the events that a replay needs.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, OnceLock, Weak},
};

use bytes::Bytes;
use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::entity::system_state::activities::CallKey;

/// The state of a workflow. It is stored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct History {
    /// The events to replay. A workflow that has ended has only its parent and its progress.
    pub(super) records: Vec<Record>,
    /// The highest number that a step has had.
    pub(super) last_step: u32,
    pub(super) must_restart: bool,
    pub(super) restarts: u32,
    /// The encoded reply, or the reason for the termination.
    pub(super) end: Option<Result<Bytes, String>>,
    #[serde(skip)]
    pub(super) identity: Identity,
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
                let mut consumed: BTreeMap<_, _> = consumed.iter().cloned().collect();
                let is_carried = |record: &Record| match record {
                    Record::Signalled { name, .. } => match consumed.get_mut(name) {
                        Some(left @ 1..) => {
                            *left -= 1;
                            false
                        }
                        _ => !planted!(SignalsNotCarried),
                    },
                    _ => matches!(record, Record::Cancelled { .. }),
                };
                let before = self.clear();
                self.records.push(Record::Revised { seed: Some(*seed) });
                self.records.extend(before.records.into_iter().filter(is_carried));
                let (at, version, input) = (*at, *version, input.clone());
                self.records.push(Record::Started { at, version, input });
            }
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

    /// Keeps only the parent and the progress, and returns the former history.
    fn clear(&mut self) -> Self {
        let before = mem::take(self);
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
