//! Sessions, which acquire locks and lose them when they die.
//!
//! A session renews its leases in the background, three times per lease duration, with one message
//! for each shard in which it holds or waits for something, and earlier once many of its tickets
//! have ended. The renewal tasks end with the session.
//!
//! All instants in this module are on the [lease clock](Inner::now), and not valid for timers.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use duractor_journal::{CommitStatus, EntityId, ShardId, Tenant, env::Clock};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    error::CoordinationError,
    ids::{SessionId, Ticket},
    lease::MAX_SESSIONS,
    leases::{End, LeaseStatus, Leases, Renew},
    options::SessionOptions,
    permits::{Flavor, Locks, Permits, Semaphores, Sweep, Waits},
    side::SessionLease,
};
use crate::{
    entity::{context::Kinds, error::AskError, event_sourced::EventSourced},
    runtime::{entity_ref::EntityRef, node_context::NodeContext},
    support::{lease_clock, task::until},
};

/// The time limit for one attempt to renew a lease or release a ticket.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between failed attempts.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(30);
/// The longest sleep of a renewal task. Timers stop during a suspend, so this bounds how long it
/// takes to notice one.
const SUSPEND_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A coordination session on this node. Everything that it holds is lost when it ends or its
/// process dies.
///
/// Each node has its own session, which [`Node::lock`](crate::Node::lock) uses. Open additional
/// sessions for a different lease duration, or to detect deadlocks between tasks.
///
/// Cheap to clone; all clones refer to the same session. It lives as long as any clone or guard
/// does, and then ends its leases in the background.
#[derive(Clone)]
pub struct Session {
    pub(super) inner: Arc<Inner>,
    /// The tenant in which the session looks up names.
    pub(super) tenant: Tenant,
}

pub(crate) struct Inner {
    pub(super) id: SessionId,
    pub(super) label: String,
    pub(super) ttl: Duration,
    /// Whether the session reports what it waits for, for deadlock detection.
    pub(super) deadlocks: bool,
    pub(super) node: u64,
    pub(super) shared: Weak<NodeContext>,
    /// The node's runtime. Renewals and the release of dropped tickets run on it, whichever task
    /// acquired them.
    pub(super) runtime: Handle,
    kinds: Weak<Kinds>,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// Notified when a lease may have been gained or lost, for tasks that wait for a lease.
    changed: Notify,
    /// Notified when a lease is lost early or the session ends, for holders and waiters.
    loss: Notify,
    ended: AtomicBool,
}

pub(super) struct State {
    /// The number of the next ticket.
    pub(super) next: u64,
    pub(super) sides: BTreeMap<ShardId, SessionLease>,
}

impl Session {
    pub(crate) fn open(
        shared: &Arc<NodeContext>,
        kinds: &Arc<Kinds>,
        options: SessionOptions,
    ) -> Self {
        let node = shared.router.as_ref().map_or(0, |router| router.me().to_u64());
        let inner = Inner {
            id: SessionId::draw(shared.env.entropy.as_ref(), &options.tenant),
            label: options.label,
            ttl: options.ttl,
            deadlocks: options.deadlocks.unwrap_or(true),
            node,
            shared: Arc::downgrade(shared),
            runtime: shared.runtime.clone(),
            kinds: Arc::downgrade(kinds),
            clock: shared.env.clock.clone(),
            state: Mutex::new(State { next: 1, sides: BTreeMap::new() }),
            changed: Notify::new(),
            loss: Notify::new(),
            ended: AtomicBool::new(false),
        };
        Self { inner: Arc::new(inner), tenant: options.tenant }
    }

    /// Returns the session's id, as shown in holder information.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.inner.id
    }

    /// Ends the session. Everything that it holds is lost immediately, and is released before this
    /// returns if possible. A session also ends when its last clone and guard are dropped.
    pub async fn end(&self) {
        self.inner.close();
        let ends = self.inner.end_leases().into_iter().map(|(shard, held)| async move {
            for leases in self.inner.leases(shard).ok()? {
                leases.ask(End { session: self.inner.id.0 }).timeout(ATTEMPT_TIMEOUT).await.ok()?;
            }
            held.iter().for_each(|entity| self.inner.sweep(entity));
            Some(())
        });
        futures_util::future::join_all(ends).await;
    }

    pub(crate) fn downgrade(&self) -> Weak<Inner> {
        Arc::downgrade(&self.inner)
    }
}

