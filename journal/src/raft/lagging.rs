//! A leader's tracking of lagging members: the log retained for them, their checkpoint progress,
//! and whether their disks have lost writes.
//!
//! Entries are released so that their segments can be sealed. A member that still needs released
//! entries must get a checkpoint of the whole shard, and may be just as far behind by the time that
//! arrives. The leader therefore retains entries for every live member until too many segments are
//! waiting to be sealed. This applies to the current leader only; its successor may already have
//! released more.
//!
//! If a member lacks an entry that it has acknowledged, its disk was restored to an earlier state
//! or lost synced data. The member is caught up from its current position. However, committed
//! entries were temporarily on fewer disks than a quorum, and this may recur, so the operator must
//! be notified.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::transport::Member;

/// No entries are retained for a member that has been silent for this long. The timeout is longer
/// than the transfer of a checkpoint chunk, and shorter than the wait of a maintenance request.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of the members that this leader replicates to.
///
/// Callers may hold the lock of Raft's metrics, and their callbacks may take it. No callback may
/// therefore run under this type's lock.
#[derive(Default)]
pub(crate) struct LaggingFollowers(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each member, the last entry that it has, or will have after its current checkpoint, and
    /// when that was reported.
    matched: BTreeMap<u64, (u64, Instant)>,
    /// Entries up to this index are no longer sent to any member.
    released: u64,
    /// Bytes sent so far to each member that is receiving a checkpoint.
    copied: BTreeMap<Member, u64>,
    /// For each member, the latest term in which it acknowledged entries, and the last of those
    /// entries.
    acknowledged: BTreeMap<Member, (u64, u64)>,
    /// Members that have lost entries that they had acknowledged.
    forgetful: BTreeSet<Member>,
}

impl LaggingFollowers {
    /// Records that a member has the log up to `last`. Returns `false` if it is too far behind to
    /// be sent the next entries.
    pub(crate) fn matched(&self, member: u64, last: u64) -> bool {
        let mut state = self.0.lock();
        state.matched.insert(member, (last, Instant::now()));
        last >= state.released
    }

    /// Records that another `bytes` bytes of a checkpoint were sent to a member.
    pub(crate) fn sent(&self, member: Member, bytes: usize) {
        *self.0.lock().copied.entry(member).or_default() += bytes as u64;
    }

    /// Records that a member's checkpoint transfer has ended.
    pub(crate) fn checkpoint_finished(&self, member: Member) {
        self.0.lock().copied.remove(&member);
    }

    /// Returns the members that are receiving a checkpoint, with the bytes sent to each.
    pub(crate) fn copied(&self) -> BTreeMap<Member, u64> {
        self.0.lock().copied.clone()
    }

    /// Records that a member has acknowledged the log of the leader of `term` up to `last`.
    pub(crate) fn record_ack(&self, member: Member, term: u64, last: u64) {
        let mut state = self.0.lock();
        let known = state.acknowledged.entry(member).or_default();
        *known = (*known).max((term, last));
    }

    /// Records that a member lacks an entry from the leader of `term`. Returns `true` if it had
    /// acknowledged that entry.
    pub(crate) fn record_missing(&self, member: Member, term: u64, at: u64) -> bool {
        let mut state = self.0.lock();
        let known = state.acknowledged.get(&member);
        let lost_writes = known.is_some_and(|(of, last)| *of == term && at <= *last);
        if lost_writes {
            // Track its acknowledgements from scratch.
            state.acknowledged.remove(&member);
            state.forgetful.insert(member);
        }
        lost_writes
    }

    /// Forgets the acknowledgements of all other members.
    pub(crate) fn retain(&self, is_member: impl Fn(&Member) -> bool) {
        let mut others: Vec<_> = self.0.lock().acknowledged.keys().copied().collect();
        others.retain(|member| !is_member(member));
        self.0.lock().acknowledged.retain(|member, _| !others.contains(member));
    }

    /// Returns the members that have lost acknowledged entries since this replica started.
    pub(crate) fn forgetful(&self) -> BTreeSet<Member> {
        self.0.lock().forgetful.clone()
    }

    /// Returns the highest index that all live members selected by `is_member` have reached, or
    /// `None` if there are no such members.
    pub(crate) fn reached(&self, is_member: impl Fn(u64) -> bool) -> Option<u64> {
        let matched = {
            let mut state = self.0.lock();
            state.matched.retain(|_, (_, at)| at.elapsed() < SILENCE_TIMEOUT);
            state.matched.clone()
        };
        let members = matched.iter().filter(|(member, _)| is_member(**member));
        members.map(|(_, (last, _))| *last).min()
    }

    /// Stops retaining entries up to `upto` for lagging members, because the log needs the space.
    pub(crate) fn release(&self, upto: u64) {
        let mut state = self.0.lock();
        state.released = upto.max(state.released);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn log_is_retained_for_slowest_live_member() {
        let lagging = LaggingFollowers::default();
        let all = |_| true;
        assert_eq!(lagging.reached(all), None);
        assert!(lagging.matched(2, 70) && lagging.matched(3, 20));
        assert_eq!(lagging.reached(all), Some(20));
        assert_eq!(lagging.reached(|member| member == 2), Some(70));
        tokio::time::advance(SILENCE_TIMEOUT / 2).await;
        assert!(lagging.matched(2, 80));
        tokio::time::advance(SILENCE_TIMEOUT / 2).await;
        assert_eq!(lagging.reached(all), Some(80), "the other member has timed out");
        lagging.release(50);
        lagging.release(40);
        assert!(!lagging.matched(3, 49) && lagging.matched(3, 50));
    }

    #[tokio::test(start_paused = true)]
    async fn callbacks_run_without_the_lock() {
        let lagging = LaggingFollowers::default();
        lagging.matched(2, 70);
        lagging.record_ack(Member::new(2, 1), 3, 70);
        let is_unlocked = || lagging.0.try_lock().is_some();
        assert_eq!(lagging.reached(|_| is_unlocked()), Some(70));
        lagging.retain(|_| is_unlocked());
        assert_eq!(lagging.0.lock().acknowledged.len(), 1);
    }

    #[test]
    fn missing_acknowledged_entry_is_detected() {
        let (lagging, member) = (LaggingFollowers::default(), Member::new(2, 1));
        lagging.record_ack(member, 3, 70);
        lagging.record_ack(member, 3, 60);
        assert!(!lagging.record_missing(member, 3, 71), "the entry was never acknowledged");
        assert!(
            !lagging.record_missing(member, 4, 5),
            "nothing was acknowledged to the next leader"
        );
        assert!(lagging.forgetful().is_empty());
        assert!(lagging.record_missing(member, 3, 70));
        assert!(!lagging.record_missing(member, 3, 50), "the loss was already reported");
        assert_eq!(lagging.forgetful(), [member].into());
    }
}
