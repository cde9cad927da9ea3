//! The entity behind locks and semaphores: the permits, their holders and the waiters.
//!
//! Only changes of holder are events. Leases and the wait queue live in the [`LeaseManager`]'s
//! memory. Waiters are stashed commands, so they follow the entity when it moves. Each is stashed
//! under its place in the queue, and a change unstashes only the first live one. Leases expire
//! lazily: an acquisition releases dead holders and takes their place, and waiters trigger periodic
//! sweeps.
//!
//! A holder's fencing token is the sequence number of the event that granted its permits, so the
//! journal itself guarantees that no later holder has a lower token. A restore can
//! reuse sequence numbers, so later lineages add a multiple of the shard's writer epoch.

use std::{
    collections::BTreeSet, marker::PhantomData, ops::RangeInclusive, sync::Arc, time::Duration,
};

use duractor_journal::{EntityId, Seq, Term, Timestamp};
use serde::{Deserialize, Serialize, Serializer};
use tokio::time::Instant;

use super::{
    ids::Ticket,
    lease::{LeaseTable, TicketStatus, Wait},
    lease_manager::LeaseManager,
    roster::{Roster, is_snapshot_due},
};
use crate::{
    Command, Context, Effect, EntitySettings, Event, EventSourced, Handle, Persist,
    cluster::model::lineage::is_of_later_lineage, entity::effect::EffectBuilder,
};

/// The maximum number of waiters per lock or semaphore. Further ones are rejected.
pub(crate) const MAX_WAITERS: usize = 1_000;
/// The maximum number of permits of a semaphore.
pub const MAX_PERMITS: u32 = 10_000;
/// The maximum number of dead holders released in one batch. By default, a batch holds at most
/// 4,096 events.
const MAX_RELEASED: usize = 1_000;
/// The number of sweeps for dead holders per lease duration, while sessions are waiting.
const SWEEPS_PER_LEASE: u32 = 4;
/// The minimum interval between sweeps.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum interval between sweeps. Each sweep also discards the stashed requests of waiters
/// that have stopped waiting or have repeated their request, which they do every five seconds.
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// The name of the sweep timer.
const SWEEP_TIMER: &str = "look";

/// Selects the entity kind: lock or semaphore.
pub(crate) trait Flavor: Send + Sync + 'static {
    const KIND: &'static str;
}

/// A lock, which has one permit.
#[derive(Clone)]
pub(crate) struct Locks;

impl Flavor for Locks {
    const KIND: &'static str = "duractor.lock";
}

/// A semaphore, whose users choose the number of permits.
#[derive(Clone)]
pub(crate) struct Semaphores;

impl Flavor for Semaphores {
    const KIND: &'static str = "duractor.semaphore";
}

/// The entity behind a lock or semaphore.
pub(crate) struct Permits<F> {
    lease_manager: Arc<LeaseManager>,
    flavor: PhantomData<fn() -> F>,
}

impl<F> Permits<F> {
    pub(crate) fn new(lease_manager: Arc<LeaseManager>) -> Self {
        Self { lease_manager, flavor: PhantomData }
    }
}

impl<F: Flavor> Permits<F> {
    /// Persists the events and unstashes the waiters at these places so that they retry. Sets the
    /// sweep timer if a delay is given. If the batch is full, more dead holders may remain, so the
    /// sweep is immediate.
    fn change(
        events: Vec<Changed>,
        places: Places,
        sweep: Option<Duration>,
    ) -> EffectBuilder<Self> {
        let sweep = if events.len() >= MAX_RELEASED { Some(Duration::ZERO) } else { sweep };
        let mut effect = Self::persist_all(events).unstash();
        effect.effect.ranks = Some(places);
        match sweep {
            Some(after) => effect.timer(SWEEP_TIMER, after, Sweep {}),
            None => effect,
        }
    }
}

/// A range of places in the wait queue.
type Places = RangeInclusive<u64>;

/// Every place in the wait queue.
const ALL_PLACES: Places = 0..=u64::MAX;

