//! The file `database`, which ties a data directory to the database of `journal.url`.
//!
//! Without it, a node whose URL is missing or wrong would serve an empty cluster. It has the format
//! of the [identity](super::identity).

use std::path::Path;

use duractor_journal::{
    Env,
    disk::{Disk, create_dir_durably},
};
use serde::{Deserialize, Serialize};

use super::{
    files::{parse_format, read_file, write_atomically},
    identity::first_file,
};
use crate::cluster::model::error::{ClusterError, file_error};

const FILE: &str = "database";
/// The only format so far.
const FORMAT: u32 = 1;

/// The contents of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsedDatabase {
    format: u32,
    cluster_id: u64,
    /// The number of the lineage at the node's last start.
    lineage: u64,
}

impl UsedDatabase {
    pub(crate) fn new(cluster_id: u64, lineage: u64) -> Self {
        Self { format: FORMAT, cluster_id, lineage }
    }

    /// Reads the file in a data directory. A damaged one is ignored, and is then written again.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Option<Self> {
        let path = dir.join(FILE);
        let bytes = read_file(disk, &path).map_err(|error| error.to_string());
        let read = bytes.and_then(|bytes| bytes.map(|it| parse_format(&it, FORMAT)).transpose());
        let warn = |reason: &String| {
            tracing::warn!(path = %path.display(), reason, "cannot check whether journal.url \
                                                            names the same database as before");
        };
        read.inspect_err(warn).ok().flatten()
    }

    /// Writes the file atomically and durably.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), ClusterError> {
        let write = || {
            create_dir_durably(disk, dir)?;
            write_atomically(disk, dir, FILE, &serde_json::to_string(self)?)
        };
        write().map_err(|error| file_error(dir.join(FILE), &error))
    }

    /// Checks that the database, which is `None` if it is empty, continues this one. A restored
    /// backup has a new cluster id, and is recognized by its later lineage.
    pub(crate) fn check(&self, found: Option<Self>, dir: &Path) -> Result<(), ClusterError> {
        let contents = match found {
            Some(it) if it.cluster_id == self.cluster_id || it.lineage > self.lineage => {
                return Ok(());
            }
            Some(_) => "has another cluster",
            None => "is empty",
        };
        let reason = format!(
            "it was used with the database of cluster {:016x}, but the configured schema \
             {contents}; correct journal.url and journal.schema, or restore a backup. To continue \
             without that cluster's data, delete the directory's file `{FILE}`",
            self.cluster_id
        );
        Err(ClusterError::WrongIdentity { dir: dir.to_owned(), reason })
    }
}

/// Checks that a directory in which an embedded journal is to be opened was not used with a
/// database.
///
/// # Errors
///
/// Returns [`ClusterError::WrongIdentity`] with the remedy if it was.
pub(crate) async fn expect_unused(dir: &Path, env: &Env) -> Result<(), ClusterError> {
    let (disk, path) = (env.disk.clone(), dir.to_owned());
    let found = env.offload(move || evidence(&*disk, &path)).await;
    let Some(evidence) = found.unwrap_or(Err(ClusterError::Closed))? else { return Ok(()) };
    let reason = format!(
        "{evidence}, but journal.url is empty, so the node would start without its data; set \
         journal.url, whose secret may be missing. To leave the database, use `duractor migrate`; \
         to start without data, choose an empty directory"
    );
    Err(ClusterError::WrongIdentity { dir: dir.to_owned(), reason })
}

/// Returns what shows that a directory was used with a database. Opening the log reports a
/// directory that cannot be listed.
fn evidence(disk: &dyn Disk, dir: &Path) -> Result<Option<&'static str>, ClusterError> {
    if disk.list(dir).unwrap_or_default().iter().any(|name| name == FILE) {
        return Ok(Some("it was used with a database"));
    }
    // Earlier releases leave only read models. A node that sets its files aside also keeps `log`.
    let dirs = disk.list_dirs(dir).unwrap_or_default();
    let has = |name| dirs.iter().any(|it| it == name);
    let is_derived = has("read-models") && !has("log") && first_file(disk, dir)?.is_none();
    Ok(is_derived.then_some("it has read models and no journal, as after use with a database"))
}
