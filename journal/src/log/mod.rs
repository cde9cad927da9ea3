//! The segmented log: one per node, shared by all its shards.
//!
//! The way of an entry, from top to bottom: a group hands it to `group_log`; `writer` stamps its
//! `frame`s, writes and syncs them with all others that wait, and tells the group. When Raft has
//! committed it, `apply` decides its writes on what `heads` says, and notes those that take effect in
//! the segment's `index` (`live`), where `read` finds them through `files`.
//! When the segment is full, `maintain` seals it (`seal`, `build`) into a file that is sorted
//! by entity and has an index on disk (`sealed`), and merges such files by `policy`. `image` gives
//! out a shard's live records in `chunk`s, and `intake` makes a file of them that replaces what
//! another log has of the shard. `open` finds out after a crash what there is, and `scan` where the
//! log ends.
//!
//! The files, from the bottom to the top:
//!
//! | file | what it holds |
//! |---|---|
//! | `frame.rs` | the unit of every file: header, checksum, where its group commit began |
//! | `codec.rs` | the payloads of frames: batches and deletions |
//! | `entry.rs`, `marks.rs` | how Raft's entries lie in the log; votes, marks of what is applied |
//! | `layout.rs` | names and headers of files; whole files or none |
//! | `access.rs` | how to read: at once from memory, or waiting for the disk by the offload seam |
//! | `index.rs`, `entries.rs` | where a segment's events and a group's entries are, in memory |
//! | `scan.rs` | reading a segment at start; tells a torn tail from damage |
//! | `footer.rs`, `sealed.rs`, `build.rs`, `cursor.rs` | files sorted by entity with an index on disk: its bytes, reading, writing, going through |
//! | `filter.rs` | which entities such a file does not know |
//! | `live.rs` | a segment that is not sealed, zero-filled ahead of use |
//! | `files.rs` | the set of files as it is now |
//! | `options.rs`, `policy.rs` | settings; which files to merge next |
//! | `read.rs`, `verify.rs` | replay of an entity, tail of a shard; reading everything to find damage |
//! | `listing.rs` | which entities a shard has |
//! | `damage.rs` | damaged files that maintenance came upon, and whom it concerns |
//! | `seal.rs` | segment → sealed file; sealed files → one larger one |
//! | `image.rs`, `chunk.rs`, `intake.rs` | checkpoints: a shard's image, the pieces in which it travels, receiving it |
//! | `dead.rs` | how much of a sealed file is deleted |
//! | `heads.rs`, `apply.rs` | entities' heads; what each write comes to, decided on every replica alike |
//! | `group_state.rs`, `stored.rs` | a group's replica as the log knows it; entries read back |
//! | `recover.rs`, `open.rs` | what the files say of the groups; which files count after a crash, and where to go on |
//! | `shared.rs` | what groups, writer and maintenance share |
//! | `spares.rs` | segments that are made ahead of need |
//! | `copies.rs` | when copies of whole shards may arrive |
//! | `full.rs` | when work is tried again for which the disk had no room |
//! | `stuck.rs` | groups whose entries stand in the way of sealing for long |
//! | `streams.rs` | replay and tail as streams |
//! | `maintain.rs`, `maintain/` | the worker that makes segments, seals, merges, compacts |
//! | `writer.rs`, `writer/` | the one writer: group commit |
//! | `pace.rs` | how long writes wait until they are durable |
//! | `throttle.rs` | how fast copies of whole shards are sent |
//! | `group_log.rs`, `node_log.rs` | one group's part of the log; the log as a whole |
//! | `probe.rs` | the log as tests drive it (feature `contract`) |
//!
//! The bytes on disk are drawn where they are read and written, and only there: file names and file
//! headers in `layout.rs`, frames in `frame.rs`, payloads in `codec.rs`, sealed files in `sealed.rs`, the
//! rule for the end of the log in `scan.rs`.

pub(crate) mod format;
pub(crate) mod read;
pub(crate) mod segment;
pub(crate) mod state;
pub(crate) mod streams;
pub(crate) mod write;

pub(crate) mod group_log;
pub(crate) mod node_log;

#[cfg(feature = "contract")]
#[doc(hidden)]
pub mod probe;

#[cfg(test)]
pub(crate) mod tests;

pub use state::options::{LogConfig, LogUsage};