impl Drop for Inner {
    /// Ends the leases, which would otherwise count against their shards' limits until they expire.
    fn drop(&mut self) {
        if self.check().is_err() {
            return;
        }
        let session = self.id.0;
        for (shard, _) in self.end_leases() {
            for leases in self.leases(shard).unwrap_or_default() {
                self.runtime.spawn(async move { leases.ask(End { session }).await });
            }
        }
    }
}

impl Inner {
    /// Gives up all leases. Returns the shards to notify, each with the entities held there.
    fn end_leases(&self) -> Vec<(ShardId, BTreeSet<EntityId>)> {
        let (mut state, now) = (self.lock(), self.now());
        let used = state
            .sides
            .iter_mut()
            .filter_map(|(shard, side)| side.is_used(now).then(|| (*shard, side.end())));
        used.collect()
    }

    /// Returns whether the session has or needs a lease in any shard.
    pub(super) fn has_lease(&self) -> bool {
        let now = self.now();
        self.lock().sides.values_mut().any(|side| side.is_used(now))
    }

    /// Returns the time on the [lease clock](lease_clock).
    pub(super) fn now(&self) -> Instant {
        lease_clock::now(&*self.clock)
    }

    /// Returns the time that remains until an instant on the lease clock.
    pub(super) fn time_until(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.now())
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn check(&self) -> Result<(), CoordinationError> {
        if self.ended.load(Relaxed) { Err(CoordinationError::SessionEnded) } else { Ok(()) }
    }

    /// Stops acquisitions and renewals, and notifies holders and waiters. Other sessions can
    /// acquire the held permits once they are released or the lease expires.
    pub(super) fn close(&self) {
        self.ended.store(true, Relaxed);
        self.lock().sides.values().for_each(SessionLease::wake);
        self.changed.notify_waiters();
        self.loss.notify_waiters();
    }

    /// Waits until the session is closed.
    pub(super) async fn closed(&self) -> CoordinationError {
        until(&self.loss, || self.check().err()).await
    }

    /// Asks a lock or semaphore to sweep for dead holders immediately. If the request is lost, its
    /// waiters trigger a sweep shortly afterwards.
    fn sweep(&self, entity: &EntityId) {
        fn tell<F: Flavor>(session: &Inner, key: &str) {
            if let Ok(entity) = session.entity::<Permits<F>>(key) {
                let _ = entity.tell(Sweep {});
            }
        }
        if entity.kind() == Locks::KIND {
            tell::<Locks>(self, entity.key());
        } else if entity.kind() == Semaphores::KIND {
            tell::<Semaphores>(self, entity.key());
        }
    }

    /// Returns whether a waiter should retry after this error, which is the case if the entity was
    /// slow or busy, or its shard temporarily has no owner. A ticket counts only once, whatever the
    /// outcome of earlier requests.
    pub(super) fn should_retry(&self, error: &AskError) -> bool {
        let is_transient = matches!(
            error,
            AskError::Timeout { .. }
                | AskError::Expired { .. }
                | AskError::Busy { .. }
                | AskError::NodeBusy { .. }
                | AskError::NotOwner { .. }
                | AskError::Unavailable { .. }
                | AskError::OutcomeUnknown { .. }
                | AskError::Aborted { effect: CommitStatus::Unknown, .. }
                | AskError::Lost { .. }
        );
        // A node that is shutting down reports the same errors for its remote requests.
        is_transient
            && self.shared.upgrade().is_some_and(|shared| shared.status.check_open().is_ok())
    }

    /// Returns the entity with a stored key, which may name a tenant.
    pub(super) fn entity<E: EventSourced>(&self, stored: &str) -> Result<EntityRef<E>, AskError> {
        let (tenant, key) = Tenant::split_key(stored);
        self.entity_in(&tenant, key)
    }

    pub(super) fn entity_in<E: EventSourced>(
        &self,
        tenant: &Tenant,
        key: &str,
    ) -> Result<EntityRef<E>, AskError> {
        let kinds = self.kinds.upgrade().ok_or(AskError::ShuttingDown)?;
        EntityRef::find_in(&kinds, tenant, key)
    }

