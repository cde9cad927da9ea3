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
    collections::{BTreeMap, BTreeSet, VecDeque, vec_deque},
    time::Duration,
};

use duractor_journal::{EntityId, Term};
use tokio::time::Instant;

use super::ids::{SessionId, Ticket};

/// The maximum lease duration.
pub(crate) const MAX_TTL: Duration = Duration::from_secs(3600);
/// The maximum number of live sessions of one tenant per shard. Further sessions are rejected.
pub(crate) const MAX_SESSIONS: usize = 65_536;
/// The maximum number of abandoned tickets remembered per session between renewals. Beyond this,
/// the oldest are forgotten, and are freed by the session's next renewal.
const MAX_ABANDONED: usize = 4096;
/// How long an expired lease is remembered, in multiples of its duration. This lets a session with
/// a slow clock learn that its lease has expired.
const RETENTION_FACTOR: u32 = 4;
/// How long an ended session is remembered at least, so that a delayed renewal does not revive it.
const ENDED_RETENTION: Duration = Duration::from_secs(60);
/// The maximum number of remembered leases that are over. An expired lease holds nothing, whether
/// or not it is remembered. Forgetting an ended session can only delay the release of its holdings.
const MAX_TOMBSTONES: usize = 65_536;
/// The number of recent changes to leases that are kept. An entity that has missed more checks all
/// of its tickets.
const MAX_CHANGES: usize = 1024;
/// The minimum interval between searches for dead waiters in a full queue.
const PRUNE_INTERVAL: Duration = Duration::from_millis(100);

/// How long an overdue sweep is assumed to be in its entity's mailbox, and not lost.
const SWEEP_GRACE: Duration = Duration::from_secs(1);

/// A table's epoch, and the number of changes to its leases.
pub(crate) type Version = (Term, u64);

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
    /// Increases with each arrival, and stays the same while the ticket waits.
    pub(crate) place: u64,
    /// The session's lease duration.
    pub(crate) ttl: Duration,
    until: Instant,
}

/// An entity's waiters.
#[derive(Default)]
struct Queue {
    waiters: BTreeMap<u64, Waiter>,
    places: BTreeMap<Ticket, u64>,
    /// When the queue was last searched for dead waiters because it was full.
    pruned: Option<Instant>,
}

struct Lease {
    era: u32,
    ttl: Duration,
    /// When the lease expires or, if it is over, when it is forgotten.
    until: Instant,
    next: u64,
    wanted: BTreeSet<u64>,
    /// The tickets abandoned since the last renewal.
    abandoned: BTreeSet<u64>,
    waits: Vec<Wait>,
    /// Whether the lease was declared expired or its session has ended. This is permanent.
    over: bool,
}

impl Lease {
    /// Creates the record of a lease that is over.
    fn tombstone(era: u32, ttl: Duration, until: Instant) -> Self {
        let (wanted, abandoned, waits) = Default::default();
        Self { era, ttl, until, next: 0, wanted, abandoned, waits, over: true }
    }

    fn is_alive(&self, now: Instant) -> bool {
        !self.over && now < self.until
    }

    /// Takes over what the same era's previous lease knew about tickets, so that a delayed renewal
    /// revives none. Returns whether this renewal may have ended any.
    fn continue_from(&mut self, mut before: Self) -> bool {
        if self.next < before.next {
            (self.next, self.wanted, self.abandoned) =
                (before.next, before.wanted, before.abandoned);
            return false;
        }
        self.wanted.retain(|number| before.wants(*number));
        self.abandoned = before.abandoned.split_off(&self.next);
        self.next != before.next || self.wanted != before.wanted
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
    /// The live leases, in the order in which they expire.
    expiries: BTreeSet<(Instant, SessionId)>,
    /// The other leases, in the order in which they are forgotten.
    tombstones: BTreeSet<(Instant, SessionId)>,
    /// The number of live leases, by the hash of their tenant.
    live: BTreeMap<u32, usize>,
    /// The sessions that most recently ended tickets, oldest first.
    changes: VecDeque<SessionId>,
    /// The number of such changes in this epoch.
    changed: u64,
    queues: BTreeMap<EntityId, Queue>,
    /// The place of the newest waiter in any queue.
    last_place: u64,
    /// When each entity next sweeps for dead sessions.
    sweeps: BTreeMap<EntityId, Instant>,
    /// The number of grants, which only a planted bug counts.
    pub(crate) given: u64,
    /// The number of tickets and waiters that were checked.
    #[cfg(test)]
    pub(crate) asked: std::cell::Cell<usize>,
}

impl LeaseTable {
    pub(crate) fn new(epoch: Term, since: Instant) -> Self {
        Self {
            epoch,
            since,
            leases: BTreeMap::new(),
            expiries: BTreeSet::new(),
            tombstones: BTreeSet::new(),
            live: BTreeMap::new(),
            changes: VecDeque::new(),
            changed: 0,
            queues: BTreeMap::new(),
            last_place: 0,
            sweeps: BTreeMap::new(),
            given: 0,
            #[cfg(test)]
            asked: std::cell::Cell::default(),
        }
    }

