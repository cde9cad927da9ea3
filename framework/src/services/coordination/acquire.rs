//! Acquisition of lock and semaphore permits, and the guard that holds them.

use std::{fmt, pin::pin, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Member, ShardId, Timestamp, wait::Boxed};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    deadlock::detect_deadlock,
    error::CoordinationError,
    ids::{SessionId, Ticket},
    permits::{Acquire, Acquired, Flavor, Holding, Inspect, Locks, MAX_WAITERS, Permits},
    session::{RETRY_DELAY, Session},
    wanted::{ReleaseFn, TicketGuard},
};
use crate::{AskError, runtime::entity_ref::EntityRef, support::task::deadline};

/// The time limit for one request that waits in an entity's queue. A caller that waits longer
/// repeats the request and keeps its position. The limit is short because a request can be lost
/// silently while a link reconnects.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a request that does not wait for other sessions.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A session's handle to a lock or semaphore.
#[derive(Clone)]
pub(super) struct PermitHandle<F: Flavor> {
    session: Session,
    entity: EntityRef<Permits<F>>,
    shard: ShardId,
    of: u32,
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

impl HolderInfo {
    pub(crate) fn of(holder: super::permits::Holder) -> Self {
        Self {
            session: holder.ticket.session,
            label: holder.label,
            node: Some(holder.node).filter(|node| *node > 0).map(Member::from_u64),
            token: holder.token,
            permits: holder.permits,
            since: holder.since,
        }
    }
}

impl<F: Flavor> PermitHandle<F> {
    pub(super) fn new(session: &Session, name: &str, of: u32) -> Result<Self, CoordinationError> {
        let entity = session.inner.entity_in::<Permits<F>>(&session.tenant, name)?;
        let shared = session.inner.shared.upgrade().ok_or(AskError::ShuttingDown)?;
        let shard = entity.id().shard(shared.map.initial());
        Ok(Self { session: session.clone(), entity, shard, of })
    }

    pub(super) fn name(&self) -> &str {
        self.entity.id().local_key()
    }

    pub(super) fn id(&self) -> &EntityId {
        self.entity.id()
    }

    /// Acquires permits, waiting for at most `wait` if it is set. A `wait` of zero makes one
    /// request, and reports a timeout if the permits are not available.
    #[inline(never)]
    pub(super) fn acquire(
        &self,
        permits: u32,
        wait: Option<Duration>,
    ) -> Boxed<'_, Result<Guard, CoordinationError>> {
        Boxed::new(async move {
            let started = Instant::now();
            let no_wait = wait == Some(Duration::ZERO);
            let until = wait.map(|wait| deadline(if no_wait { REPLY_TIMEOUT } else { wait }));
            let timed_out = || {
                let name = self.name().to_owned();
                CoordinationError::Timeout { name, waited: started.elapsed() }
            };
            loop {
                self.session.inner.check()?;
                let attempt = self.try_once(permits, no_wait, until);
                let attempt = match until {
                    None => attempt.await,
                    // Dropping the attempt releases its ticket.
                    Some(until) => timeout_at(until, attempt).await.map_err(|_| timed_out())?,
                };
                match attempt {
                    Ok(Some(guard)) => return Ok(guard),
                    Ok(None) => {}
                    Err(CoordinationError::Timeout { .. }) if !no_wait => return Err(timed_out()),
                    Err(error) => return Err(error),
                }
                tokio::task::yield_now().await;
            }
        })
    }

