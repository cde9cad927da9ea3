//! Setting aside a damaged data directory. Its files are moved, never deleted, and the node
//! restarts with an empty directory.
//!
//! The marker file `setting-aside` records the destination. It is written before the first file
//! moves and removed after the last, so a node that crashes midway resumes the move.

use std::{
    io,
    path::{Path, PathBuf},
};

use duractor_journal::disk::{Disk, create_dir_durably};

use super::{
    audit::is_audit_file,
    files::{if_found, read_file},
};
use crate::cluster::model::error::{ClusterError, file_error};

const MARKER: &str = "setting-aside";
/// The subdirectories of the data directory that contain files.
const SUBDIRS: [&str; 2] = ["log", ""];

/// Moves the contents of a data directory to `<dir>.damaged-N`, or to `<dir>/damaged-N` if the
/// former is on another file system. Returns the destination.
///
/// If `log` is a separate file system, its files move to a directory of the same name inside `log`.
///
/// # Errors
///
/// Returns [`ClusterError::File`]. Some files may already have moved; [`finish`] resumes the move.
pub(crate) fn set_aside(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, ClusterError> {
    let to = free_destination(disk, dir).map_err(|error| file_error(dir, &error))?;
    let marker = dir.join(MARKER);
    let text = to.to_string_lossy().into_owned();
    let write = || {
        let file = disk.create(&marker)?;
        file.write_at(0, text.as_bytes())?;
        file.sync_data()?;
        disk.sync_dir(dir)
    };
    write().map_err(|error| file_error(&marker, &error))?;
    finish(disk, dir)?;
    Ok(to)
}

/// Finishes a move that an earlier process started, if there is one.
pub(crate) fn finish(disk: &dyn Disk, dir: &Path) -> Result<(), ClusterError> {
    let marker = dir.join(MARKER);
    let to = read_marker(disk, &marker).map_err(|error| file_error(&marker, &error))?;
    let Some(to) = to else { return Ok(()) };
    for subdir in SUBDIRS {
        let from = dir.join(subdir);
        let place = to.join(subdir);
        let moved = match move_files(disk, &from, &place) {
            // The directory is a separate file system, as `log` can be, so keep its files on it.
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                move_files(disk, &from, &from.join(to.file_name().unwrap_or_default()))
            }
            moved => moved,
        };
        moved.map_err(|error| file_error(&from, &error))?;
    }
    let done = disk.remove(&marker).and_then(|()| disk.sync_dir(dir));
    done.map_err(|error| file_error(marker, &error))
}

/// Finds an unused destination directory that files can be renamed into.
fn free_destination(disk: &dyn Disk, dir: &Path) -> io::Result<PathBuf> {
    let mut sibling = dir.as_os_str().to_owned();
    sibling.push(".damaged");
    let bases = [PathBuf::from(sibling), dir.join("damaged")];
    let mut last = io::Error::other("no unused directory to move the damaged files to");
    for base in bases {
        for n in 1..10_000 {
            let mut place = base.clone().into_os_string();
            place.push(format!("-{n}"));
            let place = PathBuf::from(place);
            if if_found(disk.list(&place))?.is_some_and(|names| !names.is_empty()) {
                continue;
            }
            match check_destination(disk, dir, &place) {
                Ok(()) => return Ok(place),
                Err(error) => last = error,
            }
            break;
        }
    }
    Err(last)
}

/// Checks that a file can be renamed into a directory, which fails across file systems.
fn check_destination(disk: &dyn Disk, dir: &Path, place: &Path) -> io::Result<()> {
    create_dir_durably(disk, place)?;
    let (from, to) = (dir.join("setting-aside.tmp"), place.join("setting-aside.tmp"));
    if_found(disk.remove(&from))?;
    if_found(disk.remove(&to))?;
    disk.create(&from)?;
    let renamed = disk.rename(&from, &to);
    disk.remove(if renamed.is_ok() { &to } else { &from })?;
    renamed
}

