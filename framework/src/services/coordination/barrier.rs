//! Barriers: the entity and the public handle.
//!
//! Each arrival is an event. A party that retries is therefore counted once, and an opened barrier
//! stays open for all of its parties across shard moves and crashes. Waiting is not stored: an
//! arrived party polls until it learns the outcome of its generation.

use std::{mem, sync::Arc, time::Duration};

use duractor_journal::{CommitStatus, Seq, ShardId, wait::Boxed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    error::CoordinationError,
    ids::Ticket,
    lease::{LeaseTable, TicketStatus},
    lease_manager::LeaseManager,
    outcomes::Outcomes,
    permits::ticket,
    roster::{Roster, is_snapshot_due},
    session::{ATTEMPT_TIMEOUT, RETRY_DELAY, Session},
    wanted::{ReleaseFn, TicketGuard},
};
use crate::{
    AskError, Command, Context, Effect, EntitySettings, Event, EventSourced, Handle, Persist,
    runtime::entity_ref::EntityRef, support::task::deadline,
};

/// The maximum number of parties of a barrier.
pub const MAX_PARTIES: u32 = 1_000;
/// The number of recent generations whose outcomes are kept even for parties that have lost their
/// lease.
const RETAINED_GENERATIONS: u32 = 64;
/// The limit on the parties of those generations.
const RETAINED_PARTIES: u32 = 2 * MAX_PARTIES;
/// The time limit for one request. A party that waits longer repeats the request. The limit is
/// short because a request or its reply can be lost silently.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of checks for dead parties per lease duration, while parties are waiting.
const SWEEPS_PER_LEASE: u32 = 4;
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(20);
/// The name of the timer for that check.
const SWEEP_TIMER: &str = "look";

/// The barrier entity.
pub(crate) struct Barriers {
    pub(super) lease_manager: Arc<LeaseManager>,
}

/// The state of a barrier.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Gathering {
    /// The current generation, starting at 0.
    generation: u64,
    /// The number of parties required, or 0 before the first arrival.
    parties: u32,
    /// The arrived parties, each with its lease duration in milliseconds.
    arrived: Roster<u64>,
    /// The outcomes of earlier generations.
    past: Mutex<Outcomes>,
}

impl Gathering {
    /// Returns the outcome of a party's generation, or `None` if that generation is still waiting
    /// or the party is unknown.
    fn outcome(&self, party: Ticket) -> Option<Outcome> {
        let (generation, opened) = self.past.lock().of(party)?;
        Some(if opened { Outcome::Opened(generation) } else { Outcome::Broken(generation) })
    }

    fn close(&mut self, opened: bool) {
        let arrived = mem::take(&mut self.arrived);
        self.past.lock().add(self.generation, arrived.entries(), opened);
        self.generation += 1;
        self.parties = 0;
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Gathered {
    /// A party arrived.
    #[event(name = "Arrived")]
    Arrived { session: u128, era: u32, number: u64, parties: u32, ttl_ms: u64 },
    /// All parties arrived.
    #[event(name = "Opened")]
    Opened {},
    /// A party gave up or died.
    #[event(name = "Broken")]
    Broken {},
}

/// Registers a party's arrival.
#[derive(Debug, Clone, Command)]
#[command(name = "Arrive", reply = Outcome)]
pub(crate) struct Arrive {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) number: u64,
    pub(crate) parties: u32,
    pub(crate) ttl_ms: u64,
}

/// Withdraws a party. Replies whether this broke the generation.
#[derive(Debug, Clone, Command)]
#[command(name = "Leave", reply = bool)]
pub(crate) struct Leave {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) number: u64,
}

/// Waits for the outcome of an arrived party's generation.
#[derive(Debug, Clone, Command)]
#[command(name = "Await", reply = Outcome)]
pub(crate) struct Await {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) number: u64,
}