    /// Returns the lease entities of the shards with this root.
    fn leases(&self, root: ShardId) -> Result<Vec<EntityRef<Leases>>, AskError> {
        let map = self.shared.upgrade().ok_or(AskError::ShuttingDown)?.map.get();
        let shards = map.shards().filter(|shard| map.root(*shard) == root);
        shards.map(|shard| self.entity(&Leases::key(shard, &map)?)).collect()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.shared.upgrade().map_or(0, |shared| shared.env.clock.now().0)
    }

    /// Starts the renewal task for a shard's lease unless it is running.
    pub(super) fn ensure_renewal_task(self: &Arc<Self>, shard: ShardId, side: &mut SessionLease) {
        if side.renewal_task.is_none() {
            let woken = Arc::new(Notify::new());
            (side.renewal_task, side.rejected) = (Some(woken.clone()), false);
            self.runtime.spawn(renewal_loop(Arc::downgrade(self), shard, woken));
        }
    }

    /// Waits until a lease of this era exists and a renewal sent at or after `since` has been
    /// acknowledged. Returns false if the era has ended.
    pub(super) async fn leased(
        &self,
        shard: ShardId,
        era: u32,
        since: Option<Instant>,
    ) -> Result<bool, CoordinationError> {
        until(&self.changed, || {
            let role = self.shared.upgrade().map(|shared| shared.admission.check_active(shard));
            let mut state = self.lock();
            let Some(side) = state.sides.get_mut(&shard) else { return Some(Ok(false)) };
            let lease = side.until(self.now(), era);
            if side.era() != era || self.ended.load(Relaxed) {
                return Some(Ok(false));
            }
            let fresh = since.is_none_or(|since| side.is_renewed(since));
            if lease.is_some() && fresh {
                return Some(Ok(true));
            }
            // A standby would reject the renewals for as long as it is one.
            if let Some(Err(error @ AskError::Standby { .. })) = role {
                return Some(Err(error.into()));
            }
            side.rejected.then_some(Err(CoordinationError::TooManySessions { limit: MAX_SESSIONS }))
        })
        .await
    }

    /// Forces a renewal because the shard's owner has no lease for this session. Returns its time,
    /// which the caller passes as `previous` if that happens again.
    pub(super) async fn force(&self, shard: ShardId, previous: Option<Instant>) -> Instant {
        // A renewal of this same instant would count as new, and the caller would spin.
        if previous == Some(self.now()) {
            sleep(RETRY_DELAY).await;
        }
        let now = self.now();
        if let Some(side) = self.lock().sides.get_mut(&shard) {
            side.force(now);
            side.wake();
        }
        now
    }

    /// Records that the shard's owner reported the lease as expired.
    pub(super) fn over(&self, shard: ShardId, era: u32) {
        let mut state = self.lock();
        let Some(side) = state.sides.get_mut(&shard) else { return };
        if side.over(era) {
            side.wake();
            drop(state);
            self.changed.notify_waiters();
            self.loss.notify_waiters();
        }
    }

