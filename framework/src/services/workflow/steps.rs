//! Matching the steps that a workflow's function begins with those that its history has.

use std::{collections::VecDeque, rc::Rc};

use duractor_journal::{EntityId, Timestamp};

use super::{
    policy::ClosePolicy,
    record::{Action, MAX_VALUE_BYTES, Record, Recorded, Signature},
};
use crate::{
    entity::{call_options::CallOptions, system_state::Call},
    support::counted::Counted,
};

/// The most steps, and the most signals, in a history. A recovery replays all of them.
pub(super) const MAX_STEPS: usize = 5_000;
/// The most steps in a history that is being compensated, or has been told of the limit.
pub(super) const MAX_STEPS_TO_END: usize = 4 * MAX_STEPS;
/// The most events that the new steps of one batch cause, and the most bytes in their inputs. Further
/// steps wait for the next batch.
const MAX_NEW_EVENTS: usize = 2_500;
const MAX_NEW_BYTES: usize = 9 * MAX_VALUE_BYTES;

/// What a batch can still take.
pub(super) struct Room {
    events: usize,
    bytes: usize,
}

impl Default for Room {
    fn default() -> Self {
        Self { events: MAX_NEW_EVENTS, bytes: MAX_NEW_BYTES }
    }
}

impl Room {
    /// Takes this much room. Returns `false` if there is less.
    pub(super) fn take(&mut self, events: usize, bytes: usize) -> bool {
        let left = self.events.checked_sub(events).zip(self.bytes.checked_sub(bytes));
        left.map(|(events, bytes)| *self = Self { events, bytes }).is_some()
    }
}

/// The options of a call or a child.
#[derive(Clone, Default)]
pub(super) struct StepOptions {
    pub(super) policy: Option<ClosePolicy>,
    pub(super) call: Option<CallOptions>,
    pub(super) key: Option<Rc<str>>,
}

/// The work that a new step asks of its entity.
pub(super) enum Work {
    Call(Call),
    Ask(EntityId, Call),
    Child(EntityId, Call),
    Sleep(Timestamp),
    /// Cancels the call of this step.
    CancelCall(u32),
    /// Records a patch that follows this many events.
    Patch(u64),
    /// The step fails, because the run has too many.
    Refused,
}

/// A step that the function begins.
pub(super) struct Planned {
    /// Its digest ignores the order of the input's bytes.
    pub(super) what: Signature,
    /// The digests of the input's value, and of the place in the code.
    pub(super) input: u64,
    pub(super) site: u32,
    pub(super) work: Work,
    pub(super) options: StepOptions,
}

/// The reason why a function cannot continue. Operators without access to payloads see as much of
/// it as [`redact`](crate::inspect::redact) keeps.
#[derive(Clone)]
pub(super) struct Fault {
    pub(super) reason: String,
    /// The recorded step that the function does not match, or whose result it cannot read.
    pub(super) step: Option<u32>,
}

/// The use of places in the code to tell the equal steps of a group apart.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sites {
    #[default]
    Trusted,
    /// A step of the current group has passed over an equal one because of its place.
    Decisive,
    /// The code has moved, so that a step may have had the former place of another.
    Misleading,
    Ignored,
}

#[derive(Default)]
pub(super) struct Steps {
    /// The recorded steps that the function has not begun yet. Those that began together form a
    /// group, within which any order matches, because `select!` polls its branches at random.
    expected: VecDeque<VecDeque<Counted<Recorded>>>,
    /// Whether the last recorded group lacks steps that were queued for a later batch.
    is_open: bool,
    /// The steps that the history does not have yet.
    new: VecDeque<(u32, Planned)>,
    new_bytes: usize,
    /// How many of them are calls, commands and children that will be executed.
    new_work: usize,
    pub(super) sites: Sites,
    /// The highest number of a step, including those that are expected.
    pub(super) last: u32,
    /// The number of steps that the function has begun.
    pub(super) begun: usize,
}

impl Planned {
    /// Returns the size of the input, if the step is executed and has one.
    fn bytes(&self) -> Option<usize> {
        match &self.work {
            Work::Call(call) | Work::Ask(_, call) | Work::Child(_, call) => {
                Some(call.payload.len())
            }
            _ => None,
        }
    }

    fn has_input_of(&self, recorded: &Recorded) -> bool {
        match recorded.exact {
            Some((input, _)) => input == self.input,
            None => recorded.what.digest == self.what.digest,
        }
    }

    /// Returns how well a recorded step matches, where 0 is best. A sleep keeps its recorded time if
    /// its duration has changed, and the inputs of different versions cannot be compared.
    fn distance(&self, recorded: &Recorded) -> Option<u8> {
        let (what, other) = (&self.what, &recorded.what);
        let is_elsewhere =
            matches!(self.work, Work::Patch(after) if ![0, after].contains(&recorded.number));
        if (what.action, &what.name) != (other.action, &other.name) || is_elsewhere {
            return None;
        }
        if what.version == other.version && self.has_input_of(recorded) {
            return Some(recorded.exact.is_some_and(|(_, site)| site != self.site).into());
        }
        (what.version != other.version || what.action == Action::Sleep).then_some(2)
    }
}

