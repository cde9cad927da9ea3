//! The entity behind a lock and a semaphore: permits, who holds them, and who waits.
//!
//! Only what changes hands is an event. Leases and the queue are in the [`Warden`]'s memory; those who
//! wait are commands that are stashed, so they go where the entity goes. Nothing is done when a lease
//! runs out until somebody asks: whoever comes finds the dead and takes their place, and whoever waits
//! looks from time to time.
//!
//! A holder's token is the sequence number of the event that made it one: the journal itself sees to it
//! that no later holder has a lower one.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    ids::Ticket,
    lease::{Standing, Tenancy},
    lease_manager::Warden,
};
use crate::{
    Command, Context, Effect, EntitySettings, Event, EventSourced, Handle, Persist,
    entity::effect::Unanswered,
};

/// Sessions that wait for one lock or semaphore at once; more are refused.
pub(crate) const MAX_WAITERS: usize = 1_000;
/// The most permits that a semaphore may have.
pub const MAX_PERMITS: u32 = 10_000;
/// Dead holders that are released together: a batch has room for 4096 events, unless set.
const MAX_RELEASED: usize = 1_000;
/// Who waits looks whether a holder has died, so often in the time of a lease.
const LOOKS: u32 = 4;
/// And no more often than this.
const LOOK_MIN: Duration = Duration::from_millis(20);
/// But this often at least. Each look forgets what was asked before by those who have asked anew, every five
/// seconds, or do not wait any more.
const LOOK_MAX: Duration = Duration::from_secs(2);
/// The name of the timer for it.
const LOOK: &str = "look";

/// What the permits are of.
pub(crate) trait Flavor: Send + Sync + 'static {
    const KIND: &'static str;
}

/// One permit.
pub(crate) struct Locks;

impl Flavor for Locks {
    const KIND: &'static str = "duractor.lock";
}

/// As many permits as its users say.
pub(crate) struct Semaphores;

impl Flavor for Semaphores {
    const KIND: &'static str = "duractor.semaphore";
}

/// The entity.
pub(crate) struct Permits<F> {
    warden: Arc<Warden>,
    flavor: PhantomData<fn() -> F>,
}

impl<F> Permits<F> {
    pub(crate) fn new(warden: Arc<Warden>) -> Self {
        Self { warden, flavor: PhantomData }
    }
}

impl<F: Flavor> Permits<F> {
    /// Writes what changed, and has all who wait try again. Where so many holders have died that some may be
    /// left, they are released next.
    fn change(events: Vec<Changed>) -> Unanswered<Self> {
        let may_be_left = events.len() >= MAX_RELEASED;
        let effect = Self::persist_all(events).unstash();
        if may_be_left { effect.timer(LOOK, Duration::ZERO, Sweep {}) } else { effect }
    }
}

/// Who has permits.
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

/// Who has how many.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table {
    /// All permits; 0 before anybody said, and then it is one.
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
    /// A session took permits.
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
    /// It gave them back, or lost them with its lease.
    #[event(name = "Released")]
    Released { session: u128, era: u32, number: u64, lost: bool },
    /// There are so many from now on.
    #[event(name = "Sized")]
    Sized { permits: u32 },
}

/// Takes permits, or waits for them.
#[derive(Debug, Clone, Command)]
#[command(name = "Acquire", reply = Acquired)]
pub(crate) struct Acquire {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) number: u64,
    pub(crate) permits: u32,
    pub(crate) of: u32,
    /// 0: it does not wait.
    pub(crate) wait_ms: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) label: String,
    pub(crate) node: u64,
}

/// What became of it. New ones are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Acquired {
    Token(u64),
    /// Others have them.
    Taken,
    NoLease,
    LeaseOver,
    GivenUp,
    TooManyWait,
    /// There are so many permits while somebody holds one.
    OtherSize(u32),
}

/// Gives permits back, or gives up to wait for them. Replies whether they were held.
#[derive(Debug, Clone, Command)]
#[command(name = "Release", reply = bool)]
pub(crate) struct Release {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) number: u64,
}

/// Asks who holds, and how many wait.
#[derive(Debug, Clone, Command)]
#[command(name = "Look", reply = Holding)]
pub(crate) struct Look {}

/// Who holds, and how many wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) size: u32,
    pub(crate) holders: Vec<Holder>,
    pub(crate) waiting: u64,
}

/// Looks whether a holder has died, on behalf of those who wait.
#[derive(Debug, Clone, Command)]
#[command(name = "Sweep", reply = ())]
pub(crate) struct Sweep {}