/// Returns the places of the first live waiter, and of the dead ones before it.
fn front(lease_table: &mut LeaseTable, now: Instant, entity: &EntityId) -> Places {
    lease_table.first(now, entity).map_or(ALL_PLACES, |first| 0..=first.place)
}

/// A holder of permits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) ticket: Ticket,
    pub(crate) permits: u32,
    pub(crate) token: u64,
    pub(crate) label: String,
    pub(crate) node: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) since: Timestamp,
}

impl Holder {
    fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }
}

/// The entity's state: its size and its holders.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Table {
    /// The total number of permits. 0 if it was never set, which counts as 1.
    size: u32,
    holders: Holders,
}

impl Table {
    fn size(&self) -> u32 {
        self.size.max(1)
    }
}

/// The holders, which are stored as a list in the order of their grants.
#[derive(Default, Deserialize)]
#[serde(from = "Vec<Holder>")]
struct Holders {
    roster: Roster<Holder>,
    /// The sum of their permits.
    taken: u32,
}

impl Holders {
    fn get(&self, ticket: Ticket) -> Option<&Holder> {
        self.roster.entries().get(&ticket)
    }

    fn add(&mut self, holder: Holder) {
        self.taken += holder.permits;
        self.roster.insert(holder.ticket, holder);
    }

    fn remove(&mut self, ticket: Ticket) {
        self.taken -= self.roster.remove(ticket).map_or(0, |holder| holder.permits);
    }

    fn in_order(&self) -> Vec<&Holder> {
        let mut holders: Vec<_> = self.roster.entries().values().collect();
        holders.sort_by_key(|holder| holder.token);
        holders
    }

    /// Returns the live holders in order.
    fn alive(&self, lease_table: &LeaseTable, now: Instant) -> Vec<&Holder> {
        let mut holders = self.in_order();
        holders.retain(|holder| lease_table.holds(now, holder.ticket, holder.ttl()));
        holders
    }
}

impl From<Vec<Holder>> for Holders {
    fn from(list: Vec<Holder>) -> Self {
        let mut holders = Self::default();
        list.into_iter().for_each(|holder| holders.add(holder));
        holders
    }
}

impl Serialize for Holders {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.in_order().serialize(serializer)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Changed {
    /// A session acquired permits.
    #[event(name = "Acquired")]
    Acquired {
        session: u128,
        era: u32,
        number: u64,
        permits: u32,
        token: u64,
        label: String,
        node: u64,
        ttl_ms: u64,
        since_ms: u64,
    },
    /// A session released its permits, or lost them with its lease.
    #[event(name = "Released")]
    Released { session: u128, era: u32, number: u64, lost: bool },
    /// The total number of permits changed.
    #[event(name = "Sized")]
    Sized { permits: u32 },
}

/// Acquires permits, or waits for them.
#[derive(Debug, Clone, Command)]
#[command(name = "Acquire", reply = Acquired)]
pub(crate) struct Acquire {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) number: u64,
    pub(crate) permits: u32,
    pub(crate) of: u32,
    /// How long to wait. 0 means not at all.
    pub(crate) wait_ms: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) label: String,
    pub(crate) node: u64,
}

/// The reply to an acquisition. Add new variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Acquired {
    Token(u64),
    /// Other sessions hold the permits.
    Taken,
    NoLease,
    LeaseOver,
    GivenUp,
    TooManyWait,
    /// The semaphore has this different size and is in use.
    OtherSize(u32),
}

/// Releases permits or cancels a wait. Replies whether the permits were held.
#[derive(Debug, Clone, Command)]
#[command(name = "Release", reply = bool)]
pub(crate) struct Release {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) number: u64,
}

/// Queries the holders and the number of waiters.
#[derive(Debug, Clone, Command)]
#[command(name = "Look", reply = Holding)]
pub(crate) struct Inspect {}

/// The holders and the number of waiters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) size: u32,
    pub(crate) holders: Vec<Holder>,
    pub(crate) waiting: u64,
}

/// Checks for dead holders on behalf of the waiters.
#[derive(Debug, Clone, Command)]
#[command(name = "Sweep", reply = ())]
pub(crate) struct Sweep {}

