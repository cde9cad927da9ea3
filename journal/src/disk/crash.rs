//! An in-memory disk for tests. It tracks durable and unsynced data separately, injects faults and
//! simulates power failures.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};

use super::{Disk, DiskFile, DiskLock};

const SECTOR_BYTES: usize = 512;

/// The fault to inject. Operation counts start at 1 and include only mutating operations.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub enum Fault {
    /// No fault.
    #[default]
    None,
    /// The power fails before the n-th operation, so that one and all later ones fail.
    CrashAt(u64),
    /// The power fails during the n-th operation. Like `CrashAt`, except that a write stores half
    /// of its data, and a creation or removal takes effect.
    TearAt(u64),
    /// Only the n-th operation fails.
    FailAt(u64),
    /// A write fails if it would raise [`CrashDisk::allocated`] above this many bytes.
    Capacity(usize),
    /// Reads fail.
    FailReads,
    /// File syncs fail.
    FailSyncs,
}

/// Which unsynced data survives a crash.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Keep {
    /// No written data and no directory entries.
    Nothing,
    /// All written data and all directory entries.
    Everything,
    /// Every other written sector, and all directory entries.
    Sectors,
}

/// An operation that is reported to the [hook](CrashDisk::set_hook).
#[derive(Debug, Clone, Copy)]
pub enum Operation<'a> {
    /// The creation of a file at this path.
    Create(&'a Path),
    /// The renaming of a file to this path.
    RenameTo(&'a Path),
}

type Hook = Arc<dyn Fn(Operation<'_>) + Send + Sync>;

/// A modification of a file's contents.
#[derive(Clone)]
enum Change {
    Write { at: usize, data: Vec<u8> },
    SetLen(usize),
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write { at, data } => {
                let end = at + data.len();
                bytes.resize(bytes.len().max(end), 0);
                bytes[*at..end].copy_from_slice(data);
            }
            Self::SetLen(len) => bytes.resize(*len, 0),
        }
    }
}

#[derive(Clone, Default)]
struct Inode {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// The changes since the last sync, in order.
    unsynced: Vec<Change>,
    unreadable: bool,
}

impl Inode {
    fn change(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.unsynced.push(change);
    }
}

#[derive(Default)]
struct State {
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    locked: BTreeSet<PathBuf>,
    fault: Fault,
    hook: Option<Hook>,
    /// Limit on the total length of all files.
    max_total_len: Option<usize>,
    /// Whether all reads hit the page cache.
    cached: bool,
    allocated: usize,
    operations: u64,
    syncs: u64,
    reads: u64,
}

impl State {
    fn is_down(&self) -> bool {
        matches!(self.fault, Fault::CrashAt(n) | Fault::TearAt(n) if self.operations >= n)
    }

    /// Counts a mutating operation and fails it if the injected fault applies.
    fn step(&mut self) -> io::Result<()> {
        self.operations += 1;
        if self.is_down() {
            return Err(io::Error::other("the power is off"));
        }
        if self.fault == Fault::FailAt(self.operations) {
            return Err(injected());
        }
        Ok(())
    }

    /// Returns whether the power failed during the latest operation.
    fn is_torn(&self) -> bool {
        self.fault == Fault::TearAt(self.operations)
    }

    /// Fails if the files may not grow by `bytes`.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        match self.max_total_len {
            Some(max) if bytes > max.saturating_sub(self.total_len()) as u64 => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }

    fn total_len(&self) -> usize {
        self.names.values().map(|inode| self.inodes[*inode].current.len()).sum()
    }

    fn add(&mut self, path: &Path, inode: Inode) -> usize {
        let index = self.inodes.len();
        self.inodes.push(inode);
        self.names.insert(path.into(), index);
        index
    }

    fn write(&mut self, inode: usize, at: usize, data: &[u8]) -> io::Result<()> {
        let current = &self.inodes[inode].current;
        let end = at + data.len();
        let growth = end.saturating_sub(current.len());
        self.check_space(growth as u64)?;
        let is_hole = current.get(at..end).is_some_and(|old| old.iter().all(|byte| *byte == 0));
        let allocated = self.allocated + if is_hole { data.len() } else { growth };
        if matches!(self.fault, Fault::Capacity(max) if allocated > max) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.allocated = allocated;
        self.inodes[inode].change(Change::Write { at, data: data.to_vec() });
        Ok(())
    }
}

