//! Sessions: what takes locks, and loses them when it dies.
//!
//! A session renews its leases in the background, one message for each shard in which it holds or waits
//! for something, three times in a lease's duration. The tasks that do it end with the session.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor_journal::{Effect as TookEffect, EntityId, ShardId};
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use super::{
    error::CoordinationError,
    ids::{SessionId, Ticket},
    lease::MAX_SESSIONS,
    leases::{End, Leases, Renew, Standing},
    options::SessionOptions,
    permits::{Flavor, Locks, Permits, Semaphores, Sweep, Waits},
    side::Side,
};
use crate::{
    entity::{context::Kinds, error::AskError, event_sourced::EventSourced},
    runtime::{entity_ref::EntityRef, node_context::Shared},
    support::task::until,
};

/// One try to renew, or to give something back.
pub(super) const TRY: Duration = Duration::from_secs(1);
/// Between two tries that failed.
pub(super) const PAUSE: Duration = Duration::from_millis(30);

/// A session on this node: all that it holds is lost when it ends, or dies with its process. A node
/// has one of its own ([`Node::lock`](crate::Node::lock)); open others for a shorter or longer lease,
/// or for tasks whose deadlocks are to be told apart. Cheap to clone; all clones are the same session.
/// It lives as long as a clone, or something that it holds, does.
#[derive(Clone)]
pub struct Session {
    pub(super) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(super) id: SessionId,
    pub(super) label: String,
    pub(super) ttl: Duration,
    /// Whether it says what it waits for.
    pub(super) deadlocks: bool,
    pub(super) node: u64,
    pub(super) shared: Weak<Shared>,
    /// The node's: leases are renewed there, and what is dropped is given back, whoever wanted it.
    pub(super) runtime: Handle,
    kinds: Weak<Kinds>,
    state: Mutex<State>,
    /// Woken when it may have changed whether there is a lease, for those who wait for one.
    changed: Notify,
    /// Woken when a lease is lost before its time or the session ends, for those who hold something or wait.
    loss: Notify,
    ended: AtomicBool,
}

pub(super) struct State {
    /// The number of the next ticket.
    pub(super) next: u64,
    pub(super) sides: BTreeMap<ShardId, Side>,
}

impl Session {
    pub(crate) fn open(shared: &Arc<Shared>, kinds: &Arc<Kinds>, options: SessionOptions) -> Self {
        let node = shared.router.as_ref().map_or(0, |router| router.me().to_u64());
        let inner = Inner {
            id: SessionId::draw(shared.env.entropy.as_ref()),
            label: options.label,
            ttl: options.ttl,
            deadlocks: options.deadlocks.unwrap_or(true),
            node,
            shared: Arc::downgrade(shared),
            runtime: shared.runtime.clone(),
            kinds: Arc::downgrade(kinds),
            state: Mutex::new(State { next: 1, sides: BTreeMap::new() }),
            changed: Notify::new(),
            loss: Notify::new(),
            ended: AtomicBool::new(false),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Its id, as holders show it.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.inner.id
    }

    /// Ends the session: nothing that it holds is held from now on, and what can be is given back before
    /// this returns. Ends by itself with the last clone and guard.
    pub async fn end(&self) {
        self.inner.close();
        let used: Vec<_> = {
            let mut state = self.inner.lock();
            let now = Instant::now();
            let used = state.sides.iter_mut().filter_map(|(shard, side)| {
                side.look(now);
                side.is_used().then(|| (*shard, side.end()))
            });
            used.collect()
        };
        let ends = used.into_iter().map(|(shard, held)| async move {
            let leases = self.inner.leases(shard).ok()?;
            leases.ask(End { session: self.inner.id.0 }).timeout(TRY).await.ok()?;
            held.iter().for_each(|entity| self.inner.sweep(entity));
            Some(())
        });
        futures_util::future::join_all(ends).await;
    }

    pub(crate) fn downgrade(&self) -> Weak<Inner> {
        Arc::downgrade(&self.inner)
    }
}

impl Inner {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn check(&self) -> Result<(), CoordinationError> {
        if self.ended.load(Relaxed) { Err(CoordinationError::SessionEnded) } else { Ok(()) }
    }

