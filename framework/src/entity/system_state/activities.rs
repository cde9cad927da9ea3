//! Calls to activities, from the batch that made them until their results are handled.

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use duractor_journal::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Section, call::Call, timetable::Timetable};
use crate::{
    entity::call_options::{CallOptions, Place},
    support::counted::Counted,
};

/// The name of a call that no activity executes. It is due only once it is stopped, usually with
/// [`Stop::Answered`]. A command waits for such a call in order to get its reply from a later one.
pub(crate) const PROMISE: &str = "(promise)";

/// The start of a call's last error if its entity has rejected the result. This text is stored.
pub(crate) const REJECTED: &str = "the entity cannot handle the result";

/// An idempotency key.
pub(crate) type CallKey = [u8; 16];

/// An incomplete call. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingCall {
    pub(crate) key: CallKey,
    pub(crate) input: Call,
    pub(crate) since: Timestamp,
    /// The number that was assigned to the call or its latest change. No task acts on either before
    /// that number is committed.
    pub(crate) revision: u64,
    /// When the next attempt is due, or 0 for immediately.
    pub(crate) due: Timestamp,
    pub(crate) failures: u32,
    pub(crate) last_error: Option<String>,
    pub(crate) stop: Option<Stop>,
    /// Cleared when the entity is deleted.
    pub(crate) wants_result: bool,
    /// They are stored separately.
    #[serde(skip)]
    pub(crate) details: Option<Box<Details>>,
    /// Whether the last attempt has chosen the delay of its retry. This is stored separately.
    #[serde(skip)]
    pub(crate) is_delayed: bool,
}

/// What only some calls have. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    pub(crate) options: CallOptions,
    /// The newest checkpoint of an attempt, as JSON.
    pub(crate) checkpoint: Option<Bytes>,
}

impl PendingCall {
    pub(crate) fn options(&self) -> CallOptions {
        self.details.as_ref().map(|details| details.options).unwrap_or_default()
    }

    /// Returns the call's last error if it says that the entity has rejected a result.
    pub(crate) fn last_rejection(&self) -> Option<String> {
        self.last_error.clone().filter(|error| error.starts_with(REJECTED))
    }
}

/// The reason why a call gets no further attempt. This type is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stop {
    Cancelled,
    ByOperator(String),
    /// The entity itself has given a [promise](PROMISE) this reply.
    Answered(Bytes),
}

/// A failed attempt that is followed by another. This type is stored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FailedAttempt {
    /// The call's revision when the attempt began.
    pub(crate) revision: u64,
    pub(crate) error: String,
    pub(crate) retry_at: Timestamp,
}

/// A failed attempt, and whether it has chosen the delay of its retry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Retry {
    pub(crate) attempt: FailedAttempt,
    pub(crate) is_delayed: bool,
}

/// A test that selects calls by their input.
#[derive(Clone)]
pub(crate) struct CallFilter(pub(crate) Arc<dyn Fn(&Call) -> bool + Send + Sync>);

impl fmt::Debug for CallFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallFilter")
    }
}

/// An entity's incomplete calls, by number.
#[derive(Debug, Default)]
pub(crate) struct Activities {
    /// The highest number assigned to a call or a change.
    pub(super) last: u64,
    pub(super) pending: BTreeMap<u64, Counted<PendingCall>>,
    pub(super) timetable: Timetable,
}

impl Activities {
    pub(super) fn new(last: u64, pending: Vec<(u64, PendingCall)>) -> Self {
        let mut all = Self { last, ..Self::default() };
        pending.into_iter().for_each(|(number, call)| all.insert(number, call));
        all
    }

    pub(super) fn section(&self) -> Section {
        let pending = self.pending.iter().map(|(number, call)| (*number, call.0.clone()));
        Section::Activities { last: self.last, pending: pending.collect() }
    }

    /// Returns the section for the calls' places, if any has one.
    pub(super) fn places(&self) -> Option<Section> {
        let all = self.pending.iter().map(|(number, call)| (*number, call.options().place));
        let places: Vec<_> = all.filter(|(_, place)| *place != Place::default()).collect();
        (!places.is_empty()).then_some(Section::CallPlaces { places })
    }

    /// Returns the section for the calls whose attempt has chosen a delay, if there are any.
    pub(super) fn delayed(&self) -> Option<Section> {
        let delayed = self.pending.iter().filter(|(_, call)| call.is_delayed);
        let numbers: Vec<_> = delayed.map(|(number, _)| *number).collect();
        (!numbers.is_empty()).then_some(Section::DelayedCalls { numbers })
    }

    pub(super) fn set_delayed(&mut self, number: u64, is_delayed: bool) {
        self.pending.entry(number).and_modify(|call| call.is_delayed = is_delayed);
    }

    /// Returns the section for the calls' details, if there are any.
    pub(super) fn details(&self) -> Option<Section> {
        let all = self.pending.iter();
        let all = all.filter_map(|(number, call)| Some((*number, *call.details.clone()?)));
        let details: Vec<_> = all.collect();
        (!details.is_empty()).then_some(Section::CallDetails { details })
    }

    pub(super) fn change_details(&mut self, number: u64, change: impl FnOnce(&mut Details)) {
        if let Some(call) = self.pending.get_mut(&number) {
            change(call.details.get_or_insert_default());
        }
    }

    pub(super) fn place(&mut self, number: u64, place: Place) {
        self.change_details(number, |it| it.options.place = place.or(it.options.place));
    }

    /// Keeps the results of the pending calls from the entity, which is deleted.
    pub(super) fn drop_results(&mut self) {
        self.pending.values_mut().for_each(|call| call.wants_result = false);
    }

    fn insert(&mut self, number: u64, call: PendingCall) {
        if call.stop.is_some() || call.input.command != PROMISE {
            self.timetable.insert((call.due, number), call.revision);
        }
        self.pending.insert(number, Counted(call));
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<PendingCall> {
        let Counted(call) = self.pending.remove(&number)?;
        self.timetable.remove(call.revision);
        Some(call)
    }

    pub(super) fn add(&mut self, number: u64, key: CallKey, input: Call, since: Timestamp) {
        self.last = self.last.max(number);
        let call = PendingCall {
            key,
            input,
            since,
            revision: number,
            due: Timestamp(0),
            failures: 0,
            last_error: None,
            stop: None,
            wants_result: true,
            details: None,
            is_delayed: false,
        };
        self.insert(number, call);
    }

    /// Makes a call due at once, and stops it if `stop` is set. A stop is never undone, but an
    /// operator's replaces a cancellation, which the entity may be unable to handle.
    pub(super) fn change(&mut self, number: u64, revision: u64, stop: Option<Stop>) {
        self.last = self.last.max(revision);
        let Some(call) = self.remove(number) else { return };
        let stop = match call.stop {
            Some(Stop::Cancelled) => stop.or(Some(Stop::Cancelled)),
            earlier => earlier.or(stop),
        };
        self.insert(number, PendingCall { revision, due: Timestamp(0), stop, ..call });
    }

    pub(super) fn failed(&mut self, number: u64, attempt: FailedAttempt) {
        let Some(mut call) = self.remove(number) else { return };
        (call.failures, call.last_error) = (call.failures.saturating_add(1), Some(attempt.error));
        // A change during the attempt takes effect without a delay.
        if call.revision == attempt.revision {
            call.due = attempt.retry_at;
        }
        self.insert(number, call);
    }
}