fn injected() -> io::Error {
    io::Error::other("injected failure")
}

fn file_name(path: &Path) -> Option<String> {
    path.file_name().map(|name| name.to_string_lossy().into_owned())
}

/// A handle to the disk. Clones share the same disk.
#[derive(Clone, Default)]
pub struct CrashDisk(Arc<Mutex<State>>);

impl CrashDisk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Replaces the injected fault and resets the operation count.
    pub fn set_fault(&self, fault: Fault) {
        let mut state = self.state();
        state.fault = fault;
        state.operations = 0;
    }

    /// Sets the free space in bytes. `None` means unlimited.
    ///
    /// Unlike with [`Fault::Capacity`], a file uses its full length until it is removed.
    pub fn set_free_space(&self, free_space: Option<usize>) {
        let mut state = self.state();
        state.max_total_len = free_space.map(|free_space| state.total_len() + free_space);
    }

    /// Calls `hook` before each [`Operation`]. The hook may block without blocking other threads.
    pub fn set_hook(&self, hook: impl Fn(Operation<'_>) + Send + Sync + 'static) {
        self.state().hook = Some(Arc::new(hook));
    }

    fn call_hook(&self, operation: Operation<'_>) {
        let hook = self.state().hook.clone();
        if let Some(hook) = hook {
            hook(operation);
        }
    }

    /// Makes the existing files with this suffix unreadable.
    pub fn make_unreadable(&self, suffix: &str) {
        let state = &mut *self.state();
        for (path, inode) in &state.names {
            state.inodes[*inode].unreadable |= path.to_string_lossy().ends_with(suffix);
        }
    }

    /// Makes all further reads hit the page cache.
    pub fn cache_all(&self) {
        self.state().cached = true;
    }

    /// Returns whether the power has failed.
    pub fn is_down(&self) -> bool {
        self.state().is_down()
    }

    /// Returns the number of mutating operations since the fault was last set.
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Returns the number of file syncs.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Returns the number of reads.
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    /// Returns the number of bytes that writes have ever allocated. A length change allocates
    /// nothing, as in a sparse file.
    pub fn allocated(&self) -> usize {
        self.state().allocated
    }

    /// Returns the names of all files, without their directories.
    pub fn names(&self) -> Vec<String> {
        self.state().names.keys().filter_map(|path| file_name(path)).collect()
    }

    /// Returns the contents of a file, which must exist.
    pub fn read(&self, path: &Path) -> Vec<u8> {
        let state = self.state();
        state.inodes[state.names[path]].current.clone()
    }

    /// Durably creates a file with the given contents.
    pub fn put(&self, path: &Path, bytes: Vec<u8>) {
        let mut state = self.state();
        let inode = Inode { durable: bytes.clone(), current: bytes, ..Inode::default() };
        let inode = state.add(path, inode);
        state.durable_names.insert(path.into(), inode);
    }

    /// Modifies an existing file in place, even while it is open.
    pub fn change(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let inode = state.names[path];
        change(&mut state.inodes[inode].current);
    }

    /// Cuts the power and returns the disk as the next process sees it.
    pub fn after_crash(&self, keep: Keep) -> Self {
        self.set_fault(Fault::CrashAt(0));
        self.copy(keep)
    }

    /// Returns a copy of the disk as it would be after a power failure now.
    pub fn copy(&self, keep: Keep) -> Self {
        let state = self.state();
        let copy = Self::default();
        let names = if keep == Keep::Nothing { &state.durable_names } else { &state.names };
        for (path, inode) in names {
            let inode = &state.inodes[*inode];
            let mut bytes = inode.durable.clone();
            bytes.resize(bytes.len().max(inode.current.len()), 0);
            for (n, sector) in inode.current.chunks(SECTOR_BYTES).enumerate() {
                if keep == Keep::Everything || (keep == Keep::Sectors && n % 2 == 0) {
                    bytes[n * SECTOR_BYTES..][..sector.len()].copy_from_slice(sector);
                }
            }
            copy.put(path, bytes);
        }
        copy
    }

    /// Like [`copy`](Self::copy), but calls `survives` for each unsynced write, length change and
    /// new directory entry to decide whether it is kept.
    pub fn copy_with(&self, mut survives: impl FnMut() -> bool) -> Self {
        let state = self.state();
        let mut inodes = state.inodes.clone();
        for inode in &mut inodes {
            for change in std::mem::take(&mut inode.unsynced) {
                if survives() {
                    change.apply(&mut inode.durable);
                }
            }
            inode.current = inode.durable.clone();
        }
        let mut names = state.durable_names.clone();
        for (path, inode) in &state.names {
            if !names.contains_key(path) && survives() {
                names.insert(path.clone(), *inode);
            }
        }
        let copy = State { inodes, durable_names: names.clone(), names, ..State::default() };
        Self(Arc::new(Mutex::new(copy)))
    }
}

