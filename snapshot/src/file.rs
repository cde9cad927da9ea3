//! Creating, opening and locking the store's files, and setting damaged ones aside.
//!
//! | file | purpose |
//! |---|---|
//! | `snapshots.redb` | the store, under the name that the caller chose |
//! | `snapshots.redb.lock` | locked by the process that has the store open |
//! | `snapshots.redb.new` | a store being created; removed when the store is opened |
//! | `snapshots.redb.salvaged` | the data salvaged from a damaged store, which it replaces |
//! | `snapshots.redb.damaged-1`, `-2`, … | damaged stores, kept for inspection |

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use duractor_journal::{
    Seq,
    disk::{Disk, DiskFile, DiskLock, create_dir_durably},
    encryption::Keyring,
};
use redb::Database;

use crate::{
    error::SnapshotError,
    paged_file::{PagedFile, SharedPagedFile, Unsettled},
    port::Keep,
    salvage,
    store_file::StoreFile,
    tables::{self, Fault, catch_panic},
    value,
};

/// Policy for a store whose file is damaged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnDamage {
    /// Copy the values that verify to a new store, rename the damaged file to `….damaged-N`, and
    /// log an error.
    ///
    /// Snapshots can be rebuilt from events. However, an entity whose events were deleted below a
    /// lost snapshot cannot be recovered, and the recovering caller must detect this (see the crate
    /// documentation).
    #[default]
    SetAside,
    /// Fail with [`SnapshotError::Damaged`] and leave the file unchanged, for an operator to
    /// decide.
    Refuse,
}

/// The store's location and the options for opening it.
pub(crate) struct StoreLocation {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    pub(crate) cache_bytes: usize,
    pub(crate) on_damage: OnDamage,
    pub(crate) verify_on_open: bool,
    pub(crate) keyring: Option<Keyring>,
}

/// The operation reported when a write or sync of the file fails.
pub(crate) const WRITING: &str = "writing";

/// File name suffixes of a store being created and of salvaged data.
const NEW: &str = ".new";
const SALVAGED: &str = ".salvaged";

/// Approximate size of each transaction that fills a new store.
const COPY_BYTES: usize = 4 << 20;

/// Number of retries before an unreadable file counts as damaged. A read error may be transient,
/// whereas damage is not.
const MAX_READ_RETRIES: u32 = 3;

/// An open store.
#[derive(Debug)]
pub(crate) struct OpenFile {
    /// `None` only while the file is being closed.
    db: Option<Database>,
    pub(crate) paged: Arc<PagedFile>,
    pub(crate) stored: Arc<StoreFile>,
    /// Whether the store held snapshots when it was opened.
    pub(crate) had_snapshots: bool,
    /// Number of snapshots lost with the damaged file that this one replaced.
    pub(crate) lost: u64,
}

impl OpenFile {
    /// Runs `work` on the database, converting redb's panics to faults.
    pub(crate) fn with<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        catch_panic(|| match &self.db {
            Some(db) => work(db),
            None => Err(Fault::Damaged("the file is closed".into())),
        })
    }

    /// Closes a damaged database without writing to it.
    pub(crate) fn close_without_commit(&mut self) {
        if let Some(db) = self.db.take() {
            salvage::close_without_commit(db, &self.paged);
        }
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if self.paged.read_errors() > 0 {
            self.close_without_commit();
        }
        // redb writes on close, and may panic if the file is damaged.
        let db = self.db.take();
        let closed = catch_panic(|| {
            drop(db);
            Ok(())
        });
        if let Err(fault) = closed {
            tracing::warn!(%fault, "the snapshot store did not close cleanly");
        }
    }
}

impl StoreLocation {
    /// Returns the file's path with `suffix` appended to its name.
    fn sibling(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(suffix);
        name.into()
    }

    fn dir(&self) -> &Path {
        match self.path.parent() {
            Some(dir) if !dir.as_os_str().is_empty() => dir,
            _ => Path::new("."),
        }
    }