impl<F: Flavor> EventSourced for Permits<F> {
    const KIND: &'static str = F::KIND;
    type State = Table;
    type Event = Changed;
    type Commands = (Acquire, Release, Inspect, Sweep, Blocked);

    fn apply(table: &mut Table, event: &Changed) {
        match event.clone() {
            Changed::Acquired {
                session,
                era,
                number,
                permits,
                token,
                label,
                node,
                ttl_ms,
                since_ms,
            } => {
                let ticket = ticket(session, era, number);
                let since = Timestamp(since_ms);
                let holder = Holder { ticket, permits, token, label, node, ttl_ms, since };
                table.holders.add(holder);
            }
            Changed::Released { session, era, number, .. } => {
                table.holders.remove(ticket(session, era, number));
            }
            Changed::Sized { permits } => table.size = permits,
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default()
            .keep_snapshots(2)
            .delete_events(true)
            // Duplicates are recognized by their ticket.
            .dedup_count(0)
            .stash(2 * MAX_WAITERS)
            // All holders may release at once.
            .mailbox(MAX_PERMITS as usize + 4 * MAX_WAITERS)
            .idle_timeout(Duration::from_secs(30))
    }

    fn wants_snapshot(&self, table: &Table, _: &Changed, revision: Seq) -> bool {
        is_snapshot_due(table.holders.roster.entries().len(), revision)
    }
}

pub(crate) fn ticket(session: u128, era: u32, number: u64) -> Ticket {
    Ticket { session: super::ids::SessionId(session), era, number }
}

/// Returns release events for as many dead holders as fit in a batch. The rest are equally invalid
/// and are released by the next batch.
fn free(dead: &BTreeSet<Ticket>) -> Vec<Changed> {
    let released = |&Ticket { session, era, number }: &Ticket| Changed::Released {
        session: session.0,
        era,
        number,
        lost: true,
    };
    dead.iter().take(MAX_RELEASED).map(released).collect()
}

/// The decision on an acquisition.
enum Decision {
    Reply(Acquired),
    /// Grant the permits with these events and this fencing token, and let the next waiter retry.
    Grant(Vec<Changed>, u64, Places),
    /// Stash the request under this place. If a delay is given, schedule a sweep after it.
    Wait(u64, Option<Duration>),
}

impl<F: Flavor> Handle<Acquire> for Permits<F> {
    fn handle(&self, table: &Table, acquire: Acquire, cx: &Context) -> Effect<Self, Acquired> {
        let decide =
            |lease_table: &mut LeaseTable, now| decide(lease_table, now, table, &acquire, cx);
        match self.lease_manager.with(cx.id(), decide) {
            // This node does not own the shard, so the reply is never sent.
            None => Effect::reply(Acquired::NoLease),
            Some(Decision::Reply(reply)) => Effect::reply(reply),
            Some(Decision::Grant(events, token, next)) => {
                Self::change(events, next, None).reply_with(Acquired::Token(token))
            }
            Some(Decision::Wait(place, sweep)) => {
                let mut effect = Effect::<Self, _>::stash(acquire);
                effect.effect.ranks = Some(place..=place);
                match sweep {
                    Some(after) => effect.timer(SWEEP_TIMER, after, Sweep {}),
                    None => effect,
                }
            }
        }
    }
}

fn decide(
    lease_table: &mut LeaseTable,
    now: Instant,
    table: &Table,
    acquire: &Acquire,
    cx: &Context,
) -> Decision {
    let entity = cx.id();
    let me = ticket(acquire.session, acquire.era, acquire.number);
    let rejection = match lease_table.ticket_status(now, me) {
        TicketStatus::Good => None,
        TicketStatus::Unknown => Some(Acquired::NoLease),
        TicketStatus::Over => Some(Acquired::LeaseOver),
        TicketStatus::GivenUp => Some(Acquired::GivenUp),
    };
    if let Some(rejection) = rejection {
        lease_table.unqueue(entity, me);
        return Decision::Reply(rejection);
    }
    let holders = &table.holders;
    if let Some(holder) = holders.get(me) {
        return Decision::Reply(Acquired::Token(holder.token));
    }
    let checks = holders.roster.check(lease_table, now, Holder::ttl);
    let dead = &checks.dead;
    if acquire.of != table.size() && dead.len() < holders.roster.entries().len() {
        return Decision::Reply(Acquired::OtherSize(table.size()));
    }
    let is_next = lease_table.first(now, entity).is_none_or(|first| first.ticket == me);
    let mut missing = (holders.taken + acquire.permits).saturating_sub(acquire.of);
    let mut reclaimable = dead.iter().filter_map(|ticket| holders.get(*ticket));
    while is_next
        && missing > 0
        && let Some(holder) = reclaimable.next()
    {
        missing = missing.saturating_sub(holder.permits);
    }
    if is_next && missing == 0 {
        lease_table.unqueue(entity, me);
        let mut events = free(dead);
        if acquire.of != table.size() {
            events.push(Changed::Sized { permits: acquire.of });
        }
        let mut token = token_offset(lease_table.epoch) + cx.revision().0 + events.len() as u64 + 1;
        if planted!(TokenInMemory) {
            lease_table.given += 1;
            token = lease_table.given;
        }
        events.push(granted(acquire, cx, token));
        return Decision::Grant(events, token, front(lease_table, now, entity));
    }
    if acquire.wait_ms == 0 {
        return Decision::Reply(Acquired::Taken);
    }
    wait(lease_table, now, entity, acquire, !dead.is_empty())
}

/// Returns the number that is added to sequence numbers. The sum stays below 2^53, so JSON readers
/// keep it exact.
fn token_offset(epoch: Term) -> u64 {
    if is_of_later_lineage(epoch) { epoch.0 << 22 } else { 0 }
}

/// Queues the request. If a holder has died, schedules an immediate sweep.
fn wait(
    lease_table: &mut LeaseTable,
    now: Instant,
    entity: &EntityId,
    acquire: &Acquire,
    has_dead: bool,
) -> Decision {
    let me = ticket(acquire.session, acquire.era, acquire.number);
    let (wait, ttl) =
        (Duration::from_millis(acquire.wait_ms), Duration::from_millis(acquire.ttl_ms));
    let Some(place) = lease_table.queue(now, entity, (me, ttl), wait, MAX_WAITERS) else {
        return Decision::Reply(Acquired::TooManyWait);
    };
    let after = if has_dead { Duration::ZERO } else { sweep_interval(ttl) };
    Decision::Wait(place, lease_table.schedule_sweep(now, entity, after).then_some(after))
}

fn sweep_interval(ttl: Duration) -> Duration {
    (ttl / SWEEPS_PER_LEASE).clamp(MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL)
}

fn granted(acquire: &Acquire, cx: &Context, token: u64) -> Changed {
    let Acquire { session, era, number, permits, ttl_ms, node, .. } = *acquire;
    Changed::Acquired {
        session,
        era,
        number,
        permits,
        token,
        label: acquire.label.clone(),
        node,
        ttl_ms,
        since_ms: cx.now().0,
    }
}

impl<F: Flavor> Handle<Release> for Permits<F> {
    fn handle(&self, table: &Table, release: Release, cx: &Context) -> Effect<Self, bool> {
        let Release { session, era, number } = release;
        let me = ticket(session, era, number);
        let give_up = |lease_table: &mut LeaseTable, now| {
            lease_table.give_up(me);
            let place = lease_table.unqueue(cx.id(), me);
            let front = front(lease_table, now, cx.id());
            // A waiter that leaves from further back affects only its own request.
            place.filter(|place| !front.contains(place)).map_or(front, |place| place..=place)
        };
        let places = self.lease_manager.with(cx.id(), give_up).unwrap_or(ALL_PLACES);
        let held = table.holders.get(me).is_some();
        let released = held.then_some(Changed::Released { session, era, number, lost: false });
        Self::change(released.into_iter().collect(), places, None).reply_with(held)
    }
}

impl<F: Flavor> Handle<Inspect> for Permits<F> {
    fn handle(&self, table: &Table, _: Inspect, cx: &Context) -> Effect<Self, Holding> {
        let size = table.size();
        let look = |lease_table: &mut LeaseTable, now| {
            let holders = table.holders.alive(lease_table, now).into_iter().cloned().collect();
            Holding { size, holders, waiting: lease_table.waiting(now, cx.id()) as u64 }
        };
        let holding = self.lease_manager.with(cx.id(), look);
        Effect::reply(holding.unwrap_or(Holding { size, holders: Vec::new(), waiting: 0 }))
    }
}

impl<F: Flavor> Handle<Sweep> for Permits<F> {
    fn handle(&self, table: &Table, _: Sweep, cx: &Context) -> Effect<Self, ()> {
        let sweep = |lease_table: &mut LeaseTable, now| {
            lease_table.clear_sweep(cx.id());
            let events = free(&table.holders.roster.check(lease_table, now, Holder::ttl).dead);
            let next = lease_table.first(now, cx.id()).map(|first| sweep_interval(first.ttl));
            let next = next.filter(|after| lease_table.schedule_sweep(now, cx.id(), *after));
            (events, front(lease_table, now, cx.id()), next)
        };
        let swept = self.lease_manager.with(cx.id(), sweep);
        let (events, places, next) = swept.unwrap_or((Vec::new(), ALL_PLACES, None));
        Self::change(events, places, next).no_reply()
    }
}

/// Queries the holders and what each of them waits for.
#[derive(Debug, Clone, Command)]
#[command(name = "Blocked", reply = Vec<Blocker>)]
pub(crate) struct Blocked {}

/// A holder, what it waits for, and the age of that report in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blocker {
    pub(crate) ticket: Ticket,
    pub(crate) label: String,
    pub(crate) waits: Vec<Waits>,
    pub(crate) age_ms: u64,
}

