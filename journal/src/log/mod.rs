//! The segmented log. Each node has one, shared by all of its shards.
//!
//! An entry takes the following path:
//!
//! 1. A group passes it to `group_log`. The `writer` stamps its `frame`s, writes and syncs them in
//!    a group commit, and notifies the group.
//! 2. Once Raft has committed it, `apply` validates its writes against `head_cache` and records
//!    those that take effect in the segment's `index` (`active`). There, `replay` finds them
//!    through `file_set`.
//! 3. When the segment is full, `maintenance` seals it (`seal`, `build`) into a file that is sorted
//!    by entity and has an on-disk index (`sealed`), and merges such files according to
//!    `compaction_policy`.
//!
//! For checkpoints, `checkpoint_source` streams a shard's live records in `chunk`s, and
//! `checkpoint_receiver` writes them to a file that replaces the shard's data in another log. After
//! a crash, `open` determines which files are valid, and `scan` finds the end of the log.
//!
//! The modules, from the lowest layer to the highest:
//!
//! | Module | Contents |
//! |---|---|
//! | `format` | the on-disk encoding of files, frames and payloads |
//! | `segment` | active segments and sealed files, with their indexes |
//! | `read` | replay, tailing, filtered reads, verification and checkpoint images |
//! | `state` | recovery at startup, applying entries, and the shared state of an open log |
//! | `write` | the group-commit writer and background maintenance |
//! | `streams` | replay, tail and follow as streams |
//! | `file_scrub` | the scrub's throttled verification of the files |
//! | `tiering` | the worker that watches the store of tiered history |
//! | `purge` | the removal of erased data from the files |
//! | `group_log`, `node_log` | one group's part of the log; the log as a whole |
//! | `reader` | read-only access to the log of a stopped node |
//! | `probe` | a test interface to the log (feature `contract`) |
//!
//! Each on-disk format is documented only in the module that reads and writes it: file names and
//! headers in `layout.rs`, frames in `frame.rs`, payloads in `codec.rs`, sealed files in
//! `sealed.rs`, and the rule for the end of the log in `scan.rs`. Encrypted frames are in
//! `framing.rs`, compressed or encrypted sealed files in `packed.rs`, tiered files in `tier/`, and the event index in
//! `event_index/stored.rs`.
//!
//! # A node's files
//!
//! Segment numbers and byte offsets are local to the node, change when files are rewritten, and are
//! not visible outside `journal/src/log`. Segments are numbered from 1 without gaps. A sealed
//! file's name gives the range of segments that it contains, and its *generation*, which counts the
//! rewrites. A frame's `flush` is the offset at which its group commit began; all earlier data was
//! durable then. A frame's offset is also an input to its checksum. `end`, where the next group
//! commit goes, is found by a scan at startup, and `capacity` is the file's length.
//!
//! ```text
//! flush of a frame ≤ its offset < end ≤ capacity
//! flush of a frame ≤ flush of the next frame in the same segment
//! each segment number up to the newest belongs to one sealed file or one segment, never both
//! sealed files precede all segments, except that a checkpoint may lie between segments
//! ```
//!
//! - If a valid frame has a `flush` beyond the point at which the chain of valid frames ends, the
//!   data at that point was once durable. That indicates corruption rather than a torn tail. See
//!   `docs/design/recovery.md`.
//! - If two sealed files overlap after a crash, the wider and newer one is kept and the other is
//!   removed. A segment that is covered by a sealed file is also removed.

pub(crate) mod format;
pub(crate) mod read;
pub(crate) mod segment;
pub(crate) mod state;
pub(crate) mod streams;
pub(crate) mod write;

pub(crate) mod file_scrub;
pub(crate) mod group_log;
pub(crate) mod node_log;
#[cfg(feature = "contract")]
mod plaintext;
pub(crate) mod purge;
mod reader;
pub(crate) mod tiering;

#[cfg(feature = "contract")]
#[doc(hidden)]
pub mod probe;

#[cfg(test)]
pub(crate) mod tests;

#[cfg(feature = "contract")]
#[doc(hidden)]
pub use plaintext::decrypt;
pub use reader::LogReader;
pub use state::options::{LogConfig, LogUsage};
