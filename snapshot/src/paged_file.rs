//! redb's storage backend on the disk trait, with its own failure handling.
//!
//! After any failed read or write, redb fails permanently: even reads stop until the database is
//! reopened. A snapshot store must do better, so this adapter hides failures from redb:
//!
//! - redb's writes are buffered until it requests a sync, and are then written to the file and
//!   synced. If that fails they stay in memory, so redb's view remains consistent and reads
//!   continue. After each commit, the caller checks durability with [`PagedFile::settle`].
//! - **Disk full**: unwritten data is kept and retried by the next `settle`, in sync order, which
//!   redb relies on.
//! - **Any other failed write, or a failed sync**: nothing is ever written again. It is unknown
//!   what the operating system still has, so a retry could report lost data as durable.
//! - **A failed read, or a read past the end**: returns zeros. No redb page starts with zeros, so
//!   redb treats that page, and only that page, as damaged. This applies only to loads, because
//!   redb's writes and repairs depend on what it reads. While it opens the file or writes
//!   ([`PagedFile::strict`]), it does see read errors. After any failed read, the file is reopened
//!   before anything is written ([`PagedFile::reject`]), because redb caches pages.
//! - **A block that has changed since it was read or written**: treated as a failed read. redb
//!   verifies checksums only on request, so this adapter keeps one for every 4 KiB block (1 MiB per
//!   GiB). Data that was intact when the file was opened is either still intact or never reaches
//!   redb.

use std::{
    collections::VecDeque,
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use duractor_journal::disk::DiskFile;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{BackendError, StorageBackend};

use crate::epoch::Epoch;

/// Reason why written data is not durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Unsettled {
    /// The disk is full. The write will be retried.
    Full(String),
    /// A write or sync failed. Nothing more will be written.
    Failed(String),
}

#[derive(Debug, Default)]
struct Pending {
    /// Writes that redb has synced but that are not yet on disk, oldest first. There is more than
    /// one epoch only if the disk fails.
    sealed: VecDeque<Arc<Epoch>>,
    /// Writes that redb has not synced yet.
    open: Epoch,
    /// The file's length as redb sees it.
    len: u64,
    unsettled: Option<Unsettled>,
}

/// A file as redb sees it.
pub(crate) struct PagedFile {
    file: Arc<dyn DiskFile>,
    pending: RwLock<Pending>,
    read_errors: AtomicU64,
    strict: AtomicBool,
    /// While set, nothing is written to the file.
    held: AtomicBool,
    /// Once set, every operation fails.
    rejected: AtomicBool,
    /// Checksums of the file's blocks, or [`UNKNOWN`] for blocks not seen yet.
    sums: Mutex<Vec<u32>>,
}

const BLOCK: usize = 4096;
const UNKNOWN: u32 = 0;

fn sum(block: &[u8]) -> u32 {
    match crc32c::crc32c(block) {
        UNKNOWN => 1,
        sum => sum,
    }
}

impl PagedFile {
    /// Wraps a file that redb is about to open. It is strict until [`PagedFile::strict`] changes
    /// that.
    pub(crate) fn new(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let pending = Pending { len: file.len()?, ..Pending::default() };
        Ok(Self {
            file,
            pending: RwLock::new(pending),
            read_errors: AtomicU64::new(0),
            strict: AtomicBool::new(true),
            held: AtomicBool::new(false),
            rejected: AtomicBool::new(false),
            sums: Mutex::default(),
        })
    }

    /// Keeps redb's writes in memory until [`PagedFile::release`].
    pub(crate) fn hold(&self) {
        self.held.store(true, Ordering::Release);
    }

    /// Lets redb's writes reach the file when it syncs. Writes already buffered go with the next
    /// [`PagedFile::settle`].
    pub(crate) fn release(&self) {
        self.held.store(false, Ordering::Release);
    }

    /// Makes every later operation fail, so that nothing more is written.
    pub(crate) fn reject(&self) {
        self.rejected.store(true, Ordering::Release);
    }

    fn check_rejected(&self) -> io::Result<()> {
        match self.rejected.load(Ordering::Acquire) {
            true => Err(io::Error::other("the file has been closed to further operations")),
            false => Ok(()),
        }
    }

    /// Sets whether read errors are reported to redb.
    pub(crate) fn strict(&self, on: bool) {
        self.strict.store(on, Ordering::Release);
    }

    /// Returns the file's length as redb sees it.
    pub(crate) fn len(&self) -> u64 {
        self.pending().len
    }

