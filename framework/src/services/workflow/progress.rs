//! The data that a workflow's function shares with its replay: the steps that it has begun, what it
//! waits for, and what has happened so far.

use std::{
    collections::{BTreeMap, VecDeque},
    panic::resume_unwind,
    task::Waker,
};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};

use super::history::{Action, History, Record, Signature, StepError, StepResult};
use crate::entity::system_state::Call;

/// The most steps, and the most signals, in a history. Each event replays all of them.
pub(super) const MAX_STEPS: usize = 5_000;
/// The most steps that begin at once, and the most bytes in their inputs. They fit in one batch.
const MAX_NEW_STEPS: usize = 1_000;
const MAX_NEW_BYTES: usize = 8_000_000;
/// The most bytes in an input or a reply. It fits in one event.
pub(super) const MAX_VALUE_BYTES: usize = 1_000_000;

/// The work that a new step asks of its entity.
pub(super) enum Work {
    Call(Call),
    Ask(EntityId, Call),
    Sleep(Timestamp),
    /// Cancels the call of this step.
    CancelCall(u32),
    Nothing,
}

/// What a future waits for.
pub(super) enum Awaited {
    Step(u32),
    /// A step that ends at this time, or with the workflow's cancellation.
    Sleep(u32, Timestamp),
    Signal(&'static str),
    Cancellation,
    /// Nothing, because the step could not begin.
    Failure(StepError),
}

/// The reason why a function cannot continue. Operators without access to payloads see as much of
/// it as [`redact`](crate::inspect::redact) keeps.
pub(super) struct Fault {
    pub(super) reason: String,
    /// The step whose result the function cannot read.
    pub(super) step: Option<u32>,
}

/// A step of the history.
pub(super) struct Recorded {
    pub(super) step: u32,
    pub(super) what: Signature,
    number: u64,
}

/// A version and a payload.
pub(super) type Value = (u16, Bytes);

pub(super) struct Progress {
    pub(super) id: EntityId,
    /// The time of the latest event.
    pub(super) now: Timestamp,
    /// The recorded steps that the function has not begun yet. Those that began together form a
    /// group, within which any order matches, because `select!` polls its branches at random.
    pub(super) expected: VecDeque<Vec<Recorded>>,
    /// The steps that the history does not have yet.
    pub(super) new: Vec<(u32, Signature, Work)>,
    new_bytes: usize,
    last_step: u32,
    /// The number of events so far, which orders the three fields below.
    events: usize,
    results: BTreeMap<u32, (usize, StepResult)>,
    signals: BTreeMap<String, VecDeque<(usize, Value)>>,
    pub(super) cancelled: Option<usize>,
    /// The futures that exist, each with its waker if it is being awaited.
    waits: BTreeMap<u32, (Awaited, Option<Waker>)>,
    last_wait: u32,
    /// The only future that may complete during the current poll.
    pub(super) granted: Option<u32>,
    pub(super) fault: Option<Fault>,
}

impl Progress {
    pub(super) fn new(id: &EntityId, history: &History) -> Self {
        let recorded = |record: &Record| match record {
            Record::Began { step, what, number } => {
                Some(Recorded { step: *step, what: what.clone(), number: *number })
            }
            _ => None,
        };
        let groups = history.records.split(|record| !matches!(record, Record::Began { .. }));
        let groups = groups.filter(|group| !group.is_empty());
        Self {
            id: id.clone(),
            now: Timestamp::default(),
            expected: groups.map(|group| group.iter().filter_map(recorded).collect()).collect(),
            new: Vec::new(),
            new_bytes: 0,
            last_step: history.last_step,
            events: 0,
            results: BTreeMap::new(),
            signals: BTreeMap::new(),
            cancelled: None,
            waits: BTreeMap::new(),
            last_wait: 0,
            granted: None,
            fault: None,
        }
    }

    /// Records a fault, unless there is one already.
    pub(super) fn fail(&mut self, reason: String, step: Option<u32>) {
        self.fault.get_or_insert(Fault { reason, step });
    }

    /// Takes the recorded step that matches. A sleep keeps its recorded time if its duration has
    /// changed, and the inputs of different versions cannot be compared.
    pub(super) fn take_expected(&mut self, what: &Signature) -> Option<(u32, u64)> {
        let group = self.expected.front_mut().filter(|_| self.fault.is_none())?;
        let is_similar = |it: &Recorded| {
            (it.what.action, &it.what.name) == (what.action, &what.name)
                && (it.what.version != what.version || what.action == Action::Sleep)
        };
        let exact = group.iter().position(|it| it.what == *what);
        let found = group.remove(exact.or_else(|| group.iter().position(is_similar))?);
        if group.is_empty() {
            self.expected.pop_front();
        }
        Some((found.step, found.number))
    }

