//! The records and requests of one command, and the work that a run stops with them.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::EntityId;

use super::{
    commands::{CancelChild, TerminateChild},
    committed::on_commit,
    owned::Ownership,
    policy::{Cause, ClosePolicy, Owned, Sweep, WorkId},
    record::Record,
    requests::{cancel_call, deliver, then},
};
use crate::entity::{
    context::Context,
    erased::Events,
    erased_effect::ErasedEffect,
    system_state::{AssignedNumbers, SystemRequest},
};

/// The most sleeps that a batch ends one by one, the most steps that it cancels or updates that it
/// answers, and the most work that it sweeps. With its new steps, a batch has under 4,096 events.
pub(super) const MAX_PER_TURN: usize = 256;
/// The most entries in a record of owned work.
const MAX_OWNED: usize = 1_000;

pub(super) struct Batch<'a> {
    pub(super) context: &'a Context,
    pub(super) records: Vec<Record>,
    requests: Vec<SystemRequest>,
    /// They come last, because they would take numbers from the calls after them.
    pub(super) changes_of_calls: Vec<SystemRequest>,
    numbers: AssignedNumbers,
    /// The run's work before this batch, what the batch adds to it, and what it removes.
    stored: &'a Ownership,
    owned: BTreeMap<WorkId, Owned>,
    released: BTreeSet<WorkId>,
    sweep: Option<Sweep>,
    /// How much more work the batch may sweep.
    room: usize,
}

impl<'a> Batch<'a> {
    pub(super) fn new(stored: &'a Ownership, context: &'a Context) -> Self {
        Self {
            context,
            records: Vec::new(),
            requests: Vec::new(),
            changes_of_calls: Vec::new(),
            numbers: context.numbers,
            stored,
            owned: BTreeMap::new(),
            released: BTreeSet::new(),
            sweep: stored.sweep,
            room: MAX_PER_TURN,
        }
    }

    /// Adds a request, and returns its number if it is a call or a delivery.
    pub(super) fn request(&mut self, request: SystemRequest) -> u64 {
        let last = match &request {
            SystemRequest::Call { .. } => &mut self.numbers.call,
            SystemRequest::Deliver { .. } => &mut self.numbers.delivery,
            _ => &mut 0,
        };
        *last += 1;
        self.requests.push(request);
        *last
    }

    pub(super) fn owned(&self, id: WorkId) -> Option<&Owned> {
        self.owned.get(&id).or(self.stored.work.get(&id))
    }

    /// Records work that the run may have to stop.
    pub(super) fn own(&mut self, id: WorkId, work: Owned) {
        if self.owned(id) != Some(&work) {
            self.owned.insert(id, work);
        }
    }

    /// Forgets work that has ended.
    pub(super) fn release(&mut self, id: WorkId) {
        self.owned.remove(&id);
        if self.stored.work.contains_key(&id) && self.released.insert(id) {
            self.records.push(Record::Released { id });
        }
    }

    /// Cancels a child, or a call if there is none.
    pub(super) fn cancel(&mut self, number: u64, child: Option<EntityId>) {
        match child {
            Some(child) => _ = self.request(deliver(child, &CancelChild(number), then())),
            None => self.changes_of_calls.push(cancel_call(number)),
        }
    }

    /// Begins to stop the run's work, unless a stronger cause is already doing that.
    pub(super) fn begin_sweep(&mut self, cause: Cause) {
        let has_work = self.stored.work.len() > self.released.len() || !self.owned.is_empty();
        if has_work && self.sweep.is_none_or(|sweep| sweep.cause < cause) {
            self.sweep = Some(Sweep::new(cause));
        }
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// Stops as much work as fits. The function itself handles a cancellation for the work that
    /// `is_step`.
    pub(super) fn sweep(&mut self, is_step: impl Fn(WorkId) -> bool) {
        let Some(Sweep { cause, from }) = self.sweep else { return };
        let is_due = |(id, work): &(&WorkId, &Owned)| {
            work.fate(cause) != ClosePolicy::Abandon
                && !self.released.contains(*id)
                && !(cause == Cause::Cancellation && is_step(**id))
        };
        let stored = self.stored.work.range(from..).filter(|it| !self.owned.contains_key(it.0));
        let due = stored.filter(is_due).take(self.room + 1);
        let due = due.chain(self.owned.range(from..).filter(is_due));
        let mut due = BTreeMap::from_iter(due.map(|(id, work)| (*id, work.clone()))).into_iter();
        for (id, work) in due.by_ref().take(self.room) {
            let number = id.number();
            self.room -= 1;
            match (work.fate(cause), work.child) {
                (ClosePolicy::Terminate, Some(child)) => {
                    let command = TerminateChild { number, is_tree: cause == Cause::Tree };
                    self.request(deliver(child, &command, None));
                }
                (_, child) => self.cancel(number, child),
            }
        }
        self.sweep = due.next().map(|(from, _)| Sweep { cause, from });
    }

    pub(super) fn into_effect(self) -> ErasedEffect {
        let Self { mut records, mut requests, sweep, .. } = self;
        let owned = Vec::from_iter(self.owned);
        records.extend(owned.chunks(MAX_OWNED).map(|work| Record::Owned { work: work.to_vec() }));
        records.extend((sweep != self.stored.sweep).then_some(Record::Swept { rest: sweep }));
        requests.extend(self.changes_of_calls);
        let (after, events) = (on_commit(&records), Events::many(records));
        ErasedEffect { events, requests, after, ..ErasedEffect::default() }
    }
}
