//! The shard owner's lease table: live sessions, their valid tickets, and wait queues. Pure; the
//! caller supplies the time.
//!
//! The table lives in the owner's memory and starts empty in every ownership epoch. Only the
//! holders are durable, in the entities. A new owner therefore knows the holders but not their
//! leases, and grants each a full lease counted from the start of its epoch. An unknown session
//! that tries to continue a lease after that must have been paused, along with its clock.
//!
//! A session has one lease per shard, which covers everything that it holds there. Each renewal
//! lists the tickets that the session still wants, and anything held by an unlisted ticket is free.
//! An abandoned acquisition therefore cannot leak, whichever message was lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duractor_journal::{EntityId, Term};
use tokio::time::Instant;

use super::ids::{SessionId, Ticket};

/// The maximum lease duration.
pub(crate) const MAX_TTL: Duration = Duration::from_secs(3600);
/// The maximum number of sessions per shard. Further sessions are rejected.
pub(crate) const MAX_SESSIONS: usize = 65_536;
/// The maximum number of abandoned tickets remembered per session between renewals. Beyond this,
/// the oldest are forgotten, and are freed by the session's next renewal.
const MAX_ABANDONED: usize = 4096;
/// How long an expired lease is remembered if there is capacity, in multiples of its duration. This
/// lets a session with a slow clock learn that its lease has expired.
const RETENTION_FACTOR: u32 = 4;
/// The number of leases at which old ones are first pruned. Pruning repeats whenever the number
/// doubles.
const PRUNE_MIN: usize = 64;

/// A session's renewal request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Renewal {
    pub(crate) session: SessionId,
    pub(crate) era: u32,
    pub(crate) ttl: Duration,
    /// The session's next ticket number. The renewal says nothing about this or later tickets. 0 if
    /// the session is starting a lease and holds nothing yet.
    pub(crate) next: u64,
    /// The tickets below `next` that the session still wants.
    pub(crate) wanted: BTreeSet<u64>,
    pub(crate) waits: Vec<Wait>,
}

/// A session's wait for an entity in any shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) entity: EntityId,
    pub(crate) ticket: u64,
    /// When the wait began, in milliseconds by the wall clock of the session's node. Used only to
    /// order waiters.
    pub(crate) since_ms: u64,
}

/// The outcome of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewed {
    Yes,
    /// The lease had already expired, so other sessions may hold what it held.
    Over,
    /// The session limit has been reached.
    Full,
}

/// Whether a ticket is eligible to acquire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TicketStatus {
    Good,
    /// The session has no lease here. It must renew and retry.
    Unknown,
    /// The ticket's lease has expired.
    Over,
    /// The session has abandoned the ticket.
    GivenUp,
}

/// An entry in an entity's wait queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) ticket: Ticket,
    pub(crate) permits: u32,
    until: Instant,
}

struct Lease {
    era: u32,
    ttl: Duration,
    renewed: Instant,
    next: u64,
    wanted: BTreeSet<u64>,
    /// The tickets abandoned since the last renewal.
    abandoned: BTreeSet<u64>,
    waits: Vec<Wait>,
    /// Whether the lease was declared expired or its session has ended. This is permanent.
    over: bool,
}

impl Lease {
    /// Creates a tombstone for a session that ended before it renewed here. It is kept for as long
    /// as anything held at the start of the ownership epoch may still be valid.
    fn ended(since: Instant) -> Self {
        Self {
            era: u32::MAX,
            ttl: MAX_TTL,
            renewed: since,
            next: 0,
            wanted: BTreeSet::new(),
            abandoned: BTreeSet::new(),
            waits: Vec::new(),
            over: true,
        }
    }

    fn is_alive(&self, now: Instant) -> bool {
        !self.over && now < self.renewed + self.ttl
    }

    fn wants(&self, number: u64) -> bool {
        let wanted = number >= self.next || self.wanted.contains(&number);
        wanted && !self.abandoned.contains(&number)
    }
}

