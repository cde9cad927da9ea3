//! What a leader's log keeps for members that are behind, how much of a checkpoint they got, and whose disks
//! forget.
//!
//! Entries are released so that their segments can be sealed. A member that still needs them gets a
//! checkpoint of the whole shard then, and may be as far behind when that is there. So they stay for whoever
//! is up, until too many segments wait. That holds for a leader: who takes over from it may have released more.
//!
//! A member that lacks an entry which it had acknowledged has a disk that was put back to an earlier state,
//! or that did not keep what it was to sync. It is caught up from where it is. But meanwhile, what a quorum
//! had agreed to was on fewer disks than that, and it may be so again: somebody must be told.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::transport::Member;

/// Nothing is kept for a member that has been silent for so long: longer than a piece of a checkpoint takes, and
/// shorter than a request for maintenance waits.
const SILENCE: Duration = Duration::from_secs(5);

/// Where the members are that this leader sends to.
#[derive(Default)]
pub(crate) struct Behind(Mutex<State>);

#[derive(Default)]
struct State {
    /// By member, the last entry that it has, or will have with the checkpoint that it gets; and when that was said.
    has: BTreeMap<u64, (u64, Instant)>,
    /// Entries up to this one are sent to nobody any more.
    released: u64,
    /// By member that gets a checkpoint, how many bytes of it were sent.
    copied: BTreeMap<Member, u64>,
    /// By member, the newest term in which it has acknowledged entries, and the last one of them.
    acknowledged: BTreeMap<Member, (u64, u64)>,
    /// Those that lacked some of that.
    forgetful: BTreeSet<Member>,
}

impl Behind {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A member has the log up to an entry. False where it is too far behind to be sent the next ones.
    pub(crate) fn has(&self, member: u64, last: u64) -> bool {
        let mut state = self.lock();
        state.has.insert(member, (last, Instant::now()));
        last >= state.released
    }

    /// So many bytes more of a checkpoint were sent to a member.
    pub(crate) fn sent(&self, member: Member, bytes: usize) {
        *self.lock().copied.entry(member).or_default() += bytes as u64;
    }

    /// A member gets no checkpoint any more.
    pub(crate) fn sent_all(&self, member: Member) {
        self.lock().copied.remove(&member);
    }

    /// Who gets a checkpoint, and how many bytes of it were sent.
    pub(crate) fn copied(&self) -> BTreeMap<Member, u64> {
        self.lock().copied.clone()
    }

    /// A member has acknowledged the log of a term's leader up to an entry.
    pub(crate) fn acknowledges(&self, member: Member, term: u64, last: u64) {
        let mut state = self.lock();
        let known = state.acknowledged.entry(member).or_default();
        *known = (*known).max((term, last));
    }

    /// A member lacks an entry of a term's leader. True where it has forgotten it.
    pub(crate) fn lacks(&self, member: Member, term: u64, at: u64) -> bool {
        let mut state = self.lock();
        let known = state.acknowledged.get(&member);
        let forgot = known.is_some_and(|(of, last)| *of == term && at <= *last);
        if forgot {
            // What it acknowledges from here on counts anew.
            state.acknowledged.remove(&member);
            state.forgetful.insert(member);
        }
        forgot
    }

    /// Who has forgotten entries, since this replica was started.
    pub(crate) fn forgetful(&self) -> BTreeSet<Member> {
        self.lock().forgetful.clone()
    }

    /// Up to which entry all have the log that are up, of those that `counts` says are members. `None` where
    /// nobody is.
    pub(crate) fn reached(&self, counts: impl Fn(u64) -> bool) -> Option<u64> {
        let mut state = self.lock();
        state.has.retain(|_, (_, at)| at.elapsed() < SILENCE);
        let members = state.has.iter().filter(|(member, _)| counts(**member));
        members.map(|(_, (last, _))| *last).min()
    }

    /// The log has no room any more for members that lack entries up to this one.
    pub(crate) fn release(&self, upto: u64) {
        let mut state = self.lock();
        state.released = upto.max(state.released);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_log_stays_for_the_slowest_member_that_is_up() {
        let behind = Behind::default();
        let all = |_| true;
        assert_eq!(behind.reached(all), None);
        assert!(behind.has(2, 70) && behind.has(3, 20));
        assert_eq!(behind.reached(all), Some(20));
        assert_eq!(behind.reached(|member| member == 2), Some(70));
        tokio::time::advance(SILENCE / 2).await;
        assert!(behind.has(2, 80));
        tokio::time::advance(SILENCE / 2).await;
        assert_eq!(behind.reached(all), Some(80), "the other is silent");
        behind.release(50);
        behind.release(40);
        assert!(!behind.has(3, 49) && behind.has(3, 50));
    }

    #[test]
    fn who_lacks_what_it_acknowledged_has_forgotten_it() {
        let (behind, member) = (Behind::default(), Member::new(2, 1));
        behind.acknowledges(member, 3, 70);
        behind.acknowledges(member, 3, 60);
        assert!(!behind.lacks(member, 3, 71), "it never said that it has it");
        assert!(!behind.lacks(member, 4, 5), "nor did it say anything to the next leader");
        assert!(behind.forgetful().is_empty());
        assert!(behind.lacks(member, 3, 70));
        assert!(!behind.lacks(member, 3, 50), "that is known");
        assert_eq!(behind.forgetful(), [member].into());
    }
}
