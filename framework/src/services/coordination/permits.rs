//! The entity behind locks and semaphores: the permits, their holders and the waiters.
//!
//! Only changes of holder are events. Leases and the wait queue live in the [`LeaseManager`]'s
//! memory. Waiters are stashed commands, so they follow the entity when it moves. Leases expire
//! lazily: an acquisition evicts dead holders and takes their place, and waiters trigger periodic
//! sweeps.
//!
//! A holder's fencing token is the sequence number of the event that granted its permits, so the
//! journal itself guarantees that no later holder has a lower token. A restore can
//! reuse sequence numbers, so later lineages add a multiple of the shard's writer epoch.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Term, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    ids::Ticket,
    lease::{LeaseTable, TicketStatus, Wait},
    lease_manager::LeaseManager,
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
    /// Persists the events and unstashes all waiters so that they retry. If the batch is full, more
    /// dead holders may remain, so an immediate sweep is scheduled.
    fn change(events: Vec<Changed>) -> EffectBuilder<Self> {
        let more_may_remain = events.len() >= MAX_RELEASED;
        let effect = Self::persist_all(events).unstash();
        if more_may_remain { effect.timer(SWEEP_TIMER, Duration::ZERO, Sweep {}) } else { effect }
    }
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table {
    /// The total number of permits. 0 if it was never set, which counts as 1.
    size: u32,
    holders: Vec<Holder>,
}

impl Table {
    fn size(&self) -> u32 {
        self.size.max(1)
    }

    fn holder(&self, ticket: Ticket) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.ticket == ticket)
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
                table.holders.push(holder);
            }
            Changed::Released { session, era, number, .. } => {
                let ticket = ticket(session, era, number);
                table.holders.retain(|holder| holder.ticket != ticket);
            }
            Changed::Sized { permits } => table.size = permits,
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default()
            .snapshot_every(100)
            .keep_snapshots(2)
            .delete_events(true)
            // Duplicates are recognized by their ticket.
            .dedup_count(0)
            .stash(2 * MAX_WAITERS)
            .mailbox(4 * MAX_WAITERS)
            .idle_timeout(Duration::from_secs(30))
    }
}

pub(crate) fn ticket(session: u128, era: u32, number: u64) -> Ticket {
    Ticket { session: super::ids::SessionId(session), era, number }
}

/// Evicts dead holders, and returns release events for as many as fit in a batch. The rest are
/// equally invalid and are released by the next batch.
fn free(lease_table: &mut LeaseTable, now: Instant, dead: &[&Holder]) -> Vec<Changed> {
    dead.iter().for_each(|holder| lease_table.evict(now, holder.ticket));
    let released = |holder: &&Holder| {
        let Ticket { session, era, number } = holder.ticket;
        Changed::Released { session: session.0, era, number, lost: true }
    };
    dead.iter().take(MAX_RELEASED).map(released).collect()
}

/// The decision on an acquisition.
enum Decision {
    Reply(Acquired),
    /// Grant the permits with these events. The number is the fencing token.
    Grant(Vec<Changed>, u64),
    /// Queue the request. If a delay is given, schedule a sweep after it.
    Wait(Option<Duration>),
}

