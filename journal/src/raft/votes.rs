//! Votes that a replica was given, also those that it has not asked for yet.
//!
//! A leader that hands over votes for the next one while its order is on the way (`members.rs`). That one
//! counts the vote when it stands, and need not ask.
//!
//! And whoever votes says which entry is its last. So a new leader knows where the entries begin that it
//! sends.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::Notify;

use super::types::{Group, RaftLogId};
use crate::{transport::Member, wait::until};

/// Those of one replica.
#[derive(Default)]
pub(crate) struct Votes {
    /// The last one of each voter.
    given: Mutex<BTreeMap<Member, VoteResponse<Group>>>,
    came: Notify,
}

impl Votes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Member, VoteResponse<Group>>> {
        self.given.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A voter has answered, or speaks unasked.
    pub(crate) fn note(&self, by: Member, answer: &VoteResponse<Group>) {
        if answer.vote_granted {
            self.lock().insert(by, answer.clone());
            self.came.notify_waiters();
        }
    }

    /// Waits until a voter has given what this request asks for. It gives that to nobody who lacks entries
    /// that it has.
    pub(crate) async fn unasked(
        &self,
        by: Member,
        request: &VoteRequest<Group>,
    ) -> VoteResponse<Group> {
        let fits = |answer: &&VoteResponse<Group>| {
            answer.vote == request.vote && answer.last_log_id <= request.last_log_id
        };
        until(&self.came, || self.lock().get(&by).filter(fits).cloned()).await
    }

    /// The last entry that a voter had when it gave its vote for this term. It is on disk there.
    pub(crate) fn last(&self, by: Member, term: u64) -> Option<RaftLogId> {
        let given = self.lock();
        given.get(&by).filter(|answer| answer.vote.leader_id.term == term)?.last_log_id
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::{
        log::format::entry::LogId,
        raft::types::{RaftVote, to_log_id},
    };

    #[test]
    fn a_vote_counts_for_whom_it_was_given_and_for_a_log_as_long() {
        let (votes, by) = (Votes::default(), Member::new(2, 1));
        let last = |index| Some(to_log_id(LogId { term: 1, index }));
        let counts = |term, index| {
            let request = VoteRequest::<Group>::new(RaftVote::new(term, 7), last(index));
            votes.unasked(by, &request).now_or_never().is_some()
        };
        votes.note(by, &VoteResponse::new(RaftVote::new(2, 7), last(5), false));
        assert!(!counts(2, 5), "it was refused");
        votes.note(by, &VoteResponse::new(RaftVote::new(2, 7), last(5), true));
        assert!(counts(2, 5) && counts(2, 6));
        assert!(!counts(2, 4), "an entry is missing");
        assert!(!counts(3, 5), "another term");
        votes.note(by, &VoteResponse::new(RaftVote::new(2, 8), last(5), true));
        assert!(!counts(2, 5), "another candidate");
        assert_eq!((votes.last(by, 2), votes.last(by, 3)), (last(5), None));
    }
}
