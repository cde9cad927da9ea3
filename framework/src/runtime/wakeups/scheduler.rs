//! The in-memory wakeup queue of one shard on its owner. It uses no clocks or tasks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duractor_journal::{EntityId, Timestamp};

use crate::support::{clock_step::ClockStep, task::Backoff};

/// The delay after which a woken entity is checked again, unless it reported that it is done. A
/// safety net for unforeseen cases.
const RECHECK_MS: u64 = 30_000;
/// The delay after a failed wakeup.
const BACKOFF: Backoff = Backoff::from_millis(100, 30_000);
/// The longest wait for a wall-clock time, because wall clocks can jump.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The wakeup times of one entity. `recheck` is in milliseconds since the node started.
#[derive(Debug, Default)]
struct WakeupTimes {
    due: Option<Timestamp>,
    recheck: Option<u64>,
    failures: u32,
}

/// The entities to wake.
#[derive(Debug, Default)]
pub(super) struct WakeupQueue {
    plans: BTreeMap<EntityId, WakeupTimes>,
    due: BTreeSet<(Timestamp, EntityId)>,
    recheck: BTreeSet<(u64, EntityId)>,
}

impl WakeupQueue {
    fn change(
        &mut self,
        id: &EntityId,
        due: Option<Timestamp>,
        recheck: Option<u64>,
    ) -> &mut WakeupTimes {
        let plan = self.plans.entry(id.clone()).or_default();
        if let Some(due) = plan.due {
            self.due.remove(&(due, id.clone()));
        }
        if let Some(recheck) = plan.recheck {
            self.recheck.remove(&(recheck, id.clone()));
        }
        (plan.due, plan.recheck) = (due, recheck);
        self.due.extend(due.map(|due| (due, id.clone())));
        self.recheck.extend(recheck.map(|recheck| (recheck, id.clone())));
        plan
    }

    fn of(&self, id: &EntityId) -> (Option<Timestamp>, Option<u64>) {
        self.plans.get(id).map_or((None, None), |plan| (plan.due, plan.recheck))
    }

    /// Sets the entity's due time.
    pub(super) fn plan(&mut self, id: &EntityId, due: Timestamp) {
        let (_, recheck) = self.of(id);
        self.change(id, Some(due), recheck);
    }

    /// Sets the entity's due time and cancels any recheck.
    pub(super) fn rest(&mut self, id: &EntityId, due: Timestamp) {
        self.change(id, Some(due), None);
    }

    /// Sets the entity's due time, unless it is already due earlier.
    pub(super) fn enter(&mut self, id: &EntityId, due: Timestamp) {
        let (known, recheck) = self.of(id);
        self.change(id, Some(known.map_or(due, |known| known.min(due))), recheck);
    }

    /// Schedules a recheck at `at` on the node's clock, unless one is scheduled earlier.
    pub(super) fn recheck(&mut self, id: &EntityId, at: u64) {
        let (due, recheck) = self.of(id);
        self.change(id, due, Some(recheck.map_or(at, |recheck| recheck.min(at))));
    }

    /// Moves the recheck to `at` on the node's clock, unless it is only waiting for its turn. The
    /// due time still applies.
    pub(super) fn postpone(&mut self, id: &EntityId, at: u64, now: u64) {
        let (due, recheck) = self.of(id);
        self.change(id, due, recheck.filter(|recheck| *recheck <= now).or(Some(at)));
    }

    /// Schedules a recheck at `now` for the entities that may have a repeating reminder whose
    /// period is no longer than this backward step. The others stay passive, so that a small step
    /// does not load a million entities.
    pub(super) fn clock_went_back(&mut self, step: ClockStep, now: u64) {
        let horizon = step.from.plus(step.size());
        let affected = self.due.iter().take_while(|(due, _)| *due <= horizon);
        for id in affected.map(|(_, id)| id.clone()).collect::<Vec<_>>() {
            self.recheck(&id, now);
        }
    }

    /// Removes an entity that has no more work.
    pub(super) fn remove(&mut self, id: &EntityId) {
        self.change(id, None, None);
        self.plans.remove(id);
    }

