//! Continuing in a group of two voters without the other one.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::LogJournal;
use crate::{
    error::JournalError,
    id::ShardId,
    raft::{
        exclude::{memberships, needs_only},
        supervisor::{Job, SupervisorMessage},
        types::{members, stored_membership},
    },
    transport::Member,
};

impl LogJournal {
    /// Returns the learners of the groups whose only voter is this node. It reads the log, so the
    /// replicas need not have started.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Membership`] if a group's membership cannot be read.
    #[doc(hidden)]
    pub fn excluded_peers(&self) -> BoxFuture<'_, Result<BTreeSet<Member>, JournalError>> {
        Box::pin(async move {
            let mut excluded = BTreeSet::new();
            for shard in (0..self.log.shards()).map(ShardId) {
                let all = memberships(&self.log.group(shard)).await;
                let newest =
                    all.map_err(|reason| JournalError::Membership { shard, reason })?.pop();
                if let Some(alone) = newest.filter(|it| it.voter_ids().eq([self.me.to_u64()])) {
                    excluded.extend(members(alone.non_write_voter_ids()));
                }
            }
            Ok(excluded)
        })
    }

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
