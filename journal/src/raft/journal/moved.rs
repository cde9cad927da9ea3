//! Reclaiming the disk space of shards that have moved to other nodes.

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::LogJournal;
use crate::{
    error::JournalError,
    id::ShardId,
    raft::{
        reclaim::removed_at,
        status::Role,
        supervisor::{Job, SupervisorMessage},
    },
};

impl LogJournal {
    /// Drops this node's copy of a shard, if another replica confirms that the group no longer
    /// includes this node. Returns `false` if there is no copy or no such confirmation. The call
    /// is cheap for a shard that is hosted here or already dropped.
    ///
    /// `cleanup` runs first, at a time when the node cannot rejoin the group, to remove data that is
    /// kept outside the log. The drop is atomic. Maintenance then rewrites the files without the
    /// shard, and continues after a restart. The group can add this node again at any time.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Unavailable`] if `cleanup` or the drop fails. It is safe to repeat
    /// the call.
    pub fn reclaim(
        &self,
        shard: ShardId,
        cleanup: BoxFuture<'static, Result<(), String>>,
    ) -> BoxFuture<'_, Result<bool, JournalError>> {
        Box::pin(async move {
            self.known(shard)?;
            // A new member also counts as outside until it has caught up, but it has a leader.
            let may_be_removed = self.registry.replica(shard).is_none_or(|replica| {
                replica.membership_check.is_silent() && replica.status().role == Role::Outside
            });
            let log = self.log.group(shard);
            let peers = &self.repair_worker.peers;
            if !may_be_removed || removed_at(&log, peers).await.is_none() {
                return Ok(false);
            }
            let (done, dropped) = oneshot::channel();
            let _ =
                self.supervisor.cast(SupervisorMessage::Run(shard, Job::Reclaim(cleanup), done));
            let dropped = dropped.await.map_err(|_| JournalError::Closed)?;
            dropped.map(|()| true).map_err(|reason| JournalError::Unavailable { shard, reason })
        })
    }
}