    /// Takes and renews nothing more, and tells those who hold something or wait. Others get what is held
    /// once it is given back, or the lease has run out.
    pub(super) fn close(&self) {
        self.ended.store(true, Relaxed);
        self.lock().sides.values().for_each(Side::wake);
        self.changed.notify_waiters();
        self.loss.notify_waiters();
    }

    /// Waits until the session takes nothing more.
    pub(super) async fn closed(&self) -> CoordinationError {
        until(&self.loss, || self.check().err()).await
    }

    /// Has a lock or semaphore look at once whether its holders live. Where it does not hear of it, it looks
    /// a little later, for those who wait.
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

    /// Whether who waits asks an entity again that gave this error: it was late, or its shard has no owner
    /// for now. A ticket counts once, whatever became of earlier questions.
    pub(super) fn asks_again(&self, error: &AskError) -> bool {
        let passes = matches!(
            error,
            AskError::Timeout { .. }
                | AskError::Expired { .. }
                | AskError::NotOwner { .. }
                | AskError::Unavailable { .. }
                | AskError::OutcomeUnknown { .. }
                | AskError::Aborted { effect: TookEffect::Unknown, .. }
                | AskError::Lost { .. }
        );
        // A node that shuts down says the same of what it asked others.
        passes && self.shared.upgrade().is_some_and(|shared| shared.check_open().is_ok())
    }

    pub(super) fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        let kinds = self.kinds.upgrade().ok_or(AskError::ShuttingDown)?;
        EntityRef::find(&kinds, key)
    }

    fn leases(&self, shard: ShardId) -> Result<EntityRef<Leases>, AskError> {
        let shared = self.shared.upgrade().ok_or(AskError::ShuttingDown)?;
        self.entity(&Leases::key(shard, shared.journal.shards())?)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.shared.upgrade().map_or(0, |shared| shared.env.clock.now().0)
    }

    /// Has somebody renew a shard's lease.
    pub(super) fn see_to_it(self: &Arc<Self>, shard: ShardId, side: &mut Side) {
        if side.kept.is_none() {
            let woken = Arc::new(Notify::new());
            (side.kept, side.refused) = (Some(woken.clone()), false);
            self.runtime.spawn(keep(Arc::downgrade(self), shard, woken));
        }
    }

    /// Waits until there is a lease of this era, and a renewal of it that was sent at `since` or later.
    /// False where the era is over.
    pub(super) async fn leased(
        &self,
        shard: ShardId,
        era: u32,
        since: Option<Instant>,
    ) -> Result<bool, CoordinationError> {
        until(&self.changed, || {
            let mut state = self.lock();
            let Some(side) = state.sides.get_mut(&shard) else { return Some(Ok(false)) };
            let lease = side.until(Instant::now(), era);
            if side.era() != era || self.ended.load(Relaxed) {
                return Some(Ok(false));
            }
            let fresh = since.is_none_or(|since| side.is_renewed(since));
            if lease.is_some() && fresh {
                return Some(Ok(true));
            }
            side.refused.then_some(Err(CoordinationError::TooManySessions { limit: MAX_SESSIONS }))
        })
        .await
    }

    /// The owner knows no lease of this session: it is renewed at once.
    pub(super) fn force(&self, shard: ShardId) -> Instant {
        let now = Instant::now();
        if let Some(side) = self.lock().sides.get_mut(&shard) {
            side.force(now);
            side.wake();
        }
        now
    }

    /// The owner says that the lease is over.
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

