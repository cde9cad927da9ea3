//! The steps with which a site confirms an erasure to another one.

use duractor_journal::{Seq, ShardId, erasure::Erasure};
use futures_util::{FutureExt, future::BoxFuture};

use super::runtime::{Pending, SiteRuntime};
use crate::services::erasure::elsewhere;

impl SiteRuntime {
    /// Returns why the nodes may still have one of these entities of a shard that this node owns.
    /// With `commit`, first commits the erasures that are missing.
    pub fn unpurged(
        &self,
        shard: ShardId,
        erasures: Vec<(Erasure, String)>,
        commit: bool,
    ) -> Pending<'_, Option<String>> {
        Box::pin(async move { self.erasures()?.unpurged(shard, erasures, commit).await })
    }

    /// Has every node purge the frames that were deleted from the inbox.
    pub fn purge_inbox(&self) -> Pending<'_, ()> {
        Box::pin(async { self.erasures()?.purge_inbox().await })
    }

    /// Returns how far the nodes must purge shard 0 for everything that was
    /// [trimmed](Self::trim) so far, and how far all of them have.
    pub fn purge_progress(&self) -> Pending<'_, (Seq, Seq)> {
        Box::pin(async { self.erasures()?.purge_progress(ShardId(0)).await })
    }

    /// Calls [`BackupHooks::erase`](crate::BackupHooks::erase), if the node has an archiver.
    pub fn erase_backups(&self, erasures: Vec<Erasure>) -> BoxFuture<'_, Result<(), String>> {
        elsewhere::erase_backups(&self.shared, erasures).boxed()
    }
}
