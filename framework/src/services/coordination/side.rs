//! A session's conservative view of its leases. Pure; the caller supplies the time.
//!
//! A session counts a lease from when it *sent* the acknowledged renewal, and for 10% less than the
//! owner grants. It therefore considers the lease expired before the owner revokes anything. A
//! lease considered expired stays lost, whatever is acknowledged later: the owner may have changed
//! in the meantime, and the new owner cannot know what the old one granted to other sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duractor_journal::EntityId;
use tokio::{sync::Notify, time::Instant};

use super::lease::Wait;

/// The maximum number of tickets of one session for one name.
const MAX_TICKETS: usize = 10_000;
/// The maximum number of tickets of one session in one shard. No single name can reach it.
const MAX_SHARD_TICKETS: usize = 2 * MAX_TICKETS;
/// The minimum number of ended tickets that a session reports with an early renewal. Until then,
/// the owner keeps what it knows about them, such as the outcomes of barriers.
const MIN_REPORTED: usize = 64;

/// The number of renewals per lease duration.
const RENEWALS_PER_LEASE: u32 = 3;
/// The safety margin: the session trusts a lease for its duration minus the duration divided by
/// this.
const SAFETY_MARGIN_DIVISOR: u32 = 10;

/// A session's lease and tickets in one shard.
#[derive(Default)]
pub(crate) struct SessionLease {
    ttl: Duration,
    era: u32,
    /// The instant until which the lease is certainly valid.
    until: Option<Instant>,
    /// When the last acknowledged renewal was sent.
    renewed: Option<Instant>,
    /// When the owner reported that it has no lease. A renewal sent at or after this instant is
    /// required.
    forced: Option<Instant>,
    tickets: BTreeMap<u64, TicketState>,
    /// The number of tickets for each entity.
    counts: BTreeMap<EntityId, usize>,
    /// The number of tickets that have ended since the last renewal was sent.
    unreported: usize,
    /// The number of tickets being released.
    pub(crate) returning: usize,
    /// Wakes the renewal task before its next renewal is due. `None` if the task is not running.
    pub(crate) renewal_task: Option<Arc<Notify>>,
    /// Whether the owner rejected the last renewal because of its session limit.
    pub(crate) rejected: bool,
}

/// A ticket that is waiting or holding.
struct TicketState {
    entity: EntityId,
    /// When the wait began, by the wall clock. `None` once the ticket holds.
    since_ms: Option<u64>,
}

/// The contents of a renewal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RenewalContents {
    pub(crate) era: u32,
    /// Whether this era has no lease yet.
    pub(crate) begins: bool,
    pub(crate) wanted: BTreeSet<u64>,
}