    /// Whether a ticket of its own is still waited for or held.
    pub(super) fn wants(&self, entity: &EntityId, ticket: Ticket) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        let shard = entity.shard(shared.journal.shards());
        let mut state = self.lock();
        let side = state.sides.get_mut(&shard);
        side.is_some_and(|side| side.wants(Instant::now(), ticket.era, ticket.number))
    }

    /// Until when what is held under this era is held for sure.
    pub(super) fn held_until(&self, shard: ShardId, era: u32) -> Option<Instant> {
        if self.ended.load(Relaxed) {
            return None;
        }
        self.leased_until(shard, era)
    }

    /// Until when the lease of this era lasts for sure, also where the session takes and renews nothing more.
    pub(super) fn leased_until(&self, shard: ShardId, era: u32) -> Option<Instant> {
        self.lock().sides.get_mut(&shard)?.until(Instant::now(), era)
    }

    /// Waits until nothing is held under this era any more.
    pub(super) async fn lost(&self, shard: ShardId, era: u32) {
        loop {
            let mut loss = std::pin::pin!(self.loss.notified());
            loss.as_mut().enable();
            let Some(until) = self.held_until(shard, era) else { return };
            tokio::select! {
                biased;
                () = loss => {}
                () = sleep_until(until) => {}
            }
        }
    }

    /// Whether nothing is held or waited for, and everything that was dropped has been given back.
    pub(super) fn is_idle(&self) -> bool {
        let now = Instant::now();
        self.lock().sides.values_mut().all(|side| {
            side.look(now);
            side.is_idle()
        })
    }

    fn waits(&self, state: &State) -> Vec<Waits> {
        let all = state.sides.values().filter(|_| self.deadlocks).flat_map(Side::waits);
        let named = all.map(|wait| {
            let (kind, key) = (wait.entity.kind().to_owned(), wait.entity.key().to_owned());
            (kind, key, wait.ticket, wait.since_ms)
        });
        named.collect()
    }

    /// What a renewal of a shard's lease is to say, once it is due; `Err` says when that is. `None` where
    /// there is nothing to renew: whoever wants something next begins anew.
    fn due(&self, shard: ShardId) -> Option<Result<Renew, Instant>> {
        let now = Instant::now();
        let mut state = self.lock();
        let next = state.next;
        let side = state.sides.get_mut(&shard)?;
        side.look(now);
        if side.is_idle() || self.ended.load(Relaxed) {
            side.kept = None;
            drop(state);
            // The lease may have run out, and nobody told those who wait for a renewal of it.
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
        let (era, sent) = (renew.era, Instant::now());
        let patience = TRY.min(self.ttl / 4);
        match self.leases(shard)?.ask(renew).timeout(patience).await? {
            Standing::Renewed => {
                if let Some(side) = self.lock().sides.get_mut(&shard) {
                    side.refused = false;
                    side.renewed(Instant::now(), era, sent);
                }
            }
            Standing::Over => {
                self.over(shard, era);
            }
            Standing::TooManySessions => {
                if let Some(side) = self.lock().sides.get_mut(&shard) {
                    side.refused = true;
                }
                return Err(CoordinationError::TooManySessions { limit: MAX_SESSIONS });
            }
        }
        self.changed.notify_waiters();
        Ok(())
    }
}

