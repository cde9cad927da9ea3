//! The audit log: one JSON line per entry, each with the hash of the one before.
//!
//! Every node keeps the changes that it received in its own data directory, so the log also works
//! without a quorum. The chain reveals entries that were changed, inserted or removed. Someone who
//! can write the file can also recompute the whole chain, so every new hash is written to the
//! node's log too, for comparison.

mod encrypted;
mod rejections;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use aws_lc_rs::digest::{SHA256, digest};
use duractor::{Env, cluster::ADMIN_AUDIT_FILE, config::EncryptionSection};

pub use self::encrypted::decrypt;
#[doc(hidden)]
pub use self::encrypted::fuzz as fuzz_encrypted;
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
/// # Errors
///
/// Returns the first break in the chain.
pub fn verify(pages: &[AuditPage]) -> Result<Option<&AuditEntry>, ChainError> {
    if let Some(line) = pages.iter().find_map(|page| page.invalid_lines.first()) {
        return Err(ChainError::InvalidLine { line: *line });
    }
    let entries = || pages.iter().flat_map(|page| &page.entries);
    let mut last: Option<&AuditEntry> = None;
    for entry in entries() {
        let seq = entry.seq;
        let (after, previous) = last.map_or((0, ""), |it| (it.seq, &it.hash));
        if entry.hash != hash_of(entry) {
            return Err(ChainError::Changed { seq });
        }
        if seq != after + 1 || entry.previous != previous {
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
    page(bytes, Some(1), usize::MAX)
}

/// Parses `limit` lines, starting at line `from`, or the last lines.
fn page(bytes: &[u8], from: Option<u64>, limit: usize) -> AuditPage {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let lines = (1..).zip(bytes.split(|byte| *byte == b'\n'));
    let lines: Vec<_> = lines.filter(|(_, line)| !line.trim_ascii().is_empty()).collect();
    let skip = match from {
        Some(from) => lines.partition_point(|(number, _)| *number < from),
        None => lines.len().saturating_sub(limit),
    };
    let mut entries = Vec::<AuditEntry>::new();
    let mut invalid_lines = Vec::new();
    let mut rest = lines[skip..].iter();
    for (number, line) in rest.by_ref().take(limit) {
        match serde_json::from_slice(line) {
            Ok(entry) => entries.push(entry),
            Err(_) => invalid_lines.push(*number),
        }
    }
    let node = entries.last().map_or(0, |it| it.node);
    let next = rest.next().map(|it| it.0);
    AuditPage { node, entries, invalid_lines, next, head: None }
}

/// Hashes the JSON array of an entry's other fields.
fn hash_of(entry: &AuditEntry) -> String {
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
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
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

/// A node's audit file.
pub(crate) struct AuditLog {
    env: Env,
    dir: PathBuf,
    encryption: Mutex<EncryptionSection>,
    /// The number and hash of the last entry, once the file has been read. The lock also
    /// serializes access to the file.
    head: Mutex<Option<(u64, String)>>,
}

impl AuditLog {
    pub(crate) fn new(env: Env, dir: &Path, encryption: EncryptionSection) -> Arc<Self> {
        let encryption = encryption.into();
        Arc::new(Self { env, dir: dir.to_owned(), encryption, head: Mutex::default() })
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
        let AuditEntry { seq, user, action, reason, hash, .. } =
            self.locked(move |log, head| log.write(head, change, outcome)).await?;
        tracing::info!(target: "duractor::audit", seq, ?user, ?action, ?reason, ?outcome, hash);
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
            Ok(AuditPage { head, ..page(&log.decrypted(&log.contents()?)?, from, limit) })
        })
        .await
    }

    /// Runs blocking work with exclusive access to the file and its head.
    async fn locked<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut (u64, String)) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let log = self.clone();
        let done = self.env.offload(move || {
            let mut known = log.head.lock().unwrap_or_else(PoisonError::into_inner);
            let head = match &mut *known {
                Some(head) => head,
                unknown => unknown.insert(log.recover()?),
            };
            work(&log, head)
        });
        done.await.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
    }

    fn contents(&self) -> io::Result<Vec<u8>> {
        let file = match self.env.disk.open(&self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => file?,
        };
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_exact_at(0, &mut bytes)?;
        Ok(bytes)
    }

    /// Removes a last line that a crash left incomplete, and returns the head.
    fn recover(&self) -> io::Result<(u64, String)> {
        let bytes = self.contents()?;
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
        let last = parse(&self.decrypted(&bytes)?).entries.pop();
        Ok(last.map(|last| (last.seq, last.hash)).unwrap_or_default())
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
