//! Matching the steps that a workflow's function begins with those that its history has.

use std::collections::VecDeque;

use duractor_journal::{EntityId, Timestamp};

use super::record::{Action, MAX_VALUE_BYTES, Record, Recorded, Signature};
use crate::{entity::system_state::Call, support::counted::Counted};

/// The most steps, and the most signals, in a history. A recovery replays all of them.
pub(super) const MAX_STEPS: usize = 5_000;
/// The most steps in a history that is being compensated, or has been told of the limit.
pub(super) const MAX_STEPS_TO_END: usize = 4 * MAX_STEPS;
/// The most steps that begin at once, and the most bytes in their inputs. They fit in one batch.
const MAX_NEW_STEPS: usize = 1_000;
const MAX_NEW_BYTES: usize = 8_000_000;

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
    /// The steps that the history does not have yet.
    new: Vec<(u32, Planned)>,
    new_bytes: usize,
    /// How many of them have begun since the latest new event, and the bytes in their inputs.
    pub(super) at_once: (usize, usize),
    pub(super) sites: Sites,
    /// The highest number of a step, including those that are expected.
    pub(super) last: u32,
    /// The number of steps that the function has begun.
    pub(super) begun: usize,
}

impl Planned {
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
        let groups = records.split(|it| it.step().is_none()).filter(|group| !group.is_empty());
        let steps =
            |group: &[Record]| group.iter().filter_map(Record::recorded).map(Counted).collect();
        self.expected.extend(groups.map(steps));
        self.last = records.iter().filter_map(Record::step).fold(self.last, u32::max);
    }

    /// Returns the recorded steps that the function has not begun, oldest first.
    pub(super) fn unmatched(&self) -> impl Iterator<Item = &Recorded> {
        self.expected.iter().flatten().map(|recorded| &**recorded)
    }

    /// Takes the recorded step that matches best.
    pub(super) fn take_expected(&mut self, planned: &Planned) -> Option<Recorded> {
        let group = self.expected.front_mut()?;
        let find = |limit| group.iter().position(|it| planned.distance(it) == Some(limit));
        let first_equal = group.iter().position(|it| matches!(planned.distance(it), Some(0 | 1)));
        let at_site = first_equal.filter(|_| self.sites != Sites::Ignored).and_then(|_| find(0));
        let Counted(found) = group.remove(at_site.or(first_equal).or_else(|| find(2))?)?;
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
        if let Some(group) = self.expected.front() {
            let same = group.iter().find(|it| it.what.name == what.name);
            let Recorded { step, what: recorded, .. } = &**same.unwrap_or(&group[0]);
            let input = if same.is_some() { " with another input" } else { "" };
            let reason =
                format!("workflow step {step} was {recorded}, but the code now has {what}{input}");
            return Err(Fault { reason, step: Some(*step) });
        }
        let bytes = match &planned.work {
            Work::Call(call) | Work::Ask(_, call) | Work::Child(_, call) => call.payload.len(),
            _ => 0,
        };
        self.new_bytes += bytes;
        self.at_once = (self.at_once.0 + 1, self.at_once.1 + bytes);
        let limits = [
            (step as usize, MAX_STEPS_TO_END, "steps in a workflow"),
            (self.at_once.0, MAX_NEW_STEPS, "steps that begin at once"),
            (bytes, MAX_VALUE_BYTES, "bytes in an input"),
            (self.at_once.1, MAX_NEW_BYTES, "bytes in the steps that begin at once"),
        ];
        if let Some((_, limit, of)) = limits.into_iter().find(|(value, limit, _)| value > limit) {
            let reason = format!("workflow step {step}, {what}, exceeds the limit of {limit} {of}");
            return Err(Fault { reason, step: None });
        }
        self.begun += 1;
        self.new.push((step, planned));
        Ok(())
    }

    pub(super) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Returns whether a new step is a call, a command or a child that will be executed.
    pub(super) fn has_new_work(&self) -> bool {
        self.new
            .iter()
            .any(|(_, it)| matches!(it.work, Work::Call(_) | Work::Ask(..) | Work::Child(..)))
    }

    /// Returns whether the batch of the new steps has room for those of another event.
    pub(super) fn has_room(&self) -> bool {
        self.new.len() < MAX_NEW_STEPS / 4 && self.new_bytes < MAX_VALUE_BYTES
    }

    pub(super) fn take_new(&mut self) -> Vec<(u32, Planned)> {
        self.new_bytes = 0;
        std::mem::take(&mut self.new)
    }
}
