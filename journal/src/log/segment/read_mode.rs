//! Read modes: non-blocking from the page cache, or blocking on the disk.
//!
//! Most of what recovery reads is in the operating system's page cache, and offloading such a read
//! costs several times more than the read itself. A reader therefore first tries a non-blocking
//! read on its own thread, and offloads only reads that would block.

use std::path::Path;

use crate::{disk::DiskFile, env::Env, error::JournalError};

/// Whether a read may block on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Read only data that is in memory.
    Cached,
    /// Read from disk if necessary. Use this only on a thread that may block.
    Waiting,
}

/// The reason that a read returned no data.
#[derive(Debug)]
pub(crate) enum Missed {
    /// The read would have blocked.
    Waits,
    Failed(JournalError),
}

impl From<JournalError> for Missed {
    fn from(error: JournalError) -> Self {
        Missed::Failed(error)
    }
}

impl Missed {
    /// Converts the failure of a blocking read to an error.
    pub(crate) fn into_error(self) -> JournalError {
        match self {
            Missed::Failed(error) => error,
            Missed::Waits => JournalError::Closed,
        }
    }
}

/// Runs `read` on this thread if its data is cached, and offloads it otherwise.
pub(crate) async fn cached_first<T: Send + 'static>(
    env: &Env,
    read: impl Fn(Access) -> Result<T, Missed> + Send + 'static,
) -> Result<T, JournalError> {
    let found = match read(Access::Cached) {
        Err(Missed::Waits) => {
            env.offload(move || read(Access::Waiting)).await.unwrap_or(Err(Missed::Waits))
        }
        found => found,
    };
    found.map_err(Missed::into_error)
}

impl Access {
    /// Fills `buf` from `offset` in a file.
    pub(crate) fn read(
        self,
        path: &Path,
        file: &dyn DiskFile,
        offset: u64,
        buf: &mut [u8],
    ) -> Result<(), Missed> {
        let read = match self {
            Access::Waiting => file.read_exact_at(offset, buf),
            Access::Cached => match file.read_cached_at(offset, buf) {
                Ok(true) => Ok(()),
                Ok(false) => return Err(Missed::Waits),
                Err(error) => Err(error),
            },
        };
        read.map_err(|error| JournalError::read(path, &error).into())
    }
}
