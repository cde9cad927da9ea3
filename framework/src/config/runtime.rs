//! The settings of a node's memory and threads.

use super::defaults::section_with_defaults;

section_with_defaults! {
    /// Settings of the node's memory and threads.
    RuntimeSection {
        /// See [`NodeBuilder::memory_limit`](crate::NodeBuilder::memory_limit).
        pub memory_bytes: u64,
        /// Whether replication and the links run on threads of their own, so that an application
        /// that blocks its Tokio workers for up to two seconds causes no election. Has no effect
        /// on a current-thread runtime.
        pub isolate_cluster: bool = true,
    }
}
