//! Layer 7: shard ownership, command routing and snapshot replication.

pub(crate) mod obsolete;
pub(crate) mod ownership;
pub(crate) mod router;
pub(crate) mod singleton_tracker;
pub(crate) mod snapshot_replication;