    /// Returns whether one of the session's tickets is still waiting or holding.
    pub(super) fn wants(&self, entity: &EntityId, ticket: Ticket) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        let shard = entity.shard(shared.map.initial());
        let mut state = self.lock();
        let side = state.sides.get_mut(&shard);
        side.is_some_and(|side| side.wants(self.now(), ticket.era, ticket.number))
    }

    /// Returns the instant until which permits acquired in this era are certainly held.
    pub(super) fn held_until(&self, shard: ShardId, era: u32) -> Option<Instant> {
        if self.ended.load(Relaxed) {
            return None;
        }
        self.leased_until(shard, era)
    }

    /// Returns the instant until which this era's lease is certainly valid, even if the session is
    /// closed.
    pub(super) fn leased_until(&self, shard: ShardId, era: u32) -> Option<Instant> {
        self.lock().sides.get_mut(&shard)?.until(self.now(), era)
    }

    /// Waits until nothing is held in this era any more.
    pub(super) async fn lost(&self, shard: ShardId, era: u32) {
        loop {
            let mut loss = std::pin::pin!(self.loss.notified());
            loss.as_mut().enable();
            let suspended = self.clock.suspended();
            let Some(until) = self.held_until(shard, era) else { return };
            // Checked on every poll, so that work in the same `select!` takes no step after a
            // suspend that outlasted the lease.
            let resumed = poll_fn(|_| match self.clock.suspended() == suspended {
                true => Poll::Pending,
                false => Poll::Ready(()),
            });
            tokio::select! {
                biased;
                () = loss => {}
                () = resumed => {}
                () = sleep(self.time_until(until)) => {}
            }
        }
    }

    /// Returns whether the session holds and waits for nothing, and all dropped tickets have been
    /// released.
    pub(super) fn is_idle(&self) -> bool {
        let now = self.now();
        self.lock().sides.values_mut().all(|side| {
            side.check_expiry(now);
            side.is_idle()
        })
    }

    fn waits(&self, state: &State) -> Vec<Waits> {
        let all = state.sides.values().filter(|_| self.deadlocks).flat_map(SessionLease::waits);
        all.map(|wait| wait.to_wire()).collect()
    }

    /// Returns the renewal of a shard's lease if it is due, or `Err` with the time when it will be.
    /// Returns `None` if there is nothing to renew; the next acquisition then restarts the renewal
    /// task.
    fn due(&self, shard: ShardId) -> Option<Result<Renew, Instant>> {
        let now = self.now();
        let mut state = self.lock();
        let next = state.next;
        let side = state.sides.get_mut(&shard)?;
        side.check_expiry(now);
        if side.is_idle() || self.ended.load(Relaxed) {
            side.renewal_task = None;
            drop(state);
            // The lease may have expired without notifying the tasks that wait for its renewal.
            self.changed.notify_waiters();
            return None;
        }
        let at = side.next_renewal(now);
        if at > now {
            return Some(Err(at));
        }
        let due = side.due(now);
        Some(Ok(Renew {
            session: self.id.0,
            era: due.era,
            ttl_ms: self.ttl.as_millis() as u64,
            next: if due.begins { 0 } else { next },
            wanted: due.wanted.into_iter().collect(),
            waits: self.waits(&state),
        }))
    }

    async fn renew(&self, shard: ShardId, renew: Renew) -> Result<(), CoordinationError> {
        let era = renew.era;
        let sent = self.now();
        let timeout = ATTEMPT_TIMEOUT.min(self.ttl / 4);
        let ask =
            |leases: &EntityRef<Leases>| leases.ask(renew.clone()).timeout(timeout).into_future();
        let asked: Vec<_> = self.leases(shard)?.iter().map(ask).collect();
        let statuses = futures_util::future::try_join_all(asked).await?;
        let failure = statuses.into_iter().find(|it| *it != LeaseStatus::Renewed);
        match failure.unwrap_or(LeaseStatus::Renewed) {
            LeaseStatus::Split => {
                let reason = "it was split, and this node does not know that yet".to_owned();
                return Err(AskError::Unavailable { shard, reason }.into());
            }
            LeaseStatus::Renewed => {
                if let Some(side) = self.lock().sides.get_mut(&shard) {
                    side.rejected = false;
                    side.renewed(self.now(), era, sent);
                }
            }
            LeaseStatus::Over => self.over(shard, era),
            LeaseStatus::TooManySessions => {
                if let Some(side) = self.lock().sides.get_mut(&shard) {
                    side.rejected = true;
                }
                return Err(CoordinationError::TooManySessions { limit: MAX_SESSIONS });
            }
        }
        self.changed.notify_waiters();
        Ok(())
    }
}