    /// Returns the number of failed reads.
    pub(crate) fn read_errors(&self) -> u64 {
        self.read_errors.load(Ordering::Relaxed)
    }

    /// Flushes the pending writes. Returns `Ok` if everything that redb has synced is durable.
    pub(crate) fn settle(&self) -> Result<(), Unsettled> {
        if self.held.load(Ordering::Acquire) {
            return Ok(());
        }
        if let Err(error) = self.check_rejected() {
            return Err(Unsettled::Failed(error.to_string()));
        }
        // redb has a single writer, so nothing is added to `sealed` meanwhile. Reads can continue.
        loop {
            let epoch = {
                let pending = self.pending();
                if let Some(Unsettled::Failed(cause)) = &pending.unsettled {
                    return Err(Unsettled::Failed(cause.clone()));
                }
                match pending.sealed.front() {
                    Some(epoch) => epoch.clone(),
                    None => return Ok(()),
                }
            };
            let result = self.write_out(&epoch);
            let mut pending = self.pending_mut();
            if let Err(unsettled) = result {
                pending.unsettled = Some(unsettled.clone());
                return Err(unsettled);
            }
            pending.unsettled = None;
            pending.sealed.pop_front();
            self.record_checksums(&epoch);
        }
    }

    fn write_out(&self, epoch: &Epoch) -> Result<(), Unsettled> {
        let write = || {
            if let Some((least, last)) = epoch.resized {
                if least < self.file.len()? {
                    self.file.set_len(least)?;
                }
                self.file.set_len(last)?;
            }
            epoch.parts.iter().try_for_each(|(offset, bytes)| self.file.write_at(*offset, bytes))
        };
        write().map_err(|error: io::Error| match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Unsettled::Full(error.to_string())
            }
            _ => Unsettled::Failed(format!("writing: {error}")),
        })?;
        self.file.sync_data().map_err(|error| Unsettled::Failed(format!("syncing: {error}")))
    }

    fn read_file(&self, pending: &Pending, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let read = self.file.read_at(offset, out).and_then(|read| {
            out[read..].fill(0);
            self.compare(pending, offset, out)
        });
        if let Err(error) = read {
            self.read_errors.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(%error, offset, bytes = out.len(), "cannot read a page of the snapshot store");
            if self.strict.load(Ordering::Acquire) {
                return Err(error);
            }
            out.fill(0);
        }
        Ok(())
    }

    /// Checks the complete blocks in `bytes` against their known checksums.
    fn compare(&self, pending: &Pending, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut sums = self.sums.lock();
        for (block, bytes) in whole_blocks(offset, bytes) {
            let from = block as u64 * BLOCK as u64;
            // A block being written may contain anything, and the pending writes overlay it anyway.
            let mut epochs = pending.sealed.iter().map(|epoch| &**epoch).chain([&pending.open]);
            if epochs.any(|epoch| epoch.touches(from, from + BLOCK as u64)) {
                continue;
            }
            if sums.len() <= block {
                sums.resize(block + 1, UNKNOWN);
            }
            match sums[block] {
                UNKNOWN => sums[block] = sum(bytes),
                known if known == sum(bytes) => {}
                _ => {
                    let what = "the page's contents changed unexpectedly";
                    return Err(io::Error::new(io::ErrorKind::InvalidData, what));
                }
            }
        }
        Ok(())
    }

    /// Records the checksums of the blocks that `epoch` wrote.
    fn record_checksums(&self, epoch: &Epoch) {
        let mut sums = self.sums.lock();
        if let Some((least, _)) = epoch.resized {
            sums.truncate((least / BLOCK as u64) as usize);
        }
        for (offset, bytes) in &epoch.parts {
            let first = *offset as usize / BLOCK;
            let end = (*offset as usize + bytes.len()).div_ceil(BLOCK);
            if sums.len() < end {
                sums.resize(end, UNKNOWN);
            }
            // A partially written block gets its checksum when it is next read.
            sums[first..end].fill(UNKNOWN);
            for (block, bytes) in whole_blocks(*offset, bytes) {
                sums[block] = sum(bytes);
            }
        }
    }

    fn pending(&self) -> RwLockReadGuard<'_, Pending> {
        // Poisoning can be ignored, because nothing under the lock panics partway through a change.
        self.pending.read()
    }

    fn pending_mut(&self) -> RwLockWriteGuard<'_, Pending> {
        self.pending.write()
    }
}

/// Returns the complete blocks in `bytes`, which starts at `offset`, with their block numbers.
fn whole_blocks(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let first = (offset as usize).div_ceil(BLOCK);
    let skipped = (first * BLOCK - offset as usize).min(bytes.len());
    (first..).zip(bytes[skipped..].as_chunks::<BLOCK>().0.iter().map(|block| &block[..]))
}