/// Checks for dead parties on behalf of the waiting ones.
#[derive(Debug, Clone, Command)]
#[command(name = "Sweep", reply = ())]
pub(crate) struct Sweep {}

/// The outcome for a party. Add new variants at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The party is counted, but others have not arrived yet.
    Waits,
    Opened(u64),
    Broken(u64),
    NoLease,
    LeaseOver,
    GivenUp,
    /// The parties already waiting use this different size.
    OtherSize(u32),
    /// The party has not arrived.
    Unknown,
}

impl EventSourced for Barriers {
    const KIND: &'static str = "duractor.barrier";
    type State = Gathering;
    type Event = Gathered;
    type Commands = (Arrive, Leave, Await, Sweep);

    fn apply(gathering: &mut Gathering, event: &Gathered) {
        match *event {
            Gathered::Arrived { session, era, number, parties, ttl_ms } => {
                gathering.parties = parties;
                gathering.arrived.insert(ticket(session, era, number), ttl_ms);
            }
            Gathered::Opened {} => gathering.close(true),
            Gathered::Broken {} => gathering.close(false),
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default()
            .keep_snapshots(2)
            .delete_events(true)
            // Duplicates are recognized by their ticket.
            .dedup_count(0)
            .stash(2 * MAX_PARTIES as usize)
            .mailbox(4 * MAX_PARTIES as usize)
            .idle_timeout(Duration::from_secs(30))
    }

    fn wants_snapshot(&self, gathering: &Gathering, _: &Gathered, revision: Seq) -> bool {
        is_snapshot_due(gathering.arrived.entries().len() + gathering.past.lock().len(), revision)
    }
}

impl Barriers {
    /// Returns whether any arrived party has died.
    fn has_dead(&self, gathering: &Gathering, cx: &Context) -> bool {
        let dead = |table: &mut LeaseTable, now| {
            !gathering.arrived.check(table, now, |ms| Duration::from_millis(*ms)).dead.is_empty()
        };
        self.lease_manager.with(cx.id(), dead).unwrap_or(false)
    }

