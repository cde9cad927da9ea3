//! Duractor's snapshot store, which holds entity states so that recovery need not replay every
//! event.
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | [`error`] | errors, and whether the save may have taken effect |
//! | [`port`] | [`Snapshot`], [`Criteria`] and the [`SnapshotStore`] trait: save, load, delete |
//! | [`memory`] | the in-memory implementation |
//! | `value` | encoding of a snapshot as a key and a value, and its verification |
//! | `epoch` | the writes between two syncs |
//! | `paged_file` | redb's storage backend on the disk trait, which absorbs disk failures |
//! | `tables` | the operations inside redb: save, delete and lookup |
//! | `store_file` | the encryption of the file, page by page |
//! | `salvage` | reading and discarding a damaged file |
//! | `redb_file` | the same kind of file for embedded read models |
//! | `file` | creating, opening and locking the file, and setting it aside if it is damaged |
//! | `worker` | the single writer: group commit of all queued operations, and failure handling |
//! | [`store`] | [`RedbSnapshots`], the implementation in one redb file |
//! | `verify` | [`verify()`], which checks a stopped store without changing it |
//! | `contract` | the test suite that every implementation must pass |
//!
//! On disk, one redb file holds the table `snapshots`, ordered by entity and sequence number:
//!
//! ```text
//! snapshots.redb
//!   meta       "format" → version u32 · crc32c u32
//!   snapshots  kind length · kind · key length · key · sequence number (big-endian)
//!                → format · compression · schema version · crc32c · sequence number
//!                  · timestamp · state length · state, compressed or not
//! ```
//!
//! `value.rs` documents the full byte layout. redb does not verify the pages that it reads, so the
//! checksum in every value is what prevents a corrupted state from being returned. The checksum
//! covers the key, so a misplaced value fails verification too.
//!
//! # Losing a snapshot
//!
//! A snapshot is only a copy; the events are the source of truth. This crate therefore never lets a
//! damaged snapshot stop an entity. A value that fails verification counts as absent, and recovery
//! continues with an older snapshot or with all events.
//!
//! A damaged file is never written to. redb trusts its pages, and acting on a corrupted one can
//! abort the process in a way that cannot be caught. The store therefore runs redb's integrity
//! check when it opens the file ([`SnapshotOptions::verify_on_open`]), and from then on a page that
//! changes unexpectedly counts as unreadable. Every change is followed by an empty commit before it
//! is acknowledged, so redb never undoes one when it discards a damaged last commit.
//!
//! If damage is found, the values on intact pages are copied to a new file that replaces the
//! damaged one, which is renamed to `….damaged-N` and kept unchanged. The number of salvaged
//! snapshots is logged, and the rest count as absent. With [`OnDamage::Refuse`], the store fails
//! instead and leaves the file to an operator.
//!
//! In one case a missing snapshot cannot be rebuilt: **the events at or below it were deleted, and
//! then the snapshot is lost.** The remaining events do not add up to the state. The store cannot
//! detect this, but the recovering caller can: the journal's `Head::deleted_to` is above the
//! sequence number of the snapshot that [`load`](SnapshotStore::load) returned (zero if none). Such
//! an entity must be quarantined, and never started with the state that the remaining events happen
//! to produce.

#[cfg(feature = "contract")]
pub mod contract;
mod epoch;
pub mod error;
mod file;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod memory;
mod paged_file;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
pub mod port;
mod presence;
#[doc(hidden)]
pub mod redb_file;
mod salvage;
pub mod store;
mod store_file;
mod tables;
mod value;
mod verify;
mod worker;

pub use error::SnapshotError;
pub use file::OnDamage;
pub use memory::MemorySnapshots;
pub use port::{Criteria, Keep, MAX_STATE_BYTES, Retention, Saved, Snapshot, SnapshotStore};
pub use store::RedbSnapshots;
pub use value::Compression;
pub use verify::{Verified, verify, verify_with_keyring};
pub use worker::SnapshotOptions;
