//! Packed files: sealed files that are compressed, encrypted or both.
//!
//! The bytes of an ordinary sealed file are cut into blocks of 4 KiB, which are stored one by one.
//! Readers see the original bytes at their original offsets.
//!
//! ```text
//! file   = file header  [Key frame]  block*  table  footer
//! block  = bytes, compressed with lz4 if that is shorter  check
//! table  = offset of each block, and of the table         u64 each
//! footer = unpacked length (u64)  offset of the table (u64)  check
//! check  = nonce (12) and tag (16) of the encrypted bytes, or else a crc32c
//! ```
//! A check also covers the file's salt and the block's number, so it reveals damage to the table
//! too. A damaged block reads as filler, and the frames in it then fail their own checksums. Damage
//! is thus reported and repaired as in any other file.

use std::{collections::VecDeque, io, path::Path, sync::Arc};

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use parking_lot::Mutex;

use crate::{
    disk::DiskFile,
    encryption::{DataKey, Keyring, TRAILER_BYTES},
    error::JournalError,
    log::format::{
        frame::bound_crc,
        framing::{new_key, read_wrapped},
        layout::{Encoding, FILE_HEADER_BYTES, FileHeader},
    },
};

const BLOCK_BYTES: usize = 4096;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// The footer's block number.
const FOOTER: u64 = u64::MAX;
/// The contents of a damaged block. It is not a valid frame kind.
const FILLER: u8 = 0xa5;
/// While a file is written, the offset of one in this many blocks is kept in memory.
const STRIDE: usize = 64;
/// The number of blocks that each file caches. A merge reads each block once per entity in it.
const CACHED_BLOCKS: usize = 8;
/// Longer reads bypass the cache.
const MAX_CACHED_READ: usize = 2 * BLOCK_BYTES;

/// How new sealed files are stored.
#[derive(Clone, Default)]
pub(crate) struct Packing {
    pub keyring: Option<Keyring>,
    pub compress: bool,
}

/// The encoding of one file's blocks.
struct Codec {
    salt: u64,
    key: Option<DataKey>,
}

impl Codec {
    fn check_bytes(&self) -> usize {
        self.key.as_ref().map_or(4, |_| TRAILER_BYTES)
    }

    fn context(&self, number: u64) -> [u8; 16] {
        (u128::from(number) << 64 | u128::from(self.salt)).to_le_bytes()
    }

    fn encode(&self, number: u64, body: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(body);
        match &self.key {
            Some(key) => {
                out.extend_from_slice(&[0; TRAILER_BYTES]);
                key.seal(&self.context(number), &mut out[start..]);
            }
            None => out.extend_from_slice(&bound_crc(self.salt, number, body).to_le_bytes()),
        }
    }

    /// Decodes a block into `out`, which must have its exact length. Returns `None` if it is
    /// damaged.
    fn decode(&self, number: u64, stored: &mut [u8], out: &mut [u8]) -> Option<()> {
        let body: &[u8] = match &self.key {
            Some(key) => key.open(&self.context(number), stored)?,
            None => {
                let (body, crc) = stored.split_last_chunk()?;
                (bound_crc(self.salt, number, body) == u32::from_le_bytes(*crc)).then_some(body)?
            }
        };
        if body.len() == out.len() {
            out.copy_from_slice(body);
            return Some(());
        }
        (decompress_into(body, out).ok()? == out.len()).then_some(())
    }

    /// Reads the footer of a file of `len` bytes. Returns the unpacked length and the table's
    /// offset, or `None` if it is damaged.
    fn footer(&self, file: &dyn DiskFile, len: u64) -> io::Result<Option<(u64, u64)>> {
        let mut stored = vec![0; 16 + self.check_bytes()];
        let mut body = [0; 16];
        let at = len.saturating_sub(stored.len() as u64);
        file.read_at(at, &mut stored)?;
        let decoded = self.decode(FOOTER, &mut stored, &mut body);
        let both = u128::from_le_bytes(body);
        let unpacked = both as u64;
        let table = (both >> 64) as u64;
        let fits = table.checked_add(8 * (unpacked.div_ceil(BLOCK) + 1)) == Some(at);
        Ok(decoded.filter(|()| fits).map(|()| (unpacked, table)))
    }
}