impl<F: Flavor> Handle<Acquire> for Permits<F> {
    fn handle(&self, table: &Table, acquire: Acquire, cx: &Context) -> Effect<Self, Acquired> {
        let decide =
            |lease_table: &mut LeaseTable, now| decide(lease_table, now, table, &acquire, cx);
        match self.lease_manager.with(cx.id(), decide) {
            // This node does not own the shard, so the reply is never sent.
            None => Effect::reply(Acquired::NoLease),
            Some(Decision::Reply(reply)) => Effect::reply(reply),
            Some(Decision::Grant(events, token)) => {
                Self::change(events).reply_with(Acquired::Token(token))
            }
            Some(Decision::Wait(None)) => Effect::stash(acquire),
            Some(Decision::Wait(Some(after))) => {
                Effect::stash(acquire).timer(SWEEP_TIMER, after, Sweep {})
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
    // A waiter holds nothing, and only the first waiter needs to examine the holders. All waiters
    // retry after each release, which would take seconds if each examined thousands of holders.
    if acquire.wait_ms > 0 && lease_table.is_behind(now, entity, me) {
        return wait(lease_table, now, entity, acquire, false);
    }
    if let Some(holder) = table.holder(me) {
        return Decision::Reply(Acquired::Token(holder.token));
    }
    let alive = |holder: &&Holder| lease_table.holds(now, holder.ticket, holder.ttl());
    let (live, dead): (Vec<_>, Vec<_>) = table.holders.iter().partition(alive);
    if acquire.of != table.size() && !live.is_empty() {
        return Decision::Reply(Acquired::OtherSize(table.size()));
    }
    let taken: u32 = live.iter().map(|holder| holder.permits).sum();
    if taken + acquire.permits <= acquire.of && lease_table.ahead(now, entity, me) == 0 {
        lease_table.unqueue(entity, me);
        let mut events = free(lease_table, now, &dead);
        if acquire.of != table.size() {
            events.push(Changed::Sized { permits: acquire.of });
        }
        let mut token = token_offset(lease_table.epoch) + cx.revision().0 + events.len() as u64 + 1;
        if planted!(TokenInMemory) {
            lease_table.given += 1;
            token = lease_table.given;
        }
        events.push(granted(acquire, cx, token));
        return Decision::Grant(events, token);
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
    let wait = Duration::from_millis(acquire.wait_ms);
    if !lease_table.queue(now, entity, (me, acquire.permits), wait, MAX_WAITERS) {
        return Decision::Reply(Acquired::TooManyWait);
    }
    let after = Duration::from_millis(acquire.ttl_ms) / SWEEPS_PER_LEASE;
    let after =
        if has_dead { Duration::ZERO } else { after.clamp(MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL) };
    Decision::Wait(lease_table.schedule_sweep(now, entity, after).then_some(after))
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
        if table.holder(me).is_some() {
            let event = Changed::Released { session, era, number, lost: false };
            return Self::persist(event).unstash().reply_with(true);
        }
        self.lease_manager.with(cx.id(), |lease_table, _| lease_table.give_up(cx.id(), me));
        Effect::nothing().unstash().reply_with(false)
    }
}

impl<F: Flavor> Handle<Inspect> for Permits<F> {
    fn handle(&self, table: &Table, _: Inspect, cx: &Context) -> Effect<Self, Holding> {
        let size = table.size();
        let look = |lease_table: &mut LeaseTable, now| {
            let alive = |holder: &&Holder| lease_table.holds(now, holder.ticket, holder.ttl());
            let holders = table.holders.iter().filter(alive).cloned().collect();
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
            let alive = |holder: &&Holder| lease_table.holds(now, holder.ticket, holder.ttl());
            let dead: Vec<_> = table.holders.iter().filter(|holder| !alive(holder)).collect();
            free(lease_table, now, &dead)
        };
        let events = self.lease_manager.with(cx.id(), sweep).unwrap_or_default();
        // The unstashed waiters schedule the next sweep.
        Self::change(events).no_reply()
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
            let alive = |holder: &&Holder| lease_table.holds(now, holder.ticket, holder.ttl());
            let blocker = |holder: &Holder| {
                let (waits, age) = lease_table.waits(now, holder.ticket.session);
                Blocker {
                    ticket: holder.ticket,
                    label: holder.label.clone(),
                    waits: waits.iter().map(Wait::to_wire).collect(),
                    age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
                }
            };
            table.holders.iter().filter(alive).map(blocker).collect()
        };
        Effect::reply(self.lease_manager.with(cx.id(), look).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use duractor_journal::Seq;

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
        Table { size, holders: (1..=size.into()).map(holder).collect() }
    }

    fn begin_lease(lease_table: &mut LeaseTable, now: Instant, session: u128) {
        let (session, wanted, waits) = (SessionId(session), BTreeSet::new(), Vec::new());
        let renewal = Renewal { session, era: 0, ttl: TTL, next: 0, wanted, waits };
        assert_eq!(lease_table.renew(now, renewal), Renewed::Yes);
    }

    fn context(revision: u64) -> Context {
        Context::new(EntityId::new(Semaphores::KIND, "a").unwrap(), Seq(revision), Timestamp(0))
    }

    /// Cause: the next acquisition released all dead holders in one batch. Consequence: if they
    /// exceeded the batch limit, the batch was rejected and the semaphore became unusable.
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
        let Decision::Grant(events, _) = acquire(2, ALL, &table) else {
            panic!("expected the permits to be granted")
        };
        assert_eq!(events.len(), MAX_RELEASED + 1);
        events.iter().for_each(|event| Permits::<Semaphores>::apply(&mut table, event));
        assert!(table.holders.len() > 1);
        let next = acquire(3, 1, &table);
        assert!(matches!(next, Decision::Reply(Acquired::Taken)), "all permits are held");
    }

    /// Cause: after each release, every waiter checked whether each holder was alive. Consequence:
    /// with thousands of holders this took seconds, during which the node renewed no leases. Fix:
    /// only the first waiter checks.
    #[test]
    fn only_first_waiter_examines_holders() {
        const MANY: u64 = 1_000;
        let (now, ttl_ms, wait_ms) = (Instant::now(), 10_000, 5_000);
        let mut lease_table = LeaseTable::new(Term(1), now);
        let mut table = full(MANY as u32);
        begin_lease(&mut lease_table, now, 2);
        let cx = context(MANY);
        // Lets each waiter retry in turn. Returns the number of grants and the number of holder
        // checks.
        let mut retry_all = |table: &mut Table| {
            let (mut got, before) = (0, lease_table.asked.get());
            for number in 1..=MANY {
                let (session, era, of, label, node) = (2, 0, MANY as u32, String::new(), 0);
                let acquire =
                    Acquire { session, era, number, permits: 1, of, wait_ms, ttl_ms, label, node };
                if let Decision::Grant(events, _) =
                    decide(&mut lease_table, now, table, &acquire, &cx)
                {
                    events.iter().for_each(|event| Permits::<Semaphores>::apply(table, event));
                    got += 1;
                }
            }
            (got, lease_table.asked.get() - before)
        };
        assert_eq!(retry_all(&mut table).0, 0, "all permits are held");
        table.holders.truncate(MANY as usize - 2);
        let (got, asked) = retry_all(&mut table);
        assert_eq!(got, 2, "the next waiter becomes the head of the queue");
        assert!(asked <= 3 * MANY as usize, "{asked}");
    }
}
