//! Opening the data directory of a stopped node.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use duractor::cluster::{ClusterError, DataDirOwner};
use duractor_journal::disk::{Disk, DiskLock, ReadOnlyDisk};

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