/// A wait: the entity's kind and key, the ticket, and the start time by the session's wall clock.
pub(crate) type Waits = (String, String, u64, u64);

impl Wait {
    pub(super) fn to_wire(&self) -> Waits {
        (self.entity.kind().to_owned(), self.entity.key().to_owned(), self.ticket, self.since_ms)
    }
}

impl<F: Flavor> Handle<Blocked> for Permits<F> {
    fn handle(&self, table: &Table, _: Blocked, cx: &Context) -> Effect<Self, Vec<Blocker>> {
        let look = |lease_table: &mut LeaseTable, now| {
            let blocker = |holder: &Holder| {
                let (waits, age) = lease_table.waits(now, holder.ticket.session);
                Blocker {
                    ticket: holder.ticket,
                    label: holder.label.clone(),
                    waits: waits.iter().map(Wait::to_wire).collect(),
                    age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
                }
            };
            table.holders.alive(lease_table, now).into_iter().map(blocker).collect()
        };
        Effect::reply(self.lease_manager.with(cx.id(), look).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::coordination::{
        ids::SessionId,
        lease::{Renewal, Renewed},
    };

    const TTL: Duration = Duration::from_secs(10);
    const ALL: u32 = 4_100;

    /// Returns a semaphore whose permits are all held by one session, with a ticket for each.
    fn full(size: u32) -> Table {
        let holder = |number: u64| {
            let (ticket, label, since) = (ticket(1, 0, number), String::new(), Timestamp(0));
            Holder { ticket, permits: 1, token: number, label, node: 0, ttl_ms: 10_000, since }
        };
        Table { size, holders: Vec::from_iter((1..=size.into()).map(holder)).into() }
    }

    fn begin_lease(lease_table: &mut LeaseTable, now: Instant, session: u128) {
        let (session, wanted, waits) = (SessionId(session), BTreeSet::new(), Vec::new());
        let renewal = Renewal { session, era: 0, ttl: TTL, next: 0, wanted, waits };
        assert_eq!(lease_table.renew(now, renewal), Renewed::Yes);
    }

    fn context(revision: u64) -> Context {
        Context::new(EntityId::new(Semaphores::KIND, "a").unwrap(), Seq(revision), Timestamp(0))
    }

    /// A semaphore stays usable even if its dead holders exceed the batch limit.
    #[test]
    fn permits_of_many_dead_holders_are_freed() {
        let (start, ttl_ms) = (Instant::now(), 10_000);
        let (mut lease_table, now) = (LeaseTable::new(Term(1), start), start + TTL);
        let mut table = full(ALL);
        let cx = context(4_101);
        let mut acquire = |session: u128, permits: u32, table: &Table| {
            begin_lease(&mut lease_table, now, session);
            let (era, number, wait_ms, label, node) = (0, 1, 0, String::new(), 0);
            let acquire =
                Acquire { session, era, number, permits, of: ALL, wait_ms, ttl_ms, label, node };
            decide(&mut lease_table, now, table, &acquire, &cx)
        };
        let Decision::Grant(events, ..) = acquire(2, ALL, &table) else {
            panic!("expected the permits to be granted")
        };
        assert_eq!(events.len(), MAX_RELEASED + 1);
        events.iter().for_each(|event| Permits::<Semaphores>::apply(&mut table, event));
        assert!(table.holders.roster.entries().len() > 1);
        let next = acquire(3, 1, &table);
        assert!(matches!(next, Decision::Reply(Acquired::Taken)), "all permits are held");
    }

    /// Returns the number of checks of holders and waiters while a full semaphore changes hands
    /// completely, per handover. Each holder has its own session, and expires or ends in turn.
    fn checks_per_handover(size: u32) -> usize {
        let start = Instant::now();
        let (mut lease_table, mut table) = (LeaseTable::new(Term(1), start), Table::default());
        let (cx, step, mut grants) = (context(0), TTL / size, 0);
        for session in 0..2 * size {
            let now = start + step * session;
            if session >= size && session.is_multiple_of(2) {
                lease_table.end(now, SessionId((session - size).into()));
            }
            begin_lease(&mut lease_table, now, session.into());
            let (era, number, permits, label, node) = (0, 1, 1, String::new(), 0);
            let (session, of, wait_ms, ttl_ms) = (session.into(), size, 5_000, 10_000);
            let acquire =
                Acquire { session, era, number, permits, of, wait_ms, ttl_ms, label, node };
            if let Decision::Grant(events, ..) =
                decide(&mut lease_table, now, &table, &acquire, &cx)
            {
                events.iter().for_each(|event| Permits::<Semaphores>::apply(&mut table, event));
                grants += 1;
            }
            assert!(table.holders.taken <= size);
        }
        assert_eq!(grants, 2 * size);
        lease_table.asked.get() / size as usize
    }

    /// An acquisition checks a holder only if the holder's lease may have ended.
    #[test]
    fn acquisition_cost_does_not_depend_on_the_holders() {
        let (small, large) = (checks_per_handover(100), checks_per_handover(1_000));
        assert!(large <= 2 * small, "{small} and {large}");
    }

    /// A request checks only the first waiter and the holders whose leases may have ended.
    #[test]
    fn waiters_do_not_examine_holders_or_each_other() {
        const MANY: u64 = 1_000;
        let (now, ttl_ms, wait_ms) = (Instant::now(), 10_000, 5_000);
        let mut lease_table = LeaseTable::new(Term(1), now);
        let mut table = full(MANY as u32);
        begin_lease(&mut lease_table, now, 2);
        let cx = context(MANY);
        // Lets each waiter retry in turn. Returns the number of grants and the number of checks.
        let mut retry_all = |table: &mut Table| {
            let (mut got, before) = (0, lease_table.asked.get());
            for number in 1..=MANY {
                let (session, era, of, label, node) = (2, 0, MANY as u32, String::new(), 0);
                let acquire =
                    Acquire { session, era, number, permits: 1, of, wait_ms, ttl_ms, label, node };
                if let Decision::Grant(events, ..) =
                    decide(&mut lease_table, now, table, &acquire, &cx)
                {
                    events.iter().for_each(|event| Permits::<Semaphores>::apply(table, event));
                    got += 1;
                }
            }
            (got, lease_table.asked.get() - before)
        };
        assert_eq!(retry_all(&mut table).0, 0, "all permits are held");
        (1..=2).for_each(|number| table.holders.remove(ticket(1, 0, number)));
        let (got, asked) = retry_all(&mut table);
        assert_eq!(got, 2, "the next waiter becomes the head of the queue");
        assert!(asked <= 2 * MANY as usize, "{asked}");
    }
}
