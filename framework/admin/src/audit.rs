//! The audit log: one JSON line per entry, each with the hash of the one before.
//!
//! Every node keeps the changes that it received in its own data directory, so the log also works
//! without a quorum. The chain reveals entries that were changed, inserted or removed. Someone who
//! can write the file can also recompute the whole chain, so every new hash is written to the
//! node's log too, for comparison.

mod encrypted;
mod files;
mod rejections;
mod rotation;
#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use duractor::{
    Env,
    cluster::ADMIN_AUDIT_FILE,
    config::{Config, EncryptionSection},
    encryption::Keyring,
};
use duractor_journal::disk::{Disk, ReadOnlyDisk};
use parking_lot::Mutex;

pub use self::encrypted::decrypt;
#[doc(hidden)]
pub use self::encrypted::fuzz as fuzz_encrypted;
use self::files::File;
pub(crate) use self::rejections::{Rejections, Source};
use crate::api::{AuditEntry, AuditOutcome, AuditPage};

/// The size to which a text is cut in the entry of a change that has not been made.
const BRIEF_BYTES: usize = 1 << 10;
/// The size to which a text is cut in any entry.
const MAX_TEXT_BYTES: usize = 64 << 10;

/// A break in an audit log's chain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// A line cannot be parsed.
    #[error("line {line} is not a valid entry")]
    InvalidLine {
        /// The line number, starting at 1.
        line: u64,
    },
    /// An entry does not match its hash.
    #[error("entry {seq} was changed: it does not match its hash")]
    Changed {
        /// The entry's number.
        seq: u64,
    },
    /// An entry does not continue the chain.
    #[error("entry {seq} does not follow entry {after}: entries were removed, added or rewritten")]
    Gap {
        /// The entry's number.
        seq: u64,
        /// The number of the entry before it, or 0.
        after: u64,
    },
    /// An entry that is known to have been written is missing.
    #[error("no entry has the hash {head}: the log was truncated or replaced")]
    Truncated {
        /// The hash of the missing entry.
        head: String,
    },
}

/// Verifies a complete log, given as consecutive pages. Returns its last entry, if it has any.
///
/// The log may lack its oldest entries only if a later entry records that rotation removed them.
///
/// # Errors
///
/// Returns the first break in the chain.
pub fn verify(pages: &[AuditPage]) -> Result<Option<&AuditEntry>, ChainError> {
    if let Some(line) = pages.iter().find_map(|page| page.invalid_lines.first()) {
        return Err(ChainError::InvalidLine { line: *line });
    }
    let entries = || pages.iter().flat_map(|page| &page.entries);
    let removed = entries().filter_map(rotation::removed_through).max().unwrap_or(0);
    let mut last: Option<&AuditEntry> = None;
    for entry in entries() {
        let seq = entry.seq;
        let (after, previous) = match last {
            Some(last) => (last.seq, last.hash.as_str()),
            None if seq > 1 => (removed.min(seq - 1), entry.previous.as_str()),
            None => (0, ""),
        };
        if entry.hash != hash_of(entry) {
            return Err(ChainError::Changed { seq });
        }
        if after.checked_add(1) != Some(seq) || entry.previous != previous {
            return Err(ChainError::Gap { seq, after });
        }
        last = Some(entry);
    }
    match pages.last().and_then(|page| page.head.clone()) {
        Some(head) if entries().all(|it| it.hash != head) => Err(ChainError::Truncated { head }),
        _ => Ok(last),
    }
}

/// Parses the contents of an audit file as one page, for [`verify`].
#[must_use]
pub fn parse(bytes: &[u8]) -> AuditPage {
    files::page(File::active(1).lines(bytes), usize::MAX)
}

/// Reads the log in a data directory as one page, including its rotated files. Changes nothing.
///
/// # Errors
///
/// Fails with [`io::ErrorKind::NotFound`] if the directory has no audit log. Also fails if a file
/// is unreadable, or needs a key that is not in the keyring.
pub fn read_directory(dir: &Path, keyring: Option<&Keyring>) -> io::Result<AuditPage> {
    let all = files::list(&ReadOnlyDisk, dir)?;
    if let [only] = &all[..] {
        ReadOnlyDisk.open(&dir.join(&only.name))?;
    }
    let load = |file: &File| {
        decrypt(&file.contents(&ReadOnlyDisk, dir)?, keyring).map_err(io::Error::other)
    };
    files::read_page(&all, load, Some(1), usize::MAX)
}

/// Hashes the JSON array of an entry's other fields.
pub(crate) fn hash_of(entry: &AuditEntry) -> String {
    let AuditEntry {
        seq,
        at_ms,
        node,
        user,
        action,
        parameters,
        reason,
        outcome,
        previous,
        hash: _,
    } = entry;
    let fields = (seq, at_ms, node, user, action, parameters, reason, outcome, previous);
    sha256_hex(&serde_json::to_vec(&fields).unwrap_or_default())
}

pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, bytes).as_ref())
}

fn trace(AuditEntry { seq, user, action, reason, outcome, hash, .. }: &AuditEntry) {
    tracing::info!(target: "duractor::audit", seq, ?user, ?action, ?reason, ?outcome, hash);
}

