//! Read modes: non-blocking from the page cache, or blocking on the disk.
//!
//! Most of what recovery reads is in the operating system's page cache, and offloading such a read
//! costs several times more than the read itself. A reader therefore first tries a non-blocking
//! read on its own thread, and offloads only reads that would block.

use std::path::Path;

use crate::{disk::DiskFile, env::Env, error::JournalError};

/// Whether a read may block on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// Read only data that is in memory.
    Cached,
    /// Read from disk if necessary. Use this only on a thread that may block.
    Blocking,
}

/// The reason that a read returned no data.
#[derive(Debug)]
pub(crate) enum ReadMiss {
    /// The read would have blocked.
    WouldBlock,
    Failed(JournalError),
}

impl From<JournalError> for ReadMiss {
    fn from(error: JournalError) -> Self {
        ReadMiss::Failed(error)
    }
}

impl ReadMiss {
    /// Converts the failure of a blocking read to an error.
    pub(crate) fn into_error(self) -> JournalError {
        match self {
            ReadMiss::Failed(error) => error,
            ReadMiss::WouldBlock => JournalError::Closed,
        }
    }
}

/// Runs `read` on this thread if its data is cached, and offloads it otherwise.
pub(crate) async fn cached_first<T: Send + 'static>(
    env: &Env,
    read: impl Fn(ReadMode) -> Result<T, ReadMiss> + Send + 'static,
) -> Result<T, JournalError> {
    let found = match read(ReadMode::Cached) {
        Err(ReadMiss::WouldBlock) => {
            env.offload(move || read(ReadMode::Blocking)).await.unwrap_or(Err(ReadMiss::WouldBlock))
        }
        found => found,
    };
    found.map_err(ReadMiss::into_error)
}

impl ReadMode {
    /// Fills `buf` from `offset` in a file.
    pub(crate) fn read(
        self,
        path: &Path,
        file: &dyn DiskFile,
        offset: u64,
        buf: &mut [u8],
    ) -> Result<(), ReadMiss> {
        let read = match self {
            ReadMode::Blocking => file.read_exact_at(offset, buf),
            ReadMode::Cached => match file.read_cached_at(offset, buf) {
                Ok(true) => Ok(()),
                Ok(false) => return Err(ReadMiss::WouldBlock),
                Err(error) => Err(error),
            },
        };
        read.map_err(|error| JournalError::read(path, &error).into())
    }
}
