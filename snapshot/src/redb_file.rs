//! A redb database with the snapshot store's encryption and failure handling, for other files of
//! derived data. Not public API.

use std::{io, sync::Arc};

use duractor_journal::{
    disk::DiskFile,
    encryption::{KeyId, Keyring},
};
use redb::{Database, StorageBackend};

use crate::{
    paged_file::{PagedFile, SharedPagedFile, Unsettled},
    salvage::close_without_commit,
    store_file::StoreFile,
    tables::catch_panic,
};

/// The reason that an existing file cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A read failed. The file may be intact.
    #[error("{0}")]
    Unreadable(String),
    /// The file is damaged, or its key is missing.
    #[error("{0}")]
    Unusable(String),
}

impl OpenError {
    fn of(paged: &PagedFile, reason: String) -> Self {
        match paged.read_errors() {
            0 => Self::Unusable(reason),
            _ => Self::Unreadable(reason),
        }
    }
}

/// Returns the plaintext of all pages, including free ones, or `None` unless the file is a database
/// that is encrypted with one of the keys. Tests search it for erased data.
pub fn decrypt(file: Arc<dyn DiskFile>, keyring: &Keyring) -> Option<Vec<u8>> {
    let stored = StoreFile::open(file, Some(keyring)).ok().filter(|it| it.master().is_some())?;
    let mut bytes = vec![0; stored.len().ok()? as usize];
    stored.read_exact_at(0, &mut bytes).ok().map(|()| bytes)
}

/// An open database. Dropping it writes nothing, and its transactions must be dropped first.
pub struct RedbFile {
    /// `None` only while the file is being closed.
    db: Option<Database>,
    paged: Arc<PagedFile>,
    master: Option<KeyId>,
}

impl RedbFile {
    /// Creates a database in an empty file.
    ///
    /// # Errors
    ///
    /// Returns any error from the disk.
    pub fn create(
        file: Arc<dyn DiskFile>,
        keyring: Option<&Keyring>,
        cache_bytes: usize,
    ) -> io::Result<Self> {
        Self::on(StoreFile::create(file, keyring)?, cache_bytes, false).map_err(io::Error::other)
    }

    /// Opens a database, and verifies every page that is in use.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. The file is then unchanged.
    pub fn open(
        file: Arc<dyn DiskFile>,
        keyring: Option<&Keyring>,
        cache_bytes: usize,
    ) -> Result<Self, OpenError> {
        let stored = StoreFile::open(file, keyring);
        Self::on(stored.map_err(|error| OpenError::Unusable(error.to_string()))?, cache_bytes, true)
    }

    fn on(stored: Arc<StoreFile>, cache_bytes: usize, verify: bool) -> Result<Self, OpenError> {
        let master = stored.master();
        let paged = PagedFile::new(stored).map_err(|e| OpenError::Unreadable(e.to_string()))?;
        let paged = Arc::new(paged);
        paged.hold();
        let opened = catch_panic(|| {
            let mut builder = Database::builder();
            builder.set_cache_size(cache_bytes).set_check_integrity_on_open(verify);
            Ok(builder.create_with_backend(SharedPagedFile(paged.clone()))?)
        });
        let db = opened.map_err(|fault| OpenError::of(&paged, fault.to_string()))?;
        paged.release();
        Ok(Self { db: Some(db), paged, master })
    }

    /// Classifies a failure to load the file's contents. Only a failed read can be temporary.
    #[must_use]
    pub fn open_error(&self, reason: String) -> OpenError {
        OpenError::of(&self.paged, reason)
    }

    /// Runs `work` on the database.
    ///
    /// # Errors
    ///
    /// Returns the text of an error or a panic. The file must then be opened again.
    pub fn with<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, String> {
        let db = self.db.as_ref().ok_or("the file is closed")?;
        catch_panic(|| Ok(work(db)?)).map_err(|fault| fault.to_string())
    }

    /// Writes and syncs everything that redb has written. redb does not see failed writes, so a
    /// commit is durable only if this succeeds afterwards.
    ///
    /// # Errors
    ///
    /// After [`io::ErrorKind::StorageFull`], a later call may succeed. After any other error, the
    /// database can only be read.
    pub fn sync(&self) -> io::Result<()> {
        // The only possible error is also reported by `settle`.
        let _ = SharedPagedFile(self.paged.clone()).sync_data();
        self.paged.settle().map_err(|unsettled| match unsettled {
            Unsettled::Full(message) => io::Error::new(io::ErrorKind::StorageFull, message),
            Unsettled::Failed(message) => io::Error::other(message),
        })
    }

    /// Returns the master key under which the file is encrypted, if any.
    #[must_use]
    pub fn master(&self) -> Option<KeyId> {
        self.master
    }

    /// Returns the database's size in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.paged.len()
    }
}

impl Drop for RedbFile {
    fn drop(&mut self) {
        if let Some(db) = self.db.take() {
            close_without_commit(db, &self.paged);
        }
    }
}