/// Who changes what, and why.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub(crate) node: u32,
    pub(crate) user: String,
    pub(crate) action: String,
    pub(crate) parameters: String,
    pub(crate) reason: String,
}

impl Change {
    /// Cuts the texts that the client controls. A change that may have been made keeps more, so that
    /// padding cannot hide what it did.
    pub(crate) fn cut_for(mut self, outcome: AuditOutcome) -> Self {
        let max = match outcome {
            AuditOutcome::Requested | AuditOutcome::Failed => BRIEF_BYTES,
            AuditOutcome::Succeeded | AuditOutcome::Unknown => MAX_TEXT_BYTES,
        };
        for text in [&mut self.action, &mut self.parameters, &mut self.reason] {
            let len = text.len();
            if len > max {
                text.truncate(text.floor_char_boundary(max));
                text.push_str(&format!("... ({len} bytes)"));
            }
        }
        self
    }
}

/// A node's audit log.
pub(crate) struct AuditLog {
    env: Env,
    dir: PathBuf,
    max_bytes: u64,
    encryption: Mutex<EncryptionSection>,
    /// The number and hash of the last entry, once the log has been read. The lock also
    /// serializes access to the files.
    head: Mutex<Option<(u64, String)>>,
}

impl AuditLog {
    pub(crate) fn new(env: Env, dir: &Path, config: &Config) -> Arc<Self> {
        let max_bytes = config.admin.audit_bytes;
        let encryption = config.encryption.clone().into();
        Arc::new(Self { env, dir: dir.to_owned(), max_bytes, encryption, head: Mutex::default() })
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.join(ADMIN_AUDIT_FILE)
    }

    /// Appends an entry durably.
    pub(crate) async fn append(
        self: &Arc<Self>,
        change: Change,
        outcome: AuditOutcome,
    ) -> io::Result<()> {
        let change = change.cut_for(outcome);
        let entry = self.locked(move |log, head| {
            log.make_room(head, change.node)?;
            log.write(head, change, outcome)
        });
        trace(&entry.await?);
        Ok(())
    }

    /// Reads `limit` lines, starting at line `from`, or the last lines.
    pub(crate) async fn read(
        self: &Arc<Self>,
        from: Option<u64>,
        limit: usize,
    ) -> io::Result<AuditPage> {
        self.locked(move |log, (_, hash)| {
            let head = Some(hash.clone()).filter(|hash| !hash.is_empty());
            let load = |file: &File| log.decrypted(&log.contents(file)?);
            Ok(AuditPage { head, ..files::read_page(&log.files()?, load, from, limit)? })
        })
        .await
    }

    /// Runs blocking work with exclusive access to the files and the head.
    async fn locked<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut (u64, String)) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let log = self.clone();
        let done = self.env.offload(move || {
            let mut known = log.head.lock();
            let head = match &mut *known {
                Some(head) => head,
                unknown => unknown.insert(log.recover()?),
            };
            work(&log, head)
        });
        done.await.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
    }

    fn files(&self) -> io::Result<Vec<File>> {
        files::list(&*self.env.disk, &self.dir)
    }

    fn contents(&self, file: &File) -> io::Result<Vec<u8>> {
        file.contents(&*self.env.disk, &self.dir)
    }

    /// Removes a last line that a crash left incomplete, and returns the head.
    fn recover(&self) -> io::Result<(u64, String)> {
        let bytes = self.contents(&File::active(1))?;
        let complete = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        if complete < bytes.len() {
            let file = self.env.disk.open(&self.path())?;
            if parse(&self.decrypted(&bytes[complete..])?).entries.is_empty() {
                tracing::warn!("removing an incomplete last line from the audit log");
                file.set_len(complete as u64)?;
            } else {
                file.write_at(bytes.len() as u64, b"\n")?;
            }
        }
        for file in self.files()?.iter().rev() {
            if let Some(last) = parse(&self.decrypted(&self.contents(file)?)?).entries.pop() {
                return Ok((last.seq, last.hash));
            }
        }
        Ok(Default::default())
    }

    fn write(
        &self,
        head: &mut (u64, String),
        Change { node, user, action, parameters, reason }: Change,
        outcome: AuditOutcome,
    ) -> io::Result<AuditEntry> {
        let seq = head.0.saturating_add(1);
        let at_ms = self.env.clock.now().0;
        let previous = head.1.clone();
        let hash = String::new();
        let mut entry = AuditEntry {
            seq,
            at_ms,
            node,
            user,
            action,
            parameters,
            reason,
            outcome,
            previous,
            hash,
        };
        entry.hash = hash_of(&entry);
        let line = self.stored(serde_json::to_string(&entry)? + "\n")?;
        let disk = &self.env.disk;
        let file = match disk.open(&self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // A node whose data is in a database has not created its directory.
                duractor_journal::disk::create_dir_durably(&**disk, &self.dir)?;
                disk.create(&self.path())?
            }
            file => file?,
        };
        let end = file.len()?;
        let written = file.write_at(end, line.as_bytes()).and_then(|()| file.sync_data());
        if let Err(error) = written.and_then(|()| disk.sync_dir(&self.dir)) {
            // If this fails too, verification reports the line.
            let _ = file.set_len(end);
            return Err(error);
        }
        *head = (seq, entry.hash.clone());
        Ok(entry)
    }
}