/// A handle that lets redb and the store share one file.
#[derive(Debug, Clone)]
pub(crate) struct SharedPagedFile(pub(crate) Arc<PagedFile>);

impl StorageBackend for SharedPagedFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        // Hold the lock across the file read, so that no epoch is flushed and dropped in between.
        let pending = self.0.pending();
        self.0.check_rejected()?;
        self.0.read_file(&pending, offset, out)?;
        pending.sealed.iter().for_each(|epoch| epoch.overlay(offset, out));
        pending.open.overlay(offset, out);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.check_rejected()?;
        let mut pending = self.0.pending_mut();
        pending.len = len;
        pending.open.resize(len);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.check_rejected()?;
        let mut pending = self.0.pending_mut();
        pending.len = pending.len.max(offset.saturating_add(data.len() as u64));
        pending.open.write(offset, data);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.check_rejected()?;
        let mut pending = self.0.pending_mut();
        if !pending.open.is_empty() {
            let epoch = std::mem::take(&mut pending.open);
            pending.sealed.push_back(Arc::new(epoch));
        }
        drop(pending);
        // The committer calls `settle` again to get the result. redb must not see the error.
        let _ = self.0.settle();
        Ok(())
    }
}

impl fmt::Debug for PagedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PagedFile").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An in-memory file with an adjustable capacity.
    #[derive(Default)]
    struct LimitedFile(Mutex<(Vec<u8>, usize)>);

    impl LimitedFile {
        fn with<T>(&self, f: impl FnOnce(&mut (Vec<u8>, usize)) -> T) -> T {
            f(&mut self.0.lock())
        }
    }

    impl DiskFile for LimitedFile {
        fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
            self.with(|(bytes, _)| {
                let bytes = bytes.get(offset as usize..).unwrap_or_default();
                let n = bytes.len().min(buf.len());
                buf[..n].copy_from_slice(&bytes[..n]);
                Ok(n)
            })
        }

        fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
            self.with(|(bytes, capacity)| {
                let end = offset as usize + data.len();
                if end > *capacity {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                bytes.resize(bytes.len().max(end), 0);
                bytes[offset as usize..end].copy_from_slice(data);
                Ok(())
            })
        }

        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            self.with(|(bytes, _)| bytes.resize(len as usize, 0));
            Ok(())
        }

        fn len(&self) -> io::Result<u64> {
            Ok(self.with(|(bytes, _)| bytes.len() as u64))
        }
    }

    /// Under any sequence of writes, resizes and syncs, with or without disk space, reads see every
    /// write. Once space is available, the file holds everything that was synced.
    #[test]
    fn reads_see_every_write_even_if_disk_is_full() {
        let mut random = 1u64;
        let mut below = move |n: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) % n
        };
        for _ in 0..300 {
            let disk = Arc::new(LimitedFile::default());
            let file = SharedPagedFile(Arc::new(PagedFile::new(disk.clone()).expect("opens")));
            let (mut model, mut synced) = (Vec::new(), Vec::new());
            for step in 0..60u8 {
                disk.with(|(_, capacity)| *capacity = [50, 200, 1000][below(3) as usize]);
                match below(6) {
                    0 => {
                        let len = below(300);
                        file.set_len(len).expect("never fails");
                        model.resize(len as usize, 0);
                    }
                    1 => {
                        file.sync_data().expect("never fails");
                        synced.clone_from(&model);
                    }
                    _ => {
                        let (at, len) = (below(300) as usize, 1 + below(60) as usize);
                        file.write(at as u64, &vec![step; len]).expect("never fails");
                        model.resize(model.len().max(at + len), 0);
                        model[at..at + len].fill(step);
                    }
                }
                assert_eq!(file.len().expect("never fails"), model.len() as u64);
                let at = below(model.len() as u64 + 1) as usize;
                let mut got = vec![0xee; below((model.len() - at) as u64 + 1) as usize];
                file.read(at as u64, &mut got).expect("never fails");
                assert_eq!(got, model[at..at + got.len()]);
                if file.0.settle().is_ok() {
                    assert_eq!(disk.with(|(bytes, _)| bytes.clone()), synced);
                }
            }
            disk.with(|(_, capacity)| *capacity = 1000);
            assert_eq!(file.0.settle(), Ok(()));
            assert_eq!(disk.with(|(bytes, _)| bytes.clone()), synced);
        }
    }
}
