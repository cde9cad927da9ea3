//! Buffering for a rewrite, which would otherwise make two small reads for each entity.

use std::{collections::VecDeque, io, sync::Arc};

use parking_lot::Mutex;

use super::sealed::Sealed;
use crate::{buggify::buggify, disk::DiskFile};

const BLOCK_BYTES: usize = 64 << 10;
/// A rewrite reads from the directory, from an entity's batches and from the next entity's frame.
const BLOCKS: usize = 3;
/// The number of entities from which a file is buffered.
const MANY_ENTITIES: u64 = 256;

/// Returns another handle for reading a whole file in order. Tiered files have their own buffers.
pub(super) fn buffered(sealed: &Arc<Sealed>) -> Arc<Sealed> {
    let is_small = sealed.trailer.entities < MANY_ENTITIES && !buggify("small_file_read_ahead");
    if sealed.objects.is_some() || is_small {
        return sealed.clone();
    }
    let file = ReadAhead { file: sealed.file.clone(), blocks: Mutex::default() };
    Sealed::open(sealed.path.clone(), Arc::new(file)).map_or_else(|_| sealed.clone(), Arc::new)
}

struct ReadAhead {
    file: Arc<dyn DiskFile>,
    /// The blocks that were read last, with their offsets. An unreadable one is empty, so that a
    /// read fails only if its own bytes are damaged.
    blocks: Mutex<VecDeque<(u64, Vec<u8>)>>,
}

impl DiskFile for ReadAhead {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let within = (offset % BLOCK_BYTES as u64) as usize;
        let (start, range) = (offset - within as u64, within..within + buf.len());
        let mut blocks = self.blocks.lock();
        if range.end <= BLOCK_BYTES && blocks.iter().all(|(at, _)| *at != start) {
            let mut block = vec![0; BLOCK_BYTES];
            let len = self.file.read_at(start, &mut block).unwrap_or(0);
            block.truncate(len);
            blocks.push_front((start, block));
            blocks.truncate(BLOCKS);
        }
        let part = blocks.iter().find(|(at, _)| *at == start).and_then(|(_, it)| it.get(range));
        let Some(part) = part else { return self.file.read_at(offset, buf) };
        buf.copy_from_slice(part);
        Ok(buf.len())
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}