/// The leases of one shard during one ownership epoch.
pub(crate) struct LeaseTable {
    pub(crate) epoch: Term,
    /// An instant no earlier than the start of the ownership epoch.
    since: Instant,
    leases: BTreeMap<SessionId, Lease>,
    /// The number of leases at which old ones are next pruned.
    prune_at: usize,
    queues: BTreeMap<EntityId, Vec<Waiter>>,
    /// When each entity next sweeps for dead sessions.
    sweeps: BTreeMap<EntityId, Instant>,
    /// The number of grants, which only a planted bug counts.
    pub(crate) given: u64,
    /// The number of calls to `holds`.
    #[cfg(test)]
    pub(crate) asked: std::cell::Cell<usize>,
}

impl LeaseTable {
    pub(crate) fn new(epoch: Term, since: Instant) -> Self {
        Self {
            epoch,
            since,
            leases: BTreeMap::new(),
            prune_at: PRUNE_MIN,
            queues: BTreeMap::new(),
            sweeps: BTreeMap::new(),
            given: 0,
            #[cfg(test)]
            asked: std::cell::Cell::default(),
        }
    }

    pub(crate) fn renew(&mut self, now: Instant, renewal: Renewal) -> Renewed {
        let Renewal { session, era, ttl, next, wanted, waits } = renewal;
        let over = if let Some(lease) = self.leases.get_mut(&session) {
            if lease.era == era && !lease.is_alive(now) {
                lease.over = true;
            }
            if lease.era > era || (lease.era == era && lease.over) {
                return Renewed::Over;
            }
            false
        } else if self.has_capacity(now) {
            // Anything held at the start of the epoch may belong to other sessions by now. The
            // previous release sends a nonzero `next` even for a new lease; it treats the rejection
            // as an expiry and starts another lease.
            next > 0 && now >= self.since + ttl
        } else {
            return Renewed::Full;
        };
        let abandoned = BTreeSet::new();
        let lease = Lease { era, ttl, renewed: now, next, wanted, abandoned, waits, over };
        let mut before = self.leases.insert(session, lease);
        // Keep the tickets that were abandoned while this renewal was in flight.
        if let (Some(before), Some(lease)) = (&mut before, self.leases.get_mut(&session)) {
            lease.abandoned = before.abandoned.split_off(&next);
        }
        if over { Renewed::Over } else { Renewed::Yes }
    }

    fn has_capacity(&mut self, now: Instant) -> bool {
        if self.leases.len() >= self.prune_at {
            let is_full = self.leases.len() >= MAX_SESSIONS;
            // An expired lease holds nothing, whether or not it is remembered. Forgetting an ended
            // session may make its holdings valid again for a while, which is less harmful than a
            // full shard.
            self.leases.retain(|_, lease| {
                lease.is_alive(now)
                    || (!is_full && now < lease.renewed + lease.ttl * RETENTION_FACTOR)
            });
            self.prune_at = (2 * self.leases.len()).clamp(PRUNE_MIN, MAX_SESSIONS);
        }
        self.leases.len() < MAX_SESSIONS
    }

    /// Ends a session, invalidating everything that it holds under any lease.
    pub(crate) fn end(&mut self, now: Instant, session: SessionId) {
        if let Some(lease) = self.leases.get_mut(&session) {
            (lease.era, lease.over) = (u32::MAX, true);
        } else if now < self.since + MAX_TTL && self.has_capacity(now) {
            self.leases.insert(session, Lease::ended(self.since));
        }
    }

    /// Records that a session has abandoned a ticket.
    pub(crate) fn give_up(&mut self, entity: &EntityId, ticket: Ticket) {
        self.unqueue(entity, ticket);
        if let Some(lease) = self.leases.get_mut(&ticket.session)
            && lease.era == ticket.era
        {
            lease.wanted.remove(&ticket.number);
            if ticket.number >= lease.next {
                lease.abandoned.insert(ticket.number);
            }
            if lease.abandoned.len() > MAX_ABANDONED {
                lease.abandoned.pop_first();
            }
        }
    }

