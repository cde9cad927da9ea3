//! Planted bugs that the bootstrap simulation must detect.

use crate::scenarios::planting::bugs;

bugs! {
    /// A bug that can be planted in the forming of a cluster. All of them need the `planted`
    /// feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
        /// Any `cluster.bootstrap_expect` empty nodes that see each other form a cluster.
        FormsWithAnyNodes = "forms-with-any-nodes", plants node::FormsWithAnyNodes;
        /// Node 1 forms a cluster once a majority of the founders are empty.
        FormsWithMajority = "forms-with-majority", plants node::FormsWithMajority;
        /// A new cluster starts to serve before the other founders have joined it.
        FoundersNotAwaited = "founders-not-awaited", plants node::FoundersNotAwaited;
    }
    const ALL: &[Self];
}
