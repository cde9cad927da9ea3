//! The files of an audit log, and reading numbered lines across them.
//!
//! Entries are appended to `admin-audit.jsonl`. When that file is full, it is renamed to
//! `admin-audit.jsonl.FIRST-LAST`, after the numbers of its lines. A line thus keeps its number
//! when older files are removed. Files are encrypted line by line, so they can be concatenated.

use std::{io, path::Path};

use duractor::cluster::ADMIN_AUDIT_FILE;
use duractor_journal::disk::Disk;

use crate::api::{AuditEntry, AuditPage};

/// One file of a log.
pub(super) struct File {
    pub(super) name: String,
    /// The number of its first line.
    pub(super) first: u64,
    /// The highest number that one of its lines can have.
    pub(super) last: u64,
}

impl File {
    /// Returns the file to which entries are appended.
    pub(super) fn active(first: u64) -> Self {
        Self { name: ADMIN_AUDIT_FILE.to_owned(), first, last: u64::MAX }
    }

    pub(super) fn rotated(first: u64, last: u64) -> Self {
        Self { name: format!("{ADMIN_AUDIT_FILE}.{first:012}-{last:012}"), first, last }
    }

    fn parse(name: &str) -> Option<Self> {
        let range = name.strip_prefix(ADMIN_AUDIT_FILE)?.strip_prefix('.')?.split_once('-')?;
        let file = Self::rotated(range.0.parse().ok()?, range.1.parse().ok()?);
        (file.name == name).then_some(file)
    }

    /// Returns the file's bytes as they are stored. A file that does not exist is empty.
    pub(super) fn contents(&self, disk: &dyn Disk, dir: &Path) -> io::Result<Vec<u8>> {
        let Some(file) = if_found(disk.open(&dir.join(&self.name)))? else { return Ok(Vec::new()) };
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_exact_at(0, &mut bytes)?;
        Ok(bytes)
    }

    /// Numbers the lines that are not blank. Lines that someone has added to a rotated file share
    /// its last number, so that no page skips them.
    pub(super) fn lines<'a>(&self, bytes: &'a [u8]) -> impl Iterator<Item = (u64, &'a [u8])> {
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        let lines = (0..).zip(bytes.split(|byte| *byte == b'\n'));
        let lines = lines.filter(|(_, line)| !line.trim_ascii().is_empty());
        lines.map(|(at, line)| (self.first.saturating_add(at).min(self.last), line))
    }
}

pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns a log's files, oldest first. The last is the active one, even if it does not exist.
pub(super) fn list(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<File>> {
    let names = if_found(disk.list(dir))?.unwrap_or_default();
    let mut files: Vec<_> = names.iter().filter_map(|name| File::parse(name)).collect();
    files.sort_by_key(|file| file.last);
    files.push(File::active(files.last().map_or(1, |newest| newest.last.saturating_add(1))));
    Ok(files)
}

/// Reads `limit` lines, starting at line `from`, or the last lines. `load` returns the decrypted
/// contents of a file, and is called only for those that are needed.
pub(super) fn read_page(
    files: &[File],
    load: impl Fn(&File) -> io::Result<Vec<u8>>,
    from: Option<u64>,
    limit: usize,
) -> io::Result<AuditPage> {
    let owned = |(number, line): (u64, &[u8])| (number, line.to_vec());
    let mut lines = Vec::new();
    if let Some(from) = from {
        // One more line tells where the next page starts.
        let wanted = limit.saturating_add(1);
        for file in files.iter().filter(|file| file.last >= from) {
            let bytes = load(file)?;
            let rest = file.lines(&bytes).filter(|(number, _)| *number >= from);
            lines.extend(rest.take(wanted - lines.len()).map(owned));
            if lines.len() == wanted {
                break;
            }
        }
    } else {
        for file in files.iter().rev() {
            let bytes = load(file)?;
            let all: Vec<_> = file.lines(&bytes).collect();
            lines.extend(all.into_iter().rev().take(limit - lines.len()).map(owned));
            if lines.len() == limit {
                break;
            }
        }
        lines.reverse();
    }
    Ok(page(lines.iter().map(|(number, line)| (*number, &line[..])), limit))
}

/// Parses the first `limit` lines.
pub(super) fn page<'a>(
    mut lines: impl Iterator<Item = (u64, &'a [u8])>,
    limit: usize,
) -> AuditPage {
    let mut entries = Vec::<AuditEntry>::new();
    let mut invalid_lines = Vec::new();
    for (number, line) in lines.by_ref().take(limit) {
        match serde_json::from_slice(line) {
            Ok(entry) => entries.push(entry),
            Err(_) => invalid_lines.push(number),
        }
    }
    let node = entries.last().map_or(0, |it| it.node);
    let next = lines.next().map(|it| it.0);
    AuditPage { node, entries, invalid_lines, next, head: None }
}