impl<F: Flavor> EventSourced for Permits<F> {
    const KIND: &'static str = F::KIND;
    type State = Table;
    type Event = Changed;
    type Commands = (Acquire, Release, Look, Sweep, Blocked);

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
            // A repeat is recognised by its ticket.
            .dedup_count(0)
            .stash(2 * MAX_WAITERS)
            .mailbox(4 * MAX_WAITERS)
            .idle_timeout(Duration::from_secs(30))
    }
}

pub(crate) fn ticket(session: u128, era: u32, number: u64) -> Ticket {
    Ticket { session: super::ids::SessionId(session), era, number }
}

/// Takes from the dead what they held: from as many as a batch has room for. The others count as little, and
/// are left for the next one.
fn free(tenancy: &mut Tenancy, now: Instant, dead: &[&Holder]) -> Vec<Changed> {
    dead.iter().for_each(|holder| tenancy.evict(now, holder.ticket));
    let released = |holder: &&Holder| {
        let Ticket { session, era, number } = holder.ticket;
        Changed::Released { session: session.0, era, number, lost: true }
    };
    dead.iter().take(MAX_RELEASED).map(released).collect()
}

/// What is decided of an acquisition.
enum Decision {
    Reply(Acquired),
    /// With these events, the last of which has this sequence number.
    Grant(Vec<Changed>, u64),
    /// It waits. The entity looks again after this long, where a time is said.
    Wait(Option<Duration>),
}

impl<F: Flavor> Handle<Acquire> for Permits<F> {
    fn handle(&self, table: &Table, acquire: Acquire, cx: &Context) -> Effect<Self, Acquired> {
        let decide = |tenancy: &mut Tenancy, now| decide(tenancy, now, table, &acquire, cx);
        match self.warden.with(cx.id(), decide) {
            // The answer is not given: the shard is not this node's.
            None => Effect::reply(Acquired::NoLease),
            Some(Decision::Reply(reply)) => Effect::reply(reply),
            Some(Decision::Grant(events, token)) => {
                Self::change(events).reply_with(Acquired::Token(token))
            }
            Some(Decision::Wait(None)) => Effect::stash(acquire),
            Some(Decision::Wait(Some(after))) => {
                Effect::stash(acquire).timer(LOOK, after, Sweep {})
            }
        }
    }
}

fn decide(
    tenancy: &mut Tenancy,
    now: Instant,
    table: &Table,
    acquire: &Acquire,
    cx: &Context,
) -> Decision {
    let (entity, me) = (cx.id(), ticket(acquire.session, acquire.era, acquire.number));
    let refused = match tenancy.standing(now, me) {
        Standing::Good => None,
        Standing::Unknown => Some(Acquired::NoLease),
        Standing::Over => Some(Acquired::LeaseOver),
        Standing::GivenUp => Some(Acquired::GivenUp),
    };
    if let Some(refused) = refused {
        tenancy.unqueue(entity, me);
        return Decision::Reply(refused);
    }
    // Whoever waits holds nothing, and who holds concerns only the first of them. All of them ask after each
    // release: if each looked at thousands of holders, that would take seconds.
    if acquire.wait_ms > 0 && tenancy.is_behind(now, entity, me) {
        return wait(tenancy, now, entity, acquire, false);
    }
    if let Some(holder) = table.holder(me) {
        return Decision::Reply(Acquired::Token(holder.token));
    }
    let alive = |holder: &&Holder| tenancy.holds(now, holder.ticket, holder.ttl());
    let (live, dead): (Vec<_>, Vec<_>) = table.holders.iter().partition(alive);
    if acquire.of != table.size() && !live.is_empty() {
        return Decision::Reply(Acquired::OtherSize(table.size()));
    }
    let taken: u32 = live.iter().map(|holder| holder.permits).sum();
    if taken + acquire.permits <= acquire.of && tenancy.ahead(now, entity, me) == 0 {
        tenancy.unqueue(entity, me);
        let mut events = free(tenancy, now, &dead);
        if acquire.of != table.size() {
            events.push(Changed::Sized { permits: acquire.of });
        }
        let token = cx.revision().0 + events.len() as u64 + 1;
        #[cfg(feature = "planted")]
        let token = planted_token(tenancy, token);
        events.push(granted(acquire, cx, token));
        return Decision::Grant(events, token);
    }
    if acquire.wait_ms == 0 {
        return Decision::Reply(Acquired::Taken);
    }
    wait(tenancy, now, entity, acquire, !dead.is_empty())
}

