//! A disk whose syncs can be delayed.

use std::io;

use duractor_journal::disk::{Disk, DiskFile, DiskLock};

use crate::prelude::*;

/// A disk or one of its files, with the milliseconds that are added to each sync.
pub(super) struct Slow<T>(pub T, pub Arc<AtomicU64>);

/// Implements each method with that of the wrapped value.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.0.$name($($argument),*)
        }
    )*};
}

impl Disk for Slow<Arc<dyn Disk>> {
    forward! {
        fn create_dir_all(dir: &Path) -> io::Result<()>;
        fn list(dir: &Path) -> io::Result<Vec<String>>;
        fn list_dirs(dir: &Path) -> io::Result<Vec<String>>;
        fn rename(from: &Path, to: &Path) -> io::Result<()>;
        fn remove(path: &Path) -> io::Result<()>;
        fn sync_dir(dir: &Path) -> io::Result<()>;
        fn lock(path: &Path) -> io::Result<Box<dyn DiskLock>>;
        fn check_space(dir: &Path, bytes: u64) -> io::Result<()>;
        fn allow_open_files();
        fn volume(dir: &Path) -> io::Result<u64>;
        fn identity(dir: &Path) -> io::Result<u64>;
        fn place(dir: &Path) -> io::Result<duractor_journal::disk::Place>;
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow(self.0.create(path)?, self.1.clone())))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow(self.0.open(path)?, self.1.clone())))
    }
}

impl DiskFile for Slow<Arc<dyn DiskFile>> {
    forward! {
        fn read_at(offset: u64, buf: &mut [u8]) -> io::Result<usize>;
        fn read_cached_at(offset: u64, buf: &mut [u8]) -> io::Result<bool>;
        fn evict(offset: u64, len: u64);
        fn write_at(offset: u64, data: &[u8]) -> io::Result<()>;
        fn set_len(len: u64) -> io::Result<()>;
        fn len() -> io::Result<u64>;
    }

    #[allow(clippy::disallowed_methods, reason = "a slow disk blocks its caller")]
    fn sync_data(&self) -> io::Result<()> {
        std::thread::sleep(Duration::from_millis(self.1.load(Relaxed)));
        self.0.sync_data()
    }
}
