//! A disk for inspecting the files of a stopped node.

use std::{fs::File, io, path::Path, sync::Arc};

use super::{Disk, DiskFile, DiskLock, StdDisk};

/// The operating system's file system, opened only for reading. It also works on a read-only mount.
///
/// Changes report success and are discarded, so that recovery code can run without repairing
/// anything. Never run a node on it. Its locks are shared: they exclude a running node, but not
/// other readers.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadOnlyDisk;

/// A file that is open for reading, or `None` for one that was never really created.
struct ReadOnlyFile(Option<File>);

impl Disk for ReadOnlyDisk {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        StdDisk.list(dir)
    }

    fn create(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ReadOnlyFile(None)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ReadOnlyFile(Some(File::open(path)?))))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file = match File::open(path) {
            // A copy of a directory may lack the lock file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Box::new(ReadOnlyFile(None)));
            }
            file => file?,
        };
        file.try_lock_shared()?;
        Ok(Box::new(file))
    }

    fn allow_open_files(&self) {
        StdDisk.allow_open_files();
    }
}

impl DiskLock for ReadOnlyFile {}

impl DiskFile for ReadOnlyFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.as_ref().map_or(Ok(0), |file| file.read_at(offset, buf))
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), DiskFile::len)
    }
}