    fn io(&self, doing: &'static str, error: &io::Error) -> SnapshotError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                SnapshotError::DiskFull { message: error.to_string() }
            }
            _ => SnapshotError::io(doing, &self.path, error),
        }
    }

    /// Creates the directory and acquires the lock.
    pub(crate) fn lock(&self) -> Result<Box<dyn DiskLock>, SnapshotError> {
        create_dir_durably(&*self.disk, self.dir())
            .map_err(|e| self.io("creating the directory of", &e))?;
        // A crashed process may have left directory entries that are not durable.
        self.disk.sync_dir(self.dir()).map_err(|e| self.io("syncing the directory of", &e))?;
        let path = self.sibling(".lock");
        self.disk.lock(&path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => SnapshotError::Locked { path },
            _ => self.io("locking", &error),
        })
    }

    /// Opens the store, creating it if it is missing and re-creating it if it is damaged. If
    /// `verify` is true, checks the whole file for damage regardless of the options.
    pub(crate) fn open(&self, verify: bool) -> Result<OpenFile, SnapshotError> {
        self.remove_unfinished()?;
        let verify = verify || self.verify_on_open;
        let mut made = false;
        let mut lost = 0;
        let mut read_retries = 0;
        loop {
            let file = match self.disk.open(&self.path) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound && !made => {
                    self.create()?;
                    made = true;
                    continue;
                }
                Err(error) => return Err(self.io("opening", &error)),
            };
            let stored = self.decrypted(file)?;
            let paged =
                Arc::new(PagedFile::new(stored.clone()).map_err(|e| self.io("opening", &e))?);
            // Nothing is written to a file until it is known to be intact.
            paged.hold();
            let reason = match self.open_tables(&paged, verify && !made) {
                Ok((db, had_snapshots)) => {
                    let db = Some(db);
                    return self.opened(OpenFile { db, paged, stored, had_snapshots, lost });
                }
                Err(Fault::Newer(version)) => return Err(self.newer(version)),
                Err(Fault::Damaged(reason)) => reason,
            };
            if paged.read_errors() > 0 && read_retries < MAX_READ_RETRIES {
                // An unreadable page may still be intact, so retry before repairing anything.
                read_retries += 1;
                continue;
            }
            if made {
                // The store was just written, so the disk is not returning what it stored.
                let message = format!("the newly created store cannot be opened: {reason}");
                let path = self.path.clone();
                return Err(SnapshotError::Io { doing: "reading", path, message });
            }
            lost += self.set_aside(reason, &*stored)?;
            made = true;
        }
    }

    /// Returns the contents of an existing file, which may be encrypted.
    pub(crate) fn decrypted(
        &self,
        file: Arc<dyn DiskFile>,
    ) -> Result<Arc<StoreFile>, SnapshotError> {
        StoreFile::open(file, self.keyring.as_ref())
            .map_err(|error| SnapshotError::Encryption { path: self.path.clone(), error })
    }

    /// Replaces the open file with a copy that is encrypted under the current key. After a failure
    /// of [`WRITING`], it is unknown which of the two is durable, so nothing more may be written.
    pub(crate) fn rekey(&self, file: &OpenFile) -> Result<(), SnapshotError> {
        self.settled(&file.paged)?;
        self.remove(NEW)?;
        let unfinished = self.sibling(NEW);
        let copied = self.disk.check_space(self.dir(), file.paged.len()).and_then(|()| {
            let copy = StoreFile::create(self.disk.create(&unfinished)?, self.keyring.as_ref())?;
            file.stored.copy_to(&copy)?;
            self.disk.rename(&unfinished, &self.path).map(|()| copy)
        });
        let copy = copied.inspect_err(|_| drop(self.disk.remove(&unfinished)));
        file.stored.switch_to(&*copy.map_err(|e| self.io("re-encrypting", &e))?);
        self.disk.sync_dir(self.dir()).map_err(|e| SnapshotError::io(WRITING, &self.path, &e))
    }

    /// Opens the database and returns whether it contains snapshots. If `verify` is true, redb
    /// checks every page in use against its checksum before it follows the page's contents.
    pub(crate) fn open_tables(
        &self,
        paged: &Arc<PagedFile>,
        verify: bool,
    ) -> Result<(Database, bool), Fault> {
        // redb would initialize an empty file as a new database.
        if paged.len() == 0 {
            return Err(Fault::Damaged("the file is empty".into()));
        }
        let db = catch_panic(|| {
            let mut builder = Database::builder();
            builder.set_cache_size(self.cache_bytes).set_check_integrity_on_open(verify);
            Ok(builder.create_with_backend(SharedPagedFile(paged.clone()))?)
        })?;
        match catch_panic(|| tables::check(&db)) {
            Ok(had_snapshots) => Ok((db, had_snapshots)),
            Err(fault) => {
                salvage::close_without_commit(db, paged);
                Err(fault)
            }
        }
    }

    /// Finishes opening by flushing the writes that redb makes on open. A full disk is tolerated,
    /// so that loads still work.
    fn opened(&self, file: OpenFile) -> Result<OpenFile, SnapshotError> {
        file.paged.strict(false);
        file.paged.release();
        match self.settled(&file.paged) {
            Err(error) if !matches!(error, SnapshotError::DiskFull { .. }) => Err(error),
            _ => Ok(file),
        }
    }

    /// Creates an empty store under a temporary name and renames it once it is durable, so that a
    /// crash leaves either no store or a complete one.
    ///
    /// If a crash between two renames left a salvaged store behind, that store is used instead.
    fn create(&self) -> Result<(), SnapshotError> {
        match self.rename(&self.sibling(SALVAGED), &self.path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(self.io("naming", &error)),
        }
        let unfinished = self.sibling(NEW);
        self.make(&unfinished, |_, _| Ok(()))?;
        let named = self.rename(&unfinished, &self.path);
        named
            .inspect_err(|_| drop(self.disk.remove(&unfinished)))
            .map_err(|e| self.io("naming", &e))
    }

    /// Durably renames a file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to).and_then(|()| self.disk.sync_dir(self.dir()))
    }

    /// Creates a store at `path` and populates it with `fill`. Its contents are durable, but its
    /// directory entry is not.
    fn make<T>(
        &self,
        path: &Path,
        fill: impl FnOnce(&Database, &PagedFile) -> Result<T, Fault>,
    ) -> Result<T, SnapshotError> {
        let file = self.disk.create(path).map_err(|e| self.io("creating", &e))?;
        // The next open would remove the file, but on a full disk its space is needed now.
        self.fill(file, fill).inspect_err(|_| drop(self.disk.remove(path)))
    }

    fn fill<T>(
        &self,
        file: Arc<dyn DiskFile>,
        fill: impl FnOnce(&Database, &PagedFile) -> Result<T, Fault>,
    ) -> Result<T, SnapshotError> {
        let file = StoreFile::create(file, self.keyring.as_ref());
        let file = file.map_err(|e| self.io("creating", &e))?;
        let paged = Arc::new(PagedFile::new(file).map_err(|e| self.io("creating", &e))?);
        let made = catch_panic(|| {
            let db = Database::builder()
                .set_cache_size(self.cache_bytes)
                .create_with_backend(SharedPagedFile(paged.clone()))?;
            tables::create(&db, tables::FORMAT)?;
            fill(&db, &paged)
        });
        self.settled(&paged)?;
        made.map_err(|fault| {
            let message = format!("{fault}, after {} failed reads", paged.read_errors());
            SnapshotError::Io { doing: "making", path: self.path.clone(), message }
        })
    }

    /// Checks that everything redb wrote is on disk.
    fn settled(&self, paged: &PagedFile) -> Result<(), SnapshotError> {
        paged.settle().map_err(|unsettled| match unsettled {
            Unsettled::Full(message) => SnapshotError::DiskFull { message },
            Unsettled::Failed(message) => {
                SnapshotError::Io { doing: WRITING, path: self.path.clone(), message }
            }
        })
    }

    fn remove_unfinished(&self) -> Result<(), SnapshotError> {
        self.remove(NEW)?;
        // While the original store still exists, the data salvaged from it may be incomplete.
        match self.disk.open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            _ => self.remove(SALVAGED),
        }
    }

    fn remove(&self, suffix: &str) -> Result<(), SnapshotError> {
        match self.disk.remove(&self.sibling(suffix)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.io("removing an unfinished copy of", &error))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn newer(&self, version: u32) -> SnapshotError {
        let reason = match version {
            tables::PLACEHOLDER_FORMAT => "it is encrypted, and its data key is unreadable".into(),
            _ => format!("it has format {version}, which was written by a newer version"),
        };
        SnapshotError::Incompatible { path: self.path.clone(), reason }
    }

    /// Replaces the damaged store with one that holds the salvageable snapshots. Returns the number
    /// of snapshots known to be lost.
    fn set_aside(&self, reason: String, damaged: &dyn DiskFile) -> Result<u64, SnapshotError> {
        if self.on_damage == OnDamage::Refuse {
            return Err(SnapshotError::Damaged { path: self.path.clone(), reason });
        }
        let salvaged = self.sibling(SALVAGED);
        let to = self.free_name()?;
        let (mut saved, mut lost) = (0, 0);
        let copied = self.make(&salvaged, |db, paged| {
            let put = |rows: &[salvage::Row]| {
                tables::put(db, rows)?;
                // redb is not notified of a full disk, so without this check the rest would be
                // copied into memory.
                paged.settle().map_err(|unsettled| Fault::Damaged(format!("{unsettled:?}")))
            };
            let mut rows = Vec::new();
            let mut bytes = 0;
            lost = salvage::values(damaged, |row| {
                (saved, bytes) = (saved + 1, bytes + row.0.len() + row.1.len());
                rows.push(row);
                if bytes > COPY_BYTES {
                    bytes = 0;
                    put(&std::mem::take(&mut rows))?;
                }
                Ok::<(), Fault>(())
            })?;
            put(&rows)
        });
        copied.map_err(|error| match error {
            SnapshotError::DiskFull { message } => {
                let path = self.path.display();
                let message =
                    format!("not enough disk space for a copy of the damaged {path}: {message}");
                SnapshotError::DiskFull { message }
            }
            error => error,
        })?;
        // Sync each rename before the next, so that after a crash there is either the damaged store
        // or the complete salvaged one.
        let renamed = self.disk.sync_dir(self.dir()).and_then(|()| self.rename(&self.path, &to));
        renamed
            .and_then(|()| self.rename(&salvaged, &self.path))
            .map_err(|e| self.io("setting aside", &e))?;
        tracing::error!(
            path = %self.path.display(),
            set_aside = %to.display(),
            reason,
            saved,
            lost,
            "the snapshot store is damaged; it was set aside and replaced with the snapshots \
             that could be salvaged; entities whose events were deleted may not be recoverable"
        );
        Ok(lost)
    }

    /// Copies the kept snapshots of the open store to a new file under a temporary name.
    pub(crate) fn copy(&self, from: &OpenFile, keep: &Keep) -> Result<(), SnapshotError> {
        self.remove(NEW)?;
        self.make(&self.sibling(NEW), |db, paged| {
            let mut rows = Vec::new();
            let mut bytes = 0;
            from.with(|old| {
                tables::for_each(old, |key, stored| {
                    let seq = key.last_chunk().map(|seq| Seq(u64::from_be_bytes(*seq)));
                    if value::entity_of(key).zip(seq).is_some_and(|(id, seq)| keep(&id, seq)) {
                        bytes += key.len() + stored.len();
                        rows.push((key.to_vec(), stored.to_vec()));
                    }
                    if bytes > COPY_BYTES {
                        bytes = 0;
                        tables::put(db, &std::mem::take(&mut rows))?;
                        paged.settle().map_err(|why| Fault::Damaged(format!("{why:?}")))?;
                    }
                    Ok(())
                })
            })?;
            if from.paged.read_errors() > 0 {
                return Err(Fault::Damaged("a page could not be read".into()));
            }
            tables::put(db, &rows)
        })
    }

    /// Durably gives the store's name to the [copy](Self::copy).
    pub(crate) fn replace_with_copy(&self) -> Result<(), SnapshotError> {
        self.rename(&self.sibling(NEW), &self.path).map_err(|e| self.io("replacing", &e))
    }

    /// Returns the first unused `….damaged-N` path.
    fn free_name(&self) -> Result<PathBuf, SnapshotError> {
        let names =
            self.disk.list(self.dir()).map_err(|e| self.io("listing the directory of", &e))?;
        let taken = |path: &Path| {
            path.file_name()
                .is_some_and(|name| names.iter().any(|n| **n == *name.to_string_lossy()))
        };
        let mut candidates = (1u64..).map(|n| self.sibling(&format!(".damaged-{n}")));
        // A free name is always found before the range ends.
        Ok(candidates.find(|path| !taken(path)).unwrap_or_else(|| self.sibling(".damaged-0")))
    }
}