    /// Returns whether a ticket that holds nothing is eligible to acquire.
    pub(crate) fn ticket_status(&self, now: Instant, ticket: Ticket) -> TicketStatus {
        let Some(lease) = self.leases.get(&ticket.session) else { return TicketStatus::Unknown };
        if lease.era < ticket.era {
            return TicketStatus::Unknown;
        }
        if lease.era > ticket.era || !lease.is_alive(now) {
            return TicketStatus::Over;
        }
        if lease.wants(ticket.number) { TicketStatus::Good } else { TicketStatus::GivenUp }
    }

    /// Returns whether a holding ticket is still valid. `ttl` is its lease duration. If the session
    /// has not renewed here, the ticket is valid for a full lease from the start of the ownership
    /// epoch.
    pub(crate) fn holds(&self, now: Instant, ticket: Ticket, ttl: Duration) -> bool {
        #[cfg(test)]
        self.asked.set(self.asked.get() + 1);
        match self.leases.get(&ticket.session) {
            Some(lease) if lease.era > ticket.era => false,
            Some(lease) if lease.era == ticket.era => {
                lease.is_alive(now) && lease.wants(ticket.number)
            }
            _ if planted!(LeaseNotGivenAnew) => false,
            _ => now < self.since + ttl,
        }
    }

    /// Records that a ticket's permits are being reassigned. If the cause is an expired lease, the
    /// expiry becomes permanent.
    pub(crate) fn evict(&mut self, now: Instant, ticket: Ticket) {
        if let Some(lease) = self.leases.get_mut(&ticket.session)
            && lease.era == ticket.era
            && !lease.is_alive(now)
        {
            lease.over = true;
        }
    }

    /// Returns what a session waits for, and the age of that report.
    pub(crate) fn waits(&self, now: Instant, session: SessionId) -> (Vec<Wait>, Duration) {
        match self.leases.get(&session) {
            Some(lease) if lease.is_alive(now) => {
                (lease.waits.clone(), now.saturating_duration_since(lease.renewed))
            }
            _ => (Vec::new(), Duration::MAX),
        }
    }
}

/// Scheduling of sweeps for dead sessions. Each entity has one sweep timer, and setting it replaces
/// the previous one.
impl LeaseTable {
    /// Schedules a sweep within `after`, and returns whether the entity must set its timer. Returns
    /// false if an earlier sweep is scheduled, so that a steady stream of requests cannot postpone
    /// it indefinitely.
    pub(crate) fn schedule_sweep(
        &mut self,
        now: Instant,
        entity: &EntityId,
        after: Duration,
    ) -> bool {
        let at = now + after;
        if self.sweeps.get(entity).is_some_and(|next| now < *next && *next <= at) {
            return false;
        }
        self.sweeps.insert(entity.clone(), at);
        true
    }

    /// Records that the entity's scheduled sweep has run.
    pub(crate) fn clear_sweep(&mut self, entity: &EntityId) {
        self.sweeps.remove(entity);
    }
}

/// The FIFO wait queue of each entity.
impl LeaseTable {
    /// Returns the number of live waiters ahead of a ticket, or of all live waiters if the ticket
    /// is not queued.
    pub(crate) fn ahead(&mut self, now: Instant, entity: &EntityId, ticket: Ticket) -> usize {
        self.prune(now, entity);
        let queue = self.queues.get(entity).map_or(&[][..], Vec::as_slice);
        queue.iter().position(|waiter| waiter.ticket == ticket).unwrap_or(queue.len())
    }

    /// Returns whether a ticket is already queued behind a live waiter.
    pub(crate) fn is_behind(&self, now: Instant, entity: &EntityId, ticket: Ticket) -> bool {
        let queue = self.queues.get(entity).map_or(&[][..], Vec::as_slice);
        let place = queue.iter().position(|waiter| waiter.ticket == ticket).unwrap_or(0);
        queue[..place].iter().any(|waiter| self.is_waiting(now, waiter))
    }

