//! The erasure counters of a node, and its connection to the other sites.

use std::sync::{Arc, OnceLock, atomic::AtomicU64};

use duractor_journal::erasure::Erasure;
use futures_util::future::BoxFuture;

use crate::cluster::model::site::SiteRecord;

/// What an erasure needs from the replication between sites.
pub(crate) trait Sites: Send + Sync {
    /// Succeeds once the other sites lack these entities, each given with its kind. Otherwise
    /// returns the reason.
    fn erase(&self, erasures: Vec<(Erasure, String)>) -> BoxFuture<'static, Result<(), String>>;

    /// Returns this site's record if it is fenced.
    fn fenced(&self) -> Option<Arc<SiteRecord>>;
}

#[derive(Default)]
pub(crate) struct ErasureState {
    pub(crate) sites: OnceLock<Arc<dyn Sites>>,
    /// The overdue erasures in the shards that this node owns.
    pub(crate) overdue: AtomicU64,
    /// The completed purges of this node's files.
    pub(crate) purges: AtomicU64,
}