/// The writer of a packed file.
pub(crate) struct Packer {
    codec: Codec,
    compress: bool,
    /// The bytes that do not fill a block yet.
    tail: Vec<u8>,
    /// Bytes to write at `end`.
    out: Vec<u8>,
    end: u64,
    /// The stored size of every block, and the offset of the first in each stride.
    sizes: Vec<u16>,
    strides: Vec<u64>,
}

impl Packer {
    /// Starts a file, or returns `None` if it is neither compressed nor encrypted.
    pub(crate) fn new(header: FileHeader, packing: &Packing) -> io::Result<Option<Self>> {
        let (key, out) = match &packing.keyring {
            Some(keyring) => new_key(keyring, header).map(|(key, start)| (Some(key), start))?,
            None if packing.compress => (None, header.to_bytes_as(Encoding::Packed).to_vec()),
            None => return Ok(None),
        };
        let codec = Codec { salt: header.salt, key };
        let compress = packing.compress;
        let (tail, sizes, strides) = (Vec::new(), Vec::new(), Vec::new());
        Ok(Some(Self { codec, compress, tail, out, end: 0, sizes, strides }))
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.codec.key.as_ref().map_or(Encoding::Packed, |_| Encoding::Encrypted)
    }

    /// Appends bytes, and writes all complete blocks.
    pub(crate) fn append(&mut self, file: &dyn DiskFile, bytes: &[u8]) -> io::Result<()> {
        let (first, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.tail.len()));
        self.tail.extend_from_slice(first);
        if self.tail.len() == BLOCK_BYTES {
            let full = std::mem::take(&mut self.tail);
            let (blocks, tail) = rest.as_chunks::<BLOCK_BYTES>();
            self.tail = tail.to_vec();
            self.encode([&full[..]].into_iter().chain(blocks.iter().map(|it| &it[..])));
        }
        self.flush(file)
    }

    fn encode<'a>(&mut self, blocks: impl Iterator<Item = &'a [u8]>) {
        let mut scratch = [0; get_maximum_output_size(BLOCK_BYTES)];
        for block in blocks {
            let compressed = self.compress.then(|| compress_into(block, &mut scratch).ok());
            let shorter = compressed.flatten().filter(|len| *len < block.len());
            let number = self.sizes.len();
            let start = self.out.len();
            if number.is_multiple_of(STRIDE) {
                self.strides.push(self.end + start as u64);
            }
            let body = shorter.map_or(block, |len| &scratch[..len]);
            self.codec.encode(number as u64, body, &mut self.out);
            self.sizes.push((self.out.len() - start) as u16);
        }
    }

    fn flush(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        if !self.out.is_empty() {
            file.write_at(self.end, &self.out)?;
            self.end += self.out.len() as u64;
            self.out.clear();
        }
        Ok(())
    }

    /// Reads back bytes that were appended.
    pub(crate) fn read(&self, file: &dyn DiskFile, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        for number in blocks_of(offset, buf.len()) {
            let at = number as usize;
            let Some(size) = self.sizes.get(at) else {
                copy_overlap(self.sizes.len() as u64, &self.tail, offset, buf);
                break;
            };
            let before = self.sizes[at - at % STRIDE..at].iter().map(|size| u64::from(*size));
            let mut stored = vec![0; usize::from(*size)];
            let mut block = [0; BLOCK_BYTES];
            file.read_exact_at(self.strides[at / STRIDE] + before.sum::<u64>(), &mut stored)?;
            self.codec.decode(number, &mut stored, &mut block).ok_or(io::ErrorKind::InvalidData)?;
            copy_overlap(number, &block, offset, buf);
        }
        Ok(())
    }

    /// Writes the last block, the table and the footer.
    pub(crate) fn finish(mut self, file: &dyn DiskFile) -> io::Result<()> {
        let tail = std::mem::take(&mut self.tail);
        let unpacked = self.sizes.len() as u64 * BLOCK + tail.len() as u64;
        self.encode(tail.chunks(BLOCK_BYTES));
        let table = self.end + self.out.len() as u64;
        let mut offset = self.strides.first().copied().unwrap_or(table);
        for size in std::mem::take(&mut self.sizes).into_iter().chain([0]) {
            self.out.extend_from_slice(&offset.to_le_bytes());
            offset += u64::from(size);
            if self.out.len() >= 1 << 20 {
                self.flush(file)?;
            }
        }
        let footer = (u128::from(table) << 64 | u128::from(unpacked)).to_le_bytes();
        self.codec.encode(FOOTER, &footer, &mut self.out);
        self.flush(file)
    }
}

