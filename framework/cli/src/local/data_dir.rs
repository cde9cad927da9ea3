//! Opening the data directory of a stopped node.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use duractor::cluster::{ClusterError, DataDirOwner};
use duractor_backup::{Location, TierLocation};
use duractor_journal::{
    Env, JournalError, LogReader,
    disk::{Disk, DiskLock, ReadOnlyDisk},
    encryption::Keyring,
};

use crate::failure::{Exit, Failure, Result};

/// A data directory. No node can start on it until this value is dropped.
pub(super) struct DataDir {
    pub(super) path: PathBuf,
    _lock: Box<dyn DiskLock>,
}

impl DataDir {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let failed = |error| Failure::file(path, error);
        // A damaged directory may lack any one of its files.
        let has = |name| path.join(name).try_exists().map_err(failed);
        let is_dir = path.metadata().map_err(failed)?.is_dir();
        if !(is_dir && (has("log/META")? || has("log/LOCK")? || has("log-id")?)) {
            let failure = Failure::file(path, "not a data directory: it has no log/META");
            return Err(failure.hint("pass the directory that the node has as node.data_dir"));
        }
        let _lock = ReadOnlyDisk.lock(&path.join("log/LOCK")).map_err(|error| {
            if error.kind() != ErrorKind::WouldBlock {
                return failed(error);
            }
            let path = path.display();
            Exit::Rejected.because(format!("{path} is in use by a running node: stop it first"))
        })?;
        Ok(Self { path: path.to_owned(), _lock })
    }

    pub(super) fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Returns the cluster member that owns the directory, or `None` for a standalone node.
    pub(super) fn owner(&self) -> std::result::Result<Option<DataDirOwner>, ClusterError> {
        DataDirOwner::read(&ReadOnlyDisk, &self.path)
    }
}

/// Opens a log for reading, together with the store of its tiered history.
pub(super) fn read_log(
    dir: &Path,
    log_id: Option<u64>,
    keyring: Option<Keyring>,
) -> std::result::Result<LogReader, JournalError> {
    let log = LogReader::open_with_keyring(dir, log_id, keyring.clone())?;
    if let Some(url) = log.tier_url() {
        let store = Location::open(url, keyring, Env::production()).and_then(TierLocation::new);
        let store = store.map_err(|error| JournalError::Tier { reason: error.to_string() })?;
        log.attach_tier(Arc::new(store));
    }
    Ok(log)
}
