//! Shard ownership: whether this node runs a shard's entities, under which epoch, and how reads
//! confirm it.
//!
//! ```text
//!                 mine                  claimed             leaving
//!   Other ───────────────► Claiming ───────────────► Held ───────────► Leaving
//!     ▲                     ▲ ▲ │                    │ │                │   │
//!     │        other        │ │ │       fenced       │ │                │   │
//!     ├─────────────────────┼─┼─┴────────────────────┼─┘                │   │
//!     │                     │ └──────────────────────┘      other       │   │
//!     ├─────────────────────┼───────────────────────────────────────────┘   │
//!                           └──────────────── mine ─────────────────────────┘
//! ```
//!
//! The node's [`OwnershipWatcher`](crate::runtime::ownership_watcher) drives these transitions;
//! commands and entities only observe them. Commands are accepted in every state except `Other`,
//! but are handled only in `Held` and otherwise wait. Commands that wait in `Leaving` are
//! redirected to the next owner.
//!
//! A `Held` shard is *paused* while its lease has lapsed but may still return. Its entities stay in
//! memory and their commands wait, but the epoch is not exclusive, so singletons stop.
//!
//! A deposed owner may not know that it was deposed. The journal rejects its writes, but it could
//! still serve stale reads from memory. A reply that depends only on memory therefore waits until
//! the journal has [confirmed](duractor_journal::Consensus::confirm) the epoch. One confirmation
//! serves all reads waiting on the shard. A confirmation requested before a read arrived proves
//! nothing about that read, which waits for the next one. If the owner never changes, as on a
//! single node, reads do not wait.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64, AtomicUsize,
            Ordering::{AcqRel, Acquire, SeqCst},
        },
    },
    time::Duration,
};

use duractor_journal::{JournalError, Member, ShardId, Term};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use crate::{entity::error::AskError, support::task::until};

/// This node's ownership state for one shard.
#[derive(Default)]
pub(crate) struct ShardOwnership {
    shard: ShardId,
    /// The epoch in [`OwnershipState::Held`], and 0 in all other states. Atomic, so that commands
    /// need no lock.
    epoch: AtomicU64,
    /// The latest epoch in which no other node can consider itself the owner.
    exclusive: AtomicU64,
    is_paused: AtomicBool,
    /// Incarnations up to this epoch no longer wait for the outcome of their writes.
    overdue: AtomicU64,
    /// The machine's total suspended time when the latest claim was sent, in nanoseconds.
    suspended_at_claim: AtomicU64,
    inner: Mutex<Inner>,
    /// The number of running activities that started while this node owned the shard or was about
    /// to.
    activities: AtomicUsize,
    /// Notified on every state change.
    changed: Notify,
    /// Notified when the last activity ends.
    empty: Notify,
}

#[derive(Default)]
struct Inner {
    state: OwnershipState,
    /// When this node last became the owner.
    since: Option<Instant>,
    reads: ConfirmationRounds,
}

/// The ownership state of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnershipState {
    Other {
        leader: Option<Member>,
    },
    Claiming {
        term: Term,
    },
    Held {
        term: Term,
    },
    /// This node leads, and is handing the shard off to `to`.
    Leaving {
        to: Member,
    },
}

impl Default for OwnershipState {
    fn default() -> Self {
        Self::Other { leader: None }
    }
}

/// The ownership epoch under which an incarnation runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OwnershipEpoch {
    pub(crate) epoch: Term,
    /// Whether the owner never changes, so that reads need no confirmation.
    pub(crate) permanent: bool,
}

/// An incarnation that waits for a confirmation.
pub(crate) trait Reader: Send + Sync {
    /// Reports a round's result to the incarnation of this generation. Must not block.
    fn confirmed(&self, generation: u32, round: u64, result: Result<(), JournalError>);
}

type Waiter = (Arc<dyn Reader>, u32);

/// Confirmation rounds. One runs at a time, and readers that arrive meanwhile wait for the next.
#[derive(Default)]
struct ConfirmationRounds {
    round: u64,
    running: bool,
    /// The readers waiting for the running round.
    now: Vec<Waiter>,
    next: Vec<Waiter>,
}

/// The round that a reader joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JoinedRound {
    pub(crate) round: u64,
    /// Whether the caller must run the round.
    pub(crate) begin: bool,
}

