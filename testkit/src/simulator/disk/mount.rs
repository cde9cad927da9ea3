//! The `Disk` implementation for the simulated disk.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use duractor_journal::disk::{Disk, DiskFile, DiskLock};
use parking_lot::Mutex;

use super::{
    names::FileId,
    state::{Boot, State},
};

pub(super) type SharedState = Arc<Mutex<State>>;

/// The disk as one process sees it.
pub(super) struct Mount {
    pub(super) shared: SharedState,
    pub(super) boot: Boot,
}

impl Mount {
    fn file(&self, id: FileId) -> Arc<dyn DiskFile> {
        Arc::new(SimFile { shared: Arc::clone(&self.shared), boot: self.boot, id })
    }
}

impl Disk for Mount {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.shared.lock().create_dir_all(self.boot, dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.shared.lock().list(self.boot, dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let id = self.shared.lock().create(self.boot, path)?;
        Ok(self.file(id))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let id = self.shared.lock().open(self.boot, path)?;
        Ok(self.file(id))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.shared.lock().rename(self.boot, from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.shared.lock().remove(self.boot, path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.shared.lock().sync_dir(self.boot, dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.shared.lock().lock(self.boot, path)?;
        let shared = Arc::clone(&self.shared);
        Ok(Box::new(SimLock { shared, boot: self.boot, path: path.to_owned() }))
    }

    fn volume(&self, _: &Path) -> io::Result<u64> {
        Ok(self.shared.lock().volume)
    }

    fn lasting_volume(&self, dir: &Path) -> Option<u64> {
        self.volume(dir).ok()
    }

    fn identity(&self, _: &Path) -> io::Result<u64> {
        Ok(self.shared.lock().identity)
    }
}

struct SimFile {
    shared: SharedState,
    boot: Boot,
    id: FileId,
}

impl DiskFile for SimFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.shared.lock().read(self.boot, self.id, offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.shared.lock().write(self.boot, self.id, offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.shared.lock().sync(self.boot, self.id)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.shared.lock().set_len(self.boot, self.id, len)
    }

    fn len(&self) -> io::Result<u64> {
        self.shared.lock().len(self.boot, self.id)
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        self.shared.lock().close(self.boot, self.id);
    }
}

struct SimLock {
    shared: SharedState,
    boot: Boot,
    path: PathBuf,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.shared.lock().unlock(self.boot, &self.path);
    }
}
