//! Tiered files: sealed files whose events are in object storage.
//!
//! The local file has the usual layout. It keeps the `Entity` frames, the directory and the batches
//! of the framework's own entities, so a node starts, appends and finds any head without the store.
//! All other frames are in *streams*, which are cut into objects of equal size:
//!
//! | Stream | Frames |
//! |---|---|
//! | 0 | the commit order and the event index |
//! | 1 | second copies of a large shard's batches, sorted by position in stripes |
//! | 2 + shard | the shard's batches, by entity |
//!
//! An offset in the file's index with bits above the 40th is `(stream + 1) << 40 | offset`, so
//! readers treat the file like any other. The trailer's `entities_end` is the offset of an `End`
//! frame with the size of the objects and the length of each stream, as varints.
//!
//! ```text
//! LOG/files/SALT/data-STREAM-N      object N of a stream; LOG and SALT are from the file's header
//! LOG/claims/PROCESS-N              the salts that one process needs, as little-endian u64
//! ```

pub(crate) mod claims;
pub(crate) mod link;
pub(crate) mod objects;
pub(crate) mod record;
pub(crate) mod upload;
