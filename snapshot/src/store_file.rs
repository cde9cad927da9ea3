//! The store's file, with or without encryption. Every page is encrypted on its own, so redb's
//! keys and free pages are covered too.
//!
//! ```text
//! file        = placeholder  first page  slot*  zeros up to a multiple of 4 KiB
//! placeholder = an empty store of format 2, with a key record at bytes 1,024 and 2,048
//! key record  = "DURAENC1"  length of the placeholder (u64)  wrapped data key  crc32c
//! slot        = encrypted page (4,096)  nonce (12)  tag (16)
//! ```
//! The placeholder makes earlier releases refuse the file; they would otherwise set it aside as
//! damaged. The first page is redb's header. It holds only page numbers and checksums, and is not
//! encrypted, because redb overwrites it in place and must be able to read it after a torn write.
//!
//! redb writes any other page only while no commit refers to it. A slot that is unwritten, torn or
//! damaged reads as zeros, which redb detects by its own checksums as it would without encryption.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use duractor_journal::{
    disk::DiskFile,
    encryption::{DataKey, EncryptionError, KeyId, Keyring, TRAILER_BYTES, WRAPPED_BYTES},
};
use parking_lot::{RwLock, RwLockReadGuard};
use redb::{CompactionMode, Database, StorageBackend};

use crate::{
    paged_file::{PagedFile, SharedPagedFile},
    tables::{self, catch_panic},
};

pub(crate) const PAGE_BYTES: usize = 4096;
const PAGE: u64 = PAGE_BYTES as u64;
const SLOT_BYTES: usize = PAGE_BYTES + TRAILER_BYTES;
const SLOT: u64 = SLOT_BYTES as u64;
const MAGIC: &[u8; 8] = b"DURAENC1";
/// The offsets of the key records. They are in different sectors, which redb leaves unused.
pub(crate) const RECORDS: [usize; 2] = [1024, 2048];
pub(crate) const RECORD_BYTES: usize = 16 + WRAPPED_BYTES + 4;
const READ_ATTEMPTS: usize = 4;
/// The size of each step of a copy, after which it is synced so that the log's fsyncs stay fast.
const COPY_BYTES: usize = 1 << 20;

/// The contents of a store's file, which can move to another file while they are in use.
pub(crate) struct StoreFile(RwLock<(Arc<dyn DiskFile>, Option<KeyId>)>);

impl StoreFile {
    fn new(file: Arc<dyn DiskFile>, master: Option<KeyId>) -> Arc<Self> {
        Arc::new(Self(RwLock::new((file, master))))
    }

    /// Opens an existing file. One without a readable key record is taken to be unencrypted.
    pub(crate) fn open(
        file: Arc<dyn DiskFile>,
        keyring: Option<&Keyring>,
    ) -> Result<Arc<Self>, EncryptionError> {
        let Some((base, wrapped)) = RECORDS.iter().find_map(|at| read_record(&*file, *at)) else {
            return Ok(Self::new(file, None));
        };
        let key = Keyring::unwrap_key(keyring, &wrapped)?;
        let master = Some(key.master());
        Ok(Self::new(Arc::new(Encrypted { file, key, base, pages: AtomicU64::new(0) }), master))
    }

    /// Initializes a new, empty file.
    pub(crate) fn create(
        file: Arc<dyn DiskFile>,
        keyring: Option<&Keyring>,
    ) -> io::Result<Arc<Self>> {
        let Some(keyring) = keyring else { return Ok(Self::new(file, None)) };
        let (key, wrapped) = keyring.new_data_key().map_err(io::Error::other)?;
        let mut start = placeholder(file.clone())?;
        let base = start.len() as u64;
        let master = Some(key.master());
        let mut record = [&MAGIC[..], &base.to_le_bytes()[..], &wrapped[..]].concat();
        record.extend(crc32c::crc32c(&record).to_le_bytes());
        RECORDS.iter().for_each(|at| start[*at..][..RECORD_BYTES].copy_from_slice(&record));
        file.write_at(0, &start)?;
        Ok(Self::new(Arc::new(Encrypted { file, key, base, pages: AtomicU64::new(0) }), master))
    }

    /// Returns the master key under which the file is encrypted, if any.
    pub(crate) fn master(&self) -> Option<KeyId> {
        self.current().1
    }

    /// Copies the contents durably to a new file. Nothing may be written meanwhile.
    pub(crate) fn copy_to(&self, copy: &Self) -> io::Result<()> {
        let len = self.len()?;
        copy.set_len(len)?;
        let mut buffer = vec![0; COPY_BYTES];
        for offset in (0..len).step_by(COPY_BYTES) {
            let bytes = &mut buffer[..(len - offset).min(COPY_BYTES as u64) as usize];
            self.read_exact_at(offset, bytes)?;
            // redb grows its file in large steps, and much of it may never have been written.
            if bytes.iter().any(|byte| *byte != 0) {
                copy.write_at(offset, bytes)?;
                copy.sync_data()?;
            }
        }
        copy.sync_data()
    }

    /// Continues with a copy.
    pub(crate) fn switch_to(&self, copy: &Self) {
        *self.0.write() = copy.current().clone();
    }

    fn current(&self) -> RwLockReadGuard<'_, (Arc<dyn DiskFile>, Option<KeyId>)> {
        self.0.read()
    }
}