    /// Removes and returns up to `max` entities to wake now. The caller reports each result with
    /// `woken`.
    pub(super) fn take(&mut self, wall: Timestamp, now: u64, max: usize) -> Vec<EntityId> {
        let recheck = self.recheck.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| id);
        let due = self.due.iter().take_while(|(due, _)| *due <= wall).map(|(_, id)| id);
        // Newly due entities come first, so that a large number of rechecks cannot delay them.
        let taken: BTreeSet<_> = due.chain(recheck).take(max).cloned().collect();
        for id in &taken {
            let (due, _) = self.of(id);
            self.change(id, due.filter(|due| *due > wall), None);
        }
        taken.into_iter().collect()
    }

    /// Records whether a wakeup succeeded, and schedules the recheck or retry.
    pub(super) fn woken(&mut self, id: &EntityId, succeeded: bool, now: u64) {
        let Some(plan) = self.plans.get_mut(id) else { return };
        let wait = if succeeded {
            plan.failures = 0;
            RECHECK_MS
        } else {
            plan.failures += 1;
            BACKOFF.after(plan.failures).as_millis() as u64
        };
        self.recheck(id, now + wait);
    }

    /// Returns how long to wait before checking again, or `None` to wait for a change. The wall
    /// clock is known not to jump during `pause`.
    pub(super) fn wait(&self, wall: Timestamp, now: u64, pause: Duration) -> Option<Duration> {
        let recheck =
            self.recheck.first().map(|(at, _)| Duration::from_millis(at.saturating_sub(now)));
        let due =
            self.due.first().map(|(due, _)| due.since(wall).min(CLOCK_POLL_INTERVAL.max(pause)));
        [recheck, due].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(key: &str) -> EntityId {
        EntityId::new("k", key).unwrap()
    }

    #[test]
    fn due_entity_is_woken_once() {
        let mut book = WakeupQueue::default();
        book.enter(&id("a"), Timestamp(50));
        book.enter(&id("b"), Timestamp(70));
        book.enter(&id("a"), Timestamp(60));
        assert_eq!(book.wait(Timestamp(40), 0, Duration::ZERO), Some(Duration::from_millis(10)));
        assert_eq!(book.take(Timestamp(49), 0, 9), []);
        assert_eq!(book.take(Timestamp(50), 0, 9), [id("a")]);
        assert_eq!(book.take(Timestamp(50), 0, 9), []);
        book.plan(&id("a"), Timestamp(90));
        assert_eq!(
            book.take(Timestamp(90), 0, 1),
            [id("b")],
            "at most `max` entities are returned"
        );
        assert_eq!(book.take(Timestamp(90), 0, 1), [id("a")]);
        assert_eq!(book.wait(Timestamp(90), 0, Duration::ZERO), None);
    }

    #[test]
    fn failed_wakeup_is_retried_with_backoff() {
        let mut book = WakeupQueue::default();
        book.enter(&id("a"), Timestamp(0));
        let mut now = 0;
        let mut waits = Vec::new();
        for _ in 0..12 {
            assert_eq!(book.take(Timestamp(1), now, 9), [id("a")]);
            book.woken(&id("a"), false, now);
            let wait = book.wait(Timestamp(1), now, Duration::ZERO).unwrap().as_millis() as u64;
            waits.push(wait);
            now += wait;
        }
        assert_eq!((waits[0], waits[1], waits[11]), (200, 400, 30_000));
        book.remove(&id("a"));
        book.woken(&id("a"), false, now);
        assert!(book.plans.is_empty() && book.wait(Timestamp(1), now, Duration::ZERO).is_none());
    }

    /// The due time that an entity reports at passivation replaces the recheck that follows a
    /// wakeup.
    #[test]
    fn resting_entity_is_not_woken_before_due() {
        let mut book = WakeupQueue::default();
        book.enter(&id("a"), Timestamp(5));
        assert_eq!(book.take(Timestamp(5), 0, 9), [id("a")]);
        book.woken(&id("a"), true, 0);
        book.rest(&id("a"), Timestamp(86_400_000));
        assert_eq!(book.take(Timestamp(5), 10 * RECHECK_MS, 9), []);
        assert_eq!(book.take(Timestamp(86_400_000), 10 * RECHECK_MS, 9), [id("a")]);
    }

    /// A request for a later wakeup replaces the recheck that follows each wakeup.
    #[test]
    fn postponed_entity_is_woken_early_only_if_due() {
        let mut book = WakeupQueue::default();
        book.enter(&id("a"), Timestamp(5));
        assert_eq!(book.take(Timestamp(5), 0, 9), [id("a")]);
        book.woken(&id("a"), true, 0);
        book.plan(&id("a"), Timestamp(90));
        book.postpone(&id("a"), 20 * RECHECK_MS, 0);
        assert_eq!(book.take(Timestamp(5), 19 * RECHECK_MS, 9), []);
        assert_eq!(book.take(Timestamp(90), 19 * RECHECK_MS, 9), [id("a")]);
        book.postpone(&id("a"), 20 * RECHECK_MS, 19 * RECHECK_MS);
        assert_eq!(book.take(Timestamp(90), 20 * RECHECK_MS, 9), [id("a")]);
    }

    #[test]
    fn backward_step_wakes_only_entities_due_within_its_size() {
        let mut book = WakeupQueue::default();
        book.enter(&id("a"), Timestamp(110_000));
        book.enter(&id("b"), Timestamp(110_001));
        book.clock_went_back(ClockStep { from: Timestamp(100_000), to: Timestamp(90_000) }, 7);
        assert_eq!(book.take(Timestamp(90_000), 7, 9), [id("a")]);
        assert_eq!(book.take(Timestamp(110_000), 8, 9), [id("a")], "it keeps its due time");
    }

    /// A clock that jumped back must not leave a reminder unchecked for hours.
    #[test]
    fn wall_clock_is_polled_regularly() {
        let mut book = WakeupQueue::default();
        book.enter(&id("a"), Timestamp(3_600_000));
        assert_eq!(book.wait(Timestamp(0), 0, Duration::ZERO), Some(CLOCK_POLL_INTERVAL));
    }
}
