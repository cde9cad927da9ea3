//! A leader's record of when its log grew, which turns a replica's lag in entries into a time.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::status::{GroupStatus, Role};
use crate::id::Term;

/// The maximum number of marks. Ages stay accurate to about a tenth, however long a replica lags.
const MAX_MARKS: usize = 256;

/// The times at which the entries that some replica lacks were first seen.
#[derive(Default)]
pub(super) struct Timeline {
    term: Term,
    /// For each run of entries, its last index and the time of its first entry. Oldest first.
    marks: VecDeque<(u64, Instant)>,
}

impl Timeline {
    /// Updates the timeline from the replica's status, which arrives about once per heartbeat.
    pub(super) fn observe(&mut self, status: &GroupStatus, now: Instant) {
        let slowest = status.replicated.values().min().filter(|_| status.role == Role::Leader);
        if std::mem::replace(&mut self.term, status.term) != status.term || slowest.is_none() {
            self.marks.clear();
        }
        let (Some(slowest), Some(last)) = (slowest, status.last_index) else { return };
        if self.marks.back().is_none_or(|(index, _)| *index < last) {
            self.marks.push_back((last, now));
        }
        while self.marks.pop_front_if(|(index, _)| Some(*index) <= *slowest).is_some() {}
        if self.marks.len() > MAX_MARKS {
            self.merge_two(now);
        }
    }

    /// Returns the age of the first entry after `matched`, or zero if none has been seen.
    pub(super) fn age_after(&self, matched: Option<u64>, now: Instant) -> Duration {
        let first = self.marks.partition_point(|(index, _)| Some(*index) <= matched);
        self.marks.get(first).map_or(Duration::ZERO, |(_, at)| now.saturating_duration_since(*at))
    }

    /// Merges the two runs for which that causes the smallest error relative to their age.
    fn merge_two(&mut self, now: Instant) {
        let age = |run: usize| now.saturating_duration_since(self.marks[run].1).as_secs_f64();
        // The last entry of the second run is at least as old as the start of the third.
        let error = |first: &usize| age(*first) / age(first + 2).max(f64::EPSILON);
        let best = (0..self.marks.len() - 2).min_by(|a, b| error(a).total_cmp(&error(b)));
        if let Some(first) = best
            && let Some((index, _)) = self.marks.remove(first + 1)
        {
            self.marks[first].0 = index;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::ShardId, transport::Member};

    const TICK: Duration = Duration::from_millis(50);

    fn leader(term: u64, last: u64, matched: [Option<u64>; 2]) -> GroupStatus {
        GroupStatus {
            role: Role::Leader,
            term: Term(term),
            last_index: Some(last),
            replicated: [2, 3].map(|node| Member::new(node, 1)).into_iter().zip(matched).collect(),
            ..GroupStatus::outside(ShardId(0))
        }
    }

    #[tokio::test]
    async fn lag_counts_from_the_first_missing_entry_and_not_from_the_last_write() {
        let (mut timeline, start) = (Timeline::default(), Instant::now());
        let at = |ticks: u32| start + TICK * ticks;
        timeline.observe(&leader(1, 5, [Some(5), Some(5)]), at(0));
        assert_eq!(timeline.age_after(Some(5), at(900)), Duration::ZERO, "idle and caught up");
        timeline.observe(&leader(1, 7, [Some(7), Some(5)]), at(1_000));
        timeline.observe(&leader(1, 9, [Some(7), Some(5)]), at(1_010));
        let ages = [5, 7, 9].map(|matched| timeline.age_after(Some(matched), at(1_012)));
        assert_eq!(ages, [TICK * 12, TICK * 2, Duration::ZERO]);
        timeline.observe(&leader(2, 10, [Some(10), None]), at(2_000));
        assert_eq!(timeline.age_after(None, at(2_003)), TICK * 3, "the age of the new term");
    }

    #[tokio::test]
    async fn long_outage_keeps_the_timeline_small_and_accurate() {
        let (mut timeline, start, ticks) = (Timeline::default(), Instant::now(), 3_000);
        for tick in 1..=ticks {
            let last = u64::from(tick);
            timeline.observe(&leader(1, last, [Some(last), Some(0)]), start + TICK * tick);
        }
        assert_eq!(timeline.marks.len(), MAX_MARKS);
        for matched in 0..ticks {
            let age = timeline.age_after(Some(matched.into()), start + TICK * ticks);
            let exact = TICK * (ticks - matched - 1);
            assert!(exact <= age && age <= exact + exact / 10, "{age:?} for {exact:?}");
        }
    }
}
