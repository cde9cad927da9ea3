//! The directory of a projection, `read-models/NAME` in the node's data directory.
//!
//! | file | purpose |
//! |---|---|
//! | `v2.redb` | the rows and positions of version 2 |
//! | `v2.new` | a copy that is being written |
//! | `v2.lock` | locked while version 2 is open |
//! | `v2.active` | empty; readers see version 2. It is renamed to switch versions. |

use std::{io, path::PathBuf, sync::Arc};

use duractor_journal::disk::{Disk, DiskLock, create_dir_durably};

use super::error::{ReadError, Result};

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Data,
    New,
    Lock,
    Active,
}

impl Kind {
    fn suffix(self) -> &'static str {
        match self {
            Self::Data => ".redb",
            Self::New => ".new",
            Self::Lock => ".lock",
            Self::Active => ".active",
        }
    }
}

#[derive(Clone)]
pub(super) struct Directory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
}

impl Directory {
    pub(super) fn file(&self, version: u32, kind: Kind) -> PathBuf {
        self.path.join(format!("v{version}{}", kind.suffix()))
    }

    pub(super) fn error(&self, doing: &str, error: &io::Error) -> ReadError {
        ReadError::unavailable(format!("cannot {doing} in {}: {error}", self.path.display()))
    }

    /// Creates the directory, and locks a version's files.
    pub(super) fn lock(&self, version: u32) -> Result<Box<dyn DiskLock>> {
        create_dir_durably(&*self.disk, &self.path)
            // A crashed process may have left directory entries that are not durable.
            .and_then(|()| self.disk.sync_dir(&self.path))
            .and_then(|()| self.disk.lock(&self.file(version, Kind::Lock)))
            .map_err(|error| self.error("lock the file", &error))
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.disk.sync_dir(&self.path).map_err(|error| self.error("sync the names", &error))
    }

    /// Removes a file if it exists.
    pub(super) fn remove(&self, version: u32, kind: Kind) -> Result<()> {
        match self.disk.remove(&self.file(version, kind)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.error("remove a file", &error))
            }
            _ => Ok(()),
        }
    }

    /// Returns the versions that have a file of this kind.
    fn versions(&self, kind: Kind) -> Result<Vec<u32>> {
        let version =
            |name: &String| name.strip_prefix('v')?.strip_suffix(kind.suffix())?.parse().ok();
        match self.disk.list(&self.path) {
            Ok(names) => Ok(names.iter().filter_map(version).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(self.error("list the files", &error)),
        }
    }

    /// Returns the active version, or 0 if there is none.
    pub(super) fn active(&self) -> Result<u32> {
        Ok(self.versions(Kind::Active)?.into_iter().max().unwrap_or(0))
    }

    /// Makes a version the active one, atomically and durably.
    pub(super) fn activate(&self, version: u32) -> Result<()> {
        let marker = self.file(version, Kind::Active);
        let switched = match self.active()? {
            0 => self.disk.create(&marker).and_then(|file| file.sync_data()),
            active if active == version => Ok(()),
            active => self.disk.rename(&self.file(active, Kind::Active), &marker),
        };
        switched.map_err(|error| self.error("record the active version", &error))?;
        self.sync()
    }

    /// Removes the data of the selected versions, unless they are open.
    pub(super) fn remove_closed(&self, is_selected: impl Fn(u32) -> bool) -> Result<()> {
        for kind in [Kind::New, Kind::Data] {
            for version in self.versions(kind)?.into_iter().filter(|it| is_selected(*it)) {
                match self.disk.lock(&self.file(version, Kind::Lock)) {
                    Ok(_lock) => self.remove(version, kind).and_then(|()| self.sync())?,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(self.error("lock an old version", &error)),
                }
            }
        }
        Ok(())
    }
}
