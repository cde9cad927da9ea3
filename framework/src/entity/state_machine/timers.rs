//! An entity's timers.
//!
//! A timer starts when the effect that sets it is committed. When it is due, only its id is queued
//! in the mailbox, and its command stays here until the id's turn comes. Any command ahead of the
//! id can therefore still cancel the timer, even if that command is not committed yet.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use crate::entity::erased_effect::{BoxEnvelope, TimerChange, TimerId};

/// The cap on delays, because an `Instant` cannot represent [`Duration::MAX`] from now.
const MAX_DELAY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The timers of one entity. `N` is the type of their names, so that a test can count comparisons.
#[derive(Default)]
pub(crate) struct Timers<N = String> {
    slots: BTreeMap<N, Slot>,
    /// The number of slots that are set.
    count: usize,
    /// The names and commands of the timers that have started.
    started: BTreeMap<TimerId, (String, BoxEnvelope)>,
    /// The started timers whose ids are not in the mailbox.
    waiting: BTreeSet<TimerId>,
    next: u64,
}

/// The state of a name that has a started timer or an uncommitted change.
#[derive(Default)]
struct Slot {
    /// Whether the name has a timer once everything is committed.
    is_set: bool,
    uncommitted: usize,
    started: Option<TimerId>,
}

fn name(change: &TimerChange) -> &str {
    let (TimerChange::Set { name, .. } | TimerChange::Cancel { name }) = change;
    name
}

fn sets(change: &TimerChange) -> bool {
    matches!(change, TimerChange::Set { .. })
}

impl<N: Ord + Borrow<str> + From<String>> Timers<N> {
    /// Returns whether there is no timer, and no uncommitted change.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns whether the changes would raise the number of timers to more than `limit`.
    pub(super) fn would_exceed(&self, changes: &[TimerChange], limit: usize) -> bool {
        let last: BTreeMap<_, _> = changes.iter().map(|it| (name(it), sets(it))).collect();
        let was_set = |name: &str| self.slots.get(name).is_some_and(|slot| slot.is_set);
        let before = last.keys().filter(|name| was_set(name)).count();
        let after = last.values().filter(|is_set| **is_set).count();
        after > before && self.count + after - before > limit
    }

    /// Returns the changes that cancel all timers.
    pub(super) fn cancellations(&self) -> Vec<TimerChange> {
        let cancel = |name: &N| TimerChange::Cancel { name: name.borrow().to_owned() };
        self.slots.keys().map(cancel).collect()
    }

    /// Records a change that waits for its commit. The name's timer does not run in the meantime.
    pub(super) fn decide(&mut self, change: &TimerChange) {
        let slot = self.slots.entry(name(change).to_owned().into()).or_default();
        self.count = self.count + usize::from(sets(change)) - usize::from(slot.is_set);
        slot.is_set = sets(change);
        slot.uncommitted += 1;
    }

    /// Applies the oldest uncommitted change, or discards it if its command has failed.
    pub(crate) fn resolve(&mut self, change: TimerChange, is_committed: bool, now: Instant) {
        let key = name(&change).to_owned();
        let Some(slot) = self.slots.get_mut(&*key) else { return };
        slot.uncommitted -= 1;
        if is_committed {
            if let Some(replaced) = slot.started.take() {
                self.started.remove(&replaced);
                self.waiting.remove(&replaced);
            }
            if let TimerChange::Set { name, after, command } = change {
                self.next += 1;
                let id = TimerId { due: now + after.min(MAX_DELAY), number: self.next };
                self.started.insert(id, (name, command));
                slot.started = Some(id);
            }
        }
        if slot.uncommitted == 0 {
            let is_set = slot.started.is_some();
            self.count = self.count + usize::from(is_set) - usize::from(slot.is_set);
            slot.is_set = is_set;
            // A timer that missed its turn because of a failed change gets another.
            self.waiting.extend(slot.started);
            if !is_set {
                self.slots.remove(&*key);
            }
        }
    }

    /// Returns when the next timer is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.waiting.first().map(|id| id.due)
    }

    /// Returns the next timer that is due, whose id the caller must queue in the mailbox.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<TimerId> {
        if self.next_due()? <= now { self.waiting.pop_first() } else { None }
    }

    /// Removes a timer and returns its command, unless it has been cancelled or replaced.
    pub(crate) fn take(&mut self, id: TimerId) -> Option<BoxEnvelope> {
        let name = self.started.get(&id)?.0.as_str();
        if self.slots.get(name)?.uncommitted > 0 {
            return None;
        }
        self.slots.remove(name);
        self.count -= 1;
        self.waiting.remove(&id);
        self.started.remove(&id).map(|(_, command)| command)
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, cmp::Ordering};

    use super::*;
    use crate::entity::{
        envelope::timed,
        state_machine::tests::{Get, Sum},
    };

    thread_local!(static VISITS: Cell<usize> = const { Cell::new(0) });

    /// A name that counts how often it is read.
    #[derive(Default, PartialEq, Eq)]
    struct Name(String);

    impl From<String> for Name {
        fn from(name: String) -> Self {
            Self(name)
        }
    }

    impl Borrow<str> for Name {
        fn borrow(&self) -> &str {
            VISITS.set(VISITS.get() + 1);
            &self.0
        }
    }

    impl Ord for Name {
        fn cmp(&self, other: &Self) -> Ordering {
            <Self as Borrow<str>>::borrow(self).cmp(&other.0)
        }
    }

    impl PartialOrd for Name {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    fn set(timers: &mut Timers<Name>, name: usize, after: Duration, now: Instant) {
        let command = timed::<Sum, _>(Get);
        let change = TimerChange::Set { name: name.to_string(), after, command };
        assert!(!timers.would_exceed(std::slice::from_ref(&change), usize::MAX));
        timers.decide(&change);
        timers.resolve(change, true, now);
    }

    #[test]
    fn cost_of_a_timer_does_not_follow_their_number() {
        let visits = |size: usize| {
            let (mut timers, now) = (Timers::default(), Instant::now());
            (0..size).for_each(|name| set(&mut timers, name, Duration::MAX, now));
            VISITS.set(0);
            for name in (0..size).step_by(size / 100) {
                set(&mut timers, name, Duration::ZERO, now);
                let id = timers.pop_due(now).unwrap();
                assert!(timers.take(id).is_some());
            }
            VISITS.get()
        };
        let (small, large) = (visits(200), visits(2_000));
        assert!(large <= 2 * small, "{small}, {large}");
    }

    #[test]
    fn timer_runs_after_all_if_its_cancellation_fails() {
        let (mut timers, now) = (Timers::default(), Instant::now());
        set(&mut timers, 1, Duration::ZERO, now);
        let id = timers.pop_due(now).unwrap();
        let cancel = timers.cancellations().remove(0);
        timers.decide(&cancel);
        assert!(timers.take(id).is_none());
        timers.resolve(cancel, false, now);
        assert_eq!(timers.pop_due(now), Some(id));
        assert!(timers.take(id).is_some() && timers.is_empty() && timers.count == 0);
    }
}
