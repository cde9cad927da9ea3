//! Creating key files, and adding a key to one.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, fchown},
    path::Path,
};

use duractor::{
    Env,
    encryption::{FileKeys, KeyId, KeyProvider, MasterKey},
};
use serde_json::json;

use super::keys::KeyArgs;
use crate::{
    failure::{Exit, Failure, Result},
    output::{Output, row},
};

/// Writes a new key file.
pub(crate) fn generate(out: &Output, path: &Path) -> Result {
    let key = new_key()?;
    let written = create(path, &(key.expose_hex() + "\n")).and_then(|_| sync_parent(path));
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Exit::Rejected
            .because(format!("{} already exists", path.display()))
            .hint("to rotate its key, use `duractor encryption add-key`"),
        _ => Failure::file(path, error),
    })?;
    show(out, &[key.id()]);
    out.note("Keep a copy in a safe place: without this key, the data and its backups are lost.");
    Ok(())
}

/// Puts a new key before those of a key file, which it replaces atomically.
pub(crate) fn add(out: &Output, path: &Path) -> Result {
    let mut keys = FileKeys::new(path).keys().map_err(|error| Exit::Failed.because(error))?;
    keys.insert(0, new_key()?);
    let line = |key: &MasterKey| format!("{} # id {}\n", key.expose_hex(), key.id());
    let text: String = keys.iter().map(line).collect();
    replace(path, &text).map_err(|error| Failure::file(path, error))?;
    show(out, &keys.iter().map(MasterKey::id).collect::<Vec<_>>());
    out.note("Give this file to every node, and update your copy of it.");
    Ok(())
}

/// Lists the ids of the keys that the flags name.
pub(crate) fn list(out: &Output, keys: &KeyArgs) -> Result {
    let missing = || Exit::Usage.because("pass --key-file, --key-env or --key-command");
    show(out, &keys.keyring()?.ok_or_else(missing)?.key_ids());
    Ok(())
}

fn new_key() -> Result<MasterKey> {
    MasterKey::generate(&Env::production()).map_err(|error| Exit::Failed.because(error))
}

fn show(out: &Output, ids: &[KeyId]) {
    let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
    out.result(&json!({ "keys": ids }), |_| {
        let uses = ["encrypts and decrypts"].into_iter().chain(std::iter::repeat("decrypts"));
        out.table(["KEY ID", "USE"], ids.iter().zip(uses).map(|(id, it)| row![id, it]), "");
    });
}

/// Creates a file that only its owner can read.
fn create(path: &Path, text: &str) -> io::Result<File> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(path))).map(|()| file)
}

/// Replaces a file, keeping its owner and permissions so that the node can still read it.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    let old = path.metadata()?;
    let mut temporary = path.clone().into_os_string();
    if !old.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    temporary.push(format!(".{}.new", std::process::id()));
    let file = create(Path::new(&temporary), text)?;
    let replaced = fchown(&file, Some(old.uid()), Some(old.gid()))
        .and_then(|()| file.set_permissions(old.permissions()))
        .and_then(|()| fs::rename(&temporary, &path));
    replaced.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_parent(&path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    std::path::absolute(path)?.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}
