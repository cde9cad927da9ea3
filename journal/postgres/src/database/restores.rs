//! The operations that begin, advance and finish a restore.

use duractor::config::backend::NewRestore;

use super::{Caller, Cluster, Reply};

/// The restore of a backup into a schema without a cluster.
pub(crate) trait Restores {
    /// Creates the cluster with an unfinished restore, unless there is a cluster. Accepts the
    /// timeline for an unfinished restore that is not running.
    fn begin_restore(&self, cluster: Cluster, restore: NewRestore) -> Reply<'_, ()>;

    /// Stores the progress, and returns whether the caller is still registered.
    fn set_progress(&self, caller: Caller, progress: u64) -> Reply<'_, bool>;

    /// Ends the restore and the caller's registration, and returns whether it still had that.
    fn finish_restore(&self, caller: Caller) -> Reply<'_, bool>;
}