    /// Appends a ticket to the queue unless it is already queued. Returns false if `limit` tickets
    /// are waiting.
    pub(crate) fn queue(
        &mut self,
        now: Instant,
        entity: &EntityId,
        (ticket, permits): (Ticket, u32),
        wait: Duration,
        limit: usize,
    ) -> bool {
        let queue = self.queues.entry(entity.clone()).or_default();
        if let Some(waiter) = queue.iter_mut().find(|waiter| waiter.ticket == ticket) {
            // A repeated request extends the wait.
            waiter.until = waiter.until.max(now + wait);
            return true;
        }
        // Nothing else prunes dead waiters while the permits are held.
        if queue.len() >= limit && self.waiting(now, entity) >= limit {
            return false;
        }
        let queue = self.queues.entry(entity.clone()).or_default();
        queue.push(Waiter { ticket, permits, until: now + wait });
        true
    }

    pub(crate) fn unqueue(&mut self, entity: &EntityId, ticket: Ticket) {
        if let Some(queue) = self.queues.get_mut(entity) {
            queue.retain(|waiter| waiter.ticket != ticket);
            if queue.is_empty() {
                self.queues.remove(entity);
            }
        }
    }

    /// Returns the number of live waiters.
    pub(crate) fn waiting(&mut self, now: Instant, entity: &EntityId) -> usize {
        self.prune(now, entity);
        self.queues.get(entity).map_or(0, Vec::len)
    }

    /// Removes waiters that have timed out, died or abandoned their ticket.
    fn prune(&mut self, now: Instant, entity: &EntityId) {
        let Some(mut queue) = self.queues.remove(entity) else { return };
        queue.retain(|waiter| self.is_waiting(now, waiter));
        if !queue.is_empty() {
            self.queues.insert(entity.clone(), queue);
        }
    }

    fn is_waiting(&self, now: Instant, waiter: &Waiter) -> bool {
        now < waiter.until && self.ticket_status(now, waiter.ticket) == TicketStatus::Good
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);
    const ONE: SessionId = SessionId(1);
    const TWO: SessionId = SessionId(2);

    /// Returns the table of an owner that has just claimed its shard, and the time of the claim.
    fn table() -> (Instant, LeaseTable) {
        let start = Instant::now();
        (start, LeaseTable::new(Term(1), start))
    }

    fn entity() -> EntityId {
        EntityId::new("duractor.lock", "door").unwrap()
    }

    /// Cause: a waiter that repeated its request, as all do every few seconds, kept the deadline of
    /// its first request. Consequence: it lost its position to later arrivals.
    #[test]
    fn repeated_request_keeps_queue_position() {
        let (begin, mut table) = table();
        for session in [ONE, TWO] {
            table.renew(begin, renewal(session, 1, 0, &[]));
        }
        let (first, second) = (ticket(ONE, 1, 0), ticket(TWO, 1, 0));
        let poll_timeout = Duration::from_secs(5);
        assert!(table.queue(begin, &entity(), (first, 1), poll_timeout, 9));
        assert!(table.queue(begin, &entity(), (second, 1), 2 * poll_timeout, 9));
        let later = begin + poll_timeout - Duration::from_millis(1);
        assert!(table.queue(later, &entity(), (first, 1), poll_timeout, 9));
        let at = begin + poll_timeout + Duration::from_millis(1);
        assert_eq!(table.ahead(at, &entity(), first), 0);
        assert_eq!(table.ahead(at, &entity(), second), 1);
    }

    /// Cause: each new request reset the timer. Consequence: under a steady stream of requests, the
    /// sweep for dead sessions never ran.
    #[test]
    fn requests_do_not_postpone_sweep() {
        let (begin, mut table) = table();
        let schedule = |table: &mut LeaseTable, secs, after| {
            table.schedule_sweep(at(begin, secs), &entity(), Duration::from_secs(after))
        };
        assert!(schedule(&mut table, 0, 4));
        assert!(!schedule(&mut table, 1, 4));
        assert!(schedule(&mut table, 1, 1), "an earlier sweep resets the timer");
        table.clear_sweep(&entity());
        assert!(schedule(&mut table, 1, 4));
        assert!(schedule(&mut table, 9, 4), "the scheduled time has passed");
    }

    fn ticket(session: SessionId, era: u32, number: u64) -> Ticket {
        Ticket { session, era, number }
    }