/// Renews a session's lease in a shard, as long as something is wanted there.
async fn keep(session: Weak<Inner>, shard: ShardId, woken: Arc<Notify>) {
    loop {
        let Some(inner) = session.upgrade() else { return };
        let at = match inner.due(shard) {
            None => return,
            Some(Err(at)) => at,
            Some(Ok(renew)) => match inner.renew(shard, renew).await {
                Ok(()) => continue,
                Err(CoordinationError::Ask(
                    AskError::ShuttingDown | AskError::NodeFailed { .. },
                )) => return inner.close(),
                Err(error) => {
                    tracing::debug!(%shard, %error, "a lease is not renewed yet");
                    // It may have run out meanwhile.
                    inner.changed.notify_waiters();
                    drop(inner);
                    sleep(PAUSE).await;
                    continue;
                }
            },
        };
        // The session may end meanwhile.
        drop(inner);
        tokio::select! {
            biased;
            () = woken.notified() => {}
            () = sleep_until(at) => {}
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
    use crate::services::coordination::wanted::GiveBack;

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
            state: Mutex::new(State { next: 1, sides: BTreeMap::new() }),
            changed: Notify::new(),
            loss: Notify::new(),
            ended: AtomicBool::new(false),
        })
    }

    /// Cause: a lease ran out while somebody waited for a renewal of it that the shard's new owner had
    /// asked for, and whoever renews it stopped, as nothing was wanted any more. Consequence: who waited
    /// was not told, and waited for ever. Now whoever renews tells when it stops.
    #[tokio::test(start_paused = true)]
    async fn a_lease_that_runs_out_is_told_to_those_who_wait_for_its_renewal() {
        let session = session();
        let mut side = Side::new(TTL);
        // Nobody renews it in the background.
        side.kept = Some(Arc::default());
        side.renewed(Instant::now(), 0, Instant::now());
        session.lock().sides.insert(SHARD, side);
        let since = session.force(SHARD) + Duration::from_secs(1);
        let waiting = session.clone();
        let leased = tokio::spawn(async move { waiting.leased(SHARD, 0, Some(since)).await });
        tokio::task::yield_now().await;
        tokio::time::advance(TTL).await;
        assert!(session.due(SHARD).is_none(), "nothing is wanted any more");
        assert!(!leased.await.unwrap().unwrap(), "the era is over");
    }

    /// Cause: that a shard had no room for a session was only written to the log. Consequence: who wanted a lock
    /// there waited for a lease, and did not hear why there was none. Fix: they are told.
    #[tokio::test(start_paused = true)]
    async fn who_waits_for_a_lease_hears_that_there_is_no_room() {
        let session = session();
        let mut side = Side::new(TTL);
        side.refused = true;
        session.lock().sides.insert(SHARD, side);
        let refused = session.leased(SHARD, 0, None).await;
        assert!(matches!(refused, Err(CoordinationError::TooManySessions { .. })), "{refused:?}");
    }

    /// By that the owner tells who begins from who goes on with what it held.
    #[tokio::test(start_paused = true)]
    async fn the_first_renewal_of_a_lease_says_that_it_is() {
        let session = session();
        let mut side = Side::new(TTL);
        // Nobody renews it in the background.
        side.kept = Some(Arc::default());
        let entity = EntityId::new(Locks::KIND, "a").unwrap();
        assert_eq!(side.want(1, &entity, 0), Some(0));
        session.lock().sides.insert(SHARD, side);
        session.lock().next = 2;
        let next = || session.due(SHARD).unwrap().unwrap().next;
        assert_eq!((next(), next()), (0, 0), "until there is an answer");
        let sent = Instant::now();
        session.lock().sides.get_mut(&SHARD).unwrap().renewed(sent, 0, sent);
        tokio::time::advance(TTL / 2).await;
        assert_eq!(next(), 2);
    }

    /// Counts.
    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// Cause: each ticket that was given back woke all who waited to hear that something else was lost.
    /// Consequence: with a thousand guards each release cost a thousand looks. Fix: a loss wakes them.
    #[tokio::test(start_paused = true)]
    async fn a_release_does_not_wake_those_who_hold_something_else() {
        let session = session();
        let mut side = Side::new(TTL);
        // Nobody renews it in the background.
        side.kept = Some(Arc::default());
        side.renewed(Instant::now(), 0, Instant::now());
        session.lock().sides.insert(SHARD, side);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut cx = Context::from_waker(&waker);
        let mut lost = pin!(session.lost(SHARD, 0));
        assert!(lost.as_mut().poll(&mut cx).is_pending());
        let entity = EntityId::new(Locks::KIND, "a").unwrap();
        let give_back: GiveBack = Arc::new(|_, _| Box::pin(async { Ok(true) }));
        let other = session.want(SHARD, &entity, &give_back).unwrap();
        assert!(other.give_back(TRY).await.unwrap());
        assert_eq!(woken.0.load(Relaxed), 0);
        session.over(SHARD, 0);
        assert_eq!(woken.0.load(Relaxed), 1);
        assert!(lost.as_mut().poll(&mut cx).is_ready());
    }
}
