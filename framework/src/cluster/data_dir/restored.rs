//! The `restore-state` file, which marks a data directory that a restore is writing or has written.
//!
//! It has the format of the [identity](super::identity), and is written before any other data.

use std::{
    io,
    path::{Path, PathBuf},
};

use duractor_journal::{Env, JournalError, disk::Disk};
use serde::{Deserialize, Serialize};

use super::{
    audit,
    files::{if_found, read_file, verified, write_atomically},
    identity::RESTORE_LEFTOVER,
};
use crate::cluster::model::restore_error::RestoreError;

const FILE: &str = "restore-state";
/// The file that a restore keeps locked.
pub(crate) const LOCK: &str = "restore-state.lock";
/// The newest format. Every format from 1 up to this one is read.
const FORMAT: u32 = 1;
/// The directory that a new file system has, which may be the data directory's or the log's.
const LOST_AND_FOUND: &str = "lost+found";

/// The progress of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RestoreStage {
    /// The stores hold nothing of value, and are created again if the restore is resumed.
    Preparing,
    Writing,
    Finished,
}

/// The contents of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoreState {
    format: u32,
    pub(crate) source: String,
    pub(crate) shards: u16,
    pub(crate) lineage: u64,
    pub(crate) stage: RestoreStage,
    pub(crate) progress: u64,
}

impl RestoreState {
    pub(crate) fn new(source: String, shards: u16, lineage: u64) -> Self {
        let stage = RestoreStage::Preparing;
        Self { format: FORMAT, source, shards, lineage, stage, progress: 0 }
    }

    /// Reads a directory's state, or returns `None` if no restore has written to it.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, RestoreError> {
        let path = dir.join(FILE);
        let read = read_file(disk, &path).map_err(|error| RestoreError::file(&path, error))?;
        let Some(bytes) = read else { return Ok(None) };
        let parse = |line: &str| serde_json::from_str::<Self>(line).map_err(|it| it.to_string());
        let reason = match verified(&bytes).and_then(parse) {
            Ok(state) if (1..=FORMAT).contains(&state.format) => return Ok(Some(state)),
            Ok(Self { format, .. }) => format!("this release cannot read format {format}"),
            Err(reason) => reason,
        };
        let remedy = "Delete the file if a node has run from this directory since its restore; \
                      otherwise empty the directory and restore again";
        Err(RestoreError::file(path, format!("{reason}. {remedy}")))
    }

    /// Writes the state atomically and durably.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), RestoreError> {
        let line = serde_json::to_string(self).map_err(io::Error::other);
        let written = line.and_then(|line| write_atomically(disk, dir, FILE, &line));
        written.map_err(|error| RestoreError::file(dir.join(FILE), error))
    }
}

/// What a data directory holds.
pub(crate) enum Contents {
    /// No node's data, though there may be other files.
    Nothing,
    /// A node's data that was not restored.
    Data,
    /// An unfinished restore of this source.
    Unfinished(String),
    /// A finished restore with this number of shards.
    Restored(u16),
}

impl Contents {
    pub(crate) async fn of(dir: &Path, env: &Env) -> Result<Self, RestoreError> {
        blocking(dir, env, |disk, dir| {
            Ok(match RestoreState::read(disk, dir)? {
                Some(state) if state.stage == RestoreStage::Finished => {
                    Self::Restored(state.shards)
                }
                Some(state) => Self::Unfinished(state.source),
                None if files(disk, dir)?.iter().any(|name| name == "identity") => Self::Data,
                None if files(disk, &dir.join("log"))?.is_empty() => Self::Nothing,
                None => Self::Data,
            })
        })
        .await
    }
}

/// Checks that a directory is missing, or has only what can be there before a node's first start.
pub(crate) fn expect_empty(disk: &dyn Disk, dir: &Path) -> Result<(), RestoreError> {
    let is_leftover = |name: &str| name.starts_with(RESTORE_LEFTOVER) || name == "identity.tmp";
    for (sub, at) in [("", dir.to_owned()), ("log/", dir.join("log"))] {
        let mut entries = files(disk, &at)?;
        entries.retain(|name| !is_leftover(name) && !audit::is_audit_file(name));
        let dirs = or_empty(disk.list_dirs(&at), &at)?.into_iter();
        entries.extend(
            dirs.filter(|name| name != LOST_AND_FOUND && !(sub.is_empty() && name == "log")),
        );
        if let Some(name) = entries.first() {
            let entry = format!("{sub}{name}");
            return Err(RestoreError::NotEmpty { dir: dir.to_owned(), entry });
        }
    }
    Ok(())
}

/// Lists the files of a directory that may be missing.
pub(crate) fn files(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, RestoreError> {
    or_empty(disk.list(dir), dir)
}

fn or_empty(listed: io::Result<Vec<String>>, dir: &Path) -> Result<Vec<String>, RestoreError> {
    if_found(listed).map(Option::unwrap_or_default).map_err(|error| RestoreError::file(dir, error))
}

/// Runs blocking work on a data directory.
pub(crate) async fn blocking<T: Send + 'static>(
    dir: &Path,
    env: &Env,
    job: impl FnOnce(&dyn Disk, &Path) -> Result<T, RestoreError> + Send + 'static,
) -> Result<T, RestoreError> {
    let disk = env.disk.clone();
    let dir = PathBuf::from(dir);
    env.offload(move || job(&*disk, &dir)).await.unwrap_or(Err(JournalError::Closed.into()))
}

#[cfg(test)]
mod tests {
    use duractor_journal::disk::StdDisk;

    use super::*;

    #[test]
    fn file_matches_golden_bytes_and_detects_damage() {
        let line = concat!(
            r#"{"format":1,"source":"a@1","shards":12,"lineage":300,"stage":"preparing","#,
            r#""progress":0}"#,
        );
        let golden = format!("{line}\ncrc32c {:08x}\n", crc32c::crc32c(line.as_bytes()));
        let (dir, state) = (tempfile::tempdir().unwrap(), RestoreState::new("a@1".into(), 12, 300));
        state.write(&StdDisk, dir.path()).unwrap();
        assert_eq!(std::fs::read_to_string(dir.path().join(FILE)).unwrap(), golden);
        assert_eq!(RestoreState::read(&StdDisk, dir.path()).unwrap(), Some(state));
        let stages = [RestoreStage::Writing, RestoreStage::Finished];
        assert_eq!(serde_json::to_string(&stages).unwrap(), r#"["writing","finished"]"#);

        std::fs::write(dir.path().join(FILE), golden.replace("preparing", "finished")).unwrap();
        assert!(RestoreState::read(&StdDisk, dir.path()).is_err());
    }
}
