use std::{
    fs::{self, DirBuilder, DirEntry, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
    sync::Arc,
    time::UNIX_EPOCH,
};

use xxhash_rust::xxh3::xxh3_64;

use super::{Disk, DiskFile, DiskLock, Place};

/// The operating system's file system. It creates directories and files that only their owner can
/// access, because they hold all entity data.
#[derive(Debug, Clone, Copy, Default)]
pub struct StdDisk;

impl Disk for StdDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        // A symlink to a directory counts as a directory, because the log may be on its own disk.
        names_in(dir, |entry| {
            let kind = entry.file_type()?;
            Ok(!(kind.is_dir() || kind.is_symlink() && entry.path().is_dir()))
        })
    }

    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>> {
        names_in(dir, |entry| Ok(entry.path().is_dir()))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        Ok(Arc::new(options.open(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path)?;
        file.try_lock()?;
        Ok(Box::new(file))
    }

    fn check_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        let Ok(disk) = rustix::fs::statvfs(dir) else { return Ok(()) };
        // Reserved blocks are available only to root, which can write until the last block is used.
        let root = rustix::process::geteuid().is_root();
        let free = if root { disk.f_bfree } else { disk.f_bavail };
        // Some file systems do not track usage and report zero blocks.
        if disk.f_blocks > 0 && free.saturating_mul(disk.f_frsize) < bytes {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        Ok(())
    }

    /// Hashes the inode, the birth time and the path. A snapshot of the file system keeps the first
    /// two. The device number is left out, because it can change with each mount.
    fn identity(&self, dir: &Path) -> io::Result<u64> {
        let metadata = fs::metadata(dir)?;
        let born = metadata.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        let mut bytes = fs::canonicalize(dir)?.into_os_string().into_encoded_bytes();
        bytes.extend(metadata.ino().to_le_bytes());
        bytes.extend(born.unwrap_or_default().as_nanos().to_le_bytes());
        Ok(xxh3_64(&bytes))
    }

    fn volume(&self, dir: &Path) -> io::Result<u64> {
        super::volume::of(dir)
    }

    fn lasting_volume(&self, dir: &Path) -> Option<u64> {
        super::volume::lasting(dir)
    }

    fn place(&self, dir: &Path) -> io::Result<Place> {
        Ok(Place {
            path: fs::canonicalize(dir)?.to_string_lossy().into_owned(),
            inode: fs::metadata(dir)?.ino(),
            born: birth_time(dir),
            disks: super::volume::disks(dir),
            attachment: super::volume::attachment(dir).ok(),
        })
    }

    fn allow_open_files(&self) {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        /// A lower limit triggers a warning. A 1 TB log has about this many files.
        const LOW_FILE_LIMIT: u64 = 4096;
        /// The limit that macOS accepts. Its hard limit is usually infinite, and may be rejected.
        const OPEN_MAX: u64 = 10_240;
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum }).is_ok();
        if !raise(maximum) && current.is_some_and(|files| files < OPEN_MAX) {
            raise(Some(OPEN_MAX));
        }
        let allowed = getrlimit(Resource::Nofile).current;
        if let Some(files) = allowed.filter(|files| *files < LOW_FILE_LIMIT) {
            tracing::warn!(files, "open file limit is low; a large log needs many open files");
        }
    }
}

/// Returns a directory's birth time in nanoseconds. The standard library has none with musl.
#[cfg(target_os = "linux")]
fn birth_time(dir: &Path) -> Option<u64> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::BTIME).ok()?;
    let born = (found.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(found.stx_btime)?;
    u64::try_from(born.tv_sec).ok()?.checked_mul(1_000_000_000)?.checked_add(born.tv_nsec.into())
}

#[cfg(not(target_os = "linux"))]
fn birth_time(dir: &Path) -> Option<u64> {
    let born = fs::metadata(dir).ok()?.created().ok()?;
    born.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

/// Returns the sorted names of the wanted entries of a directory.
fn names_in(dir: &Path, is_wanted: fn(&DirEntry) -> io::Result<bool>) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if is_wanted(&entry)? {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}

impl DiskLock for File {}

impl DiskFile for File {
    fn read_at(&self, offset: u64, mut buf: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while !buf.is_empty() {
            match FileExt::read_at(self, buf, offset + done as u64) {
                Ok(0) => break,
                Ok(n) => {
                    done += n;
                    buf = &mut buf[n..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        use rustix::io::{Errno, ReadWriteFlags, preadv2};
        let wanted = buf.len();
        let mut buf = [io::IoSliceMut::new(buf)];
        match preadv2(self, &mut buf, offset, ReadWriteFlags::NOWAIT) {
            Ok(read) => Ok(read == wanted),
            // The data is not cached, the call was interrupted, or the file system does not support
            // the check.
            Err(Errno::AGAIN | Errno::INTR | Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, offset: u64, len: u64) {
        use rustix::fs::{Advice, fadvise};
        if let Some(len) = std::num::NonZeroU64::new(len) {
            // If this fails, the next read is served from the cache.
            let _ = fadvise(self, offset, Some(len), Advice::DontNeed);
        }
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}