impl Steps {
    pub(super) fn expect(&mut self, records: &[Record]) {
        let mut is_in_group = false;
        for record in records {
            let Some(recorded) = record.recorded() else {
                self.is_open |= matches!(record, Record::Queued {});
                is_in_group &= self.is_open;
                continue;
            };
            self.last = self.last.max(recorded.step);
            match self.expected.back_mut().filter(|_| is_in_group) {
                Some(group) => group.push_back(Counted(recorded)),
                None => self.expected.push_back([Counted(recorded)].into()),
            }
            (is_in_group, self.is_open) = (true, false);
        }
    }

    /// Returns whether the next step may be one that was queued, and so is not recorded.
    fn may_be_queued(&self) -> bool {
        self.is_open && self.expected.len() <= 1
    }

    /// Returns whether the function has passed the recorded steps, and has not reached the end of
    /// those that were queued.
    pub(super) fn is_in_queue(&self) -> bool {
        self.is_open && self.expected.is_empty()
    }

    /// Returns the recorded steps that the function has not begun, oldest first.
    pub(super) fn unmatched(&self) -> impl Iterator<Item = &Recorded> {
        self.expected.iter().flatten().map(|recorded| &**recorded)
    }

    /// Takes the recorded step that matches best.
    pub(super) fn take_expected(&mut self, planned: &Planned) -> Option<Recorded> {
        let may_be_queued = self.may_be_queued();
        let group = self.expected.front_mut()?;
        let find = |limit| group.iter().position(|it| planned.distance(it) == Some(limit));
        let first_equal = group.iter().position(|it| matches!(planned.distance(it), Some(0 | 1)));
        let at_site = first_equal.filter(|_| self.sites != Sites::Ignored).and_then(|_| find(0));
        let changed = || find(2).filter(|_| !may_be_queued);
        let Counted(found) = group.remove(at_site.or(first_equal).or_else(changed)?)?;
        let is_last = self.expected.pop_front_if(|group| group.is_empty()).is_some();
        self.sites = match self.sites {
            Sites::Trusted if at_site > first_equal => Sites::Decisive,
            Sites::Decisive if at_site.is_none() => Sites::Misleading,
            Sites::Decisive if is_last => Sites::Trusted,
            same => same,
        };
        self.begun += 1;
        Some(found)
    }

    /// Adds a step that the history does not have, under the number [`last`](Self::last).
    pub(super) fn add(&mut self, planned: Planned) -> Result<(), Fault> {
        let (step, what) = (self.last, &planned.what);
        if let Some(group) = self.expected.front().filter(|_| !self.may_be_queued()) {
            let same = group.iter().find(|it| it.what.name == what.name);
            let Recorded { step, what: recorded, .. } = &**same.unwrap_or(&group[0]);
            let input = if same.is_some() { " with another input" } else { "" };
            let reason =
                format!("workflow step {step} was {recorded}, but the code now has {what}{input}");
            return Err(Fault { reason, step: Some(*step) });
        }
        let bytes = planned.bytes();
        let limits = [
            (step as usize, MAX_STEPS_TO_END, "steps in a workflow"),
            (bytes.unwrap_or(0), MAX_VALUE_BYTES, "bytes in an input"),
        ];
        if let Some((_, limit, of)) = limits.into_iter().find(|(value, limit, _)| value > limit) {
            let reason = format!("workflow step {step}, {what}, exceeds the limit of {limit} {of}");
            return Err(Fault { reason, step: None });
        }
        self.begun += 1;
        self.new_bytes += bytes.unwrap_or(0);
        self.new_work += usize::from(bytes.is_some());
        self.new.push_back((step, planned));
        Ok(())
    }

    pub(super) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Returns whether a new step is a call, a command or a child that will be executed.
    pub(super) fn has_new_work(&self) -> bool {
        self.new_work > 0
    }

    /// Returns whether the batch of the new steps has room for those of another event.
    pub(super) fn has_room(&self) -> bool {
        self.new.len() < MAX_NEW_EVENTS / 10 && self.new_bytes < MAX_VALUE_BYTES
    }

    /// Takes the oldest new steps that fit.
    pub(super) fn take_new(&mut self, room: &mut Room) -> Vec<(u32, Planned)> {
        let mut fits = |(_, it): &mut (u32, Planned)| {
            room.take(2 + usize::from(it.options.call.is_some()), it.bytes().unwrap_or(0))
        };
        let taken = Vec::from_iter(std::iter::from_fn(|| self.new.pop_front_if(&mut fits)));
        for bytes in taken.iter().filter_map(|(_, planned)| planned.bytes()) {
            (self.new_bytes, self.new_work) = (self.new_bytes - bytes, self.new_work - 1);
        }
        self.is_open &= taken.is_empty() || self.has_new();
        taken
    }
}