    fn renewal(session: SessionId, era: u32, next: u64, wanted: &[u64]) -> Renewal {
        let wanted = wanted.iter().copied().collect();
        Renewal { session, era, ttl: TTL, next, wanted, waits: Vec::new() }
    }

    fn at(start: Instant, secs: u64) -> Instant {
        start + Duration::from_secs(secs)
    }

    #[test]
    fn new_owner_grants_full_lease() {
        let (start, table) = table();
        let held = ticket(ONE, 0, 1);
        assert!(table.holds(at(start, 9), held, TTL));
        assert!(!table.holds(at(start, 10), held, TTL));
        assert_eq!(
            table.ticket_status(start, held),
            TicketStatus::Unknown,
            "the session cannot acquire anything new"
        );
    }

    #[test]
    fn expired_lease_cannot_be_renewed() {
        let (start, mut table) = table();
        let held = ticket(ONE, 0, 1);
        for secs in [0, 9, 18] {
            assert_eq!(table.renew(at(start, secs), renewal(ONE, 0, 2, &[1])), Renewed::Yes);
        }
        assert!(table.holds(at(start, 27), held, TTL));
        assert!(!table.holds(at(start, 28), held, TTL));
        assert_eq!(table.renew(at(start, 28), renewal(ONE, 0, 2, &[1])), Renewed::Over);
        assert_eq!(table.renew(at(start, 28), renewal(ONE, 1, 3, &[2])), Renewed::Yes);
        assert!(!table.holds(at(start, 29), held, TTL), "a new era does not revive the ticket");
        assert!(table.holds(at(start, 29), ticket(ONE, 1, 2), TTL));
        assert_eq!(table.ticket_status(at(start, 29), held), TicketStatus::Over);
    }

    /// Cause: a machine and its clock were paused for longer than a lease. Its session then renewed
    /// at an owner that did not know the lease and had granted the lock to another session.
    /// Consequence: both held the lock for as long as both renewed. Fix: the renewal is rejected as
    /// expired.
    #[test]
    fn paused_holder_cannot_resume_lease() {
        let start = Instant::now();
        let mut table = LeaseTable::new(Term(2), start);
        let moved = table.renew(at(start, 9), renewal(ONE, 0, 2, &[1]));
        assert_eq!(moved, Renewed::Yes, "a live session renews within one lease");
        for _ in 0..2 {
            let late = table.renew(at(start, 10), renewal(TWO, 0, 2, &[1]));
            assert_eq!(late, Renewed::Over);
        }
        assert!(!table.holds(at(start, 10), ticket(TWO, 0, 1), TTL));
        assert_eq!(table.renew(at(start, 10), renewal(TWO, 1, 3, &[2])), Renewed::Yes);
        assert_eq!(table.renew(at(start, 10), renewal(SessionId(3), 0, 0, &[])), Renewed::Yes);
    }

    /// Cause: expired leases were pruned only at the session limit, and even then were kept for
    /// four times their duration. Consequence: they filled memory and then locked out new sessions.
    /// Fix: they are pruned as the table grows, and immediately when it is full.
    #[test]
    fn expired_leases_are_pruned() {
        let (start, mut table) = table();
        let new = |number: usize| renewal(SessionId(number as u128), 0, 0, &[]);
        for number in 0..1_000 {
            assert_eq!(table.renew(at(start, number as u64), new(number)), Renewed::Yes);
        }
        assert!(table.leases.len() < 100, "{}", table.leases.len());
        let mut table = LeaseTable::new(Term(1), start);
        for number in 0..MAX_SESSIONS {
            assert_eq!(table.renew(start, new(number)), Renewed::Yes);
        }
        assert_eq!(table.renew(at(start, 9), new(MAX_SESSIONS)), Renewed::Full);
        assert_eq!(table.renew(at(start, 10), new(MAX_SESSIONS)), Renewed::Yes);
    }