/// It waits; where a holder has died, the entity looks at once.
fn wait(
    tenancy: &mut Tenancy,
    now: Instant,
    entity: &EntityId,
    acquire: &Acquire,
    has_dead: bool,
) -> Decision {
    let me = ticket(acquire.session, acquire.era, acquire.number);
    let wait = Duration::from_millis(acquire.wait_ms);
    if !tenancy.queue(now, entity, (me, acquire.permits), wait, MAX_WAITERS) {
        return Decision::Reply(Acquired::TooManyWait);
    }
    let after = Duration::from_millis(acquire.ttl_ms) / LOOKS;
    let after = if has_dead { Duration::ZERO } else { after.clamp(LOOK_MIN, LOOK_MAX) };
    Decision::Wait(tenancy.look(now, entity, after).then_some(after))
}

#[cfg(feature = "planted")]
fn planted_token(tenancy: &mut Tenancy, token: u64) -> u64 {
    if !crate::support::planted::is(crate::support::planted::Planted::TokenInMemory) {
        return token;
    }
    tenancy.given += 1;
    tenancy.given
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
        self.warden.with(cx.id(), |tenancy, _| tenancy.give_up(cx.id(), me));
        nothing::<Self>().unstash().reply_with(false)
    }
}

fn nothing<E: EventSourced>() -> Unanswered<E> {
    E::persist_all(Vec::new())
}

impl<F: Flavor> Handle<Look> for Permits<F> {
    fn handle(&self, table: &Table, _: Look, cx: &Context) -> Effect<Self, Holding> {
        let size = table.size();
        let look = |tenancy: &mut Tenancy, now| {
            let alive = |holder: &&Holder| tenancy.holds(now, holder.ticket, holder.ttl());
            let holders = table.holders.iter().filter(alive).cloned().collect();
            Holding { size, holders, waiting: tenancy.waiting(now, cx.id()) as u64 }
        };
        let holding = self.warden.with(cx.id(), look);
        Effect::reply(holding.unwrap_or(Holding { size, holders: Vec::new(), waiting: 0 }))
    }
}

impl<F: Flavor> Handle<Sweep> for Permits<F> {
    fn handle(&self, table: &Table, _: Sweep, cx: &Context) -> Effect<Self, ()> {
        let sweep = |tenancy: &mut Tenancy, now| {
            tenancy.looked(cx.id());
            let alive = |holder: &&Holder| tenancy.holds(now, holder.ticket, holder.ttl());
            let dead: Vec<_> = table.holders.iter().filter(|holder| !alive(holder)).collect();
            free(tenancy, now, &dead)
        };
        let events = self.warden.with(cx.id(), sweep).unwrap_or_default();
        // Whoever still waits asks for the next look.
        Self::change(events).no_reply()
    }
}

/// Asks who holds, and what those who hold wait for.
#[derive(Debug, Clone, Command)]
#[command(name = "Blocked", reply = Vec<Blocker>)]
pub(crate) struct Blocked {}

/// A holder, what it waits for, and how many milliseconds ago it said so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blocker {
    pub(crate) ticket: Ticket,
    pub(crate) label: String,
    pub(crate) waits: Vec<Waits>,
    pub(crate) age_ms: u64,
}

/// Kind, key, ticket, and since when by its wall clock.
pub(crate) type Waits = (String, String, u64, u64);