impl ShardOwnership {
    /// Creates the state for a shard whose owner is not yet known.
    pub(crate) fn new(shard: ShardId) -> Self {
        Self { shard, ..Self::default() }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the epoch under which this node owns the shard, if it does.
    pub(crate) fn epoch(&self) -> Option<Term> {
        Some(self.epoch.load(SeqCst)).filter(|epoch| *epoch > 0).map(Term)
    }

    /// Like [`epoch`](Self::epoch), but `None` during the [overlap](duractor_journal::Consensus::overlap)
    /// with the previous owner, and during a pause.
    pub(crate) fn exclusive_epoch(&self) -> Option<Term> {
        self.epoch().filter(|epoch| epoch.0 == self.exclusive.load(SeqCst) && !self.is_paused())
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(SeqCst)
    }

    /// Begins or ends a pause. The end of the epoch also ends it.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let inner = self.inner.lock();
        self.is_paused.store(is_paused && self.epoch().is_some(), SeqCst);
        drop(inner);
        self.changed.notify_waiters();
    }

    /// Records that the overlap with the previous owner has ended.
    pub(crate) fn end_overlap(&self, epoch: Term) {
        self.exclusive.store(epoch.0, SeqCst);
        self.changed.notify_waiters();
    }

    /// Makes the callers of [`until`](Self::until) look again.
    pub(crate) fn wake(&self) {
        self.changed.notify_waiters();
    }

    /// Returns when this node became the owner, or `now` if that is unknown.
    pub(crate) fn since(&self, now: Instant) -> Instant {
        self.inner.lock().since.map_or(now, |since| since.min(now))
    }

    /// Returns whether this node owns the shard under this epoch.
    pub(crate) fn is_held(&self, epoch: Term) -> bool {
        self.epoch() == Some(epoch)
    }

    /// Checks that commands for the shard are accepted: this node owns it, is claiming it, or is
    /// handing it off.
    pub(crate) fn check(&self) -> Result<(), AskError> {
        if self.epoch().is_some() {
            return Ok(());
        }
        let OwnershipState::Other { leader } = self.inner.lock().state else { return Ok(()) };
        Err(AskError::NotOwner { shard: self.shard, leader })
    }

    /// Returns the shard's leader according to the local replica, if it is another node.
    pub(crate) fn known_leader(&self) -> Option<Member> {
        let OwnershipState::Other { leader } = self.inner.lock().state else { return None };
        leader
    }

    /// Returns the error for a request that fails because this node is not the owner, or is the
    /// owner under a different epoch.
    pub(crate) fn not_owner(&self) -> JournalError {
        let state = self.inner.lock().state;
        self.not_leader_error(state)
    }

    fn not_leader_error(&self, state: OwnershipState) -> JournalError {
        let leader = match state {
            OwnershipState::Other { leader } => leader,
            OwnershipState::Leaving { to } => Some(to),
            OwnershipState::Claiming { .. } | OwnershipState::Held { .. } => None,
        };
        JournalError::NotLeader { shard: self.shard, leader }
    }

    /// Waits until it is settled whether this node owns the shard.
    pub(crate) async fn settled_epoch(&self) -> Result<OwnershipEpoch, AskError> {
        until(&self.changed, || self.now()).await
    }

    /// Returns the current ownership, or `None` while the shard is being claimed or handed off.
    fn now(&self) -> Option<Result<OwnershipEpoch, AskError>> {
        let inner = self.inner.lock();
        match inner.state {
            OwnershipState::Held { term } => {
                let epoch = Term(self.epoch.load(Acquire));
                Some(Ok(OwnershipEpoch { epoch, permanent: term == Term(0) }))
            }
            OwnershipState::Other { leader } => {
                Some(Err(AskError::NotOwner { shard: self.shard, leader }))
            }
            OwnershipState::Claiming { .. } | OwnershipState::Leaving { .. } => None,
        }
    }

    /// Waits until the closure returns `Some`, re-evaluating it on every ownership change.
    pub(crate) async fn until<T>(&self, look: impl Fn() -> Option<T>) -> T {
        until(&self.changed, look).await
    }

    /// Waits until the shard is being handed off, and returns an error that names the next owner.
    pub(crate) async fn handoff_started(&self) -> AskError {
        let leaving = || match self.inner.lock().state {
            OwnershipState::Leaving { to } => {
                Some(AskError::NotOwner { shard: self.shard, leader: Some(to) })
            }
            _ => None,
        };
        until(&self.changed, leaving).await
    }

