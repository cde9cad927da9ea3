//! The files of local sinks, which are in `read-models/NAME` in the data directory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use duractor_journal::disk::Disk;

use crate::{entity::erased_effect::BoxError, runtime::node_context::NodeContext};

const ROOT: &str = "read-models";
/// The endings of the files that hold no rows.
const MARKERS: [&str; 2] = ["active", "lock"];

/// The node's data directory.
#[derive(Default)]
pub(super) struct DataDir(pub(super) OnceLock<PathBuf>);

/// Returns a projection's directory.
pub(super) fn dir_of(data_dir: &Path, projection: &str) -> PathBuf {
    // Escaping keeps a name such as `..` or `a/b` inside the directory.
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02x}"),
    };
    data_dir.join(ROOT).join(projection.bytes().map(escape).collect::<String>())
}

/// Returns whether a projection is known to have no directory.
pub(super) async fn lacks_dir(shared: &NodeContext, projection: &str) -> bool {
    let Some(data_dir) = shared.state::<DataDir>().0.get() else { return true };
    let dir = dir_of(data_dir, projection);
    let disk = shared.env.disk.clone();
    let listed = shared.env.offload(move || disk.list(&dir)).await;
    matches!(listed, Some(Err(error)) if error.kind() == io::ErrorKind::NotFound)
}

/// Removes the data of the versions that this node has not registered, which no erasure reaches.
pub(crate) async fn remove_unregistered(shared: &NodeContext) -> Result<(), BoxError> {
    let data_dir = shared.state::<DataDir>().0.get().filter(|_| !planted!(RetiredModelsIgnored));
    let Some(data_dir) = data_dir else { return Ok(()) };
    let local = shared.observed.readers.all().iter().filter(|it| it.is_local);
    let kept: Vec<_> = local.map(|it| (dir_of(data_dir, it.name), it.version)).collect();
    let root = data_dir.join(ROOT);
    let disk = shared.env.disk.clone();
    let removed = shared.env.offload(move || remove_except(&*disk, &root, &kept)).await;
    let removed = removed.ok_or("the node is shutting down")?;
    Ok(removed.map_err(|error| format!("cannot remove a retired read model: {error}"))?)
}

fn remove_except(disk: &dyn Disk, root: &Path, kept: &[(PathBuf, u32)]) -> io::Result<()> {
    let projections = match disk.list_dirs(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listed => listed?,
    };
    for dir in projections.iter().map(|name| root.join(name)) {
        for file in disk.list(&dir)? {
            let parts = file.strip_prefix('v').and_then(|rest| rest.split_once('.'));
            let data = parts.filter(|(_, ending)| !MARKERS.contains(ending));
            let Some(version) = data.and_then(|(number, _)| number.parse().ok()) else { continue };
            if !kept.contains(&(dir.clone(), version)) {
                let path = dir.join(file);
                match disk.remove(&path) {
                    // A registered version of the projection has just removed it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed?,
                }
                let path = path.display();
                tracing::info!(%path, "removed an unregistered read model for an erasure");
            }
        }
        disk.sync_dir(&dir)?;
    }
    Ok(())
}
