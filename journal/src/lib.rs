//! Duractor's event log. It stores only bytes and never sees application types.
//!
//! Each module depends only on those listed above it:
//!
//! | Module | Contents |
//! |---|---|
//! | [`id`] | identifiers: entities, shards, sequence numbers, positions, terms |
//! | [`record`] | batches to write and records that are read back |
//! | `wait`, `buggify` | waiting for a condition; forcing rare code paths in simulations |
//! | `spawn` | the cause of an actor's failure to start |
//! | [`disk`], [`env`](mod@env), [`transport`] | injectable dependencies on the outside world |
//! | [`encryption`] | keys and ciphers for encryption at rest |
//! | [`error`] | errors, and whether a failed write may have taken effect |
//! | `scrub` | the [status](ScrubStatus) of the background scrub |
//! | `histogram`, `stats` | [statistics](JournalStats) for monitoring |
//! | `changes` | [holding](Hold) writes and reading [changes](Changes), for backups |
//! | [`tier`] | the settings and the store of tiered history |
//! | [`journal`] | the [`Journal`] trait, which stores events, and its other [`Parts`] |
//! | `check` | batch validation |
//! | [`memory`] | the in-memory journal |
//! | [`log`] | the segmented log and its on-disk format |
//! | [`raft`] | the Raft groups, and [`LogJournal`], the replicated file-backed journal |
//! | [`contract`] | the test suite that every journal implementation must pass |

// Every other Duractor crate depends on this one, so this is the first error that users see.
#[cfg(windows)]
compile_error!("Duractor does not support Windows. Build and run it under WSL 2 instead.");

#[macro_use]
mod planted_macros;

#[doc(hidden)]
pub mod backoff;
#[doc(hidden)]
pub mod buggify;
mod changes;
#[doc(hidden)]
pub mod check;
#[cfg(feature = "contract")]
pub mod contract;
pub mod disk;
pub mod encryption;
pub mod env;
pub mod erasure;
pub mod error;
pub mod follow;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod histogram;
pub mod id;
pub mod journal;
pub mod log;
pub mod memory;
#[doc(hidden)]
pub mod origin;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
mod purger;
pub mod raft;
pub mod record;
mod request;
mod scrub;
pub mod shard_map;
#[doc(hidden)]
pub mod spawn;
mod stats;
pub mod tenant;
pub mod tier;
pub mod transport;
#[doc(hidden)]
pub mod wait;

pub use changes::{Changes, Hold};
pub use env::Env;
pub use error::{CommitStatus, Corruption, JournalError};
#[doc(hidden)]
pub use histogram::AtomicHistogram;
pub use histogram::Histogram;
pub use id::{EntityId, InvalidId, Position, Seq, ShardId, Term, Timestamp};
pub use journal::{
    Ack, AppendDone, Appended, Archive, AtomicAppendCallback, Backpressure, Consensus, Deletions,
    Head, Imported, Indexes, Journal, ListedEntity, Maintenance, OnDisk, Ownership, Ownerships,
    Parts, PastEnd, Pending, RecordChunks, ReplayRange, SingleNode,
};
#[cfg(feature = "contract")]
#[doc(hidden)]
pub use log::probe;
pub use log::{LogConfig, LogReader, LogUsage};
pub use memory::MemoryJournal;
pub use purger::Purger;
pub use raft::{GroupStatus, LogJournal, Replication, Role, Timing};
pub use record::{AppendBatch, EventRecord, Limits, NewEvent, Request, RequestId, RequestSearch};
pub use scrub::ScrubStatus;
pub use shard_map::{ShardMap, SharedShardMap};
pub use stats::{JournalStats, Lag, ReplicaStats};
pub use tenant::{InvalidTenant, Tenant};
pub use transport::{Member, NodeId, Transport};

/// Helpers for the tests of Duractor's crates. They can change in any release.
#[cfg(feature = "contract")]
#[doc(hidden)]
pub mod __private {
    use futures_util::future::BoxFuture;

    /// Runs jobs on the calling thread and workers as tasks, so that Tokio's clock can be paused.
    pub struct Inline;

    impl crate::env::Offload for Inline {
        fn run(&self, job: Box<dyn FnOnce() + Send>) {
            job();
        }

        fn worker(&self, _: &str, work: BoxFuture<'static, ()>) {
            tokio::spawn(work);
        }
    }
}