impl Disk for CrashDisk {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        let inside = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.filter_map(|path| file_name(path)).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.call_hook(Operation::Create(path));
        let mut state = self.state();
        let step = state.step();
        let exists = state.names.contains_key(path);
        if state.is_torn() && !exists {
            state.add(path, Inode::default());
        }
        step?;
        if exists {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = state.add(path, Inode::default());
        Ok(Arc::new(File { disk: self.clone(), inode }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let inode = *self.state().names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(File { disk: self.clone(), inode }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call_hook(Operation::RenameTo(to));
        let mut state = self.state();
        state.step()?;
        let inode = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.names.insert(to.into(), inode);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let step = state.step();
        if step.is_ok() || state.is_torn() {
            state.names.remove(path);
        }
        step
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.step()?;
        state.durable_names = state.names.clone();
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        if !self.state().locked.insert(path.into()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Lock { disk: self.clone(), path: path.into() }))
    }

    fn check_space(&self, _: &Path, bytes: u64) -> io::Result<()> {
        self.state().check_space(bytes)
    }
}

struct Lock {
    disk: CrashDisk,
    path: PathBuf,
}

impl DiskLock for Lock {}

impl Drop for Lock {
    fn drop(&mut self) {
        self.disk.state().locked.remove(&self.path);
    }
}

struct File {
    disk: CrashDisk,
    inode: usize,
}

impl DiskFile for File {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut state = self.disk.state();
        state.reads += 1;
        let inode = &state.inodes[self.inode];
        if inode.unreadable {
            return Err(io::Error::other("bad sector"));
        }
        if state.fault == Fault::FailReads {
            return Err(injected());
        }
        let rest = inode.current.get(offset as usize..).unwrap_or_default();
        let n = rest.len().min(buf.len());
        buf[..n].copy_from_slice(&rest[..n]);
        Ok(n)
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        // Simulate occasional page cache misses.
        let misses = (offset / 64).is_multiple_of(3) && !self.disk.state().cached;
        Ok(!misses && self.read_at(offset, buf)? == buf.len())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        let step = state.step();
        if state.is_torn() {
            // The caller sees the power failure even if the disk is also full.
            let _ = state.write(self.inode, offset as usize, &data[..data.len() / 2]);
        }
        step?;
        state.write(self.inode, offset as usize, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.syncs += 1;
        state.step()?;
        if state.fault == Fault::FailSyncs {
            return Err(injected());
        }
        let inode = &mut state.inodes[self.inode];
        inode.durable = inode.current.clone();
        inode.unsynced.clear();
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.step()?;
        state.inodes[self.inode].change(Change::SetLen(len as usize));
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state().inodes[self.inode].current.len() as u64)
    }
}
