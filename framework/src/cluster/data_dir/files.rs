//! Helpers for files that may be missing.

use std::{io, path::Path};

use duractor_journal::disk::Disk;

/// Turns the error for a missing file or directory into `None`.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads up to 1 MiB of a file, or returns `None` if it does not exist.
pub(super) fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    read_up_to(disk, path, 1 << 20)
}

pub(super) fn read_up_to(disk: &dyn Disk, path: &Path, max: u64) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = if_found(disk.open(path))? else { return Ok(None) };
    let mut bytes = vec![0; usize::try_from(file.len()?.min(max)).unwrap_or(0)];
    file.read_exact_at(0, &mut bytes)?;
    Ok(Some(bytes))
}