impl SessionLease {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl, ..Self::default() }
    }

    /// Expires the lease if its time has passed, and returns whether this call expired it.
    pub(crate) fn check_expiry(&mut self, now: Instant) -> bool {
        let over = self.until.is_some_and(|until| until <= now);
        if over {
            self.lose();
        }
        over
    }

    /// Ends the lease and drops all of its tickets.
    fn lose(&mut self) {
        self.era += 1;
        self.until = None;
        self.renewed = None;
        self.tickets.clear();
        self.counts.clear();
    }

    /// Records that the owner reported this era's lease as expired. Returns whether it was the
    /// current era.
    pub(crate) fn over(&mut self, era: u32) -> bool {
        let over = era == self.era;
        if over {
            self.lose();
        }
        over
    }

    pub(crate) fn era(&self) -> u32 {
        self.era
    }

    /// Records the acknowledgement of a renewal of this era that was sent at `sent`.
    pub(crate) fn renewed(&mut self, now: Instant, era: u32, sent: Instant) {
        self.check_expiry(now);
        let until = sent + (self.ttl - self.ttl / SAFETY_MARGIN_DIVISOR);
        if era == self.era && until > now {
            self.until = self.until.max(Some(until));
            self.renewed = self.renewed.max(Some(sent));
        }
    }

    /// Returns whether a renewal sent at or after `since` has been acknowledged.
    pub(crate) fn is_renewed(&self, since: Instant) -> bool {
        self.renewed.is_some_and(|sent| sent >= since)
    }

    /// Forces an immediate renewal because the owner has no lease for this session.
    pub(crate) fn force(&mut self, now: Instant) {
        self.forced = Some(now);
    }

    /// Returns whether to renew early. A renewal lists all tickets, so at least as many must have
    /// ended.
    fn has_much_to_report(&self) -> bool {
        self.unreported >= self.tickets.len().max(MIN_REPORTED)
    }

    /// Returns when the next renewal is due.
    pub(crate) fn next_renewal(&self, now: Instant) -> Instant {
        match self.renewed {
            _ if self.has_much_to_report() => now,
            Some(sent) if self.forced.is_none_or(|forced| forced <= sent) => {
                sent + self.ttl / RENEWALS_PER_LEASE
            }
            _ => now,
        }
    }

    /// Returns the instant until which this era's lease is certainly valid.
    pub(crate) fn until(&mut self, now: Instant, era: u32) -> Option<Instant> {
        self.check_expiry(now);
        self.until.filter(|_| era == self.era)
    }

    /// Registers a ticket and returns its era, or the limit that has been reached.
    pub(crate) fn want(
        &mut self,
        number: u64,
        entity: &EntityId,
        since_ms: u64,
    ) -> Result<u32, usize> {
        if self.counts.get(entity).is_some_and(|count| *count >= MAX_TICKETS) {
            return Err(MAX_TICKETS);
        }
        if self.tickets.len() >= MAX_SHARD_TICKETS {
            return Err(MAX_SHARD_TICKETS);
        }
        *self.counts.entry(entity.clone()).or_default() += 1;
        let wanted = TicketState { entity: entity.clone(), since_ms: Some(since_ms) };
        self.tickets.insert(number, wanted);
        Ok(self.era)
    }

    /// Marks a waiting ticket as holding. Returns false if its era has ended.
    pub(crate) fn mark_held(&mut self, now: Instant, era: u32, number: u64) -> bool {
        self.check_expiry(now);
        match self.tickets.get_mut(&number) {
            Some(wanted) if era == self.era && self.until.is_some() => {
                wanted.since_ms = None;
                true
            }
            _ => false,
        }
    }

    /// Returns whether a ticket is waiting or holding.
    pub(crate) fn wants(&mut self, now: Instant, era: u32, number: u64) -> bool {
        self.check_expiry(now);
        era == self.era && self.tickets.contains_key(&number)
    }

    pub(crate) fn give_up(&mut self, number: u64) {
        let Some(TicketState { entity, .. }) = self.tickets.remove(&number) else { return };
        if let Some(count @ 2..) = self.counts.remove(&entity) {
            self.counts.insert(entity, count - 1);
        }
        self.unreported += 1;
        if self.has_much_to_report() {
            self.wake();
        }
    }

    /// Wakes the renewal task.
    pub(crate) fn wake(&self) {
        if let Some(task) = &self.renewal_task {
            task.notify_one();
        }
    }

    /// Wakes the renewal task if the lease is unused, so that the task stops.
    pub(crate) fn wake_if_idle(&self) {
        if self.is_idle() {
            self.wake();
        }
    }

    /// Returns whether no tickets are registered or being released.
    pub(crate) fn is_idle(&self) -> bool {
        self.tickets.is_empty() && self.returning == 0
    }

    pub(crate) fn due(&mut self, now: Instant) -> RenewalContents {
        self.check_expiry(now);
        self.unreported = 0;
        let wanted = self.tickets.keys().copied().collect();
        RenewalContents { era: self.era, begins: self.until.is_none(), wanted }
    }

    /// Returns the waits of all waiting tickets.
    pub(crate) fn waits(&self) -> impl Iterator<Item = Wait> {
        self.tickets.iter().filter_map(|(number, wanted)| {
            let since_ms = wanted.since_ms?;
            Some(Wait { entity: wanted.entity.clone(), ticket: *number, since_ms })
        })
    }

    /// Returns whether the owner needs to be notified when the session ends.
    pub(crate) fn is_used(&mut self, now: Instant) -> bool {
        self.check_expiry(now);
        self.until.is_some() || !self.is_idle()
    }

    /// Ends the session in this shard, and returns the entities whose permits it held.
    pub(crate) fn end(&mut self) -> BTreeSet<EntityId> {
        let held = self.tickets.values().filter(|wanted| wanted.since_ms.is_none());
        let held = held.map(|wanted| wanted.entity.clone()).collect();
        self.lose();
        held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(start: Instant, secs: u64) -> Instant {
        start + Duration::from_secs(secs)
    }

    fn side(start: Instant) -> SessionLease {
        let mut side = SessionLease::new(TTL);
        let entity = EntityId::new("duractor.lock", "a").unwrap();
        assert_eq!(side.want(1, &entity, 0), Ok(0));
        side.renewed(at(start, 2), 0, start);
        assert!(side.mark_held(at(start, 2), 0, 1));
        side
    }

    #[test]
    fn lease_counts_from_renewal_send_time() {
        let start = Instant::now();
        let mut side = side(start);
        assert!(side.wants(at(start, 8), 0, 1) && !side.wants(at(start, 8), 0, 2));
        assert_eq!(side.until(at(start, 8), 0), Some(at(start, 9)));
        side.renewed(at(start, 8), 0, at(start, 5));
        assert_eq!(side.until(at(start, 8), 0), Some(at(start, 14)));
        // An acknowledgement that arrives out of order does not shorten the lease.
        side.renewed(at(start, 8), 0, at(start, 4));
        assert_eq!(side.until(at(start, 13), 0), Some(at(start, 14)));
        assert_eq!(side.until(at(start, 14), 0), None);
    }

    /// A lost lease stays lost, because a late acknowledgement can come from a new owner that is
    /// unaware that the old owner granted the lock to another session.
    #[test]
    fn late_acknowledgement_does_not_revive_lease() {
        let start = Instant::now();
        let mut side = side(start);
        side.renewed(at(start, 9), 0, at(start, 8));
        assert_eq!(side.until(at(start, 9), 0), None);
        assert_eq!(side.era(), 1);
        assert!(!side.mark_held(at(start, 9), 0, 1));
        assert!(side.due(at(start, 9)).wanted.is_empty());
        assert!(!side.wants(at(start, 9), 0, 1), "the lost ticket blocks no other session");
        side.renewed(at(start, 10), 1, at(start, 9));
        assert_eq!(side.until(at(start, 10), 0), None);
        assert_eq!(side.until(at(start, 10), 1), Some(at(start, 18)));
    }

    #[test]
    fn tickets_are_bounded() {
        let mut side = SessionLease::new(TTL);
        let entity = EntityId::new("duractor.lock", "a").unwrap();
        for number in 0..MAX_TICKETS as u64 {
            assert!(side.want(number, &entity, 0).is_ok());
        }
        assert_eq!(side.want(u64::MAX, &entity, 0), Err(MAX_TICKETS));
        side.give_up(0);
        assert!(side.want(u64::MAX, &entity, 0).is_ok());
    }
}