impl<F: Flavor> Handle<Blocked> for Permits<F> {
    fn handle(&self, table: &Table, _: Blocked, cx: &Context) -> Effect<Self, Vec<Blocker>> {
        let look = |tenancy: &mut Tenancy, now| {
            let alive = |holder: &&Holder| tenancy.holds(now, holder.ticket, holder.ttl());
            let blocker = |holder: &Holder| {
                let (waits, age) = tenancy.waits(now, holder.ticket.session);
                let named = |wait: super::lease::Wait| {
                    let (kind, key) = (wait.entity.kind().to_owned(), wait.entity.key().to_owned());
                    (kind, key, wait.ticket, wait.since_ms)
                };
                Blocker {
                    ticket: holder.ticket,
                    label: holder.label.clone(),
                    waits: waits.into_iter().map(named).collect(),
                    age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
                }
            };
            table.holders.iter().filter(alive).map(blocker).collect()
        };
        Effect::reply(self.warden.with(cx.id(), look).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use duractor_journal::{Seq, Term};

    use super::*;
    use crate::services::coordination::{
        ids::SessionId,
        lease::{Renewal, Renewed},
    };

    const TTL: Duration = Duration::from_secs(10);
    const ALL: u32 = 4_100;

    /// Cause: whoever came next released all dead holders in one batch. Consequence: where they were more
    /// than it has room for, it was refused, and nobody could use the semaphore any more.
    #[test]
    fn however_many_holders_have_died_their_permits_are_free() {
        let (start, ttl_ms) = (Instant::now(), 10_000);
        let (mut tenancy, now) = (Tenancy::new(Term(1), start), start + TTL);
        let holder = |number: u64| {
            let (ticket, label, since) = (ticket(1, 0, number), String::new(), Timestamp(0));
            Holder { ticket, permits: 1, token: number, label, node: 0, ttl_ms, since }
        };
        let holders = (1..=u64::from(ALL)).map(holder).collect();
        let mut table = Table { size: ALL, holders };
        let entity = EntityId::new(Semaphores::KIND, "a").unwrap();
        let (revision, now_ms) = (Seq(4_101), Timestamp(0));
        let cx = Context { entity, revision, now: now_ms, request_id: None, origin: None };
        let mut acquire = |session: u128, permits: u32, table: &Table| {
            let (id, wanted, waits) = (SessionId(session), BTreeSet::new(), Vec::new());
            let renewal = Renewal { session: id, era: 0, ttl: TTL, next: 0, wanted, waits };
            assert_eq!(tenancy.renew(now, renewal), Renewed::Yes);
            let (era, number, wait_ms, label, node) = (0, 1, 0, String::new(), 0);
            let acquire =
                Acquire { session, era, number, permits, of: ALL, wait_ms, ttl_ms, label, node };
            decide(&mut tenancy, now, table, &acquire, &cx)
        };
        let Decision::Grant(events, _) = acquire(2, ALL, &table) else { panic!("it is refused") };
        assert_eq!(events.len(), MAX_RELEASED + 1);
        events.iter().for_each(|event| Permits::<Semaphores>::apply(&mut table, event));
        assert!(table.holders.len() > 1);
        let next = acquire(3, 1, &table);
        assert!(matches!(next, Decision::Reply(Acquired::Taken)), "as many are held as there are");
    }

    /// Cause: after each release all who waited looked whether each holder lived. Consequence: with thousands of holders
    /// that took seconds, in which the node renewed no lease. Fix: only the first of the queue looks.
    #[test]
    fn who_waits_behind_others_does_not_look_at_holders() {
        const MANY: u64 = 1_000;
        let (now, ttl_ms, wait_ms) = (Instant::now(), 10_000, 5_000);
        let mut tenancy = Tenancy::new(Term(1), now);
        let holder = |number: u64| {
            let (ticket, label, since) = (ticket(1, 0, number), String::new(), Timestamp(0));
            Holder { ticket, permits: 1, token: number, label, node: 0, ttl_ms, since }
        };
        let mut table = Table { size: MANY as u32, holders: (1..=MANY).map(holder).collect() };
        let (id, wanted, waits) = (SessionId(2), BTreeSet::new(), Vec::new());
        let renewal = Renewal { session: id, era: 0, ttl: TTL, next: 0, wanted, waits };
        assert_eq!(tenancy.renew(now, renewal), Renewed::Yes);
        let entity = EntityId::new(Semaphores::KIND, "a").unwrap();
        let (revision, now_ms) = (Seq(MANY), Timestamp(0));
        let cx = Context { entity, revision, now: now_ms, request_id: None, origin: None };
        // How many get a permit where all ask, one after the other, and how often a holder was looked at.
        let mut all_ask = |table: &mut Table| {
            let (mut got, before) = (0, tenancy.asked.get());
            for number in 1..=MANY {
                let (session, era, of, label, node) = (2, 0, MANY as u32, String::new(), 0);
                let acquire =
                    Acquire { session, era, number, permits: 1, of, wait_ms, ttl_ms, label, node };
                if let Decision::Grant(events, _) = decide(&mut tenancy, now, table, &acquire, &cx)
                {
                    events.iter().for_each(|event| Permits::<Semaphores>::apply(table, event));
                    got += 1;
                }
            }
            (got, tenancy.asked.get() - before)
        };
        assert_eq!(all_ask(&mut table).0, 0, "all are held");
        table.holders.truncate(MANY as usize - 2);
        let (got, asked) = all_ask(&mut table);
        assert_eq!(got, 2, "whoever comes next is the first then");
        assert!(asked <= 3 * MANY as usize, "{asked}");
    }
}
