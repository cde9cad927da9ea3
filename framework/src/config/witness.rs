//! The witness of a two-node cluster: its settings, and the trait of its store.
//!
//! A witness is a small record outside the cluster that says which nodes have every acknowledged
//! write. If the nodes lose contact, the first of them to change the record continues alone.
//! `duractor-backup` stores the record in a shared directory or an object store.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{declare::section, registered::Registered};

/// The result of a request to a [`WitnessStore`].
pub type WitnessFuture<T> = BoxFuture<'static, Result<T, Box<dyn std::error::Error + Send + Sync>>>;

/// Storage for the numbered versions of each cluster's record, which both nodes reach.
pub trait WitnessStore: Send + Sync + 'static {
    /// Returns the number and contents of a cluster's newest version, if it has any.
    fn newest(&self, cluster_id: u64) -> WitnessFuture<Option<(u64, Vec<u8>)>>;

    /// Stores a version durably, or returns `false` if it exists. For each version, at most one
    /// call may ever return `true`. A call that fails may still take effect, at any later time.
    ///
    /// Nodes create version 0 about once a minute, to check that the store accepts writes.
    fn create(&self, cluster_id: u64, version: u64, contents: Vec<u8>) -> WitnessFuture<bool>;
}

section! {
    /// Settings of the witness.
    #[non_exhaustive]
    #[serde(default)]
    WitnessSection = "witness" {
        /// Shared location that lets one of two nodes continue alone. If this is empty, the cluster
        /// has no witness.
        url: String => Location,
        /// How long a node waits before it begins a takeover. The wait begins when the other node
        /// becomes unreachable.
        takeover_ms: u64 = 1000 => Number(0, 3_600_000),
        /// How long a read of the witness permits a takeover; at least 2000, or 0 for no limit. A
        /// takeover after a failure waits a little longer than this, in case the witness is
        /// restored.
        ///
        /// The higher of the two nodes' values applies. With 0 on both, there is no wait, and **a
        /// restored witness can let both nodes continue alone.**
        max_gap_ms: u64 = 10_000 => Number(0, 3_600_000),
    }
    store: Registered<dyn WitnessStore>,
}

impl WitnessSection {
    /// Sets the store that [`url`](Self::url) names. It is not used while that is empty.
    pub fn set_store(&mut self, store: impl WitnessStore) {
        self.store = Registered(Some(Arc::new(store)));
    }

    /// Returns the store if the cluster has a witness.
    pub(crate) fn store(&self) -> Option<Arc<dyn WitnessStore>> {
        self.store.0.clone().filter(|_| !self.url.is_empty())
    }
}
