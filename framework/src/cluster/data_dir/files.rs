//! Small files that may be missing, and that consist of one line and its checksum.

use std::{io, path::Path};

use duractor_journal::disk::Disk;
use serde::{Deserialize, de::DeserializeOwned};

/// Turns the error for a missing file or directory into `None`.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads up to 1 MiB of a file, or returns `None` if it does not exist.
pub fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    read_up_to(disk, path, 1 << 20)
}

pub(super) fn read_up_to(disk: &dyn Disk, path: &Path, max: u64) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = if_found(disk.open(path))? else { return Ok(None) };
    let mut bytes = vec![0; usize::try_from(file.len()?.min(max)).unwrap_or(0)];
    file.read_exact_at(0, &mut bytes)?;
    Ok(Some(bytes))
}

/// Verifies a file's checksum and returns its content line.
pub(super) fn verified(bytes: &[u8]) -> Result<&str, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "the file is not valid UTF-8".to_owned())?;
    let (line, sum) = text.split_once('\n').ok_or("the file is truncated")?;
    if sum != sum_of(line) {
        return Err("the file's checksum does not match".into());
    }
    Ok(line)
}

/// Verifies and parses a file that has had only the format `known`.
pub fn parse_format<T: DeserializeOwned>(bytes: &[u8], known: u32) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let line = verified(bytes)?;
    match serde_json::from_str(line).map_err(|error| error.to_string())? {
        Versioned { format } if format != known => {
            Err(format!("this release cannot read format {format}"))
        }
        Versioned { .. } => serde_json::from_str(line).map_err(|error| error.to_string()),
    }
}

pub(crate) fn sum_of(line: &str) -> String {
    format!("crc32c {:08x}\n", crc32c::crc32c(line.as_bytes()))
}

/// Atomically writes a line and its checksum.
pub fn write_atomically(disk: &dyn Disk, dir: &Path, name: &str, line: &str) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.tmp"));
    if_found(disk.remove(&temporary))?;
    let file = disk.create(&temporary)?;
    file.write_at(0, format!("{line}\n{}", sum_of(line)).as_bytes())?;
    file.sync_data()?;
    disk.rename(&temporary, &dir.join(name))?;
    disk.sync_dir(dir)
}