    /// Waits until this node does not own the shard under this epoch.
    pub(crate) async fn lost(&self, epoch: Term) {
        until(&self.changed, || (!self.is_held(epoch)).then_some(())).await;
    }

    /// Registers an activity that a handoff must wait for. The caller must check afterwards that
    /// its epoch is still current.
    pub(crate) fn enter(&self) {
        // Totally ordered with the end of an epoch: either the caller sees that end, or `empty`
        // sees this increment.
        self.activities.fetch_add(1, SeqCst);
    }

    /// Unregisters an activity.
    pub(crate) fn leave(&self) {
        if self.activities.fetch_sub(1, SeqCst) == 1 {
            self.empty.notify_waiters();
        }
    }

    /// Waits until no activity is running.
    pub(crate) async fn empty(&self) {
        until(&self.empty, || (self.activities.load(SeqCst) == 0).then_some(())).await;
    }

    /// Returns whether incarnations of this epoch should stop waiting for the outcome of their
    /// writes.
    pub(crate) fn is_overdue(&self, epoch: Term) -> bool {
        epoch.0 <= self.overdue.load(Acquire)
    }
}

/// State transitions. A transition that ends an epoch returns it.
impl ShardOwnership {
    /// Records that this node leads under `term` and must claim the shard. Returns `Err` if that is
    /// already known.
    pub(crate) fn mine(&self, term: Term) -> Result<Option<Term>, ()> {
        let inner = self.inner.lock();
        match inner.state {
            OwnershipState::Claiming { term: known } | OwnershipState::Held { term: known }
                if known == term =>
            {
                Err(())
            }
            _ => Ok(self.change(inner, OwnershipState::Claiming { term }, 0)),
        }
    }

    /// Returns whether the shard is being claimed under this term.
    pub(crate) fn is_claiming(&self, term: Term) -> bool {
        self.inner.lock().state == OwnershipState::Claiming { term }
    }

    /// Records the machine's total suspended time before a claim is sent.
    pub(crate) fn begin_claim(&self, suspended: Duration) {
        self.suspended_at_claim.store(suspended.as_nanos() as u64, SeqCst);
    }

    /// Returns whether the machine has been suspended since the latest claim was sent, given its
    /// total suspended time.
    pub(crate) fn was_suspended(&self, suspended: Duration) -> bool {
        suspended.as_nanos() as u64 > self.suspended_at_claim.load(SeqCst)
    }

    /// Records a successful claim. Returns `false` if the shard is no longer being claimed under
    /// `term`.
    pub(crate) fn claimed(&self, term: Term, epoch: Term) -> bool {
        let mut inner = self.inner.lock();
        if inner.state != (OwnershipState::Claiming { term }) {
            return false;
        }
        inner.since = Some(Instant::now());
        self.change(inner, OwnershipState::Held { term }, epoch.0);
        true
    }

    /// Records that another node leads, or that none does.
    pub(crate) fn other(&self, leader: Option<Member>) -> Option<Term> {
        self.change(self.inner.lock(), OwnershipState::Other { leader }, 0)
    }

    /// Records that this node is handing the shard off. Queued commands are kept for the next
    /// owner.
    pub(crate) fn leaving(&self, to: Member) -> Option<Term> {
        self.change(self.inner.lock(), OwnershipState::Leaving { to }, 0)
    }

    /// Records that the journal has a newer epoch, or may have one.
    ///
    /// On the first such report, returns the term under which to claim the shard again. Returns
    /// `Err` if ownership never changes, which means that another writer must have taken over the
    /// journal itself.
    pub(crate) fn fenced(&self, epoch: Term) -> Result<Option<Term>, ()> {
        let inner = self.inner.lock();
        match inner.state {
            OwnershipState::Held { term: Term(0) } if self.is_held(epoch) => Err(()),
            OwnershipState::Held { term } if self.is_held(epoch) => {
                self.change(inner, OwnershipState::Claiming { term }, 0);
                Ok(Some(term))
            }
            _ => Ok(None),
        }
    }

    /// Ends an epoch voluntarily. Returns the term under which to claim the shard again, unless the
    /// epoch had already ended.
    pub(crate) fn reclaim(&self, epoch: Term) -> Option<Term> {
        let inner = self.inner.lock();
        let OwnershipState::Held { term } = inner.state else { return None };
        self.is_held(epoch).then(|| self.change(inner, OwnershipState::Claiming { term }, 0))?;
        Some(term)
    }

