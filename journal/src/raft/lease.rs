//! The leader lease: how long a leader can be sure that no other has been elected.
//!
//! A replica that acknowledges a leader's request promises not to vote for another node for one
//! lease period after receiving it. Acknowledgements from a quorum therefore guarantee sole
//! leadership until one lease period after those requests were *sent*.
//!
//! Like the [promise](super::promise), the lease has two lengths. The leader owns the shard for the
//! full one, but serves reads without asking a quorum only for the short one.
//!
//! The engine has a similar clock, but it also counts the link's synthetic responses. A read could
//! then rely on a promise that was never made. This lease counts only real responses.
//!
//! The monotonic clock stops while the machine is suspended, but the other replicas' promises run
//! out. Acknowledgements of requests that were sent before a suspend therefore grant no lease.
//!
//! # Cached reads
//!
//! A read that has validated the lease caches the time of the quorum's acknowledgement. Later reads
//! rely on that until the lease expires, without asking the engine. Before expiry, another leader
//! can emerge in only three ways, all of which start on this replica:
//!
//! - It transfers leadership, which releases the others from their promise.
//! - It grants a vote itself, although it counts as part of the quorum.
//! - The membership changes, so a different quorum decides.
//!
//! [`Lease::invalidate`] is therefore called before any of these is visible to other replicas. It
//! also prevents a read in progress from caching what it saw earlier.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, futures::Notified},
    time::Instant,
};

use super::{promise::Length, status::Timing, types::RaftMembership};
use crate::env::Clock;

/// The acknowledgements that a replica has received as leader, and the lease derived from them.
pub(crate) struct Lease {
    me: u64,
    election_max_ms: u64,
    acks: Mutex<Acks>,
    acked: Notify,
    cached: Mutex<CachedLease>,
    suspends: Option<Mutex<Suspends>>,
}

/// A detector of the machine's suspends.
struct Suspends {
    clock: Arc<dyn Clock>,
    /// The last value of [`Clock::suspended`].
    total: Duration,
    /// When the last suspend was noticed.
    noticed: Option<Instant>,
}

impl Suspends {
    /// Returns whether the machine may have been suspended at or after `at`.
    fn any_since(&mut self, at: Instant) -> bool {
        let total = self.clock.suspended();
        if total != self.total {
            (self.total, self.noticed) = (total, Some(Instant::now()));
        }
        self.noticed >= Some(at)
    }
}

/// The lease state cached by reads.
#[derive(Default)]
struct CachedLease {
    /// Number of times the cache has been invalidated.
    generation: u64,
    /// The time up to which a quorum had seen no other leader.
    seen: Option<Instant>,
}

#[derive(Default)]
struct Acks {
    /// The leader term to which the acknowledgements belong.
    term: u64,
    /// For each member, the send time of the latest request that it acknowledged.
    sent: BTreeMap<u64, Instant>,
}

impl Lease {
    pub(crate) fn new(me: u64, timing: Timing) -> Self {
        let election_max_ms = timing.election_max_ms;
        let (acks, cached) = (Mutex::default(), Mutex::default());
        Self { me, election_max_ms, acks, acked: Notify::new(), cached, suspends: None }
    }

    /// Makes the lease end whenever `clock` reports a suspend.
    pub(crate) fn ending_on_suspend(self, clock: Arc<dyn Clock>) -> Self {
        let suspends = Suspends { total: clock.suspended(), clock, noticed: None };
        Self { suspends: Some(Mutex::new(suspends)), ..self }
    }

    fn was_suspended_since(&self, at: Instant) -> bool {
        self.suspends.as_ref().is_some_and(|suspends| suspends.lock().any_since(at))
    }

    /// Records that a member acknowledged a request that this replica sent at `sent` as the leader
    /// of `term`.
    pub(crate) fn acked(&self, term: u64, by: u64, sent: Instant) {
        let mut acks = self.acks.lock();
        if term > acks.term {
            *acks = Acks { term, sent: BTreeMap::new() };
        }
        if term == acks.term {
            let newest = acks.sent.entry(by).or_insert(sent);
            *newest = sent.max(*newest);
        }
        drop(acks);
        self.acked.notify_waiters();
    }