impl std::fmt::Debug for StoreFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("StoreFile").field(&self.master()).finish()
    }
}

impl DiskFile for StoreFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.current().0.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.current().0.write_at(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.current().0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.current().0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.current().0.len()
    }
}

/// Returns the placeholder's length and the wrapped key from an intact key record.
fn read_record(file: &dyn DiskFile, at: usize) -> Option<(u64, Vec<u8>)> {
    let mut record = [0; RECORD_BYTES];
    (0..READ_ATTEMPTS).find_map(|_| file.read_at(at as u64, &mut record).ok())?;
    let (checked, crc) = record.split_last_chunk()?;
    let (base, wrapped) = checked.strip_prefix(MAGIC)?.split_first_chunk()?;
    let base = u64::from_le_bytes(*base);
    let is_intact = crc32c::crc32c(checked) == u32::from_le_bytes(*crc) && base < 1 << 32;
    is_intact.then(|| (base, wrapped.to_vec()))
}

/// Builds the placeholder in memory. Nothing is written to `empty`.
fn placeholder(empty: Arc<dyn DiskFile>) -> io::Result<Vec<u8>> {
    let paged = SharedPagedFile(Arc::new(PagedFile::new(empty)?));
    paged.0.hold();
    let built = catch_panic(|| {
        let mut db = Database::builder().create_with_backend(paged.clone())?;
        tables::create(&db, tables::PLACEHOLDER_FORMAT)?;
        db.compact(CompactionMode::default())?;
        drop(db);
        let mut bytes = vec![0; paged.0.len() as usize];
        paged.read(0, &mut bytes)?;
        Ok(bytes)
    });
    built.map_err(io::Error::other)
}

/// The plaintext of an encrypted file. Its length is a whole number of pages.
struct Encrypted {
    file: Arc<dyn DiskFile>,
    key: DataKey,
    /// The offset of the first page.
    base: u64,
    /// A number of pages that the file is known to have.
    pages: AtomicU64,
}

impl Encrypted {
    fn offset_of(&self, page: u64) -> u64 {
        self.base + page.checked_sub(1).map_or(0, |slots| PAGE + slots * SLOT)
    }

    /// Returns `end`, or the file's length if that is less.
    fn within(&self, end: u64) -> io::Result<u64> {
        if end <= self.pages.load(Ordering::Acquire) * PAGE {
            Ok(end)
        } else {
            Ok(end.min(self.len()?))
        }
    }

    fn read_page(&self, page: u64, slot: &mut [u8; SLOT_BYTES]) -> io::Result<()> {
        let stored = &mut slot[..if page == 0 { PAGE_BYTES } else { SLOT_BYTES }];
        let is_whole = self.file.read_at(self.offset_of(page), stored)? == stored.len();
        if !is_whole || page > 0 && self.key.open(&page.to_le_bytes(), stored).is_none() {
            slot.fill(0);
        }
        Ok(())
    }
}

impl DiskFile for Encrypted {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let end = self.within(offset.saturating_add(buf.len() as u64))?;
        let mut at = offset;
        let mut slot = [0; SLOT_BYTES];
        while at < end {
            let skip = (at % PAGE) as usize;
            let len = (PAGE - at % PAGE).min(end - at) as usize;
            self.read_page(at / PAGE, &mut slot)?;
            buf[(at - offset) as usize..][..len].copy_from_slice(&slot[skip..][..len]);
            at += len as u64;
        }
        Ok((at - offset) as usize)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let end = offset + data.len() as u64;
        if self.within(end)? < end {
            self.set_len(end.next_multiple_of(PAGE))?;
        }
        let (header, pages) = data.split_at(data.len().min(PAGE.saturating_sub(offset) as usize));
        if !header.is_empty() {
            self.file.write_at(self.base + offset, header)?;
        }
        if pages.is_empty() {
            return Ok(());
        }
        let start = offset + header.len() as u64;
        if !start.is_multiple_of(PAGE) || !end.is_multiple_of(PAGE) {
            return Err(io::Error::other("an encrypted page can only be written as a whole"));
        }
        let mut slots = vec![0; pages.len() / PAGE_BYTES * SLOT_BYTES];
        let pairs = pages.chunks(PAGE_BYTES).zip(slots.chunks_mut(SLOT_BYTES));
        for (number, (page, slot)) in (start / PAGE..).zip(pairs) {
            slot[..PAGE_BYTES].copy_from_slice(page);
            self.key.seal(&number.to_le_bytes(), slot);
        }
        self.file.write_at(self.offset_of(start / PAGE), &slots)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let pages = len.div_ceil(PAGE);
        self.pages.fetch_min(pages, Ordering::AcqRel);
        // Earlier releases can open the placeholder only in a file of whole pages.
        self.file.set_len(self.offset_of(pages).next_multiple_of(PAGE))?;
        self.pages.store(pages, Ordering::Release);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let slots = self.file.len()?.checked_sub(self.base + PAGE);
        let pages = slots.map_or(0, |bytes| 1 + bytes / SLOT);
        // Later changes of the length go through `set_len`.
        let _ = self.pages.compare_exchange(0, pages, Ordering::AcqRel, Ordering::Acquire);
        Ok(pages * PAGE)
    }
}
