//! Removing the objects that no restore point needs.

use futures_util::TryStreamExt;

use crate::{
    error::Result,
    format::{manifest::Manifest, names},
    location::{Location, request},
};

/// The number of objects that are removed at a time.
const DELETED_AT_ONCE: usize = 1000;

/// Removes the erasures that `manifest` has replaced, and with them the erased entities' keys.
pub(super) async fn erasures(location: &Location, manifest: &Manifest) -> Result<()> {
    // A writer stores erasures only for the next manifest. Later ones were written after the
    // location was emptied, for manifests that never followed. The manifests are listed last,
    // because a writer may advance meanwhile.
    let mut later = Vec::new();
    let is_old = |name: &str, number| {
        later.extend((number > manifest.number + 1).then(|| (name.to_owned(), number)));
        number <= manifest.number && !manifest.lists_erasures(name)
    };
    remove(location, names::ERASURES, is_old).await?;
    if !later.is_empty()
        && let Some(newest) = location.newest_after(0).await?.last()
    {
        let orphans = later.into_iter().filter(|(_, number)| *number > newest + 1);
        let orphans = orphans.map(|(name, _)| name).collect();
        request(names::ERASURES, location.store.delete(orphans)).await?;
    }
    Ok(())
}

/// Removes what `manifest` no longer lists, and what interrupted uploads left. `running` is the
/// directory of a full backup that is not listed yet. Later manifests' objects are left alone.
pub(super) async fn expired(
    location: &Location,
    manifest: &Manifest,
    running: Option<&str>,
) -> Result<()> {
    let is_kept = |dir: &str| running == Some(dir) || manifest.all_fulls().any(|it| it.dir == dir);
    let is_unlisted = |name: &str, number| {
        number < manifest.number && name.rsplit_once('/').is_some_and(|(dir, _)| !is_kept(dir))
    };
    remove(location, names::FULL, is_unlisted).await?;
    let Some(oldest) = manifest.all_fulls().next() else { return Ok(()) };
    let last = if planted!(EagerRetention) { oldest.first.manifest - 1 } else { oldest.after };
    remove(location, names::DATA, |_, number| number <= last).await?;
    remove(location, names::MANIFESTS, |_, number| number <= last).await
}

async fn remove(
    location: &Location,
    dir: &str,
    mut is_unneeded: impl FnMut(&str, u64) -> bool,
) -> Result<()> {
    let mut listed = location.store.list(dir, "");
    let mut unneeded = Vec::new();
    loop {
        let name = request(dir, Box::pin(listed.try_next())).await?;
        let is_last = name.is_none();
        unneeded.extend(name.filter(|it| names::number(it).is_some_and(|n| is_unneeded(it, n))));
        if unneeded.len() >= DELETED_AT_ONCE || (is_last && !unneeded.is_empty()) {
            request(dir, location.store.delete(std::mem::take(&mut unneeded))).await?;
        }
        if is_last {
            return Ok(());
        }
    }
}