    /// Returns a future that resolves on the next acknowledgement.
    pub(crate) fn next_ack(&self) -> Notified<'_> {
        self.acked.notified()
    }

    /// Returns the time up to which a quorum of `members` had seen no leader other than this
    /// replica in `term`. Returns `None` if this replica is not a voter, because the voters then do
    /// not wait for it.
    pub(crate) fn seen_by_quorum(&self, term: u64, members: &RaftMembership) -> Option<Instant> {
        let acks = self.acks.lock();
        let nothing = BTreeMap::new();
        let sent = if acks.term == term { &acks.sent } else { &nothing };
        let now = Instant::now();
        if !members.voter_ids().any(|voter| voter == self.me) {
            return None;
        }
        let configs = members.get_joint_config().iter();
        configs.map(|voters| quorum(self.me, voters, sent, now)).min().flatten()
    }

    /// Returns how much longer the lease lasts, given that every other member has an election
    /// timeout of at least `others_ms`. It is 10% shorter than their promise, to allow for clock
    /// drift.
    pub(crate) fn remaining(
        &self,
        length: Length,
        seen_by_quorum: Option<Instant>,
        others_ms: u64,
    ) -> Duration {
        let seen = seen_by_quorum.filter(|at| !self.was_suspended_since(*at));
        let end = seen.map(|at| at + length.of(self.election_max_ms.min(others_ms)) * 9 / 10);
        end.map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }

    /// Returns whether the lease still permits reads.
    pub(crate) fn holds(&self, seen_by_quorum: Option<Instant>, others_ms: u64) -> bool {
        self.remaining(Length::Short, seen_by_quorum, others_ms) > Duration::ZERO
    }
}

/// Cached reads; see the module documentation.
impl Lease {
    /// Returns the cache generation to pass to [`cache`](Self::cache). Call this before validating
    /// the lease.
    pub(crate) fn generation(&self) -> u64 {
        self.cached.lock().generation
    }

    /// Caches a validated lease, unless it was invalidated in the meantime. Everything committed
    /// before the read must have been applied locally.
    pub(crate) fn cache(&self, seen_by_quorum: Option<Instant>, generation: u64) {
        let mut cached = self.cached.lock();
        if cached.generation == generation {
            cached.seen = cached.seen.max(seen_by_quorum);
        }
    }

    /// Invalidates the cached lease, because another leader may be elected from now on.
    pub(crate) fn invalidate(&self) {
        let mut cached = self.cached.lock();
        cached.generation += 1;
        cached.seen = None;
    }

    /// Returns whether the lease cached by earlier reads is still valid.
    pub(crate) fn is_cached_lease_valid(&self, others_ms: u64) -> bool {
        let seen = self.cached.lock().seen;
        self.holds(seen, others_ms)
    }
}

/// Returns the latest send time that a majority of the voters has acknowledged.
fn quorum(
    me: u64,
    voters: &BTreeSet<u64>,
    sent: &BTreeMap<u64, Instant>,
    now: Instant,
) -> Option<Instant> {
    let others = voters.iter().filter(|voter| **voter != me);
    let mut seen: Vec<Instant> = others.filter_map(|voter| sent.get(voter).copied()).collect();
    if voters.contains(&me) {
        seen.push(now);
    }
    seen.sort_unstable();
    seen.into_iter().nth_back(voters.len() / 2)
}

/// An upper bound for the leases of all replicas on a node: the election timeout of the other
/// nodes, in milliseconds. See [`LogJournal::limit_lease`](super::LogJournal::limit_lease).
pub(crate) struct LeaseLimit(AtomicU64);