/// The unpacked contents of a packed file, for reading.
pub(crate) struct Unpacked {
    file: Arc<dyn DiskFile>,
    codec: Codec,
    stored_len: u64,
    len: u64,
    table: u64,
    /// The most recently decoded blocks, newest first.
    cache: Mutex<VecDeque<(u64, Vec<u8>)>>,
}

impl Unpacked {
    pub(crate) fn open(
        path: &Path,
        file: Arc<dyn DiskFile>,
        salt: u64,
        key: Option<DataKey>,
    ) -> Result<Self, JournalError> {
        let codec = Codec { salt, key };
        let failed = |error| JournalError::read(path, &error);
        let stored_len = file.len().map_err(failed)?;
        let Some((len, table)) = codec.footer(&*file, stored_len).map_err(failed)? else {
            let at = stored_len.saturating_sub(16 + codec.check_bytes() as u64);
            return Err(JournalError::corrupt(path, at, "the file's footer failed verification"));
        };
        Ok(Self { file, codec, stored_len, len, table, cache: Mutex::default() })
    }

    /// Fills `buf`, which must end within the file. Returns `false` if that would block but may
    /// not.
    fn read(&self, offset: u64, buf: &mut [u8], may_block: bool) -> io::Result<bool> {
        let mut blocks = blocks_of(offset, buf.len());
        let is_short = buf.len() <= MAX_CACHED_READ;
        while is_short && !blocks.is_empty() {
            let cache = self.cache.lock();
            let Some((_, block)) = cache.iter().find(|it| it.0 == blocks.start) else { break };
            copy_overlap(blocks.start, block, offset, buf);
            blocks.start += 1;
        }
        self.decode(blocks, may_block, &mut |number, block| {
            copy_overlap(number, block, offset, buf);
            if is_short {
                let mut cache = self.cache.lock();
                cache.truncate(CACHED_BLOCKS - 1);
                cache.push_front((number, block.to_vec()));
            }
        })
    }

