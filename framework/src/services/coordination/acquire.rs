//! Acquisition of lock and semaphore permits, and the guard that holds them.

use std::{fmt, pin::pin, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Member, ShardId, Timestamp, wait::Boxed};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    deadlock::found,
    error::CoordinationError,
    ids::{SessionId, Ticket},
    permits::{Acquire, Acquired, Flavor, Holding, Locks, Look, MAX_WAITERS, Permits},
    session::{PAUSE, Session},
    side::MAX_TICKETS,
    wanted::{GiveBack, Wanted},
};
use crate::{AskError, RequestId, runtime::entity_ref::EntityRef, support::task::deadline};

/// The time limit for one request that waits in an entity's queue. A caller that waits longer
/// repeats the request and keeps its position. The limit is short because a request can be lost
/// silently while a link reconnects.
const LEG: Duration = Duration::from_secs(5);
/// The time limit for a request that does not wait for other sessions.
const ANSWER: Duration = Duration::from_secs(5);

/// A session's handle to a lock or semaphore.
pub(super) struct Seat<F: Flavor> {
    session: Session,
    entity: EntityRef<Permits<F>>,
    shard: ShardId,
    of: u32,
}

impl<F: Flavor> Clone for Seat<F> {
    fn clone(&self) -> Self {
        let (session, entity) = (self.session.clone(), self.entity.clone());
        Self { session, entity, shard: self.shard, of: self.of }
    }
}

/// A holder of a lock or of semaphore permits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderInfo {
    /// The holding session.
    pub session: SessionId,
    /// The session's label.
    pub label: String,
    /// The session's node, or `None` if that node is not a cluster member.
    pub node: Option<Member>,
    /// The fencing token.
    pub token: u64,
    /// The number of permits held. Always 1 for a lock.
    pub permits: u32,
    /// When the permits were granted, by the wall clock of the granting node.
    pub since: Timestamp,
}

/// The outcome of one acquisition attempt.
enum Tried {
    Got(Guard),
    /// The lease was lost during the attempt, so retry with a new ticket.
    Again,
    Failed(CoordinationError),
}

impl<F: Flavor> Seat<F> {
    pub(super) fn new(session: &Session, name: &str, of: u32) -> Result<Self, CoordinationError> {
        let entity = session.inner.entity::<Permits<F>>(name)?;
        let shared = session.inner.shared.upgrade().ok_or(AskError::ShuttingDown)?;
        let shard = entity.id().shard(shared.journal.shards());
        Ok(Self { session: session.clone(), entity, shard, of })
    }

    pub(super) fn name(&self) -> &str {
        self.entity.id().key()
    }

    pub(super) fn id(&self) -> &EntityId {
        self.entity.id()
    }

