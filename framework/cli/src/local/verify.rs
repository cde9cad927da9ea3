//! `verify`: checking the checksums in a stopped node's directory.

use std::{
    io::ErrorKind::NotFound,
    path::{Path, PathBuf},
};

use duractor::cluster::{ADMIN_AUDIT_FILE, ClusterError};
use duractor_admin::audit;
use duractor_journal::{JournalError, encryption::Keyring};
use indicatif::ProgressIterator;
use serde::Serialize;

use super::data_dir::{DataDir, read_log};
use crate::{
    failure::{Exit, Result, problems},
    output::{Output, progress_bar, row},
    text::{count, name, optional},
};

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    Intact,
    /// The last write before a crash is incomplete, which is normal.
    Torn,
    Damaged,
    Unchecked,
}

/// The result for one file.
#[derive(Serialize)]
struct Checked {
    file: String,
    state: State,
    offset: Option<u64>,
    detail: String,
}

impl State {
    fn of(self, file: &Path, offset: Option<u64>, detail: impl ToString) -> Checked {
        let file = file.display().to_string();
        let detail = detail.to_string();
        Checked { file, state: self, offset, detail }
    }
}

pub(crate) fn run(out: &Output, path: &Path, keyring: Option<Keyring>) -> Result {
    let dir = DataDir::open(path)?;
    let mut files = Vec::new();
    let identity = path.join("identity");
    let owner = dir.owner().unwrap_or_else(|error| {
        files.push(match error {
            ClusterError::File { path, reason } => State::Damaged.of(&path, None, reason),
            error => State::Damaged.of(&identity, None, error),
        });
        None
    });
    files.extend(owner.iter().map(|it| {
        State::Intact.of(&identity, None, format!("node {} of {}", it.member.node, it.cluster))
    }));
    files.extend(check_log(out, dir.log(), owner.and_then(|owner| owner.log_id), keyring.clone())?);
    files.extend(check_snapshots(&path.join("snapshots.redb"), keyring.clone()));
    files.extend(check_audit(path, keyring.as_ref()));
    out.result(&files, |files| {
        let rows = files.iter();
        let rows = rows.map(|it| row![it.file, name(it.state), optional(it.offset), it.detail]);
        out.table(["FILE", "STATE", "OFFSET", "DETAIL"], rows, "");
    });
    let in_state = |state| files.iter().filter(|file| file.state == state).count();
    problems(in_state(State::Damaged).max(in_state(State::Unchecked)))
}

fn check_log(
    out: &Output,
    dir: PathBuf,
    log_id: Option<u64>,
    keyring: Option<Keyring>,
) -> Result<Vec<Checked>> {
    let log = match read_log(&dir, log_id, keyring) {
        Ok(log) => log,
        Err(error @ JournalError::Locked { .. }) => return Err(Exit::Rejected.because(error)),
        Err(error @ JournalError::Encryption { .. }) => return Err(Exit::Failed.because(error)),
        Err(error) => {
            let rest = "the log cannot be opened, so its other files may be damaged too";
            return Ok(vec![log_failure(&dir, error), State::Unchecked.of(&dir, None, rest)]);
        }
    };
    let files = log.verify();
    let bar = progress_bar(!out.json, files.len() as u64, "[{bar:30}] {pos} of {len} log files");
    let checked = files.progress_with(bar).map(|(file, frames)| {
        match (frames, log.torn_tail().filter(|(torn, _)| *torn == file)) {
            (Err(error), _) => log_failure(&file, error),
            (Ok(_), Some((_, offset))) => {
                let detail = "the last write is incomplete; the node discards it when it starts";
                State::Torn.of(&file, Some(offset), detail)
            }
            (Ok(frames), None) => State::Intact.of(&file, None, count(frames as usize, "frame")),
        }
    });
    Ok(checked.collect())
}

fn log_failure(file: &Path, error: JournalError) -> Checked {
    match error {
        JournalError::Corrupt(it) => State::Damaged.of(&it.file, Some(it.offset), it.what),
        error => State::Unchecked.of(file, None, error),
    }
}

fn check_snapshots(file: &Path, keyring: Option<Keyring>) -> Option<Checked> {
    file.exists().then(|| match duractor_snapshot::verify_with_keyring(file, keyring) {
        Ok(found) => match found.damage {
            Some(damage) => State::Damaged.of(file, found.offset, damage),
            None => State::Intact.of(file, None, count(found.snapshots as usize, "snapshot")),
        },
        Err(error) => State::Unchecked.of(file, None, error),
    })
}

fn check_audit(dir: &Path, keyring: Option<&Keyring>) -> Option<Checked> {
    let file = &dir.join(ADMIN_AUDIT_FILE);
    let pages = match audit::read_directory(dir, keyring) {
        Ok(page) => [page],
        Err(error) if error.kind() == NotFound => return None,
        Err(error) => return Some(State::Unchecked.of(file, None, error)),
    };
    Some(match audit::verify(&pages) {
        Ok(_) => State::Intact.of(file, None, count(pages[0].entries.len(), "line")),
        Err(error) => State::Damaged.of(file, None, error),
    })
}
