//! `audit.log` in the data directory, which records irreversible operator actions.

use std::{io, path::Path};

use duractor_journal::{Env, disk::create_dir_durably};

use crate::cluster::model::error::{ClusterError, file_error};

/// The file name.
const FILE: &str = "audit.log";

/// The file in the data directory in which the admin API records changes. The names of its rotated
/// files start with this one. All stay in place when a damaged directory is set aside.
pub const ADMIN_AUDIT_FILE: &str = "admin-audit.jsonl";

/// Returns whether a file in the data directory belongs to one of the two audit logs.
pub(crate) fn is_audit_file(name: &str) -> bool {
    name == FILE || name.starts_with(ADMIN_AUDIT_FILE)
}

/// Appends a line durably. Lines are never changed or removed.
pub(crate) fn write(env: &Env, dir: &Path, line: &str) -> Result<(), ClusterError> {
    let path = dir.join(FILE);
    let append = || {
        create_dir_durably(&*env.disk, dir)?;
        let file = match env.disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => env.disk.create(&path)?,
            other => other?,
        };
        let text = format!("{} {}\n", env.clock.now().0, line.replace('\n', " "));
        file.write_at(file.len()?, text.as_bytes())?;
        file.sync_data()?;
        env.disk.sync_dir(dir)
    };
    append().map_err(|error| file_error(path.clone(), &error))
}