fn read_marker(disk: &dyn Disk, marker: &Path) -> io::Result<Option<PathBuf>> {
    let Some(bytes) = read_file(disk, marker)? else { return Ok(None) };
    let text = String::from_utf8(bytes).unwrap_or_default();
    // If the marker was created but not yet written, nothing has moved.
    if text.is_empty() {
        disk.remove(marker)?;
        return Ok(None);
    }
    Ok(Some(text.into()))
}

fn move_files(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let Some(names) = if_found(disk.list(from))? else { return Ok(()) };
    create_dir_durably(disk, to)?;
    // The audit logs belong to the node rather than to the damaged disk.
    for name in names.iter().filter(|name| *name != MARKER && !is_audit_file(name)) {
        disk.rename(&from.join(name), &to.join(name))?;
    }
    disk.sync_dir(to)?;
    disk.sync_dir(from)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use duractor_journal::disk::StdDisk;

    use super::*;
    use crate::cluster::data_dir::identity::first_file;

    fn filled() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().expect("a temporary directory");
        let dir = home.path().join("data");
        fs::create_dir_all(dir.join("log")).expect("makes");
        for (name, text) in
            [("identity", "i"), ("log/META", "m"), ("log/1.log", "l"), ("audit.log", "a")]
        {
            fs::write(dir.join(name), text).expect("writes");
        }
        fs::write(dir.join("admin-audit.jsonl.000000000001-000000000009"), "r").expect("writes");
        (home, dir)
    }

    fn text(path: PathBuf) -> String {
        fs::read_to_string(path).expect("reads")
    }

    #[test]
    fn set_aside_moves_all_files() {
        let (_home, dir) = filled();
        let to = set_aside(&StdDisk, &dir).expect("moves");
        assert!(to.ends_with("data.damaged-1"), "{}", to.display());
        assert_eq!(text(to.join("identity")) + &text(to.join("log/META")), "im");
        assert_eq!(text(to.join("log/1.log")), "l");
        assert_eq!(first_file(&StdDisk, &dir).expect("lists"), None);
        assert_eq!(text(dir.join("audit.log")), "a", "the audit log stays with the node");
        assert_eq!(text(dir.join("admin-audit.jsonl.000000000001-000000000009")), "r");
        fs::write(dir.join("identity"), "j").expect("writes");
        let again = set_aside(&StdDisk, &dir).expect("moves");
        assert!(again.ends_with("data.damaged-2"));
        assert_eq!(
            (text(to.join("identity")), text(again.join("identity"))),
            ("i".into(), "j".into())
        );
    }

    /// Files are set aside by renaming, so the log's files must stay on their own file system.
    #[cfg(target_os = "linux")]
    #[test]
    fn log_on_another_file_system_is_set_aside_there() {
        let (_home, dir) = filled();
        // Usually a memory file system, while the other directory is on a disk.
        let other = tempfile::tempdir_in("/dev/shm").expect("a temporary directory");
        for name in ["META", "1.log"] {
            fs::copy(dir.join("log").join(name), other.path().join(name)).expect("copies");
        }
        fs::remove_dir_all(dir.join("log")).expect("removes");
        std::os::unix::fs::symlink(other.path(), dir.join("log")).expect("links");
        let to = set_aside(&StdDisk, &dir).expect("moves");
        assert_eq!(text(to.join("identity")), "i");
        assert_eq!(first_file(&StdDisk, &dir).expect("lists"), None);
    }

    #[test]
    fn interrupted_set_aside_is_finished() {
        let (_home, dir) = filled();
        let to = dir.with_extension("damaged-1");
        fs::create_dir_all(to.join("log")).expect("makes");
        fs::write(dir.join(MARKER), to.to_str().expect("text")).expect("writes");
        fs::rename(dir.join("log/META"), to.join("log/META")).expect("moves");
        finish(&StdDisk, &dir).expect("finishes");
        assert_eq!(text(to.join("log/META")) + &text(to.join("log/1.log")), "ml");
        assert_eq!(first_file(&StdDisk, &dir).expect("lists"), None);
        finish(&StdDisk, &dir).expect("nothing to do");
    }
}