impl LeaseLimit {
    pub(crate) fn unlimited() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }

    pub(crate) fn set(&self, election_max_ms: u64) {
        self.0.store(election_max_ms, Ordering::Release);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 };

    fn members(configs: &[&[u64]]) -> RaftMembership {
        let configs = configs.iter().map(|voters| voters.iter().copied().collect()).collect();
        RaftMembership::new_with_defaults(configs, [])
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[tokio::test(start_paused = true)]
    async fn lease_starts_when_acknowledged_requests_were_sent() {
        let (lease, five) = (Lease::new(1, TIMING), members(&[&[1, 2, 3, 4, 5]]));
        let seen = || lease.seen_by_quorum(7, &five);
        let start = Instant::now();
        tokio::time::advance(ms(100)).await;
        lease.acked(7, 2, start);
        assert_eq!(seen(), None, "two of five");
        lease.acked(7, 3, start + ms(20));
        lease.acked(7, 9, start + ms(90));
        assert_eq!(seen(), Some(start), "a non-voter does not count");
        lease.acked(7, 2, start + ms(50));
        lease.acked(7, 2, start + ms(10));
        assert_eq!(seen(), Some(start + ms(20)));
        tokio::time::advance(ms(9)).await;
        assert!(lease.holds(seen(), u64::MAX));
        assert!(!lease.holds(seen(), 290), "another member has a shorter election timeout");
        tokio::time::advance(ms(1)).await;
        assert!(!lease.holds(seen(), u64::MAX), "90 ms after it was sent");
        let owns_for = lease.remaining(Length::Full, seen(), u64::MAX);
        assert_eq!(owns_for, ms(180));
    }

    #[tokio::test(start_paused = true)]
    async fn lease_needs_majority_of_every_config_and_voting_leader() {
        let lease = Lease::new(1, TIMING);
        let start = Instant::now();
        tokio::time::advance(ms(10)).await;
        let now = Instant::now();
        let seen = |configs: &[&[u64]]| lease.seen_by_quorum(7, &members(configs));
        assert_eq!(seen(&[&[1]]), Some(now), "alone");
        lease.acked(7, 2, start + ms(5));
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
        assert_eq!(seen(joint), None);
        lease.acked(7, 4, start);
        assert_eq!(seen(joint), Some(start));
        assert_eq!(seen(&[&[2, 4]]), None, "the leader is not a voter");
        assert_eq!(seen(&[&[1, 2], &[2]]), Some(start + ms(5)), "the leader is still a voter");
        assert_eq!(seen(&[&[1, 2], &[3]]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn acks_from_other_terms_are_ignored() {
        let (lease, three) = (Lease::new(1, TIMING), members(&[&[1, 2, 3]]));
        let now = Instant::now();
        lease.acked(7, 2, now);
        assert_eq!(lease.seen_by_quorum(8, &three), None);
        lease.acked(8, 3, now);
        lease.acked(7, 2, now);
        assert_eq!(lease.seen_by_quorum(7, &three), None);
        assert_eq!(lease.seen_by_quorum(8, &three), Some(now));
    }

    #[tokio::test(start_paused = true)]
    async fn read_does_not_cache_invalidated_lease() {
        let lease = Lease::new(1, TIMING);
        let (now, generation) = (Some(Instant::now()), lease.generation());
        lease.cache(now, generation);
        assert!(lease.is_cached_lease_valid(u64::MAX));
        lease.invalidate();
        assert!(!lease.is_cached_lease_valid(u64::MAX));
        lease.cache(now, generation);
        assert!(!lease.is_cached_lease_valid(u64::MAX), "the read began before the invalidation");
        lease.cache(now, lease.generation());
        assert!(lease.is_cached_lease_valid(u64::MAX));
        tokio::time::advance(ms(70)).await;
        assert!(lease.is_cached_lease_valid(u64::MAX));
        assert!(!lease.is_cached_lease_valid(200), "another member has a shorter election timeout");
        tokio::time::advance(ms(100)).await;
        assert!(!lease.is_cached_lease_valid(u64::MAX));
    }
}
