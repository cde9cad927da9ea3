//! Continuing in a group of two voters without the other one.

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::LogJournal;
use crate::{
    error::JournalError,
    id::ShardId,
    raft::{
        exclude::needs_only,
        supervisor::{Job, SupervisorMessage},
        types::stored_membership,
    },
    transport::Member,
};

impl LogJournal {
    /// Makes this node the only voter of a group whose other voter is `peer`, which need not be
    /// reachable and becomes a learner. No acknowledged write is lost. Await the result: the change
    /// continues if the future is dropped.
    ///
    /// The caller must ensure, as a witness does, that `peer` has not made the same call since it
    /// last changed the group's voters back to both nodes, and that it cannot make it now.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Membership`] if the group has other voters, if they are changing,
    /// or if this replica is [recovering](crate::GroupStatus::recovering).
    #[doc(hidden)]
    pub fn continue_without(
        &self,
        shard: ShardId,
        peer: Member,
    ) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async move {
            let rejected = |reason| JournalError::Membership { shard, reason };
            // The job checks this again, but has to stop the replica first.
            let replica = self.replica(shard)?;
            if replica.recovery.is_active() {
                return Err(rejected("this replica is recovering from a discarded tail".into()));
            }
            let applied = stored_membership(&replica.log.state().membership).unwrap_or_default();
            let newest = replica.metrics().membership_config.membership().clone();
            if ![applied.membership(), &newest].iter().all(|it| needs_only(it, self.me, peer)) {
                return Err(rejected(format!(
                    "its voters are not settled on this node and {peer}"
                )));
            }
            drop(replica);
            let (done, excluded) = oneshot::channel();
            let _ = self.supervisor.cast(SupervisorMessage::Run(shard, Job::Exclude(peer), done));
            excluded.await.map_err(|_| JournalError::Closed)?.map_err(rejected)
        })
    }
}
