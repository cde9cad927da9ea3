//! Copying a location, to move it or to change its redundancy.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::{
    error::{BackupError, Result},
    format::names,
    location::{Location, request},
    store::Redundant,
};

/// The number of objects that are copied at a time.
const CONCURRENCY: usize = 8;

/// What [`Location::copy_to`] has written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Copied {
    /// The number of objects.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
}

impl Location {
    /// Copies the backups or the tiered history here to another location. Either can be
    /// [redundant](Self::redundant()). This needs no keys, and removes nothing.
    ///
    /// Objects that the target has are skipped, so repeat the call after the last writer has
    /// stopped.
    ///
    /// # Errors
    ///
    /// Fails if this location is empty, if the target has other or later backups, or if a request
    /// fails.
    pub async fn copy_to(&self, target: &Self) -> Result<Copied, BackupError> {
        let source = self.patient();
        let all = source.names().await?;
        if all.is_empty() {
            return Err(BackupError::unavailable(format_args!("{} is empty", self.name())));
        }
        let present = target.viewed(Redundant::everywhere).unwrap_or_else(|| target.clone());
        let present = present.names().await?;
        if let Some(newest) = present.iter().rfind(|name| name.starts_with(names::MANIFESTS))
            && source.retry(|| source.get(newest)).await? != target.get(newest).await?
        {
            let reason = format!("{} has backups that {} lacks", target.name(), self.name());
            return Err(BackupError::InUse { reason });
        }
        // The first writes to a new list would take a location that is not marked yet for lost.
        if let Some(store) = &target.redundant {
            request(names::LAYOUT, Box::pin(store.init())).await?;
        }
        let target = target.viewed(Redundant::by_majority).unwrap_or_else(|| target.clone());
        let copy = async |name: &String| {
            // A running writer may have removed it.
            let Some(object) = source.retry(|| source.get(name)).await? else { return Ok(None) };
            let bytes = object.len() as u64;
            target.put(name, object).await.map(|()| Some(bytes))
        };
        // An object is written only after those that it names. A node that already uses the target
        // may have erased some of a tier's objects. It removes them again when it finds the claim of
        // its earlier process, so the claims follow every copy.
        let stage = |name: &str| {
            (name == names::HEAD, name.starts_with(names::MANIFESTS) || names::is_claim(name))
        };
        let is_missing = |name: &String| name == names::HEAD || !present.contains(name);
        let copies_any = all.iter().any(is_missing);
        let mut wanted: Vec<_> =
            all.iter().filter(|it| is_missing(it) || (copies_any && names::is_claim(it))).collect();
        wanted.sort_by_key(|name| stage(name));
        let mut copied = Copied::default();
        for part in wanted.chunk_by(|a, b| stage(a) == stage(b)) {
            let copies: Vec<_> = part.iter().map(|name| copy(name)).collect();
            let mut copies = stream::iter(copies).buffered(CONCURRENCY);
            while let Some(bytes) = copies.try_next().await? {
                copied.objects += u64::from(bytes.is_some());
                copied.bytes += bytes.unwrap_or(0);
            }
        }
        Ok(copied)
    }

    /// Lists all objects except unfinished uploads.
    async fn names(&self) -> Result<BTreeSet<String>> {
        let mut listed = self.store.list("", "");
        let mut all = BTreeSet::new();
        while let Some(name) = request(self.name(), Box::pin(listed.try_next())).await? {
            all.extend(Some(name).filter(|it| !it.contains('#')));
        }
        if all.remove(names::LAYOUT) && self.redundant.is_none() {
            let reason =
                format!("{} is one of several locations; give the whole list", self.name());
            return Err(BackupError::InvalidUrl { reason });
        }
        Ok(all)
    }
}
