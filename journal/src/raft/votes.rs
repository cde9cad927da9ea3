//! The votes that a replica has been granted, including those that it has not yet requested.
//!
//! During a leadership transfer, the old leader votes for its successor while the transfer request
//! is in flight (`members.rs`). The successor counts that vote when it starts its election, without
//! having to request it.
//!
//! Each vote also includes the voter's last entry, so a new leader knows where to start
//! replicating.

use std::collections::BTreeMap;

use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::types::{Group, RaftLogId};
use crate::{transport::Member, wait::until};

/// The votes granted to one replica.
#[derive(Default)]
pub(crate) struct Votes {
    /// The latest vote from each voter.
    given: Mutex<BTreeMap<Member, VoteResponse<Group>>>,
    granted: Notify,
}

impl Votes {
    /// Records a vote response, solicited or not.
    pub(crate) fn note(&self, by: Member, response: &VoteResponse<Group>) {
        if response.vote_granted {
            self.given.lock().insert(by, response.clone());
            self.granted.notify_waiters();
        }
    }

    /// Forgets the votes of all other members.
    pub(crate) fn retain(&self, is_member: impl Fn(&Member) -> bool) {
        self.given.lock().retain(|member, _| is_member(member));
    }

    /// Waits until a voter has granted the vote that `request` asks for. The vote counts only if
    /// the candidate's log is at least as up to date as the voter's.
    pub(crate) async fn wait_for_vote(
        &self,
        by: Member,
        request: &VoteRequest<Group>,
    ) -> VoteResponse<Group> {
        let fits = |response: &&VoteResponse<Group>| {
            response.vote == request.vote && response.last_log_id <= request.last_log_id
        };
        until(&self.granted, || self.given.lock().get(&by).filter(fits).cloned()).await
    }

    /// Returns the last entry that a voter had when it voted in `term`. That entry is durable on
    /// the voter.
    pub(crate) fn last(&self, by: Member, term: u64) -> Option<RaftLogId> {
        let given = self.given.lock();
        given.get(&by).filter(|response| response.vote.leader_id.term == term)?.last_log_id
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
    fn vote_counts_only_for_its_candidate_with_up_to_date_log() {
        let (votes, by) = (Votes::default(), Member::new(2, 1));
        let last = |index| Some(to_log_id(LogId { term: 1, index }));
        let counts = |term, index| {
            let request = VoteRequest::<Group>::new(RaftVote::new(term, 7), last(index));
            votes.wait_for_vote(by, &request).now_or_never().is_some()
        };
        votes.note(by, &VoteResponse::new(RaftVote::new(2, 7), last(5), false));
        assert!(!counts(2, 5), "the vote was not granted");
        votes.note(by, &VoteResponse::new(RaftVote::new(2, 7), last(5), true));
        assert!(counts(2, 5) && counts(2, 6));
        assert!(!counts(2, 4), "an entry is missing");
        assert!(!counts(3, 5), "another term");
        votes.note(by, &VoteResponse::new(RaftVote::new(2, 8), last(5), true));
        assert!(!counts(2, 5), "another candidate");
        assert_eq!((votes.last(by, 2), votes.last(by, 3)), (last(5), None));
    }
}
