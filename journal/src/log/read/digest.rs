//! Digests of a shard's contents, by which replicas are compared one range at a time.
//!
//! Replicas seal, merge and compact their files independently, so their bytes differ. A digest
//! therefore covers the shard's [exact image](Image::exact) at one entry: the batches that are not
//! deleted, and each entity's head. It is the XXH3 hash of that image's
//! [chunks](crate::log::format::chunk), with one record in each.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::checkpoint_source::Image;
use crate::{
    error::JournalError,
    id::{ShardId, Term},
    log::{
        format::{chunk::ImageCursor, entry::LogId},
        segment::file_set::FileSet,
    },
};

/// The cost at which a range ends. Replicas must agree on this and on [`ENTITY_BYTES`], so changing
/// either needs a new protocol version.
const RANGE_BYTES: usize = 4 << 20;
/// The cost of an entity in addition to its batches: reading its index takes a page.
const ENTITY_BYTES: usize = 4096;

/// The digest of one range of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Digest {
    pub hash: u64,
    /// The cursor at which the next range starts, or `None` after the last range.
    pub next: Option<Bytes>,
}

/// Returns the digest of the range that starts at the cursor `from`, as of the applied entry with
/// the given index, and the approximate number of bytes read. Call this on a thread that may block.
///
/// # Errors
///
/// Returns [`JournalError::Unavailable`] if the files no longer show the shard as of that entry, or
/// any read error.
pub(crate) fn digest(
    files: &Arc<FileSet>,
    shard: ShardId,
    index: u64,
    from: &[u8],
) -> Result<(Digest, usize), JournalError> {
    let image = Image::unread(files, shard, LogId { term: 0, index }, Term(0))?;
    let mut image = if planted!(IgnoresCut) { image } else { image.exact()? };
    image.resume(from, &files.parked)?;
    let mut hasher = Xxh3::new();
    let mut cost = 0;
    while cost < RANGE_BYTES
        && let Some(chunk) = image.next_chunk(1)?
    {
        hasher.update(&chunk);
        let is_entity = matches!(image.place(), ImageCursor::Entity(_));
        cost += chunk.len() + if is_entity { ENTITY_BYTES } else { 0 };
    }
    let next = (*image.place() != ImageCursor::End).then(|| image.cursor());
    image.park(&files.parked);
    Ok((Digest { hash: hasher.digest(), next }, cost))
}

/// Returns the cursor of a shard's first range.
pub(crate) fn first_range() -> Bytes {
    ImageCursor::Start.encode()
}
