//! The segmented log. Each node has one, shared by all of its shards.
//!
//! An entry takes the following path:
//!
//! 1. A group passes it to `group_log`. The `writer` stamps its `frame`s, writes and syncs them in
//!    a group commit, and notifies the group.
//! 2. Once Raft has committed it, `apply` validates its writes against `head_cache` and records those
//!    that take effect in the segment's `index` (`active`). There, `replay` finds them through `file_set`.
//! 3. When the segment is full, `maintenance` seals it (`seal`, `build`) into a file that is sorted by
//!    entity and has an on-disk index (`sealed`), and merges such files according to `compaction_policy`.
//!
//! For checkpoints, `checkpoint_source` streams a shard's live records in `chunk`s, and `checkpoint_receiver` writes them to
//! a file that replaces the shard's data in another log. After a crash, `open` determines which
//! files are valid, and `scan` finds the end of the log.
//!
//! The modules, from the lowest layer to the highest:
//!
//! | File | Contents |
//! |---|---|
//! | `frame.rs` | the unit of every file: header, checksum, start offset of its group commit |
//! | `codec.rs` | frame payloads: batches and deletions |
//! | `entry.rs`, `markers.rs` | the layout of Raft entries in the log; votes and applied markers |
//! | `layout.rs` | file names and headers; atomic file creation |
//! | `read_mode.rs` | read modes: inline from the page cache, or offloaded if the read would block |
//! | `index.rs`, `entries.rs` | in-memory indexes of a segment's events and a group's entries |
//! | `scan.rs` | scanning a segment at startup; distinguishes a torn tail from corruption |
//! | `footer.rs`, `sealed.rs`, `build.rs`, `cursor.rs` | files sorted by entity with an on-disk index: format, reading, writing, iteration |
//! | `bloom.rs` | the Bloom filter of a sealed file |
//! | `active.rs` | an unsealed segment, zero-filled before use |
//! | `file_set.rs` | the current set of files |
//! | `options.rs`, `compaction_policy.rs` | settings; the choice of files to merge |
//! | `replay.rs`, `verify.rs` | replay of an entity and tail of a shard; scrubbing |
//! | `listing.rs` | listing a shard's entities |
//! | `damage.rs` | damaged files found by maintenance, and the affected shards |
//! | `seal.rs` | sealing a segment; merging sealed files |
//! | `checkpoint_source.rs`, `chunk.rs`, `checkpoint_receiver.rs` | checkpoints: a shard's image, its chunk format, and receiving it |
//! | `deleted_count.rs` | estimating how much of a sealed file is deleted |
//! | `head_cache.rs`, `apply.rs` | the cache of entity heads; the deterministic outcome of each write |
//! | `group_state.rs`, `entry_reader.rs` | the log's state for a group's replica; reading entries back |
//! | `recover.rs`, `open.rs` | recovering group state; selecting the valid files and the write position after a crash |
//! | `shared.rs` | state shared by the groups, the writer and maintenance |
//! | `preallocate.rs` | preallocated segments |
//! | `checkpoint_admission.rs` | admission control for incoming checkpoints |
//! | `disk_full_backoff.rs` | backoff for work that failed on a full disk |
//! | `stalled_groups.rs` | groups whose entries block sealing for a long time |
//! | `streams.rs` | replay and tail as streams |
//! | `maintenance.rs`, `maintenance/` | the worker that preallocates, seals, merges and compacts |
//! | `writer.rs`, `writer/` | the single writer and group commit |
//! | `sync_latency.rs` | the latency until writes are durable |
//! | `throttle.rs` | the rate limit for outgoing checkpoints |
//! | `group_log.rs`, `node_log.rs` | one group's part of the log; the log as a whole |
//! | `probe.rs` | a test interface to the log (feature `contract`) |
//!
//! Each on-disk format is documented only in the module that reads and writes it: file names and
//! headers in `layout.rs`, frames in `frame.rs`, payloads in `codec.rs`, sealed files in
//! `sealed.rs`, and the rule for the end of the log in `scan.rs`.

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