    /// Removes some of the outcomes that no party needs any more.
    fn prune(&self, gathering: &Gathering, parties: u32, cx: &Context) {
        let retained = (RETAINED_PARTIES / parties.max(1)).min(RETAINED_GENERATIONS);
        let before = gathering.generation.saturating_sub(retained.into());
        self.lease_manager.with(cx.id(), |table, now| {
            gathering.past.lock().prune(before, |party, ttl| table.holds(now, party, ttl));
        });
    }
}

impl Handle<Arrive> for Barriers {
    fn handle(&self, gathering: &Gathering, arrive: Arrive, cx: &Context) -> Effect<Self, Outcome> {
        let Arrive { session, era, number, parties, ttl_ms } = arrive;
        let me = ticket(session, era, number);
        if let Some(outcome) = gathering.outcome(me) {
            return Effect::reply(outcome);
        }
        if gathering.arrived.entries().contains_key(&me) && !planted!(PartyCountedTwice) {
            return Effect::reply(Outcome::Waits);
        }
        let status = self.lease_manager.with(cx.id(), |table, now| table.ticket_status(now, me));
        match status {
            Some(TicketStatus::Good) => {}
            Some(TicketStatus::Unknown) | None => return Effect::reply(Outcome::NoLease),
            Some(TicketStatus::Over) => return Effect::reply(Outcome::LeaseOver),
            Some(TicketStatus::GivenUp) => return Effect::reply(Outcome::GivenUp),
        }
        // A dead party breaks its generation, and this arrival starts the next one.
        let broken = self.has_dead(gathering, cx);
        let mut events = Vec::new();
        let mut before = gathering.arrived.entries().len();
        if broken {
            events.push(Gathered::Broken {});
            before = 0;
        } else if before > 0 && gathering.parties != parties {
            return Effect::reply(Outcome::OtherSize(gathering.parties));
        }
        self.prune(gathering, parties, cx);
        let generation = gathering.generation + u64::from(broken);
        events.push(Gathered::Arrived { session, era, number, parties, ttl_ms });
        let opened = before + 1 >= parties as usize;
        if opened {
            events.push(Gathered::Opened {});
        }
        let outcome = if opened { Outcome::Opened(generation) } else { Outcome::Waits };
        let effect = Self::persist_all(events);
        let effect = if opened || broken { effect.unstash() } else { effect };
        effect.reply_with(outcome)
    }
}

impl Handle<Leave> for Barriers {
    fn handle(&self, gathering: &Gathering, leave: Leave, cx: &Context) -> Effect<Self, bool> {
        let me = ticket(leave.session, leave.era, leave.number);
        if gathering.arrived.entries().contains_key(&me) {
            return Self::persist(Gathered::Broken {}).unstash().reply_with(true);
        }
        // Reject a delayed arrival. A party that has an outcome keeps its ticket to learn it.
        if gathering.outcome(me).is_none() {
            self.lease_manager.with(cx.id(), |table, _| table.give_up(me));
        }
        Effect::reply(false)
    }
}

impl Handle<Await> for Barriers {
    fn handle(&self, gathering: &Gathering, wait: Await, cx: &Context) -> Effect<Self, Outcome> {
        let me = ticket(wait.session, wait.era, wait.number);
        if let Some(outcome) = gathering.outcome(me) {
            return Effect::reply(outcome);
        }
        let Some(ttl_ms) = gathering.arrived.entries().get(&me) else {
            return Effect::reply(Outcome::Unknown);
        };
        let after = (Duration::from_millis(*ttl_ms) / SWEEPS_PER_LEASE).max(MIN_SWEEP_INTERVAL);
        let look = |table: &mut LeaseTable, now| table.schedule_sweep(now, cx.id(), after);
        match self.lease_manager.with(cx.id(), look) {
            Some(false) => Effect::stash(wait),
            _ => Effect::stash(wait).timer(SWEEP_TIMER, after, Sweep {}),
        }
    }
}

impl Handle<Sweep> for Barriers {
    fn handle(&self, gathering: &Gathering, _: Sweep, cx: &Context) -> Effect<Self, ()> {
        self.lease_manager.with(cx.id(), |table, _| table.clear_sweep(cx.id()));
        let broken = self.has_dead(gathering, cx).then_some(Gathered::Broken {});
        // The unstashed waiters schedule the next sweep.
        Self::persist_all(broken.into_iter().collect()).unstash().no_reply()
    }
}

/// A session's handle to a cluster-wide barrier. A fixed number of parties wait for each other and
/// then all proceed, after which the barrier can be reused.
///
/// Created by [`Node::barrier`](crate::Node::barrier) or [`Session::barrier`]. Cheap to clone.
#[derive(Clone)]
pub struct Barrier {
    session: Session,
    entity: EntityRef<Barriers>,
    shard: ShardId,
    parties: u32,
}

impl Session {
    /// Returns this session's handle to the named barrier. `parties` must be from 1 to 1,000, and
    /// the same for all users of the barrier.
    ///
    /// # Errors
    ///
    /// - [`CoordinationError::Invalid`] if `parties` is out of range.
    /// - [`CoordinationError::Ask`] if the name is invalid or the node has shut down.
    pub fn barrier(&self, name: &str, parties: u32) -> Result<Barrier, CoordinationError> {
        if !(1..=MAX_PARTIES).contains(&parties) {
            let name = name.to_owned();
            let reason = "a barrier must have 1 to 1000 parties";
            return Err(CoordinationError::Invalid { name, wanted: parties, reason });
        }
        let entity = self.inner.entity_in::<Barriers>(&self.tenant, name)?;
        let shared = self.inner.shared.upgrade().ok_or(AskError::ShuttingDown)?;
        let shard = entity.id().shard(shared.map.initial());
        Ok(Barrier { session: self.clone(), entity, shard, parties })
    }
}

impl Barrier {
    /// Returns the barrier's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.entity.id().local_key()
    }

