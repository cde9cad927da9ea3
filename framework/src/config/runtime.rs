//! The settings of a node's memory and threads.

use super::declare::section;

section! {
    /// Settings of the node's memory and threads.
    #[non_exhaustive]
    #[serde(default)]
    RuntimeSection = "runtime" {
        /// Memory that the process may use; 0 for the limit of its container or machine. See
        /// [`NodeBuilder::memory_limit`](crate::NodeBuilder::memory_limit).
        memory_bytes: u64 = 0 => Number(0, 1 << 50),
        /// Whether replication has its own threads. The links then run there too, so that an
        /// application that blocks its Tokio workers for up to two seconds causes no election. Has
        /// no effect on a current-thread runtime.
        isolate_cluster: bool = true => Switch,
    }
}
