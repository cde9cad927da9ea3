//! A follower's promise not to help elect another leader, on which that leader's lease rests.
//!
//! Every request from a leader renews the promise, which has two lengths:
//!
//! - The *full* length is the maximum election timeout. It protects the leader's ownership of the
//!   shard, and applies to ordinary elections.
//! - The *short* length is a third of that. It protects only the leader's reads, and applies to a
//!   [early election](super::early_election).
//!
//! The engine keeps the full promise too, but it does not see the [beats](super::sleep) that renew
//! the promise for a sleeping group. A beat is accepted only while nothing can have changed the
//! engine's vote since the engine last accepted a request from that leader.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{status::Timing, types::RaftVote};
use crate::transport::Member;

/// The length of a promise or a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    Short,
    Full,
}

impl Length {
    /// Returns how long a promise of this length lasts.
    pub(crate) fn of(self, election_max_ms: u64) -> Duration {
        Duration::from_millis(election_max_ms) / if self == Self::Short { 3 } else { 1 }
    }
}

/// One replica's promise.
pub(crate) struct Promise {
    election_max_ms: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The highest term in which a leader has sent a request.
    term: u64,
    /// When the latest request or beat of that term arrived.
    renewed: Option<Instant>,
    /// The leader and term whose beats are accepted.
    following: Option<(Member, u64)>,
    /// How often the engine's vote may have changed.
    releases: u64,
    /// When the latest accepted beat arrived.
    beat: Option<Instant>,
    /// The engine must start no election before this time.
    quiet_until: Option<Instant>,
    /// Whether the engine's elections are disabled.
    is_quiet: bool,
    /// Set while the engine is being told to start an early election.
    is_standing: bool,
    /// The term that this replica tries to win, or has won, by an early election.
    early_election: Option<u64>,
}

impl State {
    fn release(&mut self) {
        (self.following, self.beat, self.releases) = (None, None, self.releases + 1);
    }
}

/// Proof that a leader's request renewed the promise before it reached the engine.
pub(crate) struct Renewal(u64);

impl Promise {
    pub(crate) fn new(timing: Timing) -> Self {
        Self { election_max_ms: timing.election_max_ms, state: Mutex::default() }
    }

    /// Renews the promise for a leader's request. Returns `None` if the request must be rejected,
    /// because this replica is about to vote for itself.
    pub(crate) fn renew(&self, vote: &RaftVote) -> Option<Renewal> {
        let mut state = self.state.lock();
        if state.is_standing {
            return None;
        }
        if vote.committed && vote.leader_id.term >= state.term {
            (state.term, state.renewed) = (vote.leader_id.term, Some(Instant::now()));
        }
        Some(Renewal(state.releases))
    }

    /// Records that the engine has accepted a leader's request.
    pub(crate) fn follow(&self, Renewal(releases): Renewal, vote: &RaftVote) {
        let mut state = self.state.lock();
        if releases == state.releases && vote.leader_id.term == state.term {
            state.following = Some((Member::from_u64(vote.leader_id.voted_for), state.term));
        }
    }

    /// Renews the promise for a beat, unless the engine may have left that leader. If no further
    /// beat arrives, an election may start `jitter` after the promise has ended.
    pub(crate) fn accept_beat(&self, leader: Member, term: u64, jitter: Duration) -> bool {
        let mut state = self.state.lock();
        let now = Instant::now();
        if !state.is_quiet || state.following != Some((leader, term)) || term != state.term {
            return false;
        }
        (state.renewed, state.beat) = (Some(now), Some(now));
        state.quiet_until = Some(now + Length::Full.of(self.election_max_ms) + jitter);
        true
    }

    /// Returns whether a beat was accepted within the last `within`.
    pub(crate) fn had_beat(&self, within: Duration) -> bool {
        self.state.lock().beat.is_some_and(|at| at.elapsed() < within)
    }

    /// Returns how much longer the promise lasts.
    pub(crate) fn remaining(&self, length: Length) -> Duration {
        self.remaining_in(&self.state.lock(), length)
    }

    fn remaining_in(&self, state: &State, length: Length) -> Duration {
        if length == Length::Short && planted!(ElectionAtOnce) {
            return Duration::ZERO;
        }
        let length = length.of(self.election_max_ms);
        state.renewed.map_or(Duration::ZERO, |at| length.saturating_sub(at.elapsed()))
    }

    /// Returns whether a vote may be passed to the engine, because the promise has ended.
    pub(crate) fn may_vote(&self, length: Length) -> bool {
        self.end(&mut self.state.lock(), length)
    }