    /// Makes incarnations up to this epoch stop waiting for their writes.
    pub(crate) fn give_up_on(&self, epoch: Term) {
        self.overdue.fetch_max(epoch.0, AcqRel);
    }

    fn change(
        &self,
        mut inner: MutexGuard<'_, Inner>,
        state: OwnershipState,
        epoch: u64,
    ) -> Option<Term> {
        inner.state = state;
        let ended = self.epoch.swap(epoch, SeqCst);
        self.is_paused.store(false, SeqCst);
        let waiters = inner.reads.abandon();
        drop(inner);
        self.changed.notify_waiters();
        for ((reader, generation), round) in waiters {
            reader.confirmed(generation, round, Err(self.not_leader_error(state)));
        }
        Some(Term(ended)).filter(|epoch| epoch.0 > 0)
    }
}

/// Read confirmations.
impl ShardOwnership {
    /// Adds a reader to the next confirmation round for this epoch.
    pub(crate) fn join(
        &self,
        epoch: Term,
        reader: Arc<dyn Reader>,
        generation: u32,
    ) -> Result<JoinedRound, JournalError> {
        let mut inner = self.inner.lock();
        if !self.is_held(epoch) {
            drop(inner);
            return Err(self.not_owner());
        }
        let reads = &mut inner.reads;
        if reads.running {
            reads.next.push((reader, generation));
            return Ok(JoinedRound { round: reads.round + 1, begin: false });
        }
        reads.running = true;
        reads.round += 1;
        reads.now.push((reader, generation));
        Ok(JoinedRound { round: reads.round, begin: true })
    }

    /// Completes a round. If more readers are waiting, returns the next round, which the caller
    /// must run.
    pub(crate) fn finished(&self, round: u64, result: &Result<(), JournalError>) -> Option<u64> {
        let mut inner = self.inner.lock();
        let reads = &mut inner.reads;
        if !reads.running || reads.round != round {
            // The round was abandoned, and its readers were already notified.
            return None;
        }
        let done = mem::replace(&mut reads.now, mem::take(&mut reads.next));
        reads.running = !reads.now.is_empty();
        let next = reads.running.then(|| {
            reads.round += 1;
            reads.round
        });
        drop(inner);
        for (reader, generation) in done {
            reader.confirmed(generation, round, result.clone());
        }
        next
    }
}

impl ConfirmationRounds {
    /// Abandons all rounds because the epoch has ended. Returns each waiting reader with its round.
    fn abandon(&mut self) -> Vec<(Waiter, u64)> {
        let round = self.round;
        let next = self.round + 1;
        // Skip both rounds, so that the running round's completion is not mistaken for a later one.
        self.round += 2;
        self.running = false;
        let now = self.now.drain(..).map(|waiter| (waiter, round));
        now.chain(self.next.drain(..).map(|waiter| (waiter, next))).collect()
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::Member;
    use futures_util::FutureExt;

    use super::*;

    const TO: Member = Member::new(2, 1);

    /// Commands stay queued until the shard's next owner is known, and are then redirected to it.
    #[test]
    fn commands_wait_during_handoff() {
        let hold = ShardOwnership::new(ShardId(3));
        hold.mine(Term(5)).expect("new");
        assert!(hold.claimed(Term(5), Term(7)));
        assert_eq!(hold.leaving(TO), Some(Term(7)), "the epoch ends");
        assert!(hold.check().is_ok(), "commands are accepted");
        assert!(
            !hold.is_held(Term(7)) && hold.settled_epoch().now_or_never().is_none(),
            "commands wait"
        );
        assert_eq!(hold.known_leader(), None);
        assert_eq!(hold.other(Some(TO)), None);
        let result = hold.settled_epoch().now_or_never().expect("the handoff has ended");
        assert!(matches!(result, Err(AskError::NotOwner { leader: Some(TO), .. })), "{result:?}");
    }

    #[test]
    fn failed_handoff_leads_to_new_claim() {
        let hold = ShardOwnership::new(ShardId(3));
        hold.mine(Term(5)).expect("new");
        assert!(hold.claimed(Term(5), Term(7)));
        hold.leaving(TO);
        assert_eq!(hold.mine(Term(5)), Ok(None), "the same term is claimed again");
        assert!(hold.claimed(Term(5), Term(8)));
        let settled_epoch = hold.settled_epoch().now_or_never().expect("held").expect("held");
        assert_eq!(settled_epoch.epoch, Term(8));
    }
}