    /// Arrives at the barrier and waits until all parties have arrived. Returns the generation,
    /// which is the number of earlier uses of the barrier. Two concurrent waits of one session
    /// count as two parties.
    ///
    /// Dropping the future breaks the generation, as does the death of a party's session.
    ///
    /// # Errors
    ///
    /// - [`CoordinationError::Timeout`] if not all parties arrived in time. This breaks the
    ///   generation, and the next arrival starts a new one. The error is returned only once the
    ///   barrier has recorded the timeout, which takes a moment. If all parties have arrived by
    ///   then, this party passes too.
    /// - [`CoordinationError::Broken`] if another party timed out, dropped its future or died.
    /// - [`AskError::OutcomeUnknown`] if the barrier does not reply for a second or two, or if the
    ///   session has lost its lease and the barrier has no record of this party. The party may have
    ///   been counted, and the others may pass.
    /// - [`CoordinationError::OtherSize`] if the waiting parties use a different size.
    pub async fn wait(&self, timeout: Duration) -> Result<u64, CoordinationError> {
        self.wait_boxed(timeout).await
    }

    #[inline(never)]
    fn wait_boxed(&self, timeout: Duration) -> Boxed<'_, Result<u64, CoordinationError>> {
        Boxed::new(self.wait_inner(timeout))
    }

    async fn wait_inner(&self, timeout: Duration) -> Result<u64, CoordinationError> {
        self.session.inner.check()?;
        let started = Instant::now();
        let until = deadline(timeout);
        // Dropping this withdraws the arrival.
        let mut wanted = self.want()?;
        let mut may_have_arrived = false;
        let arrived = async {
            tokio::select! {
                biased;
                result = self.arrive(&mut wanted, &mut may_have_arrived, until) => result,
                error = self.session.inner.closed() => Err(error),
            }
        };
        let error = match timeout_at(until, arrived).await {
            Ok(result @ (Ok(_) | Err(CoordinationError::Broken { .. }))) => {
                wanted.forget();
                return result;
            }
            Ok(Err(CoordinationError::Ask(_))) if Instant::now() >= until => None,
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        // An error says nothing about the outcome of earlier requests.
        let passed = if may_have_arrived { self.withdraw(&wanted).await } else { Ok(None) };
        let passed = passed.map_err(|error| {
            let reason = format!("the party stopped waiting without an outcome: {error}");
            AskError::OutcomeUnknown { shard: self.shard, reason }
        })?;
        wanted.forget();
        if let Some(generation) = passed {
            return Ok(generation);
        }
        self.session.inner.check()?;
        let name = self.name().to_owned();
        Err(error.unwrap_or(CoordinationError::Timeout { name, waited: started.elapsed() }))
    }

    /// Withdraws the party. Returns the generation if all parties arrived before the withdrawal, or
    /// an error if the outcome is unknown. The ticket stays valid, so that its outcome is kept.
    async fn withdraw(&self, wanted: &TicketGuard) -> Result<Option<u64>, AskError> {
        if self.leave()(wanted.release(), ATTEMPT_TIMEOUT).await? {
            return Ok(None);
        }
        let is_leased = || self.session.inner.leased_until(self.shard, wanted.ticket.era).is_some();
        match self.outcome(wanted.ticket, Instant::now() + ATTEMPT_TIMEOUT).await? {
            Outcome::Opened(generation) => Ok(Some(generation)),
            Outcome::Unknown if !is_leased() => Err(self.forgotten()),
            _ => Ok(None),
        }
    }

    /// Returns the error for a party that may have arrived, but is unknown to the barrier.
    fn forgotten(&self) -> AskError {
        let reason = "the barrier may have forgotten the party's outcome".to_owned();
        AskError::OutcomeUnknown { shard: self.shard, reason }
    }

    /// Arrives and waits for the outcome. Once the party may have arrived, it never takes another
    /// ticket, because it could then be counted twice.
    async fn arrive(
        &self,
        wanted: &mut TicketGuard,
        may_have_arrived: &mut bool,
        until: Instant,
    ) -> Result<u64, CoordinationError> {
        let inner = &self.session.inner;
        let name = || self.name().to_owned();
        let mut since = None;
        loop {
            let earlier = *may_have_arrived;
            let outcome = if inner.leased(self.shard, wanted.ticket.era, since).await? {
                *may_have_arrived = true;
                self.ask(wanted, until).await
            } else if earlier {
                // The party's generation breaks, unless it opened before the lease was lost.
                self.outcome(wanted.ticket, until).await
            } else {
                inner.check()?;
                *wanted = self.want()?;
                continue;
            };
            let outcome = match outcome {
                Ok(Outcome::Waits) => self.outcome(wanted.ticket, until).await?,
                Ok(outcome) => outcome,
                Err(error) => {
                    *may_have_arrived = earlier || error.commit_status() != CommitStatus::None;
                    if !inner.should_retry(&error) {
                        return Err(error.into());
                    }
                    // This future is dropped when the timeout expires.
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            match outcome {
                Outcome::Opened(generation) => return Ok(generation),
                Outcome::Broken(generation) => {
                    return Err(CoordinationError::Broken { name: name(), generation });
                }
                Outcome::OtherSize(actual) => {
                    let wanted = self.parties;
                    return Err(CoordinationError::OtherSize { name: name(), actual, wanted });
                }
                Outcome::NoLease => since = Some(inner.force(self.shard, since).await),
                Outcome::LeaseOver => inner.over(self.shard, wanted.ticket.era),
                Outcome::Waits | Outcome::GivenUp | Outcome::Unknown => {
                    return Err(self.forgotten().into());
                }
            }
            tokio::task::yield_now().await;
        }
    }

    fn want(&self) -> Result<TicketGuard, CoordinationError> {
        self.session.inner.want(self.shard, self.entity.id(), &self.leave())
    }

    async fn ask(&self, wanted: &TicketGuard, until: Instant) -> Result<Outcome, AskError> {
        let Ticket { session, era, number } = wanted.ticket;
        let ttl_ms = self.session.inner.ttl.as_millis() as u64;
        let arrive = Arrive { session: session.0, era, number, parties: self.parties, ttl_ms };
        let ask = self.entity.ask(arrive).timeout(left(until).min(LONG_POLL_TIMEOUT));
        // A repeated arrival counts once, so it is safe to retry after any outcome.
        ask.try_request_id(&format!("{session}-{era}-{number}")).await
    }

    /// Polls until the outcome of the party's generation is known.
    async fn outcome(&self, party: Ticket, until: Instant) -> Result<Outcome, AskError> {
        let Ticket { session, era, number } = party;
        loop {
            let wait = Await { session: session.0, era, number };
            match self.entity.ask(wait).timeout(left(until).min(LONG_POLL_TIMEOUT)).await {
                Ok(outcome) => return Ok(outcome),
                Err(error) if Instant::now() >= until => return Err(error),
                Err(error @ (AskError::ShuttingDown | AskError::NodeFailed { .. })) => {
                    return Err(error);
                }
                // The request is read-only, so it can be retried any number of times.
                Err(error) => tracing::debug!(%error, "barrier outcome request failed; retrying"),
            }
            sleep(MIN_SWEEP_INTERVAL).await;
        }
    }

    fn leave(&self) -> ReleaseFn {
        let entity = self.entity.clone();
        Arc::new(move |release, timeout| {
            let (session, era, number) = (release.session, release.era, release.number);
            let leave = Leave { session, era, number };
            let ask = entity.ask(leave).timeout(timeout);
            let ask = ask.try_request_id(&format!("{session:x}-{number}-end"));
            Box::pin(async move { ask.await })
        })
    }
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}