    pub(crate) fn renew(&mut self, now: Instant, renewal: Renewal) -> Renewed {
        let Renewal { session, era, ttl, next, wanted, waits } = renewal;
        self.expire(now);
        let is_full = self.live.get(&session.tenant_hash()).is_some_and(|n| *n >= MAX_SESSIONS);
        match self.leases.get(&session) {
            Some(it) if it.era > era || (it.era == era && it.over) => return Renewed::Over,
            // Anything held at the start of the epoch may belong to other sessions by now. The
            // previous release sends a nonzero `next` even for a new lease; it treats the rejection
            // as an expiry and starts another lease.
            None if next > 0 && now >= self.since + ttl => {
                self.insert(session, Lease::tombstone(era, ttl, now + ttl * RETENTION_FACTOR));
                return Renewed::Over;
            }
            known if is_full && known.is_none_or(|it| it.over) => return Renewed::Full,
            _ => {}
        }
        let (until, abandoned) = (now + ttl, BTreeSet::new());
        let mut lease = Lease { era, ttl, until, next, wanted, abandoned, waits, over: false };
        let before = self.remove(session).filter(|before| before.era == era);
        if before.is_none_or(|before| lease.continue_from(before)) {
            self.note_change(session);
        }
        self.insert(session, lease);
        Renewed::Yes
    }

    /// Ends a session, invalidating everything that it holds under any lease.
    pub(crate) fn end(&mut self, now: Instant, session: SessionId) {
        self.expire(now);
        let ttl = self.remove(session).map_or(MAX_TTL, |lease| lease.ttl);
        // The holdings of an unknown session are valid for one lease from the start of the epoch.
        let until = (self.since + ttl).max(now + ENDED_RETENTION);
        self.insert(session, Lease::tombstone(u32::MAX, ttl, until));
        self.note_change(session);
    }

    /// Replaces expired leases with tombstones, and removes old tombstones.
    fn expire(&mut self, now: Instant) {
        while let Some(&(at, session)) = self.expiries.first()
            && at <= now
            && let Some(Lease { era, ttl, .. }) = self.remove(session)
        {
            self.insert(session, Lease::tombstone(era, ttl, at + ttl * (RETENTION_FACTOR - 1)));
        }
        while let Some(&(at, session)) = self.tombstones.first()
            && (at <= now || self.tombstones.len() >= MAX_TOMBSTONES)
        {
            self.remove(session);
        }
    }

    /// Adds the lease of a session that has none.
    fn insert(&mut self, session: SessionId, lease: Lease) {
        if lease.over {
            self.tombstones.insert((lease.until, session));
        } else {
            self.expiries.insert((lease.until, session));
            *self.live.entry(session.tenant_hash()).or_default() += 1;
        }
        self.leases.insert(session, lease);
    }

    fn remove(&mut self, session: SessionId) -> Option<Lease> {
        let lease = self.leases.remove(&session)?;
        self.tombstones.remove(&(lease.until, session));
        if self.expiries.remove(&(lease.until, session))
            && let Some(count @ 2..) = self.live.remove(&session.tenant_hash())
        {
            self.live.insert(session.tenant_hash(), count - 1);
        }
        Some(lease)
    }

    fn note_change(&mut self, session: SessionId) {
        if self.changes.len() == MAX_CHANGES {
            self.changes.pop_front();
        }
        self.changes.push_back(session);
        self.changed += 1;
    }

    pub(crate) fn version(&self) -> Version {
        (self.epoch, self.changed)
    }

    /// Returns the sessions whose renewals or end may have invalidated tickets since a version, or
    /// `None` if they are no longer known.
    pub(crate) fn changed_since(
        &self,
        (epoch, seen): Version,
    ) -> Option<vec_deque::Iter<'_, SessionId>> {
        let missed = usize::try_from(self.changed.checked_sub(seen)?).ok()?;
        let first = self.changes.len().checked_sub(missed)?;
        (epoch == self.epoch).then(|| self.changes.range(first..))
    }