    fn end(&self, state: &mut State, length: Length) -> bool {
        if !self.remaining_in(state, length).is_zero() {
            return false;
        }
        state.release();
        // After an early election, the full promise still applies to this replica's own elections.
        let full = state.renewed.map(|at| at + Length::Full.of(self.election_max_ms));
        state.quiet_until = state.quiet_until.max(full);
        true
    }

    /// Accepts no more beats, because a vote that the leader has authorized may reach the engine.
    pub(crate) fn stop_following(&self) {
        self.state.lock().release();
    }

    /// Ends the promise to a leader that is transferring its leadership. If it has chosen this
    /// replica, the next candidacy is not an early election.
    pub(crate) fn release(&self, leader: &RaftVote, is_chosen: bool) {
        let mut state = self.state.lock();
        state.release();
        if leader.leader_id.term == state.term {
            (state.renewed, state.quiet_until) = (None, None);
            state.early_election.take_if(|_| is_chosen);
        }
    }

    /// Decides whether the engine may start elections. Returns how long the promise withholds them.
    pub(crate) fn set_elections(
        &self,
        need: Elections,
        set: impl FnOnce(bool),
    ) -> Option<Duration> {
        let mut state = self.state.lock();
        let now = Instant::now();
        let left = state.quiet_until.filter(|until| *until > now).map(|until| until - now);
        let elects =
            need == Elections::Always || (need == Elections::UnlessPromised && left.is_none());
        if elects && state.is_quiet {
            state.release();
        }
        state.is_quiet = !elects;
        set(elects);
        left
    }

    /// Withholds this replica's own elections until the given time.
    #[cfg(test)]
    pub(crate) fn keep_quiet(&self, until: Instant) {
        self.state.lock().quiet_until = Some(until);
    }

    /// Begins an early election in `term` if the short promise has ended. Requests from leaders are
    /// rejected until the guard is dropped.
    pub(crate) fn stand(&self, term: u64) -> Option<Standing<'_>> {
        let mut state = self.state.lock();
        if state.is_standing || !self.end(&mut state, Length::Short) {
            return None;
        }
        (state.is_standing, state.early_election) = (true, Some(term));
        Some(Standing(self))
    }

    /// Returns whether this replica's candidacy in `term` is an early election.
    pub(crate) fn is_early_election(&self, term: u64) -> bool {
        self.state.lock().early_election == Some(term)
    }
}

/// When a replica's engine may start elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Elections {
    /// It follows a leader.
    Never,
    /// It has not heard from a leader lately.
    UnlessPromised,
    /// It leads, or is the only voter.
    Always,
}

/// See [`Promise::stand`].
pub(crate) struct Standing<'a>(&'a Promise);

impl Drop for Standing<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_standing = false;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const LEADER: Member = Member::new(1, 1);

    fn vote(term: u64) -> RaftVote {
        RaftVote::new_committed(term, LEADER.to_u64())
    }

    fn following() -> Promise {
        let promise = Promise::new(Timing::default());
        promise.follow(promise.renew(&vote(3)).expect("not standing"), &vote(3));
        promise.set_elections(Elections::Never, drop);
        promise
    }

    #[tokio::test(start_paused = true)]
    async fn early_election_waits_for_the_short_promise_and_an_election_for_the_full_one() {
        let promise = following();
        advance(Duration::from_millis(99)).await;
        assert!(!promise.may_vote(Length::Short) && promise.stand(4).is_none());
        advance(Duration::from_millis(1)).await;
        assert!(promise.may_vote(Length::Short) && !promise.may_vote(Length::Full));
        let withheld = promise.set_elections(Elections::UnlessPromised, |elects| assert!(!elects));
        assert_eq!(withheld, Some(Duration::from_millis(200)));
        let standing = promise.stand(4).expect("the short promise has ended");
        assert!(promise.renew(&vote(3)).is_none());
        drop(standing);
        advance(Duration::from_millis(200)).await;
        assert!(promise.may_vote(Length::Full));
    }

    #[tokio::test(start_paused = true)]
    async fn beat_is_refused_once_the_vote_may_have_changed() {
        let beat = |promise: &Promise, term| promise.accept_beat(LEADER, term, Duration::ZERO);
        let promise = following();
        assert!(beat(&promise, 3) && !beat(&promise, 2) && !beat(&promise, 4));

        let in_flight = promise.renew(&vote(3)).expect("not standing");
        advance(Duration::from_secs(1)).await;
        assert!(promise.may_vote(Length::Full));
        promise.follow(in_flight, &vote(3));
        assert!(!beat(&promise, 3), "the engine accepted that request before the vote");

        let promise = following();
        promise.set_elections(Elections::UnlessPromised, |elects| assert!(elects));
        promise.set_elections(Elections::Never, drop);
        assert!(!beat(&promise, 3), "the engine may have started an election");
    }
}
