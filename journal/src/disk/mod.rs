//! The injectable disk: the file operations on which the log and the snapshot store are built.
//!
//! Production uses [`StdDisk`]. The test kit's simulated disk tracks volatile and durable contents
//! separately and injects faults. No other code in Duractor accesses files.
//!
//! An implementation guarantees only the following:
//!
//! - [`DiskFile::write_at`] is visible to reads immediately and durable after
//!   [`DiskFile::sync_data`]. A crash before the sync keeps an arbitrary subset of the written
//!   sectors.
//! - Creating, renaming or removing a file is durable after [`Disk::sync_dir`] on its directory.
//! - After a failed sync, data written since the last successful sync may or may not be lost.

#[cfg(any(test, feature = "contract"))]
#[doc(hidden)]
pub mod crash;
mod place;
mod read_only;
mod std_disk;
mod volume;

use std::{io, path::Path, sync::Arc};

pub use place::Place;
pub use read_only::ReadOnlyDisk;
pub use std_disk::StdDisk;

/// A file system. Paths are used exactly as the caller passes them.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its missing parents.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Returns the sorted names of the files in a directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates and opens an empty file. Fails with [`io::ErrorKind::AlreadyExists`] if it exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file for reading and writing. Fails with [`io::ErrorKind::NotFound`] if it does not
    /// exist.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Atomically renames a file, replacing any file at `to`. After a crash, `to` is either the old
    /// file or the new one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Open handles can still read it.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes an exclusive lock on a file, creating the file if necessary. The lock is held until it
    /// is dropped or the process exits for any reason. Fails with [`io::ErrorKind::WouldBlock`] if
    /// the lock is already held.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;

    /// Fails with [`io::ErrorKind::StorageFull`] if the system reports less than `bytes` of free
    /// disk space for `dir`. If the system does not report free space, this succeeds and a later
    /// write reveals the shortage.
    fn check_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        let _ = (dir, bytes);
        Ok(())
    }

    /// Raises the process's open file limit to the system's hard limit. Does nothing if there is no
    /// such limit.
    fn allow_open_files(&self) {}

    /// Returns the sorted names of the subdirectories of a directory. Defaults to none.
    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>> {
        let _ = dir;
        Ok(Vec::new())
    }

    /// Returns a number that differs between a directory and a copy of it, and that stays the same
    /// across restarts. Defaults to a constant.
    fn identity(&self, dir: &Path) -> io::Result<u64> {
        let _ = dir;
        Ok(0)
    }

    /// Like [`identity`](Self::identity), for the directory's volume and a clone of that. If in
    /// doubt, it must return a new number. Defaults to an error, with which tiered history treats
    /// every start as that of a copy.
    fn volume(&self, dir: &Path) -> io::Result<u64> {
        let _ = dir;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Like [`volume`](Self::volume), but returns `None` if in doubt, so that a different number
    /// always means another volume. Defaults to `None`.
    fn lasting_volume(&self, dir: &Path) -> Option<u64> {
        let _ = dir;
        None
    }

    /// Returns the facts that tell a directory from a copy of it. The default derives them from the
    /// three methods above. A disk that wraps [`StdDisk`] should forward this method, because a
    /// renamed directory otherwise counts as a copy.
    fn place(&self, dir: &Path) -> io::Result<Place> {
        Place::of(self, dir)
    }
}

/// Creates a directory and its missing parents so that they survive a crash.
///
/// If the directory already exists, its parent is synced anyway, because the process that created
/// it may have died before doing so.
///
/// # Errors
///
/// Returns any error from the disk.
pub fn create_dir_durably(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    let mut at = dir;
    loop {
        match disk.list(at) {
            Ok(_) => break,
            Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(at),
            Err(error) => return Err(error),
        }
        match parent_dir(at) {
            Some(parent) => at = parent,
            None => break,
        }
    }
    match parent_dir(at).map(|parent| disk.sync_dir(parent)) {
        // A user who may not read the parent directory did not create this directory in it.
        Some(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
        _ => {}
    }
    // Create one level at a time, so that each is durable before it has any contents.
    for dir in missing.into_iter().rev() {
        disk.create_dir_all(dir)?;
        parent_dir(dir).map_or(Ok(()), |parent| disk.sync_dir(parent))?;
    }
    Ok(())
}

/// Returns the parent of a directory.
fn parent_dir(dir: &Path) -> Option<&Path> {
    match dir.parent() {
        Some(parent) if parent.as_os_str().is_empty() && dir != Path::new(".") => {
            Some(Path::new("."))
        }
        parent => parent.filter(|parent| !parent.as_os_str().is_empty()),
    }
}

/// A file lock that is held until this value is dropped.
pub trait DiskLock: Send + Sync + 'static {}

/// An open file. All methods take `&self`, because reads and writes specify their offset.
pub trait DiskFile: Send + Sync + 'static {
    /// Reads into `buf` from `offset`. A short read occurs only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Reads exactly `buf.len()` bytes if they are cached in memory. Returns `false` if the read
    /// would block or that cannot be determined; the caller should then offload the read.
    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let _ = (offset, buf);
        Ok(false)
    }

    /// Asks the system to drop its cached copy of a range, so that the next read checks what is on
    /// the disk. Unsynced data is kept. Does nothing if that is not supported.
    fn evict(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }

    /// Writes all of `data` at `offset`, extending the file with zeros if it is shorter.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Makes all written data durable, including the file's length.
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates the file or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads exactly `buf.len()` bytes. Fails with [`io::ErrorKind::UnexpectedEof`] if the file
    /// ends first.
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let read = self.read_at(offset, buf)?;
        if read < buf.len() {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("the file ends {} bytes early", buf.len() - read),
            ));
        }
        Ok(())
    }
}