    /// Reads blocks from the file and passes each to `each`.
    fn decode(
        &self,
        blocks: std::ops::Range<u64>,
        may_block: bool,
        each: &mut dyn FnMut(u64, &[u8]),
    ) -> io::Result<bool> {
        if blocks.is_empty() {
            return Ok(true);
        }
        let read = |offset, buf: &mut [u8]| match may_block {
            true => self.file.read_exact_at(offset, buf).map(|()| true),
            false => self.file.read_cached_at(offset, buf),
        };
        let mut rows = vec![0; 8 * (blocks.end - blocks.start + 1) as usize];
        if !read(self.table + 8 * blocks.start, &mut rows)? {
            return Ok(false);
        }
        let offsets: Vec<u64> =
            rows.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it)).collect();
        let is_valid = |pair: &[u64]| {
            let size = pair[1].checked_sub(pair[0]).filter(|_| pair[1] <= self.table);
            size.is_some_and(|size| size <= BLOCK + TRAILER_BYTES as u64)
        };
        let mut block = [FILLER; BLOCK_BYTES];
        if !offsets.windows(2).all(is_valid) {
            if offsets.len() == 2 {
                each(blocks.start, &block);
                return Ok(true);
            }
            // Find out which of the blocks are affected.
            let mut one =
                |all, number| Ok(all && self.decode(number..number + 1, may_block, each)?);
            return blocks.into_iter().try_fold(true, &mut one);
        }
        let mut stored = vec![0; (offsets[offsets.len() - 1] - offsets[0]) as usize];
        if !read(offsets[0], &mut stored)? {
            return Ok(false);
        }
        for (number, pair) in blocks.zip(offsets.windows(2)) {
            let range = (pair[0] - offsets[0]) as usize..(pair[1] - offsets[0]) as usize;
            let block = &mut block[..BLOCK.min(self.len - number * BLOCK) as usize];
            if self.codec.decode(number, &mut stored[range], block).is_none() {
                block.fill(FILLER);
            }
            each(number, block);
        }
        Ok(true)
    }

    /// Reads from the stored header, which a checkpoint's installation changes. It reads as damaged
    /// if anything else is that opening the file needs, so that the scrub notices.
    fn read_header(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(offset, buf)?;
        let has_key =
            self.codec.key.is_none() || read_wrapped(&*self.file, self.codec.salt)?.is_some();
        if !has_key || self.codec.footer(&*self.file, self.stored_len)?.is_none() {
            buf.fill(FILLER);
        }
        Ok(())
    }

    fn offset_of(&self, block: u64) -> Option<u64> {
        let mut row = [0; 8];
        self.file.read_exact_at(self.table + 8 * block, &mut row).ok()?;
        Some(u64::from_le_bytes(row).min(self.table))
    }
}

impl DiskFile for Unpacked {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.len.saturating_sub(offset).min(buf.len() as u64) as usize;
        let in_header = (FILE_HEADER_BYTES.saturating_sub(offset) as usize).min(len);
        let (header, rest) = buf[..len].split_at_mut(in_header);
        if in_header > 0 {
            self.read_header(offset, header)?;
        }
        self.read(offset + in_header as u64, rest, true).map(|_| len)
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let fits = buf.len() as u64 <= self.len.saturating_sub(offset);
        Ok(fits && offset >= FILE_HEADER_BYTES && self.read(offset, buf, false)?)
    }

    fn evict(&self, offset: u64, len: u64) {
        self.cache.lock().clear();
        let blocks = blocks_of(offset, len.min(self.len.saturating_sub(offset)) as usize);
        if blocks.is_empty() {
            return;
        }
        let (start, end) = (self.offset_of(blocks.start), self.offset_of(blocks.end));
        let rows = (self.table + 8 * blocks.start, self.table + 8 * (blocks.end + 1));
        let footer = (offset == 0).then_some((self.stored_len.saturating_sub(64), self.stored_len));
        for (from, to) in [start.zip(end), Some(rows), footer].into_iter().flatten() {
            // Only whole pages are evicted.
            let page = from / 4096 * 4096;
            self.file.evict(page, to.next_multiple_of(4096).saturating_sub(page));
        }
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
        Ok(self.len)
    }
}

/// Returns the numbers of the blocks that hold `len` bytes at `offset`.
fn blocks_of(offset: u64, len: usize) -> std::ops::Range<u64> {
    if len == 0 { 0..0 } else { offset / BLOCK..(offset + len as u64).div_ceil(BLOCK) }
}

/// Copies the part of a block that belongs in `buf`, which begins at `offset`.
fn copy_overlap(number: u64, block: &[u8], offset: u64, buf: &mut [u8]) {
    let start = number * BLOCK;
    let block = block.get(offset.saturating_sub(start) as usize..).unwrap_or_default();
    let buf = buf.get_mut(start.saturating_sub(offset) as usize..).unwrap_or_default();
    let len = block.len().min(buf.len());
    buf[..len].copy_from_slice(&block[..len]);
}
