//! Sleeping groups, whose engines run no timers and send no heartbeats.
//!
//! The leader of an idle group *offers* to sleep. Its node then lists the group in the *beat* that
//! it sends to each peer once per heartbeat interval (`liveness.rs`). A follower that has applied
//! the whole log accepts the beat, which renews its [promise](super::promise) and the leader's
//! lease like a heartbeat, without involving either engine. Once all connected members have
//! accepted, the replicas suspend their tasks.
//!
//! A leader wakes for a write, a change of the group, a refused beat, or a lease that is running
//! out. A follower wakes when the beats stop.

use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use openraft::{
    Instant as _, Raft, ServerState, async_runtime::watch::WatchReceiver, storage::RaftStateMachine,
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{types::Group, wire::Beat};
use crate::{transport::Member, wait::until};

/// The sleep state of one replica.
#[derive(Default)]
pub(crate) struct Sleep {
    state: Mutex<State>,
    /// Set from an offer until the engine is known to accept writes.
    may_be_asleep: AtomicBool,
    woken: Notify,
}

struct State {
    offer: Option<Offer>,
    is_asleep: bool,
    woken_at: Instant,
}

/// A leader's offer to sleep.
struct Offer {
    beat: Beat,
    /// The other members, and whether each has accepted.
    members: Vec<(Member, bool)>,
}

impl Default for State {
    fn default() -> Self {
        Self { offer: None, is_asleep: false, woken_at: Instant::now() }
    }
}

impl Sleep {
    /// Returns how long ago the replica was last woken.
    pub(crate) fn awake_for(&self) -> Duration {
        self.state.lock().woken_at.elapsed()
    }

    /// Offers to sleep, and puts the leader to sleep if every `connected` member has accepted that offer.
    pub(crate) fn offer(
        &self,
        beat: Beat,
        members: impl Iterator<Item = Member>,
        connected: impl Fn(Member) -> bool,
    ) -> bool {
        let mut state = self.state.lock();
        self.may_be_asleep.store(true, SeqCst);
        let Some(offer) = state.offer.as_ref().filter(|offer| offer.beat == beat) else {
            state.offer = Some(Offer { beat, members: members.map(|it| (it, false)).collect() });
            return false;
        };
        let all = &offer.members;
        state.is_asleep = all.iter().all(|(member, accepted)| *accepted || !connected(*member))
            && (all.is_empty() || all.iter().any(|(_, accepted)| *accepted));
        state.is_asleep
    }

    pub(crate) fn is_offered(&self) -> bool {
        self.state.lock().offer.is_some()
    }

    /// Withdraws the offer of a leader that is not asleep.
    pub(crate) fn withdraw(&self) {
        self.state.lock().offer = None;
    }

    /// Passes the offered beat and each of its receivers to `send`.
    pub(crate) fn beats(&self, mut send: impl FnMut(Member, Beat)) {
        if let Some(Offer { beat, members }) = &self.state.lock().offer {
            members.iter().for_each(|(member, _)| send(*member, *beat));
        }
    }

    /// Records that a member has accepted a beat.
    pub(crate) fn accepted(&self, by: Member, beat: Beat) {
        if let Some(offer) = self.state.lock().offer.as_mut().filter(|offer| offer.beat == beat) {
            offer.members.iter_mut().for_each(|(member, accepted)| *accepted |= *member == by);
        }
    }

    /// Puts a follower to sleep.
    pub(crate) fn fall_asleep(&self) {
        self.state.lock().is_asleep = true;
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.state.lock().is_asleep
    }

    /// Returns the beat of a sleeping leader.
    pub(crate) fn leading(&self) -> Option<Beat> {
        let state = self.state.lock();
        state.offer.as_ref().filter(|_| state.is_asleep).map(|offer| offer.beat)
    }

    /// Withdraws the offer and resumes the replica's tasks.
    pub(crate) fn wake(&self) {
        *self.state.lock() = State::default();
        self.woken.notify_waiters();
    }

    /// Waits until the replica is not asleep.
    pub(crate) async fn awake(&self) {
        until(&self.woken, || (!self.is_asleep()).then_some(())).await;
    }

    /// Wakes a leader and waits until its engine accepts writes. The engine sees no beats, so it
    /// needs one round of heartbeats first.
    pub(crate) async fn wake_for_write<M: RaftStateMachine<Group>>(&self, raft: &Raft<Group, M>) {
        if !self.may_be_asleep.load(SeqCst) {
            return;
        }
        self.wake();
        let lease = Duration::from_millis(raft.config().election_timeout_max);
        let mut metrics = raft.metrics();
        let renew = async {
            let mut has_asked = false;
            loop {
                let is_ready = {
                    let metrics = metrics.borrow_watched();
                    metrics.state != ServerState::Leader
                        || metrics.membership_config.membership().voter_ids().eq([metrics.id])
                        || metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < lease / 2)
                };
                if is_ready {
                    return Ok(());
                }
                if !std::mem::replace(&mut has_asked, true) {
                    raft.trigger().heartbeat().await.map_err(drop)?;
                }
                metrics.changed().await.map_err(drop)?;
            }
        };
        // Without a quorum, the engine rejects the write.
        let _: Result<Result<(), ()>, _> = timeout(lease, renew).await;
        let state = self.state.lock();
        self.may_be_asleep.store(state.offer.is_some(), SeqCst);
    }
}
