//! The event log of Duractor: bytes only, it never sees a user's type.
//!
//! Start here, then read downwards; each module uses only those above it:
//!
//! | module | what it holds |
//! |---|---|
//! | [`id`] | entities, shards, sequence numbers, positions, terms |
//! | [`record`] | what is written and what is read back |
//! | `wait`, `buggify` | waiting for a change; rare ways through the code, which simulations take often |
//! | [`disk`], [`env`](mod@env), [`transport`] | the seams to the outside world |
//! | [`error`] | what can go wrong, and whether the write may have happened |
//! | [`port`] | the [`Journal`] trait: append, replay, head, delete, tail |
//! | [`check`] | whether a batch is fit to be written |
//! | [`memory`] | the port in memory |
//! | [`log`] | the segmented log, and every byte of it on disk |
//! | [`group`] | the journal groups, and [`LogJournal`]: the port in files, replicated |
//! | [`contract`] | the suite that every implementation of the port passes |

#[doc(hidden)]
pub mod buggify;
pub mod check;
#[cfg(feature = "contract")]
pub mod contract;
pub mod disk;
pub mod env;
pub mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod id;
pub mod journal;
pub mod log;
pub mod memory;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
pub mod raft;
pub mod record;
pub mod transport;
#[doc(hidden)]
pub mod wait;

#[doc(hidden)]
pub use self::{journal as port, raft as group};

pub use env::Env;
pub use error::{Corruption, Effect, JournalError};
pub use id::{EntityId, InvalidId, Position, Seq, ShardId, Term, Timestamp};
pub use journal::{
    Ack, AllDone, AppendDone, Appended, Deletions, Head, Journal, Ownership, Ownerships,
    RecordChunks, ReplayRange, Shortage,
};
#[cfg(feature = "contract")]
#[doc(hidden)]
pub use log::probe;
pub use log::{LogConfig, LogUsage};
pub use memory::MemoryJournal;
pub use raft::{GroupStatus, LogJournal, Replication, Role, Timing};
pub use record::{AppendBatch, EventRecord, Limits, NewEvent, Request, RequestId};
pub use transport::{Member, NodeId, Transport};
