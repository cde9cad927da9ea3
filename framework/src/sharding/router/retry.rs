//! The retry policy of a routed command: tracks its attempts and decides what to do next. Pure.

use std::time::Duration;

use duractor_journal::{CommitStatus, Member, ShardId};

use crate::{entity::error::AskError, support::task::Backoff};

/// The delays between attempts that were not redirected. A newly elected leader accepts commands
/// within a few milliseconds, and an unplanned failover takes about a second.
pub(super) const BACKOFF: Backoff = Backoff::from_millis(1, 100);
/// The maximum number of consecutive redirects that are followed without a delay.
const MAX_REDIRECTS: u32 = 4;

/// The retry state of one command.
#[derive(Debug)]
pub(crate) struct RetryState {
    shard: ShardId,
    /// Whether a retry is safe even if an earlier attempt took effect.
    repeatable: bool,
    /// Whether an earlier attempt may have taken effect.
    pub(super) unknown: bool,
    redirects: u32,
    backoff: Backoff,
}

/// What to do after a failed attempt.
#[derive(Debug)]
pub(crate) enum Next {
    /// Retry after this delay, at the given node if one was named.
    Again { at: Option<Member>, after: Duration },
    /// Return this error to the caller.
    Failed(AskError),
}

impl RetryState {
    /// Creates the state before the first attempt. `repeatable` means that a retry is safe even if
    /// an earlier attempt took effect.
    pub(crate) fn new(shard: ShardId, repeatable: bool) -> Self {
        Self { shard, repeatable, unknown: false, redirects: 0, backoff: BACKOFF }
    }

    /// Records that the attempt at `tried` failed with this error, and returns what to do next.
    /// `tried` is `None` if no node was known.
    pub(crate) fn failed(&mut self, tried: Option<Member>, error: AskError) -> Next {
        let known = error.commit_status() == CommitStatus::None;
        self.unknown |= !known;
        let transient = match &error {
            AskError::NotOwner { .. } | AskError::Unavailable { .. } => true,
            AskError::Lost { .. } | AskError::OutcomeUnknown { .. } => true,
            AskError::Aborted { .. } => !known,
            _ => false,
        };
        if !transient || (self.unknown && !self.repeatable) {
            return Next::Failed(self.last(error));
        }
        let redirect = match error {
            AskError::NotOwner { leader, .. } => leader.filter(|leader| Some(*leader) != tried),
            _ => None,
        };
        if redirect.is_some() && self.redirects < MAX_REDIRECTS {
            self.redirects += 1;
            return Next::Again { at: redirect, after: Duration::ZERO };
        }
        self.redirects = 0;
        Next::Again { at: redirect, after: self.backoff.advance() }
    }

    /// Returns the final error for the caller, which reports an unknown outcome if an earlier
    /// attempt may have taken effect.
    pub(crate) fn last(&self, error: AskError) -> AskError {
        if !self.unknown || error.commit_status() == CommitStatus::Unknown {
            return error;
        }
        let reason =
            format!("an earlier attempt may have been executed; the last attempt failed: {error}");
        AskError::OutcomeUnknown { shard: self.shard, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);
    const ONE: Member = Member::new(1, 1);
    const TWO: Member = Member::new(2, 1);

    fn not_owner(leader: Option<Member>) -> AskError {
        AskError::NotOwner { shard: SHARD, leader }
    }

    fn unknown() -> AskError {
        AskError::OutcomeUnknown { shard: SHARD, reason: "the link was lost".into() }
    }

    fn again(next: Next) -> (Option<Member>, Duration) {
        match next {
            Next::Again { at, after } => (at, after),
            Next::Failed(error) => panic!("expected a retry: {error}"),
        }
    }

    fn failure(next: Next) -> AskError {
        let Next::Failed(error) = next else { panic!("unexpected retry") };
        error
    }

    #[test]
    fn redirects_are_followed_immediately_up_to_limit() {
        let mut retry_state = RetryState::new(SHARD, false);
        let mut redirect = |from, to| again(retry_state.failed(Some(from), not_owner(Some(to))));
        for _ in 0..MAX_REDIRECTS / 2 {
            assert_eq!(redirect(ONE, TWO), (Some(TWO), Duration::ZERO));
            assert_eq!(redirect(TWO, ONE), (Some(ONE), Duration::ZERO));
        }
        // Two nodes that redirect to each other trigger a backoff.
        assert_eq!(redirect(ONE, TWO), (Some(TWO), BACKOFF.delay));
    }

    #[test]
    fn backoff_grows_up_to_limit() {
        let mut retry_state = RetryState::new(SHARD, false);
        let waits: Vec<_> =
            (0..9).map(|_| again(retry_state.failed(None, not_owner(None))).1).collect();
        assert_eq!(waits[0], BACKOFF.delay);
        assert!(waits.windows(2).all(|pair| pair[0] <= pair[1]));
        assert_eq!(waits[8], BACKOFF.max);
        // A redirect to the same node is ignored.
        assert_eq!(again(retry_state.failed(Some(ONE), not_owner(Some(ONE)))), (None, BACKOFF.max));
    }

    #[test]
    fn unknown_outcome_is_not_retried_without_request_id() {
        let mut retry_state = RetryState::new(SHARD, false);
        let error = failure(retry_state.failed(Some(ONE), unknown()));
        assert_eq!(error.commit_status(), CommitStatus::Unknown);
    }

    /// This module's planted bug is to forget that an earlier attempt may have been executed.
    #[test]
    fn earlier_unknown_outcome_is_never_reported_as_no_effect() {
        let mut retry_state = RetryState::new(SHARD, true);
        again(retry_state.failed(Some(ONE), unknown()));
        let rejected = AskError::UnknownCommand { kind: "order".into(), command: "Pay".into() };
        assert_eq!(rejected.commit_status(), CommitStatus::None);
        let error = failure(retry_state.failed(Some(TWO), rejected));
        assert_eq!(error.commit_status(), CommitStatus::Unknown, "{error}");
        assert_eq!(retry_state.last(not_owner(None)).commit_status(), CommitStatus::Unknown);
    }

    #[test]
    fn entity_rejections_are_returned_to_caller() {
        let mut retry_state = RetryState::new(SHARD, true);
        let busy = AskError::NodeBusy { open: 1 };
        let error = failure(retry_state.failed(Some(ONE), busy));
        assert_eq!(error.commit_status(), CommitStatus::None);
    }
}