    /// Makes one attempt with a single ticket. Returns `None` if the lease was lost during the
    /// attempt, which must then be repeated with a new ticket.
    async fn try_once(
        &self,
        permits: u32,
        no_wait: bool,
        until: Option<Instant>,
    ) -> Result<Option<Guard>, CoordinationError> {
        let inner = &self.session.inner;
        let wanted = inner.want(self.shard, self.id(), &self.give_back())?;
        let mut since = None;
        // Deadlock detection spans requests, because finding a cycle takes longer than one request.
        let mut deadlock = pin!(self.deadlock(wanted.ticket, wanted.since_ms));
        loop {
            if !inner.leased(self.shard, wanted.ticket.era, since).await? {
                return Ok(None);
            }
            let reply = tokio::select! {
                biased;
                reply = self.ask(&wanted, permits, no_wait, until) => reply,
                cycle = &mut deadlock => return Err(CoordinationError::Deadlock { cycle }),
                // Returning releases the queue position, so that other sessions do not wait behind
                // it.
                error = inner.closed() => return Err(error),
            };
            match reply {
                Ok(Acquired::Token(token)) if wanted.mark_held() => {
                    return Ok(Some(Guard { wanted, entity: self.id().clone(), token, permits }));
                }
                Ok(Acquired::Token(_) | Acquired::GivenUp) => return Ok(None),
                Ok(Acquired::NoLease) => since = Some(inner.force(self.shard, since).await),
                Ok(Acquired::LeaseOver) => {
                    inner.over(self.shard, wanted.ticket.era);
                    return Ok(None);
                }
                Ok(rejection) => return Err(self.rejection(rejection)),
                // The queue position is kept, unless the shard has a new owner, which assigns a new
                // one. This future is dropped when the timeout expires.
                Err(error) if !no_wait && inner.should_retry(&error) => {
                    crate::sometimes!(
                        matches!(error, AskError::Timeout { .. }),
                        "acquire_repeated"
                    );
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn deadlock(&self, ticket: Ticket, since_ms: u64) -> Vec<String> {
        if F::KIND != Locks::KIND || !self.session.inner.deadlocks {
            return std::future::pending().await;
        }
        detect_deadlock(&self.session.inner, self.id().key(), ticket, since_ms).await
    }

    async fn ask(
        &self,
        wanted: &TicketGuard,
        permits: u32,
        no_wait: bool,
        until: Option<Instant>,
    ) -> Result<Acquired, AskError> {
        let inner = &self.session.inner;
        // Keep the queue position until after the next request, even if one request is lost. Do not
        // keep it much longer, because the session may die.
        let place = 3 * LONG_POLL_TIMEOUT;
        let left = until.map_or(place, |until| until.saturating_duration_since(Instant::now()));
        let (number, era) = (wanted.ticket.number, wanted.ticket.era);
        let acquire = Acquire {
            session: inner.id.0,
            era,
            number,
            permits,
            of: self.of,
            wait_ms: if no_wait { 0 } else { left.min(place).as_millis() as u64 },
            ttl_ms: inner.ttl.as_millis() as u64,
            label: inner.label.clone(),
            node: inner.node,
        };
        let ask = self.entity.ask(acquire).timeout(left.min(LONG_POLL_TIMEOUT));
        // A repeated request gets the same result for the ticket, so it is safe to retry after any
        // outcome.
        ask.try_request_id(&format!("{}-{era}-{number}", inner.id)).await
    }

    fn rejection(&self, rejection: Acquired) -> CoordinationError {
        let name = self.name().to_owned();
        match rejection {
            Acquired::OtherSize(actual) => {
                CoordinationError::OtherSize { name, actual, wanted: self.of }
            }
            Acquired::TooManyWait => CoordinationError::TooManyWait { name, limit: MAX_WAITERS },
            _ => CoordinationError::Timeout { name, waited: Duration::ZERO },
        }
    }

    fn give_back(&self) -> ReleaseFn {
        let entity = self.entity.clone();
        Arc::new(move |release, timeout| {
            let id = format!("{:x}-{}-end", release.session, release.number);
            let ask = entity.ask(release).timeout(timeout).try_request_id(&id);
            Box::pin(async move { ask.await })
        })
    }

    pub(super) async fn holding(&self) -> Result<Holding, CoordinationError> {
        Ok(self.entity.ask(Inspect {}).await?)
    }

    pub(super) async fn holders(&self) -> Result<Vec<HolderInfo>, CoordinationError> {
        Ok(self.holding().await?.holders.into_iter().map(HolderInfo::of).collect())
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
    wanted: TicketGuard,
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
        self.entity.local_key()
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
    /// Time during which the machine was suspended counts too.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.left().is_some()
    }

    /// Returns how much longer the lock or permits are certain to be held without another renewal,
    /// or `None` if they may have been lost.
    #[must_use]
    pub fn left(&self) -> Option<Duration> {
        let TicketGuard { session, shard, ticket, .. } = &self.wanted;
        let until = session.held_until(*shard, ticket.era)?;
        Some(session.time_until(until))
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
        match self.wanted.give_back(REPLY_TIMEOUT).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(CoordinationError::Lost { name }),
            Err(error) => Err(error.into()),
        }
    }
}