    /// Acquires permits, waiting for at most `wait` if it is set. Returns `None` if `wait` is zero
    /// and the permits are not available.
    #[inline(never)]
    pub(super) fn acquire(
        &self,
        permits: u32,
        wait: Option<Duration>,
    ) -> Boxed<'_, Result<Option<Guard>, CoordinationError>> {
        Boxed::new(self.acquire_inner(permits, wait))
    }

    async fn acquire_inner(
        &self,
        permits: u32,
        wait: Option<Duration>,
    ) -> Result<Option<Guard>, CoordinationError> {
        let begun = Instant::now();
        let at_once = wait == Some(Duration::ZERO);
        let until = wait.map(|wait| deadline(if at_once { ANSWER } else { wait }));
        let late = || {
            let name = self.name().to_owned();
            CoordinationError::Timeout { name, waited: begun.elapsed() }
        };
        loop {
            self.session.inner.check()?;
            let tried = self.try_once(permits, at_once, until);
            let tried = match until {
                None => tried.await,
                // Dropping the attempt releases its ticket.
                Some(until) => timeout_at(until, tried).await.map_err(|_| late())?,
            };
            match tried {
                Tried::Got(guard) => return Ok(Some(guard)),
                Tried::Again => {}
                Tried::Failed(CoordinationError::Timeout { .. }) if at_once => return Ok(None),
                Tried::Failed(CoordinationError::Timeout { .. }) => return Err(late()),
                Tried::Failed(error) => return Err(error),
            }
            tokio::task::yield_now().await;
        }
    }

    /// Makes one attempt with a single ticket.
    async fn try_once(&self, permits: u32, at_once: bool, until: Option<Instant>) -> Tried {
        let inner = &self.session.inner;
        let Some(wanted) = inner.want(self.shard, self.id(), &self.give_back()) else {
            let (name, limit) = (self.name().to_owned(), MAX_TICKETS);
            return Tried::Failed(CoordinationError::TooManyTickets { name, limit });
        };
        let mut since = None;
        // Deadlock detection spans requests, because finding a cycle takes longer than one request.
        let mut deadlock = pin!(self.deadlock(wanted.ticket, wanted.since_ms));
        loop {
            match inner.leased(self.shard, wanted.ticket.era, since).await {
                Ok(true) => {}
                Ok(false) => return Tried::Again,
                Err(error) => return Tried::Failed(error),
            }
            let asked = tokio::select! {
                biased;
                asked = self.ask(&wanted, permits, at_once, until) => asked,
                cycle = &mut deadlock => {
                    return Tried::Failed(CoordinationError::Deadlock { cycle });
                }
                // Returning releases the queue position, so that other sessions do not wait behind
                // it.
                error = inner.closed() => return Tried::Failed(error),
            };
            match asked {
                Ok(Acquired::Token(token)) if wanted.got() => {
                    return Tried::Got(self.guard(wanted, token, permits));
                }
                Ok(Acquired::Token(_) | Acquired::GivenUp) => return Tried::Again,
                Ok(Acquired::NoLease) => {
                    // A renewal sent at this same instant would count as new, so none is sent until
                    // the clock advances.
                    if since == Some(Instant::now()) {
                        sleep(PAUSE).await;
                    }
                    since = Some(inner.force(self.shard));
                }
                Ok(Acquired::LeaseOver) => {
                    inner.over(self.shard, wanted.ticket.era);
                    return Tried::Again;
                }
                Ok(refused) => return Tried::Failed(self.refused(refused)),
                // The queue position is kept, unless the shard has a new owner, which assigns a new
                // one. This future is dropped when the timeout expires.
                Err(error) if !at_once && inner.asks_again(&error) => sleep(PAUSE).await,
                Err(error) => return Tried::Failed(error.into()),
            }
        }
    }

    async fn deadlock(&self, ticket: Ticket, since_ms: u64) -> Vec<String> {
        if F::KIND != Locks::KIND || !self.session.inner.deadlocks {
            return std::future::pending().await;
        }
        found(&self.session.inner, self.name(), ticket, since_ms).await
    }

    async fn ask(
        &self,
        wanted: &Wanted,
        permits: u32,
        at_once: bool,
        until: Option<Instant>,
    ) -> Result<Acquired, AskError> {
        let inner = &self.session.inner;
        // Keep the queue position until after the next request, even if one request is lost. Do not
        // keep it much longer, because the session may die.
        let place = 3 * LEG;
        let left = until.map_or(place, |until| until.saturating_duration_since(Instant::now()));
        let (number, era) = (wanted.ticket.number, wanted.ticket.era);
        let acquire = Acquire {
            session: inner.id.0,
            era,
            number,
            permits,
            of: self.of,
            wait_ms: if at_once { 0 } else { left.min(place).as_millis() as u64 },
            ttl_ms: inner.ttl.as_millis() as u64,
            label: inner.label.clone(),
            node: inner.node,
        };
        let mut ask = self.entity.ask(acquire).timeout(left.min(LEG));
        // A repeated request gets the same result for the ticket, so it is safe to retry after any
        // outcome.
        if let Ok(id) = RequestId::new(&format!("{}-{era}-{number}", inner.id)) {
            ask = ask.request_id(id);
        }
        ask.await
    }

    fn refused(&self, refused: Acquired) -> CoordinationError {
        let name = self.name().to_owned();
        match refused {
            Acquired::OtherSize(actual) => {
                CoordinationError::OtherSize { name, actual, wanted: self.of }
            }
            Acquired::TooManyWait => CoordinationError::TooManyWait { name, limit: MAX_WAITERS },
            _ => CoordinationError::Timeout { name, waited: Duration::ZERO },
        }
    }

    fn give_back(&self) -> GiveBack {
        let entity = self.entity.clone();
        Arc::new(move |release, patience| {
            let (entity, number) = (entity.clone(), release.number);
            let id = RequestId::new(&format!("{:x}-{number}-end", release.session));
            Box::pin(async move {
                let ask = entity.ask(release).timeout(patience);
                match id {
                    Ok(id) => ask.request_id(id).await,
                    Err(_) => ask.await,
                }
            })
        })
    }

    fn guard(&self, wanted: Wanted, token: u64, permits: u32) -> Guard {
        Guard { wanted, entity: self.id().clone(), token, permits }
    }

    pub(super) async fn holding(&self) -> Result<Holding, CoordinationError> {
        Ok(self.entity.ask(Look {}).await?)
    }

    pub(super) async fn holders(&self) -> Result<Vec<HolderInfo>, CoordinationError> {
        let holders = self.holding().await?.holders.into_iter();
        let info = |holder: super::permits::Holder| HolderInfo {
            session: holder.ticket.session,
            label: holder.label,
            node: Some(holder.node).filter(|node| *node > 0).map(Member::from_u64),
            token: holder.token,
            permits: holder.permits,
            since: holder.since,
        };
        Ok(holders.map(info).collect())
    }
}