    /// Records that a session has abandoned a ticket.
    pub(crate) fn give_up(&mut self, ticket: Ticket) {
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

    /// Returns whether a holding ticket is still valid. `ttl` is its lease duration.
    pub(crate) fn holds(&self, now: Instant, ticket: Ticket, ttl: Duration) -> bool {
        self.held_until(ticket, ttl).is_some_and(|until| now < until)
    }

    /// Returns when a holding ticket expires without a renewal, or `None` if it has ended. If the
    /// session has not renewed here, that is a full lease from the start of the ownership epoch.
    pub(crate) fn held_until(&self, ticket: Ticket, ttl: Duration) -> Option<Instant> {
        #[cfg(test)]
        self.asked.set(self.asked.get() + 1);
        match self.leases.get(&ticket.session) {
            Some(lease) if lease.era > ticket.era => None,
            Some(lease) if lease.era == ticket.era => {
                (!lease.over && lease.wants(ticket.number)).then_some(lease.until)
            }
            _ if planted!(LeaseNotRestarted) => None,
            _ => Some(self.since + ttl),
        }
    }

    /// Returns what a session waits for, and the age of that report.
    pub(crate) fn waits(&self, now: Instant, session: SessionId) -> (Vec<Wait>, Duration) {
        match self.leases.get(&session) {
            Some(lease) if lease.is_alive(now) => {
                (lease.waits.clone(), now.saturating_duration_since(lease.until - lease.ttl))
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
        if self.sweeps.get(entity).is_some_and(|next| now < *next + SWEEP_GRACE && *next <= at) {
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
    /// Returns the first live waiter, and removes the dead ones before it.
    pub(crate) fn first(&mut self, now: Instant, entity: &EntityId) -> Option<Waiter> {
        loop {
            let first = *self.queues.get(entity)?.waiters.values().next()?;
            if self.is_waiting(now, &first) {
                return Some(first);
            }
            self.unqueue(entity, first.ticket);
        }
    }

    /// Appends a ticket to the queue unless it is already queued, and returns its place. Returns
    /// `None` if `limit` tickets are waiting.
    pub(crate) fn queue(
        &mut self,
        now: Instant,
        entity: &EntityId,
        (ticket, ttl): (Ticket, Duration),
        wait: Duration,
        limit: usize,
    ) -> Option<u64> {
        let queue = self.queues.entry(entity.clone()).or_default();
        if let Some(waiter) = queue.places.get(&ticket).and_then(|it| queue.waiters.get_mut(it)) {
            // A repeated request extends the wait.
            waiter.until = waiter.until.max(now + wait);
            return Some(waiter.place);
        }
        if queue.waiters.len() >= limit {
            if queue.pruned.is_some_and(|pruned| now < pruned + PRUNE_INTERVAL) {
                return None;
            }
            queue.pruned = Some(now);
            // Nothing else removes dead waiters that are behind a live one.
            if self.waiting(now, entity) >= limit {
                return None;
            }
        }
        self.last_place += 1;
        let place = self.last_place;
        let queue = self.queues.entry(entity.clone()).or_default();
        queue.places.insert(ticket, place);
        queue.waiters.insert(place, Waiter { ticket, place, ttl, until: now + wait });
        Some(place)
    }

    /// Removes a ticket from the queue, and returns its place.
    pub(crate) fn unqueue(&mut self, entity: &EntityId, ticket: Ticket) -> Option<u64> {
        let queue = self.queues.get_mut(entity)?;
        let place = queue.places.remove(&ticket)?;
        queue.waiters.remove(&place);
        if queue.waiters.is_empty() {
            self.queues.remove(entity);
        }
        Some(place)
    }

    /// Returns the number of live waiters. Removes those that have timed out, died or abandoned
    /// their ticket.
    pub(crate) fn waiting(&mut self, now: Instant, entity: &EntityId) -> usize {
        let waiters = self.queues.get(entity).into_iter().flat_map(|it| it.waiters.values());
        let (live, dead): (Vec<Waiter>, _) = waiters.partition(|it| self.is_waiting(now, it));
        for waiter in dead {
            self.unqueue(entity, waiter.ticket);
        }
        live.len()
    }

    fn is_waiting(&self, now: Instant, waiter: &Waiter) -> bool {
        #[cfg(test)]
        self.asked.set(self.asked.get() + 1);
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

    #[test]
    fn repeated_request_keeps_queue_position() {
        let (begin, mut table) = table();
        for session in [ONE, TWO] {
            table.renew(begin, renewal(session, 1, 0, &[]));
        }
        let (first, second) = (ticket(ONE, 1, 0), ticket(TWO, 1, 0));
        let poll_timeout = Duration::from_secs(5);
        assert_eq!(table.queue(begin, &entity(), (first, TTL), poll_timeout, 9), Some(1));
        assert_eq!(table.queue(begin, &entity(), (second, TTL), 2 * poll_timeout, 9), Some(2));
        let later = begin + poll_timeout - Duration::from_millis(1);
        assert_eq!(table.queue(later, &entity(), (first, TTL), poll_timeout, 9), Some(1));
        let at = begin + poll_timeout + Duration::from_millis(1);
        assert_eq!(table.first(at, &entity()).unwrap().ticket, first);
        assert_eq!(table.waiting(at, &entity()), 2);
    }

    /// The sweep for dead sessions runs even under a steady stream of requests.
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

    /// After a machine and its clock pause for longer than a lease, an owner that does not know the
    /// lease rejects its renewal as expired.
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

    /// Expired leases are pruned in order of age, and only live leases count against the session
    /// limit.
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
        assert_eq!(table.renew(at(start, 9), new(1)), Renewed::Yes, "a live session renews");
        let entropy = duractor_journal::Env::production().entropy;
        let other = SessionId::draw(&*entropy, &"other".parse().unwrap());
        let of_other_tenant = table.renew(at(start, 9), renewal(other, 0, 0, &[]));
        assert_eq!(of_other_tenant, Renewed::Yes);
        table.end(at(start, 9), SessionId(0));
        assert_eq!(table.renew(at(start, 9), new(MAX_SESSIONS)), Renewed::Yes);
        assert_eq!(table.renew(at(start, 9), new(MAX_SESSIONS + 1)), Renewed::Full);
        assert_eq!(table.renew(at(start, 10), new(MAX_SESSIONS + 1)), Renewed::Yes);
    }

    #[test]
    fn unwanted_tickets_are_freed() {
        let (start, mut table) = table();
        assert_eq!(table.renew(start, renewal(ONE, 0, 3, &[2])), Renewed::Yes);
        assert!(!table.holds(start, ticket(ONE, 0, 1), TTL));
        assert!(table.holds(start, ticket(ONE, 0, 2), TTL));
        let late = ticket(ONE, 0, 3);
        assert!(table.holds(start, late, TTL), "the ticket was issued after the renewal was sent");
        table.give_up(late);
        assert_eq!(table.ticket_status(start, late), TicketStatus::GivenUp);
        assert_eq!(table.renew(start, renewal(ONE, 0, 3, &[2])), Renewed::Yes);
        assert_eq!(table.ticket_status(start, late), TicketStatus::GivenUp, "the renewal is stale");
        assert_eq!(table.renew(start, renewal(ONE, 0, 9, &[2, 3])), Renewed::Yes);
        assert_eq!(table.ticket_status(start, late), TicketStatus::GivenUp, "so is this one");
        assert_eq!(table.renew(start, renewal(ONE, 0, 0, &[])), Renewed::Yes);
        assert!(!table.holds(start, ticket(ONE, 0, 4), TTL), "no renewal revives a ticket");
        assert!(table.holds(start, ticket(ONE, 0, 2), TTL));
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
        for (waiter, place) in [(first, 1), (second, 2), (second, 2)] {
            assert_eq!(table.queue(start, &entity, (waiter, TTL), wait, 2), Some(place));
        }
        assert_eq!(table.queue(start, &entity, (third, TTL), wait, 2), None);
        assert_eq!(table.first(start, &entity).unwrap().ticket, first);
        assert_eq!(table.renew(at(start, 5), renewal(TWO, 0, 2, &[1])), Renewed::Yes);
        assert_eq!(table.first(at(start, 10), &entity).unwrap().ticket, second, "the first died");
        table.end(at(start, 10), TWO);
        assert_eq!(table.waiting(at(start, 10), &entity), 0);
    }

    /// A request that finds the queue full prunes its dead waiters, even while the lock is held.
    #[test]
    fn dead_waiters_do_not_fill_queue() {
        let (start, mut table) = table();
        let (first, second) = (ticket(ONE, 0, 1), ticket(TWO, 0, 1));
        let wait = Duration::from_secs(60);
        assert_eq!(table.renew(start, renewal(ONE, 0, 1, &[])), Renewed::Yes);
        assert!(table.queue(start, &entity(), (first, TTL), wait, 1).is_some());
        assert_eq!(table.renew(at(start, 5), renewal(TWO, 0, 1, &[])), Renewed::Yes);
        assert!(table.queue(at(start, 9), &entity(), (second, TTL), wait, 1).is_none());
        assert!(
            table.queue(at(start, 10), &entity(), (second, TTL), wait, 1).is_some(),
            "the first waiter has died"
        );
    }

    /// A new owner remembers that a session has ended, even if it has no lease for that session.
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
        assert_eq!(table.leases.len(), MAX_TOMBSTONES);
        assert_eq!(table.renew(start + MAX_TTL, renewal(TWO, 1, 0, &[])), Renewed::Yes);
        assert_eq!(table.leases.len(), 1);
    }
}