/// Renews a session's lease in a shard for as long as the session has tickets there.
async fn renewal_loop(session: Weak<Inner>, shard: ShardId, woken: Arc<Notify>) {
    let mut suspended = Duration::ZERO;
    loop {
        let Some(inner) = session.upgrade() else { return };
        let due = inner.due(shard);
        let total = inner.clock.suspended();
        if std::mem::replace(&mut suspended, total) != total {
            // The timers of the tasks that wait for a loss are now late.
            inner.loss.notify_waiters();
        }
        let pause = match due {
            None => return,
            Some(Err(at)) => inner.time_until(at).min(SUSPEND_CHECK_INTERVAL),
            Some(Ok(renew)) => match inner.renew(shard, renew).await {
                Ok(()) => continue,
                Err(CoordinationError::Ask(
                    AskError::ShuttingDown | AskError::NodeFailed { .. },
                )) => return inner.close(),
                Err(error) => {
                    tracing::debug!(shard = shard.0, %error, "lease renewal failed; retrying");
                    // The lease may have expired in the meantime.
                    inner.changed.notify_waiters();
                    drop(inner);
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            },
        };
        // Let the session end while this task sleeps.
        drop(inner);
        tokio::select! {
            biased;
            () = woken.notified() => {}
            () = sleep(pause) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::atomic::AtomicUsize,
        task::{Context, Wake, Waker},
    };

    use super::*;
    use crate::services::coordination::wanted::ReleaseFn;

    const SHARD: ShardId = ShardId(0);
    const TTL: Duration = Duration::from_secs(9);

    fn session() -> Arc<Inner> {
        Arc::new(Inner {
            id: SessionId(1),
            label: String::new(),
            ttl: TTL,
            deadlocks: false,
            node: 0,
            shared: Weak::new(),
            runtime: Handle::current(),
            kinds: Weak::new(),
            clock: duractor_journal::Env::production().clock,
            state: Mutex::new(State { next: 1, sides: BTreeMap::new() }),
            changed: Notify::new(),
            loss: Notify::new(),
            ended: AtomicBool::new(false),
        })
    }

    fn leased_session() -> Arc<Inner> {
        let session = session();
        let mut side = SessionLease::new(TTL);
        // Prevent a background renewal task from starting.
        side.renewal_task = Some(Arc::default());
        side.renewed(Instant::now(), 0, Instant::now());
        session.lock().sides.insert(SHARD, side);
        session
    }

    /// The renewal task notifies its waiters when it stops because no tickets are left.
    #[tokio::test(start_paused = true)]
    async fn lease_expiry_wakes_renewal_waiters() {
        let session = leased_session();
        let since = session.force(SHARD, None).await + Duration::from_secs(1);
        let waiting = session.clone();
        let leased = tokio::spawn(async move { waiting.leased(SHARD, 0, Some(since)).await });
        tokio::task::yield_now().await;
        tokio::time::advance(TTL).await;
        assert!(session.due(SHARD).is_none(), "no tickets are left");
        assert!(!leased.await.unwrap().unwrap(), "the era has ended");
    }

    /// An acquisition in a shard that has reached its session limit fails instead of waiting.
    #[tokio::test(start_paused = true)]
    async fn lease_waiter_gets_session_limit_error() {
        let session = session();
        let mut side = SessionLease::new(TTL);
        side.rejected = true;
        session.lock().sides.insert(SHARD, side);
        let rejected = session.leased(SHARD, 0, None).await;
        assert!(matches!(rejected, Err(CoordinationError::TooManySessions { .. })), "{rejected:?}");
    }

    /// This lets the owner distinguish a new lease from the continuation of one.
    #[tokio::test(start_paused = true)]
    async fn first_renewal_is_marked_as_new_lease() {
        let session = session();
        let mut side = SessionLease::new(TTL);
        // Prevent a background renewal task from starting.
        side.renewal_task = Some(Arc::default());
        let entity = EntityId::new(Locks::KIND, "a").unwrap();
        assert_eq!(side.want(1, &entity, 0), Ok(0));
        session.lock().sides.insert(SHARD, side);
        session.lock().next = 2;
        let next = || session.due(SHARD).unwrap().unwrap().next;
        assert_eq!((next(), next()), (0, 0), "until a renewal is acknowledged");
        let sent = Instant::now();
        session.lock().sides.get_mut(&SHARD).unwrap().renewed(sent, 0, sent);
        tokio::time::advance(TTL / 2).await;
        assert_eq!(next(), 2);
    }

    /// A waker that counts its wakeups.
    #[derive(Default)]
    struct CountingWaker(AtomicUsize);

    impl Wake for CountingWaker {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// A task that waits for the loss of a guard is woken only by a loss.
    #[tokio::test(start_paused = true)]
    async fn release_does_not_wake_other_holders() {
        let session = leased_session();
        let woken = Arc::new(CountingWaker::default());
        let waker = Waker::from(woken.clone());
        let mut cx = Context::from_waker(&waker);
        let mut lost = pin!(session.lost(SHARD, 0));
        assert!(lost.as_mut().poll(&mut cx).is_pending());
        let entity = EntityId::new(Locks::KIND, "a").unwrap();
        let give_back: ReleaseFn = Arc::new(|_, _| Box::pin(async { Ok(true) }));
        let other = session.want(SHARD, &entity, &give_back).unwrap();
        assert!(other.give_back(ATTEMPT_TIMEOUT).await.unwrap());
        assert_eq!(woken.0.load(Relaxed), 0);
        session.over(SHARD, 0);
        assert_eq!(woken.0.load(Relaxed), 1);
        assert!(lost.as_mut().poll(&mut cx).is_ready());
    }
}