/// A held lock or held semaphore permits. Dropping the guard releases them in the background.
/// [`release`](Self::release) waits for the release and reports whether they were held the whole
/// time.
///
/// Check [`is_held`](Self::is_held) before each step that needs the lock, stop working when
/// [`lost`](Self::lost) completes, and pass the [`token`](Self::token) to the protected resource.
/// Only the token protects against this process being paused after the check.
#[must_use = "dropping the guard releases the lock or permits"]
pub struct Guard {
    wanted: Wanted,
    entity: EntityId,
    token: u64,
    permits: u32,
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (entity, token) = (&self.entity, self.token);
        f.debug_struct("Guard").field("of", entity).field("token", &token).finish_non_exhaustive()
    }
}

impl Guard {
    /// Returns the name of the lock or semaphore.
    #[must_use]
    pub fn name(&self) -> &str {
        self.entity.key()
    }

    /// Returns the fencing token, which is at least 1. Every later holder, in any session on any
    /// node, gets a higher token. The protected resource should remember the highest token that it
    /// has seen and reject lower ones.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the number of permits held. Always 1 for a lock.
    #[must_use]
    pub fn permits(&self) -> u32 {
        self.permits
    }

    /// Returns whether the lock or permits are certainly still held. Once false, it stays false,
    /// even if no other session has acquired them yet.
    ///
    /// This is a local check against the monotonic clock. It counts from when the last acknowledged
    /// renewal was sent, so it becomes false before the shard's owner grants anything to another
    /// session. This assumes that the clocks run at about the same rate, with a margin of 10%.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.left().is_some()
    }

    /// Returns how much longer the lock or permits are certain to be held without another renewal,
    /// or `None` if they may have been lost.
    #[must_use]
    pub fn left(&self) -> Option<Duration> {
        let Wanted { session, shard, ticket, .. } = &self.wanted;
        let until = session.held_until(*shard, ticket.era)?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    /// Waits until the lock or permits may have been lost, that is, until
    /// [`is_held`](Self::is_held) is false. Use it in a `select!` alongside the protected work. It
    /// also completes when the node shuts down; the node then waits up to one second for the
    /// release.
    pub async fn lost(&self) {
        self.wanted.session.lost(self.wanted.shard, self.wanted.ticket.era).await;
    }

    /// Releases the lock or permits, and returns once other sessions can acquire them. If the
    /// future is dropped, the release continues in the background.
    ///
    /// # Errors
    ///
    /// - [`CoordinationError::Lost`] if they were not held continuously until now. The protected
    ///   work may have overlapped with another holder's.
    /// - [`CoordinationError::Ask`] if the entity could not be reached within 5 seconds. The
    ///   release is retried in the background.
    pub async fn release(self) -> Result<(), CoordinationError> {
        let name = self.name().to_owned();
        match self.wanted.give_back(ANSWER).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(CoordinationError::Lost { name }),
            Err(error) => Err(error.into()),
        }
    }
}