    /// Begins a step. Returns its number in the workflow, and its recorded `number` if it has one.
    pub(super) fn begin(&mut self, what: Signature, work: Work) -> (u32, Option<u64>) {
        let is_repeated = planted!(StepRepeated) && what.action == Action::Ask;
        if let Some((step, number)) = self.take_expected(&what).filter(|_| !is_repeated) {
            return (step, Some(number));
        }
        if self.fault.is_some() && self.last_step as usize > 2 * MAX_STEPS {
            // Nothing else would end a loop that begins steps and awaits none.
            resume_unwind(Box::new(()));
        }
        self.last_step += 1;
        let step = self.last_step;
        if let Some(group) = self.expected.front() {
            let same = group.iter().find(|it| it.what.name == what.name);
            let Recorded { step, what: recorded, .. } = same.unwrap_or(&group[0]);
            let input = if same.is_some() { " with another input" } else { "" };
            let reason =
                format!("workflow step {step} was {recorded}, but the code now has {what}{input}");
            self.fail(reason, None);
        }
        let bytes = match &work {
            Work::Call(call) | Work::Ask(_, call) => call.payload.len(),
            _ => 0,
        };
        self.new_bytes += bytes;
        let limits = [
            (step as usize, MAX_STEPS, "steps in a workflow"),
            (self.new.len() + 1, MAX_NEW_STEPS, "steps that begin at once"),
            (bytes, MAX_VALUE_BYTES, "bytes in an input"),
            (self.new_bytes, MAX_NEW_BYTES, "bytes in the steps that begin at once"),
        ];
        if let Some((_, limit, of)) = limits.into_iter().find(|(value, limit, _)| value > limit) {
            self.fail(
                format!("workflow step {step}, {what}, exceeds the limit of {limit} {of}"),
                None,
            );
        }
        if self.fault.is_none() {
            self.new.push((step, what, work));
        }
        (step, None)
    }

    /// Makes an event visible to the function.
    pub(super) fn receive(&mut self, record: &Record) {
        self.events += 1;
        let at = match record {
            Record::Started { at, .. } => at,
            Record::Signalled { at, name, version, payload } => {
                let signal = (self.events, (*version, payload.clone()));
                self.signals.entry(name.clone()).or_default().push_back(signal);
                at
            }
            Record::Cancelled { at } => {
                self.cancelled.get_or_insert(self.events);
                at
            }
            Record::Ended { at, step, result } => {
                self.results.insert(*step, (self.events, result.clone()));
                at
            }
            _ => return,
        };
        self.now = self.now.max(*at);
    }

    /// Registers a future, and returns its id.
    pub(super) fn wait(&mut self, awaited: Awaited) -> u32 {
        self.last_wait += 1;
        self.waits.insert(self.last_wait, (awaited, None));
        self.last_wait
    }

    pub(super) fn forget(&mut self, wait: u32) {
        self.waits.remove(&wait);
    }

    /// Returns whether the function awaits any of its futures.
    pub(super) fn is_waiting(&self) -> bool {
        self.waits.values().any(|(_, waker)| waker.is_some())
    }

    /// Returns the position of the event with which a future can complete.
    fn ready_at(&self, awaited: &Awaited) -> Option<usize> {
        let ended = |step| self.results.get(step).map(|(at, _)| *at);
        let or_cancelled = |at: Option<usize>| at.into_iter().chain(self.cancelled).min();
        match awaited {
            Awaited::Step(step) => ended(step),
            Awaited::Sleep(step, _) => or_cancelled(ended(step)),
            Awaited::Signal(name) => {
                or_cancelled(self.signals.get(*name).and_then(VecDeque::front).map(|(at, _)| *at))
            }
            Awaited::Cancellation => self.cancelled,
            Awaited::Failure(_) => Some(0),
        }
    }

    /// Lets the awaited future with the oldest event complete, and returns its waker. Only one is
    /// ever ready, so the outcome of a `select!` does not depend on the order in which it polls.
    pub(super) fn grant(&mut self) -> Option<Waker> {
        let awaited = self.waits.iter().filter(|(_, (_, waker))| waker.is_some());
        let (_, wait) =
            awaited.filter_map(|(id, (it, _))| Some((self.ready_at(it)?, *id))).min()?;
        self.granted = Some(wait);
        self.waits.get_mut(&wait)?.1.take()
    }

    /// Returns a future's result if it may complete.
    pub(super) fn poll(&mut self, wait: u32, waker: &Waker) -> Option<Result<Value, StepError>> {
        if self.fault.is_some() || self.granted.take_if(|granted| *granted == wait).is_none() {
            self.waits.get_mut(&wait)?.1 = Some(waker.clone());
            return None;
        }
        let (awaited, _) = self.waits.remove(&wait)?;
        if self.ready_at(&awaited) == self.cancelled {
            return Some(Err(StepError::Cancelled));
        }
        Some(match awaited {
            Awaited::Step(step) | Awaited::Sleep(step, _) => {
                self.results.remove(&step)?.1.map(|reply| (0, reply))
            }
            Awaited::Signal(name) => Ok(self.signals.get_mut(name)?.pop_front()?.1),
            Awaited::Cancellation => Err(StepError::Cancelled),
            Awaited::Failure(error) => Err(error),
        })
    }

    /// Returns the end and the step of the first sleep that still has a future and has not ended.
    pub(super) fn next_sleep(&self) -> Option<(Timestamp, u32)> {
        let sleeps = self.waits.values().filter_map(|(awaited, _)| match awaited {
            Awaited::Sleep(step, due) if self.ready_at(awaited).is_none() => Some((*due, *step)),
            _ => None,
        });
        sleeps.min()
    }
}
