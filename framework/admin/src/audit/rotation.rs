//! Keeping the audit log within `admin.audit_bytes`.
//!
//! The chain continues from one file into the next. Before the node removes its oldest files, it
//! appends an entry that says so, which lets verification tell that from any other removal. Each
//! step is durable before the next begins, so a crash leaves at most too many files.

use std::io;

use super::{
    AuditLog, Change,
    files::{File, if_found},
    trace,
};
use crate::api::{AuditEntry, AuditOutcome};

/// The action of the entry that announces a removal. That of a request has a method and a path.
const REMOVAL: &str = "remove-old-entries";
/// The share of the limit that one file has, and so the share of the log that is removed at once.
const FILES: u64 = 8;
/// The largest size at which a file is rotated. Reading a page reads a whole file.
const MAX_FILE_BYTES: u64 = 8 << 20;

#[derive(serde::Serialize, serde::Deserialize)]
struct Removal {
    /// The number of the last entry that is removed.
    through: u64,
}

/// Returns the last entry whose removal this one announces, if it announces any.
pub(super) fn removed_through(entry: &AuditEntry) -> Option<u64> {
    let parameters = (entry.action == REMOVAL).then_some(&entry.parameters)?;
    serde_json::from_str(parameters).ok().map(|Removal { through }| through)
}

impl AuditLog {
    /// Begins a new file if the active one is full, and removes the files beyond the limit.
    pub(super) fn make_room(&self, head: &mut (u64, String), node: u32) -> io::Result<()> {
        let file_bytes = (self.max_bytes / FILES).min(MAX_FILE_BYTES);
        match self.size(&File::active(1))? {
            // A crash or an error may have interrupted the previous call.
            0 => {}
            size if size >= file_bytes => self.rotate(head.0)?,
            _ => return Ok(()),
        }
        let files = self.files()?;
        let excess = self.excess(&files, self.max_bytes - file_bytes)?;
        let Some(newest) = excess.last() else { return Ok(()) };
        let change = Change {
            node,
            user: "duractor".to_owned(),
            action: REMOVAL.to_owned(),
            parameters: serde_json::to_string(&Removal { through: newest.last })?,
            reason: "the audit log has reached admin.audit_bytes".to_owned(),
        };
        trace(&self.write(head, change, AuditOutcome::Succeeded)?);
        let disk = &self.env.disk;
        let remove = |file: &File| {
            disk.remove(&self.dir.join(&file.name)).and_then(|()| disk.sync_dir(&self.dir))
        };
        if let Err(error) = excess.iter().try_for_each(remove) {
            tracing::warn!(%error, "cannot remove an old audit file; the next rotation retries");
        }
        Ok(())
    }

    fn size(&self, file: &File) -> io::Result<u64> {
        if_found(self.env.disk.open(&self.dir.join(&file.name)))?.map_or(Ok(0), |it| it.len())
    }

    /// Renames the active file, whose last entry has the number `seq`.
    fn rotate(&self, seq: u64) -> io::Result<()> {
        let Some(active) = self.files()?.pop() else { return Ok(()) };
        let bytes = self.contents(&active)?;
        let last_line = active.lines(&bytes).last().map_or(active.first, |it| it.0);
        // The two numbers differ only if lines were added or removed by hand.
        let rotated = File::rotated(active.first, last_line.max(seq));
        self.env.disk.rename(&self.path(), &self.dir.join(rotated.name))?;
        self.env.disk.sync_dir(&self.dir)
    }

    /// Returns the oldest files, without which the others have at most `room` bytes. The newest
    /// rotated file always stays, because its name numbers the lines of the active one.
    fn excess<'a>(&self, files: &'a [File], room: u64) -> io::Result<&'a [File]> {
        let mut total = 0;
        for (at, file) in files.iter().enumerate().rev() {
            total += self.size(file)?;
            if total > room && at + 2 < files.len() {
                return Ok(&files[..=at]);
            }
        }
        Ok(&[])
    }
}