    #[test]
    fn unwanted_tickets_are_freed() {
        let (start, mut table) = table();
        assert_eq!(table.renew(start, renewal(ONE, 0, 3, &[2])), Renewed::Yes);
        assert!(!table.holds(start, ticket(ONE, 0, 1), TTL));
        assert!(table.holds(start, ticket(ONE, 0, 2), TTL));
        let late = ticket(ONE, 0, 3);
        assert!(table.holds(start, late, TTL), "the ticket was issued after the renewal was sent");
        let entity = EntityId::new("duractor.lock", "a").unwrap();
        table.give_up(&entity, late);
        assert_eq!(table.ticket_status(start, late), TicketStatus::GivenUp);
        assert_eq!(table.renew(start, renewal(ONE, 0, 3, &[2])), Renewed::Yes);
        assert_eq!(table.ticket_status(start, late), TicketStatus::GivenUp, "the renewal is stale");
        assert_eq!(table.renew(start, renewal(ONE, 0, 9, &[2, 3])), Renewed::Yes);
        assert_eq!(table.ticket_status(start, late), TicketStatus::Good);
    }

    #[test]
    fn dead_waiters_are_skipped() {
        let (start, mut table) = table();
        let entity = EntityId::new("duractor.lock", "a").unwrap();
        for session in [ONE, TWO] {
            assert_eq!(table.renew(start, renewal(session, 0, 1, &[])), Renewed::Yes);
        }
        let (first, second, third) = (ticket(ONE, 0, 1), ticket(TWO, 0, 1), ticket(TWO, 0, 2));
        let wait = Duration::from_secs(60);
        for waiter in [first, second, second] {
            assert!(table.queue(start, &entity, (waiter, 1), wait, 2));
        }
        assert!(!table.queue(start, &entity, (third, 1), wait, 2));
        assert_eq!(table.ahead(start, &entity, second), 1);
        assert_eq!(table.ahead(start, &entity, third), 2, "a newcomer is last");
        assert_eq!(table.renew(at(start, 5), renewal(TWO, 0, 2, &[1])), Renewed::Yes);
        assert_eq!(table.ahead(at(start, 10), &entity, second), 0, "the first waiter has died");
        table.end(at(start, 10), TWO);
        assert_eq!(table.waiting(at(start, 10), &entity), 0);
    }

    /// Cause: dead waiters were pruned only when a request found the lock free. Consequence: while
    /// the lock was held, they filled the queue and live waiters were rejected. Fix: a request that
    /// finds the queue full also prunes it.
    #[test]
    fn dead_waiters_do_not_fill_queue() {
        let (start, mut table) = table();
        let (first, second) = (ticket(ONE, 0, 1), ticket(TWO, 0, 1));
        let wait = Duration::from_secs(60);
        assert_eq!(table.renew(start, renewal(ONE, 0, 1, &[])), Renewed::Yes);
        assert!(table.queue(start, &entity(), (first, 1), wait, 1));
        assert_eq!(table.renew(at(start, 5), renewal(TWO, 0, 1, &[])), Renewed::Yes);
        assert!(!table.queue(at(start, 9), &entity(), (second, 1), wait, 1));
        assert!(
            table.queue(at(start, 10), &entity(), (second, 1), wait, 1),
            "the first waiter has died"
        );
    }

    /// Cause: a new owner had no lease for a session that ended before renewing there. Consequence:
    /// its holdings stayed valid for a full lease. Fix: the owner remembers that the session has
    /// ended.
    #[test]
    fn session_ended_before_renewal_holds_nothing() {
        let (start, mut table) = table();
        let held = ticket(ONE, 7, 1);
        assert!(table.holds(start, held, TTL));
        table.end(start, ONE);
        assert!(!table.holds(start, held, TTL));
        assert_eq!(
            table.renew(start, renewal(ONE, 7, 2, &[1])),
            Renewed::Over,
            "the renewal is stale"
        );
        // Tombstones do not lock out new sessions.
        for number in 1..MAX_SESSIONS {
            table.end(start, SessionId(number as u128 + 9));
        }
        assert_eq!(table.leases.len(), MAX_SESSIONS);
        assert_eq!(table.renew(start, renewal(TWO, 0, 1, &[])), Renewed::Yes);
        assert_eq!(table.leases.len(), 1);
    }
}
